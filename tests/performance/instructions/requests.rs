//! Workloads that run whole client requests in one thread, from the incoming HTTP/2 frames to the
//! response. The member has no log and no peers, so a proposal is applied at once.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http_body::Body as _;
use prost::Message;
use raft_node::api::{self, ClientService, Scheme, Schemes};
use raft_node::handlers::{ResponseMemory, Server};
use raft_node::kv::{Envelope, LogPosition, Machine};
use raft_node::node::clock::Watchdog;
use raft_node::node::{Applied, Event, Handle, ReplyChannels};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request as Op;
use raft_node::raft::{Index, Term};
use raft_node::telemetry::metrics::{Constants, Metrics};
use tokio::sync::mpsc;
use tonic::body::Body;
use tower::ServiceExt;

use crate::workloads::filled;

/// A put of an existing key.
pub fn put(operations: u64) {
    let request = |number: u64| pb::PutRequest {
        key: format!("key-{:08}", number % 1000).into(),
        value: vec![7; 256].into(),
        ..Default::default()
    };
    make(operations, "/etcdserverpb.KV/Put", request);
}

/// A linearizable read of a key.
pub fn get(operations: u64) {
    let request = |number: u64| pb::RangeRequest {
        key: format!("key-{:08}", number % 1000).into(),
        ..Default::default()
    };
    make(operations, "/etcdserverpb.KV/Range", request);
}

/// An update as Kubernetes sends it: a put if the mod revision is unchanged, else a read.
pub fn txn(operations: u64) {
    let request = |number: u64| {
        let key = Bytes::from(format!("key-{:08}", number % 1000));
        let op = |request| vec![pb::RequestOp { request: Some(request) }];
        let value = vec![7; 500].into();
        // The key's mod revision is `number + 2`, because the keys were put in order from revision
        // 2 on, and are updated in the same order.
        let unchanged = pb::Compare {
            key: key.clone(),
            target: pb::compare::CompareTarget::Mod.into(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(number.cast_signed() + 2)),
            ..Default::default()
        };
        let put = pb::PutRequest { key: key.clone(), value, ..Default::default() };
        pb::TxnRequest {
            compare: vec![unchanged],
            success: op(Op::RequestPut(put)),
            failure: op(Op::RequestRange(pb::RangeRequest { key, ..Default::default() })),
        }
    };
    let revision = make(operations, "/etcdserverpb.KV/Txn", request);
    assert_eq!(revision, 1001 + operations.cast_signed(), "every comparison holds");
}

/// Sends `operations` requests to `path`, and returns the store's revision afterwards.
fn make<M: Message>(operations: u64, path: &str, request: impl Fn(u64) -> M) -> i64 {
    let machine = Arc::new(RwLock::new(filled()));
    // Pause the clock for repeatable counts: the cost of a timer depends on when it is set.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let (front, watchdog) = member(Arc::clone(&machine));
        for number in 0..operations {
            // Beat before each call, because a member whose event loop seems stalled refuses it.
            watchdog.beat();
            call(&front, path, &request(number)).await;
        }
    });
    machine.read().unwrap_or_else(PoisonError::into_inner).store().revision()
}

fn member(machine: Arc<RwLock<Machine>>) -> (ClientService, Watchdog) {
    let (handle, ends) = Handle::for_tests(Arc::clone(&machine), Vec::new());
    tokio::spawn(answer(ends.requests, machine));
    let metrics = Metrics::of(Constants::default(), api::rpc_names());
    // No worker reads this queue, because only large responses use it.
    let (work, _) = std::sync::mpsc::sync_channel(1);
    let server = Server::new(handle, ResponseMemory::new(1 << 20, work));
    let schemes = Schemes { peers: Scheme::Http, clients: Scheme::Http };
    let names = api::Names::default();
    let pages = |_| axum::Router::new();
    // Enable the slow-request log, as production does, so that its cost is counted.
    let slow = Some(api::SlowLog::new(Duration::from_millis(300)));
    let logs = api::CallLogs { slow, ..api::CallLogs::default() };
    let rpcs = Arc::clone(&metrics.rpcs);
    (api::client_service(server, pages, rpcs, names, schemes, logs), ends.watchdog)
}

/// Answers the requests in `inbox` directly, as a stub for the node's event loop.
async fn answer(mut inbox: mpsc::Receiver<Event<ReplyChannels>>, machine: Arc<RwLock<Machine>>) {
    let mut index = 1 << 20;
    while let Some(event) = inbox.recv().await {
        match event {
            Event::Propose { data, reply } => {
                index += 1;
                let command = Envelope::decode(&data).expect("encoded by the handle");
                let mut machine = machine.write().unwrap_or_else(PoisonError::into_inner);
                let answer = machine.apply_and_answer(LogPosition { term: 1, index }, command);
                drop(reply.send(Ok(Applied {
                    answer,
                    index: Index(index),
                    term: Term(1),
                    batch_began: None,
                })));
            }
            Event::Read { reply } => drop(reply.send(Ok(()))),
            _ => {}
        }
    }
}

async fn call(front: &ClientService, path: &str, message: &impl Message) {
    let message = message.encode_to_vec();
    let mut bytes = BytesMut::with_capacity(message.len() + 5);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.len()).expect("the length fits"));
    bytes.put_slice(&message);
    let body = Body::new(axum::body::Body::from(bytes.freeze()));
    let request = http::Request::post(path)
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .body(body)
        .expect("a request");
    let response = front.clone().oneshot(request).await.expect("infallible");
    let mut body = response.into_body();
    let mut frames = 0;
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        frame.expect("a response frame");
        frames += 1;
    }
    assert_eq!(frames, 2, "a message, and a status");
}
