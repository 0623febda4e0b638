//! Tests of large responses: their encoding, their memory, and clients that stall.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use http_body::Body as _;
use prost::Message;
use tonic::Code;

use crate::handlers::{Outgoing as _, STALL_TIMEOUT};

use super::*;
use crate::api::etcd::convert;
use crate::kv::{
    self, Answer, Command, DeleteRangeRequest, Found, LogPosition, Machine, PutRequest,
    RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use crate::proto::etcdserverpb as pb;

const HEADER: pb::ResponseHeader =
    pb::ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 };

fn memory() -> ResponseMemory {
    let (work, to_do) = sync_channel(8);
    std::thread::spawn(move || to_do.into_iter().map(|work: crate::handlers::Work| work()).count());
    ResponseMemory::new(64 << 20, work)
}

/// Builds a store with values of many sizes, from empty to large enough to be sent without a copy.
fn machine() -> Machine {
    let mut machine = Machine::new();
    for number in 0..2000_u64 {
        let len = match number {
            500 => 32 * CHUNK_BYTES + 7,
            1000 => SHARED_VALUE_BYTES,
            1999 => 3 * CHUNK_BYTES,
            _ => number as usize % 90,
        };
        let (key, value) = (format!("k{number:04}").into(), vec![b'v'; len].into());
        let put = PutRequest { key, value, ..PutRequest::default() };
        machine
            .apply(LogPosition { term: 1, index: number + 1 }, Command::Put(put))
            .expect("a plain put");
    }
    machine
}

fn range(keys_only: bool) -> RangeRequest {
    let (key, range_end) = ("k".into(), "l".into());
    RangeRequest { key, range_end, keys_only, ..RangeRequest::default() }
}

/// Two equal responses to a transaction with every kind of operation, to compare two encoders.
fn txns() -> [TxnResponse<Found>; 2] {
    let put = PutRequest { key: "k1999".into(), prev_kv: true, ..PutRequest::default() };
    let delete = DeleteRangeRequest { key: "k0".into(), range_end: "k1".into(), prev_kv: true };
    let inner = TxnRequest {
        success: vec![RequestOp::Range(range(true)), RequestOp::DeleteRange(delete)],
        ..TxnRequest::default()
    };
    let request = TxnRequest {
        success: vec![
            RequestOp::Put(put),
            RequestOp::Txn(inner),
            RequestOp::Txn(TxnRequest::default()),
            RequestOp::Range(range(false)),
        ],
        ..TxnRequest::default()
    };
    [(); 2].map(|()| {
        let mut machine = machine();
        let Ok(Answer::Pending(mut scan)) = machine
            .apply_and_answer(LogPosition { term: 1, index: 9999 }, Command::Txn(request.clone()))
        else {
            panic!("expected a pending scan for so large a response");
        };
        scan.step(machine.store(), usize::MAX).expect("the same store");
        let kv::Response::Txn(txn) = scan.collect() else { panic!("a transaction") };
        txn
    })
}

async fn large_body(memory: &ResponseMemory, parts: Parts) -> LargeBody {
    let reservation = memory.reserve(None, memory.bytes_max()).await.expect("there is room");
    let mut state = State::default();
    state.begin(parts, Some(reservation)).expect("it is not too long");
    LargeBody::new(Recipient { memory, traffic: &Traffic::default() }, state, None)
}

async fn frame(body: &mut Body) -> Option<Frame<Bytes>> {
    let mut body = Pin::new(body);
    let next = std::future::poll_fn(|cx| body.as_mut().poll_frame(cx)).await;
    next.map(|frame| frame.expect("no frame fails"))
}

/// Reads `body` to its end. Returns the message bytes, and the status code in the trailers.
async fn received(mut body: Body) -> (Vec<u8>, Code) {
    let mut message = Vec::new();
    while let Some(frame) = frame(&mut body).await {
        match frame.into_data() {
            Ok(data) => message.extend_from_slice(&data),
            Err(frame) => {
                let trailers = frame.into_trailers().expect("the last frame");
                let status = Status::from_header_map(&trailers).expect("a status");
                assert!(body.is_end_stream());
                return (message, status.code());
            }
        }
    }
    panic!("a body ends with trailers");
}

async fn message(memory: &ResponseMemory, parts: Parts) -> Vec<u8> {
    let (framed, code) = received(Body::new(large_body(memory, parts).await)).await;
    assert_eq!((code, framed[0]), (Code::Ok, 0));
    let len = u32::from_be_bytes(framed[1..5].try_into().expect("four bytes"));
    assert_eq!(len as usize, framed.len() - 5, "the length prefix must match the payload");
    framed[5..].to_vec()
}

#[tokio::test]
async fn range_response_is_the_same_whether_encoded_in_chunks_or_at_once() {
    let (memory, machine) = (memory(), machine());
    for keys_only in [false, true] {
        let found = || machine.store().find(&range(keys_only)).expect("the range is readable");
        let sent = message(&memory, Parts::range(HEADER, found()).await).await;
        let whole = convert::range_response(HEADER, found().listed());
        assert_eq!(pb::RangeResponse::decode(&sent[..]), Ok(whole));
    }
}

#[tokio::test]
async fn txn_response_is_the_same_whether_encoded_in_chunks_or_at_once() {
    let [listed, encoded] = txns();
    let sent = message(&memory(), Parts::txn(HEADER, encoded).await).await;
    let whole = convert::txn_response(HEADER, listed.listed());
    assert_eq!(pb::TxnResponse::decode(&sent[..]), Ok(whole));
}

/// The bytes that the response to `request` passes on in each turn, that is, between two yields.
async fn turns(machine: &Machine, request: &RangeRequest) -> Vec<usize> {
    let found = machine.store().find(request).expect("the range is readable");
    let mut body = large_body(&memory(), Parts::range(HEADER, found).await).await;
    let mut turns = vec![0];
    std::future::poll_fn(|cx| {
        while let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(cx) {
            let Some(frame) = frame else { return Poll::Ready(()) };
            let bytes = frame.expect("no frame fails").data_ref().map_or(0, Bytes::len);
            *turns.last_mut().expect("a turn has begun") += bytes;
        }
        turns.push(0);
        Poll::Pending
    })
    .await;
    turns
}

#[tokio::test]
async fn large_response_yields_after_each_encoded_chunk() {
    let mut machine = Machine::new();
    for index in 1..=500 {
        let (key, value) = (format!("k{index}").into(), vec![b'v'; 1000].into());
        let put = Command::Put(PutRequest { key, value, ..PutRequest::default() });
        machine.apply(LogPosition { term: 1, index }, put).expect("a plain put");
    }
    let turns = turns(&machine, &range(false)).await;
    assert!(turns.iter().all(|bytes| *bytes < CHUNK_BYTES + 2000), "{turns:?}");
}

#[tokio::test]
async fn large_value_is_passed_on_in_turns_of_several_slices() {
    let request = RangeRequest { key: "k0500".into(), ..RangeRequest::default() };
    let turns = turns(&machine(), &request).await;
    let (_, full) = turns.split_last().expect("a turn has begun");
    let is_full = |bytes| (TURN_BYTES..TURN_BYTES + CHUNK_BYTES).contains(bytes);
    assert!(full.len() > 4 && full.iter().all(is_full), "{turns:?}");
}

#[tokio::test]
async fn large_response_releases_memory_as_each_chunk_is_sent() {
    let memory = memory();
    let room = || memory.available_bytes();
    let all = room();
    let found = machine().store().find(&range(false)).expect("the range is readable");
    let held = found.kvs.held_bytes();
    let large = large_body(&memory, Parts::range(HEADER, found).await).await;
    if let Some(reservation) = &mut large.outgoing.state.locked().reservation {
        reservation.shrink(held);
    }
    assert_eq!(room(), all - held);
    let mut body = Body::new(large);
    let mut taken = Vec::new();
    while let Some(frame) = frame(&mut body).await {
        taken.extend(frame.into_data().ok());
    }
    assert_eq!(room(), all - held, "chunks keep their reservation until they are dropped");
    taken.truncate(taken.len() / 2);
    assert!(room() > all - held && room() < all);
    taken.clear();
    assert_eq!(room(), all);
}

#[tokio::test]
async fn cancelled_response_ends_with_a_status_and_frees_its_memory() {
    let memory = memory();
    let all = memory.available_bytes();
    let found = machine().store().find(&range(false)).expect("the range is readable");
    let large = large_body(&memory, Parts::range(HEADER, found).await).await;
    assert!(!large.outgoing.cancel_if_stalled(), "a new response is not stalled");
    let long_ago = Instant::now().checked_sub(STALL_TIMEOUT).expect("uptime exceeds the timeout");
    large.outgoing.state.locked().taken = Some(long_ago);
    assert!(large.outgoing.cancel_if_stalled());
    // The memory is freed asynchronously, on another thread.
    let began = Instant::now();
    while memory.available_bytes() != all {
        assert!(began.elapsed() < Duration::from_secs(20), "the memory was not released");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let (sent, code) = received(Body::new(large)).await;
    assert_eq!((sent.len(), code), (0, Code::ResourceExhausted));
}

#[tokio::test(start_paused = true)]
async fn response_is_not_cancelled_while_a_slow_client_reads_a_large_value() {
    let found = machine().store().find(&range(false)).expect("the range is readable");
    let parts = Parts::range(HEADER, found).await;
    let mut left_bytes = 5 + parts.len as usize;
    let large = large_body(&memory(), parts).await;
    let outgoing = Arc::clone(&large.outgoing);
    let (mut body, mut buffered_bytes) = (Body::new(large), 0);
    while left_bytes > 0 {
        let chunk = frame(&mut body).await.and_then(|frame| frame.into_data().ok());
        let chunk_bytes = chunk.expect("more data").len();
        // Simulate hyper, which takes no further chunk until its send buffer has space.
        while buffered_bytes > 400 << 10 {
            tokio::time::advance(Duration::from_secs(1)).await;
            buffered_bytes -= 50_000;
            assert!(!outgoing.cancel_if_stalled(), "{left_bytes} bytes before the end");
        }
        buffered_bytes += chunk_bytes;
        left_bytes -= chunk_bytes;
    }
    tokio::time::advance(STALL_TIMEOUT).await;
    assert!(!outgoing.cancel_if_stalled(), "a fully read response cannot stall");
    assert_eq!(received(body).await, (vec![], Code::Ok));
}

#[tokio::test(start_paused = true)]
async fn response_stream_does_not_count_as_stalled_while_it_has_nothing_to_send() {
    let mut state = State::default();
    state.begin(Parts::default(), None).expect("it is not too long");
    let to = Recipient { memory: &memory(), traffic: &Traffic::default() };
    let body = LargeBody::new(to, state, Some(futures_util::stream::pending().boxed()));
    let (outgoing, mut body) = (Arc::clone(&body.outgoing), Body::new(body));
    assert!(frame(&mut body).await.is_some_and(|frame| frame.is_data()));
    let next = tokio::time::timeout(STALL_TIMEOUT, frame(&mut body)).await;
    assert!(next.is_err() && !outgoing.cancel_if_stalled());
}
