//! Tests of watch streams. The fake driver does not notify watches of new revisions, so the tests
//! receive only events from history and responses to their own requests.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bytes::BufMut;
use http_body::Body as _;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::ServiceExt;

use crate::handlers::Caller;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::frame::MessageCounter;

use super::{CLUSTER_ID, REQUEST_BYTES_MAX, member, put};

struct Watches {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Watches {
    async fn open(channel: Channel) -> Self {
        let (requests, asked) = mpsc::channel(16);
        let opened = WatchClient::new(channel).watch(ReceiverStream::new(asked)).await;
        Self { requests, responses: opened.expect("it is served").into_inner() }
    }

    async fn ask(&mut self, request: RequestUnion) -> pb::WatchResponse {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.expect("the stream goes on");
        self.next().await
    }

    async fn next(&mut self) -> pb::WatchResponse {
        self.responses.message().await.expect("the stream goes on").expect("there is more")
    }
}

fn create(key: &'static str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() }
}

#[tokio::test]
async fn watches_are_created_refused_and_cancelled_as_in_etcd() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone());
    for value in ["1", "2"] {
        kv.put(put("k", value)).await.expect("done");
    }
    let mut watches = Watches::open(node.client.clone()).await;
    let created = watches.ask(RequestUnion::CreateRequest(create("other", 0))).await;
    assert_eq!((created.watch_id, created.created, created.canceled), (0, true, false));
    let header = created.header.expect("Go clients require a header");
    assert_eq!((header.cluster_id, header.member_id, header.revision), (CLUSTER_ID, 1, 3));

    let twice = pb::WatchCreateRequest { watch_id: 7, ..create("other", 0) };
    assert_eq!(watches.ask(RequestUnion::CreateRequest(twice.clone())).await.watch_id, 7);
    let empty = pb::WatchCreateRequest { range_end: "a".into(), ..create("b", 0) };
    for (request, reason) in [
        (twice, "mvcc: duplicate watch ID provided on the WatchStream"),
        (empty, "mvcc: watcher range is empty"),
        (create("k", -1), "etcdserver: mvcc: required revision has been compacted"),
    ] {
        let refused = watches.ask(RequestUnion::CreateRequest(request)).await;
        assert_eq!((refused.watch_id, refused.created, refused.canceled), (-1, true, true));
        assert_eq!(refused.cancel_reason, reason);
    }

    let filters = vec![FilterType::Nodelete as i32];
    let history = pb::WatchCreateRequest { prev_kv: true, filters, ..create("k", 2) };
    assert!(watches.ask(RequestUnion::CreateRequest(history)).await.created);
    let replayed = watches.next().await;
    let values: Vec<_> = replayed
        .events
        .iter()
        .map(|event| {
            let value = |kv: &Option<crate::proto::mvccpb::KeyValue>| {
                kv.as_ref().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
            };
            (event.r#type, value(&event.kv), value(&event.prev_kv))
        })
        .collect();
    let some = |text: &str| Some(text.to_owned());
    assert_eq!(values, [(0, some("1"), None), (0, some("2"), some("1"))]);

    let progress = watches.ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let revision = progress.header.map(|header| header.revision);
    assert_eq!((progress.watch_id, revision, progress.events.len()), (-1, Some(3), 0));
    let cancel = pb::WatchCancelRequest { watch_id: 7 };
    let ended = watches.ask(RequestUnion::CancelRequest(cancel)).await;
    assert_eq!((ended.watch_id, ended.canceled, ended.compact_revision), (7, true, 0));

    kv.compact(pb::CompactionRequest { revision: 3, physical: false }).await.expect("done");
    assert!(watches.ask(RequestUnion::CreateRequest(create("k", 2))).await.created);
    let compacted = watches.next().await;
    let revision = compacted.header.map(|header| header.revision);
    assert_eq!((compacted.canceled, compacted.compact_revision, revision), (true, 3, Some(1)));
    let cancel = pb::WatchCancelRequest { watch_id: compacted.watch_id };
    let ended = watches.ask(RequestUnion::CancelRequest(cancel)).await;
    let expected = (compacted.watch_id, true, 0);
    assert_eq!((ended.watch_id, ended.canceled, ended.compact_revision), expected);
}

#[tokio::test]
async fn watch_response_for_a_large_deletion_is_fragmented_only_on_request() {
    const KEYS: usize = 1500;
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone());
    for txn in 0..KEYS / 100 {
        let put = |number: usize| {
            let (key, value) = (format!("k{txn:02}{number:02}").into(), vec![b'v'; 300].into());
            let put = pb::PutRequest { key, value, ..Default::default() };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        let success = (0..100).map(put).collect();
        kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("done");
    }
    let (key, range_end) = ("k".into(), "l".into());
    let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
    let deleted = kv.delete_range(delete).await.expect("done").into_inner();
    let revision = deleted.header.expect("it has one").revision;
    let mut watches = Watches::open(node.client.clone()).await;
    for fragment in [false, true] {
        let (range_end, prev_kv) = ("l".into(), true);
        let create =
            pb::WatchCreateRequest { range_end, prev_kv, fragment, ..create("k", revision) };
        assert!(watches.ask(RequestUnion::CreateRequest(create)).await.created);
        let (mut messages, mut events) = (0, Vec::new());
        loop {
            let response = watches.next().await;
            messages += 1;
            events.extend(response.events);
            if !response.fragment {
                break;
            }
        }
        assert_eq!((messages > 1, events.len()), (fragment, KEYS));
        let keys = events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| &kv.key);
        let keys: Vec<_> = keys.collect();
        assert_eq!((keys.len(), keys.is_sorted()), (KEYS, true));
        let mut before = events.iter().map(|event| event.prev_kv.as_ref());
        assert!(before.all(|kv| kv.is_some_and(|kv| kv.value.len() == 300)));
    }
}

#[tokio::test]
async fn flood_of_watch_requests_does_not_starve_other_tasks() {
    const REQUESTS: usize = 1000;
    let node = member(true).await;
    let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    let requests = std::iter::repeat_n(progress, REQUESTS);
    let mut sent = Vec::new();
    for request in std::iter::once(RequestUnion::CreateRequest(create("k", 0))).chain(requests) {
        let request = pb::WatchRequest { request_union: Some(request) };
        sent.put_u8(0);
        sent.put_u32(u32::try_from(request.encoded_len()).expect("it is short"));
        request.encode(&mut sent).expect("a vector grows as needed");
    }
    let request = http::Request::post("/etcdserverpb.Watch/Watch")
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .body(Body::new(axum::body::Body::from(sent)))
        .expect("a request");
    let response = node.service.clone().oneshot(request).await.expect("infallible");
    let (mut body, mut messages) = (response.into_body(), MessageCounter::default());
    let (mut answers, mut turns) = (0, 0);
    while answers < 1 + REQUESTS as u64 {
        let frame = poll_fn(|cx| {
            let frame = Pin::new(&mut body).poll_frame(cx);
            turns += u32::from(matches!(frame, Poll::Pending));
            frame
        });
        let frame = frame.await.expect("the stream goes on").expect("no frame fails");
        answers += messages.take(&frame.into_data().expect("the stream goes on"));
    }
    assert!(turns >= 3, "the stream yielded only {turns} times");
}

/// Sends a message of the wrong type to the stream at `path`, and returns the final status.
async fn refusal(channel: &Channel, path: &'static str, request: pb::PutRequest) -> Status {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.expect("it is connected");
    let requests = Request::new(tokio_stream::iter([request]));
    let path = http::uri::PathAndQuery::from_static(path);
    let codec = ProstCodec::<pb::PutRequest, ()>::default();
    let opened = grpc.streaming(requests, path, codec).await.expect("it is served");
    opened.into_inner().message().await.expect_err("it ends")
}

#[tokio::test]
async fn malformed_request_ends_its_stream_with_a_grpc_error() {
    let node = member(true).await;
    for path in ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        let limit = REQUEST_BYTES_MAX + 512 * 1024;
        let request = put("k", vec![0; limit]);
        let found = prost::Message::encoded_len(&request);
        let text = format!("grpc: received message larger than max ({found} vs. {limit})");
        let refused = refusal(&node.client, path, request).await;
        assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, &text[..]));
        // Field 1 is invalid for both streams: `Watch` expects a message, and keep-alives a number.
        let refused = refusal(&node.client, path, put("\u{7}", "")).await;
        assert_eq!(refused.code(), Code::Internal, "{path}: {refused}");
    }
}

#[tokio::test]
async fn election_observer_started_after_a_compaction_does_not_replay_history() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone());
    for (key, value) in [("e/1", "old"), ("other", "1"), ("other", "2")] {
        kv.put(put(key, value)).await.expect("done");
    }
    kv.compact(pb::CompactionRequest { revision: 4, physical: false }).await.expect("done");
    let mut observer = node.server.observe(&Caller::default(), b"e", false);
    let (revision, leader) = observer.next().await.expect("there is one").response;
    assert_eq!((revision, &leader.value[..]), (4, &b"old"[..]));
    let counts = node.server.watches().counts();
    assert_eq!((counts.watches, counts.behind), (1, 0), "the observer must not replay history");
    kv.put(put("e/1", "new")).await.expect("done");
    while node.server.watches().step() {}
    let (revision, leader) = observer.next().await.expect("it goes on").response;
    assert_eq!((revision, &leader.value[..]), (5, &b"new"[..]));
}

#[tokio::test]
async fn watch_stream_that_requires_a_leader_is_refused_by_a_leaderless_member() {
    let node = member(false).await;
    let (_requests, asked) = mpsc::channel(1);
    let mut request = Request::new(ReceiverStream::new(asked));
    request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    let refused = WatchClient::new(node.client.clone()).watch(request).await;
    let status = refused.expect_err("no leader");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
}
