//! Tests of requests that are small on the wire, but large in memory or in their responses.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use prost::Message;
use tokio_stream::StreamExt;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tower::ServiceExt;

use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::telemetry::metrics::{Format, RpcKind};

use super::{METHODS, TestServer, assert_refused, get, member, put};

const GZIP: CompressionEncoding = CompressionEncoding::Gzip;

#[tokio::test]
async fn compressed_requests_are_accepted_in_unary_and_streaming_calls() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone()).send_compressed(GZIP);
    let value = vec![b'v'; 1000];
    kv.put(put("k", value.clone())).await.expect("done");
    let read = kv.range(get("k", false)).await.expect("done").into_inner();
    assert_eq!(read.kvs[0].value, value);
    let compaction = pb::CompactionRequest { revision: 2, physical: false };
    kv.compact(compaction).await.expect("done");

    let create = |key: &'static str| {
        let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let requests = tokio_stream::iter([create("k"), create("l")]).chain(tokio_stream::pending());
    let mut watch = WatchClient::new(node.client).send_compressed(GZIP);
    let mut answers = watch.watch(requests).await.expect("served").into_inner();
    for id in 0..2 {
        let answer = answers.message().await.expect("goes on").expect("there is more");
        assert_eq!((answer.watch_id, answer.created), (id, true));
    }
}

#[tokio::test]
async fn response_with_lease_keys_keeps_its_memory_reserved_while_unread() {
    let node = member(true).await;
    let memory = node.server.response_memory();
    let all_bytes = memory.available_bytes();
    let mut leases = LeaseClient::new(node.client.clone());
    leases.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 60 }).await.expect("granted");
    let mut kv = KvClient::new(node.client.clone());
    for number in 0..1000 {
        let key = format!("{number:050}").into();
        kv.put(pb::PutRequest { key, lease: 7, ..Default::default() }).await.expect("done");
    }
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let found = leases.lease_time_to_live(request).await.expect("it exists").into_inner();
    assert_eq!((found.keys.len(), found.keys[999].len()), (1000, 50));

    let (message, mut body) = (request.encode_to_vec(), vec![0_u8]);
    body.put_u32(message.len() as u32);
    body.put_slice(&message);
    let request = http::Request::post("/etcdserverpb.Lease/LeaseTimeToLive")
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .body(Body::new(axum::body::Body::from(body)))
        .expect("a request");
    let response = node.service.clone().oneshot(request).await.expect("infallible");
    assert!(memory.available_bytes() < all_bytes, "an unread response must hold its memory");
    drop(response);
    // The memory is freed asynchronously, on another thread.
    let began = Instant::now();
    while memory.available_bytes() != all_bytes {
        assert!(began.elapsed() < Duration::from_secs(20), "the memory was not released");
        tokio::task::yield_now().await;
    }
}

/// Calls `path` with one extra header and a body that never ends. Returns the resulting status.
async fn status_of(node: &TestServer, path: &str, (name, value): (&str, &str)) -> (Code, String) {
    let silent = tokio_stream::pending::<Result<Bytes, Infallible>>();
    let request = http::Request::post(path)
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header(name, value)
        .body(Body::new(axum::body::Body::from_stream(silent)))
        .expect("a request");
    let answer = node.service.clone().oneshot(request);
    let ended = tokio::time::timeout(Duration::from_secs(20), answer).await;
    let response = ended.expect("it ends").expect("infallible");
    let status = Status::from_header_map(response.headers()).expect("a status");
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn a_write_that_times_out_gets_a_status_that_clients_do_not_retry() {
    const WRITES: &str = "Put Txn DeleteRange Compact LeaseGrant LeaseRevoke MemberAdd \
        MemberRemove MemberUpdate MemberPromote Alarm MoveLeader Unlock Proclaim Resign AuthEnable \
        AuthDisable UserAdd UserDelete UserChangePassword UserGrantRole UserRevokeRole RoleAdd \
        RoleDelete RoleGrantPermission RoleRevokePermission";
    let node = member(true).await;
    for method in METHODS.iter().filter(|method| method.kind == RpcKind::Unary) {
        let path = format!("/{}/{}", method.service, method.name);
        let (code, text) = status_of(&node, &path, ("grpc-timeout", "1m")).await;
        let expected = if WRITES.split(' ').any(|write| write == method.name) {
            (Code::Unavailable, "etcdserver: request timed out")
        } else {
            (Code::DeadlineExceeded, "context deadline exceeded")
        };
        assert_eq!((code, text.as_str()), expected, "{path}");
    }
}

#[tokio::test]
async fn grpc_call_is_refused_unless_its_path_matches_a_method_exactly() {
    let node = member(true).await;
    for (path, expected) in [
        ("/etcdserverpb.KV/x/Put", "unknown service etcdserverpb.KV/x"),
        ("/etcdserverpb.KV//Put", "unknown service etcdserverpb.KV/"),
        ("/etcdserverpb.KV/put", "unknown method put for service etcdserverpb.KV"),
        ("/etcdserverpb.Watch/Other", "unknown method Other for service etcdserverpb.Watch"),
    ] {
        let status = status_of(&node, path, ("te", "trailers")).await;
        assert_eq!(status, (Code::Unimplemented, expected.to_owned()));
    }
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Lease/LeaseGrant"] {
        let request = http::Request::get(path).body(Body::empty()).expect("a request");
        let response = node.service.clone().oneshot(request).await.expect("infallible");
        assert_eq!(response.status(), 404, "{path} must not be served over plain HTTP");
    }
}

#[tokio::test]
async fn learner_refuses_calls_with_a_status_code_that_the_clients_version_retries() {
    let node = member(true).await;
    node.become_learner();
    let (mut kv, text) = (KvClient::new(node.client), "etcdserver: rpc not supported for learner");
    for (version, code) in [
        ("3.4", Code::Unavailable),
        ("3.5", Code::Unavailable),
        ("3.6", Code::FailedPrecondition),
        ("3.10", Code::FailedPrecondition),
    ] {
        let (mut write, mut read) = (Request::new(put("k", "v")), Request::new(get("k", false)));
        for metadata in [write.metadata_mut(), read.metadata_mut()] {
            metadata.insert("client-api-version", version.parse().expect("text"));
        }
        assert_refused(kv.put(write).await, code, text);
        assert_refused(kv.range(read).await, code, text);
    }
    let metrics = node.metrics.render(Format::Prometheus);
    let line = r#"etcd_server_client_requests_total{client_api_version="3.5",type="unary"} 2"#;
    assert!(metrics.contains(line), "{metrics}");
}

#[tokio::test]
async fn peer_port_refuses_compressed_requests() {
    let mut health = HealthClient::new(member(true).await.peer).send_compressed(GZIP);
    let refused = health.check(HealthCheckRequest::default()).await.expect_err("refused");
    assert_eq!(refused.code(), Code::Unimplemented);
}

#[tokio::test]
async fn txn_with_too_many_empty_operations_is_refused() {
    let mut kv = KvClient::new(member(true).await.client);
    let success = vec![pb::RequestOp { request: None }; 50_000];
    let request = pb::TxnRequest { success, ..Default::default() };
    let text = "etcdserver: too many operations in txn request";
    assert_refused(kv.txn(request).await, Code::InvalidArgument, text);
}
