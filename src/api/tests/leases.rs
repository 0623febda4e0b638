//! Tests of lease keep-alive streams.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio_stream::StreamExt;
use tonic::{Code, Request, Streaming};

use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::raft::NodeId;
use crate::telemetry::metrics::Format;

use super::auth::{enable, login, with_users};
use super::{TestServer, assert_refused, member, put};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn grant(node: &TestServer, id: i64) {
    let mut leases = LeaseClient::new(node.client.clone());
    leases.lease_grant(pb::LeaseGrantRequest { id, ttl: 60 }).await.expect("granted");
}

/// Sends a keep-alive for each of `leases`, and returns the responses. The stream stays open.
async fn keep_alive(
    node: &TestServer,
    leases: &[i64],
    metadata: Option<(&'static str, &str)>,
) -> Streaming<pb::LeaseKeepAliveResponse> {
    let requests: Vec<_> = leases.iter().map(|id| pb::LeaseKeepAliveRequest { id: *id }).collect();
    let mut request = Request::new(tokio_stream::iter(requests).chain(tokio_stream::pending()));
    if let Some((name, value)) = metadata {
        request.metadata_mut().insert(name, value.parse().expect("ASCII"));
    }
    let answers = LeaseClient::new(node.client.clone()).lease_keep_alive(request).await;
    answers.expect("served").into_inner()
}

#[tokio::test]
async fn keep_alive_stream_answers_earlier_requests_before_it_ends_with_an_error() {
    let node = member(true).await;
    with_users(&node).await;
    grant(&node, 7).await;
    grant(&node, 8).await;
    let other = pb::PutRequest { lease: 8, ..put("a", "bob may not write it") };
    KvClient::new(node.client.clone()).put(other).await.expect("done");
    enable(&node).await;
    let token = login(&node, "bob", "bob").await.expect("known");
    let mut answers = keep_alive(&node, &[7, 8], Some(("token", token.as_str()))).await;
    let answer = answers.message().await.expect("permitted").expect("there is more");
    assert_eq!((answer.id, answer.ttl), (7, 60));
    let refused = answers.message().await;
    assert_refused(refused, Code::PermissionDenied, "etcdserver: permission denied");
}

#[tokio::test]
async fn keep_alive_stream_with_hasleader_ends_when_the_leader_is_lost() {
    let node = member(true).await;
    let mut plain = keep_alive(&node, &[], None).await;
    let mut needs_leader = keep_alive(&node, &[], Some(("hasleader", "true"))).await;
    node.status.send_modify(|status| Arc::make_mut(status).leader = None);
    let end = tokio::time::timeout(TIMEOUT, needs_leader.message()).await.expect("it ends");
    assert_refused(end, Code::Unavailable, "etcdserver: no leader");
    assert!(plain.message().now_or_never().is_none(), "a stream without `hasleader` stays open");
}

#[tokio::test]
async fn keep_alive_response_has_the_revision_from_when_the_request_arrived() {
    let node = member(true).await;
    grant(&node, 7).await;
    // The keep-alive waits until there is a leader again.
    node.status.send_modify(|status| Arc::make_mut(status).leader = None);
    let mut answers = keep_alive(&node, &[7], None).await;
    let received = "grpc_server_msg_received_total{grpc_method=\"LeaseKeepAlive\",\
                    grpc_service=\"etcdserverpb.Lease\",grpc_type=\"bidi_stream\"} 1";
    let arrives = async {
        while !node.metrics.render(Format::Prometheus).lines().any(|line| line == received) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, arrives).await.expect("it arrives");
    let written = KvClient::new(node.client.clone()).put(put("k", "v")).await.expect("done");
    assert_eq!(written.into_inner().header.expect("present").revision, 2);
    node.status.send_modify(|status| Arc::make_mut(status).leader = NodeId::new(1));
    let answer = answers.message().await.expect("renewed").expect("there is more");
    assert_eq!((answer.ttl, answer.header.expect("present").revision), (60, 1));
}
