//! Requests that are small on their way, and large in memory or in their responses.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use prost::Message;
use tokio_stream::StreamExt;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tower::ServiceExt;

use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::watch_request::RequestUnion;

use super::{assert_refused, get, member, put};

const GZIP: CompressionEncoding = CompressionEncoding::Gzip;

#[tokio::test]
async fn compressed_messages_are_served_in_calls_and_in_streams() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone()).send_compressed(GZIP);
    let value = vec![b'v'; 1000];
    kv.put(put("k", value.clone())).await.expect("done");
    let read = kv.range(get("k", false)).await.expect("done").into_inner();
    assert_eq!(read.kvs[0].value, value);
    // This one passes through tonic.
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
async fn the_keys_of_a_lease_count_as_memory_until_the_client_takes_them() {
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
    assert!(memory.available_bytes() < all_bytes, "nobody reads it");
    drop(response);
    // Freed on another thread, at its own pace.
    let began = Instant::now();
    while memory.available_bytes() != all_bytes {
        assert!(began.elapsed() < Duration::from_secs(20), "something is still held");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_call_ends_with_the_time_that_its_client_gives() {
    let node = member(true).await;
    let silent = tokio_stream::pending::<Result<Bytes, Infallible>>();
    let request = http::Request::post("/etcdserverpb.KV/Put")
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "20m")
        .body(Body::new(axum::body::Body::from_stream(silent)))
        .expect("a request");
    let answer = node.service.clone().oneshot(request);
    let ended = tokio::time::timeout(Duration::from_secs(20), answer).await;
    let response = ended.expect("it ends").expect("infallible");
    let status = Status::from_header_map(response.headers()).expect("a status");
    let expected = (Code::DeadlineExceeded, "context deadline exceeded");
    assert_eq!((status.code(), status.message()), expected);
}

#[tokio::test]
async fn the_peer_port_decompresses_nothing() {
    let mut health = HealthClient::new(member(true).await.peer).send_compressed(GZIP);
    let refused = health.check(HealthCheckRequest::default()).await.expect_err("refused");
    assert_eq!(refused.code(), Code::Unimplemented);
}

#[tokio::test]
async fn a_transaction_of_empty_operations_is_refused_by_their_number() {
    let mut kv = KvClient::new(member(true).await.client);
    let success = vec![pb::RequestOp { request: None }; 50_000];
    let request = pb::TxnRequest { success, ..Default::default() };
    let text = "etcdserver: too many operations in txn request";
    assert_refused(kv.txn(request).await, Code::InvalidArgument, text);
}
