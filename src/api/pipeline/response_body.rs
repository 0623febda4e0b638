//! The body of a large response. Its messages are encoded while the client reads them.
//!
//! tonic would encode each message completely. So the handler returns an empty message and attaches
//! the response as a [`Handover`], and `multiplex` replaces the body.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes};
use http::HeaderMap;
use http_body::Frame;
use tokio::time::Instant;
use tonic::{Response, Status};

use crate::api::etcd::encode::{self, Part, Parts};
use crate::api::etcd::error::to_status;
use crate::api::etcd::messages::{Messages, NextMessage};
use crate::server::{self, Error, Reservation, ResponseMemory, STALL_TIMEOUT};
use crate::sync::MutexExt;

use super::unary::HEAD_BYTES;

/// How much is encoded at a time, and the size of the slices in which large values are sent. To
/// encode it takes some tens of microseconds.
const CHUNK_BYTES: usize = 64 << 10;

/// Values of this size or larger are not copied from the store.
const SHARED_VALUE_BYTES: usize = 16 << 10;

/// A response that is being sent.
pub(crate) struct Outgoing {
    memory: ResponseMemory,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Parts that are not encoded yet.
    parts: VecDeque<Part>,
    /// How many keys of the first part are encoded.
    place: usize,
    /// Bytes that are encoded but not sent yet.
    ready: VecDeque<Bytes>,
    /// How much of the message the client has not taken yet, encoded or not.
    left_bytes: u64,
    /// The memory that `parts` keep from being freed.
    reservation: Option<Reservation>,
    /// When the client last took something. `None` while there is nothing for it to take: it has
    /// the whole message, or waits for this member to collect the next one.
    taken: Option<Instant>,
    given_up: bool,
}

/// A response that a handler passes to `multiplex`, as an extension of an empty one.
#[derive(Clone)]
pub(crate) struct Handover {
    outgoing: Arc<Outgoing>,
    /// The messages after the first one.
    messages: Arc<Mutex<Option<Messages>>>,
}

impl Handover {
    /// A response with one message. `M` is the type of the message.
    pub(crate) fn response<M: Default>(
        memory: &ResponseMemory,
        reservation: Reservation,
        parts: Parts,
    ) -> Result<Response<M>, Status> {
        let mut state = State::default();
        state.begin(parts, Some(reservation))?;
        let mut response = Response::new(M::default());
        response.extensions_mut().insert(Self::new(memory, state, None));
        Ok(response)
    }

    /// A response with many messages. `empty` is an empty stream of their type. Each message is
    /// collected after the client has read the one before.
    pub(crate) fn streaming<S>(
        memory: &ResponseMemory,
        messages: Messages,
        empty: S,
    ) -> Response<S> {
        let mut response = Response::new(empty);
        response.extensions_mut().insert(Self::new(memory, State::default(), Some(messages)));
        response
    }

    fn new(memory: &ResponseMemory, state: State, messages: Option<Messages>) -> Self {
        let outgoing = Arc::new(Outgoing { memory: memory.clone(), state: state.into() });
        let weak: Weak<Outgoing> = Arc::downgrade(&outgoing);
        memory.track(weak);
        Self { outgoing, messages: Arc::new(Mutex::new(messages)) }
    }

    /// The body of the response.
    pub(crate) fn into_body(self) -> tonic::body::Body {
        let messages = self.messages.locked().take();
        let Self { outgoing, .. } = self;
        tonic::body::Body::new(Body {
            outgoing,
            messages,
            next: None,
            pause: None,
            ended: Ended::No,
        })
    }
}

impl Outgoing {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// The next chunk for the client, and whether the response is given up. Nothing is kept after
    /// the last chunk of a message.
    fn take_chunk(&self) -> (Option<Bytes>, bool) {
        let mut state = self.lock();
        let chunk = state.next();
        state.taken = (state.left_bytes > 0).then(Instant::now);
        if state.taken.is_none() {
            self.free(&mut state);
        }
        (chunk, state.given_up)
    }

    /// Frees the parts on another thread, since it takes long to free millions of keys.
    fn free(&self, state: &mut State) {
        let left = (std::mem::take(&mut state.parts), state.reservation.take());
        if left.0.len() > 1 {
            self.memory.run_in_background(Box::new(move || drop(left)));
        }
    }
}

impl server::Outgoing for Outgoing {
    fn cancel_if_stalled(&self) -> bool {
        let mut state = self.lock();
        let is_stalled = state.taken.is_some_and(|taken| taken.elapsed() >= STALL_TIMEOUT);
        if !is_stalled || state.given_up {
            return state.given_up;
        }
        state.given_up = true;
        state.ready.clear();
        self.free(&mut state);
        true
    }
}

impl State {
    /// Begins the next message.
    fn begin(&mut self, parts: Parts, reservation: Option<Reservation>) -> Result<(), Status> {
        let Ok(len) = u32::try_from(parts.len) else {
            return Err(to_status(Error::ResponseTooLarge));
        };
        // The head of a gRPC message: not compressed, and the length.
        let mut head = Vec::with_capacity(HEAD_BYTES);
        head.put_u8(0);
        head.put_u32(len);
        self.left_bytes = head.len() as u64 + parts.len;
        self.ready.push_back(head.into());
        self.parts = parts.parts;
        self.place = 0;
        self.reservation = reservation;
        self.taken = Some(Instant::now());
        Ok(())
    }

    /// Encodes the next chunk. False if nothing is left.
    fn encode(&mut self) -> bool {
        let mut out = Vec::new();
        let mut held_bytes = 0;
        let mut value = None;
        while out.len() < CHUNK_BYTES && value.is_none() {
            let Some(part) = self.parts.front() else { break };
            match part {
                Part::Encoded(bytes) => out.put_slice(bytes),
                Part::Key(number, kv) => {
                    encode::encode_key_value(*number, &kv.by_reference(), &mut out);
                    held_bytes += kv.by_reference().held_bytes();
                    value = Some(kv.value.clone());
                }
                Part::Keys(number, piece) => {
                    if let Some(kv) = piece.get(self.place) {
                        encode::encode_key_value(*number, &kv, &mut out);
                        held_bytes += kv.held_bytes();
                        if kv.value.len() < SHARED_VALUE_BYTES {
                            out.put_slice(kv.value);
                        } else {
                            value = piece.value(self.place);
                        }
                        self.place += 1;
                        continue;
                    }
                    self.place = 0;
                }
            }
            self.parts.pop_front();
        }
        if out.is_empty() && value.is_none() {
            return false;
        }
        // The last part of what was encoded carries the reservation for all of it.
        let mut reservation =
            self.reservation.as_mut().map(|reservation| reservation.split(held_bytes));
        let value = value.filter(|value| !value.is_empty());
        let head = charged(out.into(), reservation.take_if(|_| value.is_none()));
        self.ready.push_back(head);
        if let Some(value) = value {
            // The slices share the reservation. It is released when the last of them is freed.
            let mut rest = charged(value, reservation);
            while rest.len() > CHUNK_BYTES {
                self.ready.push_back(rest.split_to(CHUNK_BYTES));
            }
            self.ready.push_back(rest);
        }
        true
    }

    fn next(&mut self) -> Option<Bytes> {
        if self.ready.is_empty() && !self.encode() {
            return None;
        }
        let chunk = self.ready.pop_front()?;
        self.left_bytes = self.left_bytes.saturating_sub(chunk.len() as u64);
        Some(chunk)
    }
}

/// Bytes with the reservation for them, which is released when they are written and freed.
struct Charged {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn charged(bytes: Bytes, reservation: Option<Reservation>) -> Bytes {
    match reservation {
        Some(reservation) => Bytes::from_owner(Charged { bytes, _reservation: reservation }),
        None => bytes,
    }
}

/// The body that the HTTP server reads.
struct Body {
    outgoing: Arc<Outgoing>,
    /// `None` if there is only one message, or while the next one is collected.
    messages: Option<Messages>,
    /// Collects the next message.
    next: Option<Pin<Box<dyn Future<Output = Collected> + Send>>>,
    /// Lets other tasks have their turn between two chunks. Otherwise the server would read on as
    /// long as the client's window is open.
    pause: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    ended: Ended,
}

/// Whether a body has ended.
enum Ended {
    /// There are more messages.
    No,
    /// All messages are sent, and the status is not.
    Due(Status),
    /// The status is sent too.
    Yes,
}

type Collected = (Messages, NextMessage);

impl Body {
    /// Adds the next message. It is ready when there is one, or when there are no more.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(mut messages) = self.messages.take() {
            self.next = Some(Box::pin(async move {
                let next = messages.next().await;
                (messages, next)
            }));
        }
        let Some(next) = &mut self.next else {
            self.ended = Ended::Due(Status::ok(""));
            return Poll::Ready(());
        };
        let (messages, collected) = ready!(next.as_mut().poll(cx));
        self.next = None;
        let begun = match collected {
            Ok(Some((parts, reservation))) => self.outgoing.lock().begin(parts, reservation),
            Ok(None) => Err(Status::ok("")),
            Err(status) => Err(status),
        };
        match begun {
            Ok(()) => self.messages = Some(messages),
            Err(status) => self.ended = Ended::Due(status),
        }
        Poll::Ready(())
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        loop {
            match std::mem::replace(&mut self.ended, Ended::No) {
                Ended::No => {}
                Ended::Due(status) => {
                    self.ended = Ended::Yes;
                    let mut trailers = HeaderMap::new();
                    status.add_header(&mut trailers)?;
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
                Ended::Yes => {
                    self.ended = Ended::Yes;
                    return Poll::Ready(None);
                }
            }
            let (chunk, given_up) = self.outgoing.take_chunk();
            if let Some(chunk) = chunk {
                self.pause = Some(Box::pin(tokio::task::yield_now()));
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }
            if given_up {
                self.ended = Ended::Due(to_status(Error::NotTaken));
            } else {
                ready!(self.poll_message(cx));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.ended, Ended::Yes)
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        let mut state = self.outgoing.lock();
        self.outgoing.free(&mut state);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use http_body::Body as _;
    use prost::Message;
    use tonic::Code;

    use crate::server::Outgoing as _;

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
        std::thread::spawn(move || {
            to_do.into_iter().map(|work: crate::server::Work| work()).count()
        });
        ResponseMemory::new(64 << 20, work)
    }

    /// Keys with values of all sizes, some without, some of which leave the store uncopied.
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

    /// A transaction of every kind of operation, twice done: to be listed, and to be encoded.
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
            let Ok(Answer::Pending(mut scan)) = machine.apply_and_answer(
                LogPosition { term: 1, index: 9999 },
                Command::Txn(request.clone()),
            ) else {
                panic!("so much is not read at once");
            };
            scan.step(machine.store(), usize::MAX).expect("the same store");
            let kv::Response::Txn(txn) = scan.collect() else { panic!("a transaction") };
            txn
        })
    }

    async fn handover(memory: &ResponseMemory, parts: Parts) -> Handover {
        let reservation = memory.reserve(None, memory.bytes_max()).await.expect("there is room");
        let response = Handover::response::<pb::TxnResponse>(memory, reservation, parts);
        let mut response = response.expect("it is not too long");
        response.extensions_mut().remove().expect("left for the multiplexer")
    }

    async fn frame(body: &mut tonic::body::Body) -> Option<Frame<Bytes>> {
        let mut body = Pin::new(body);
        let next = std::future::poll_fn(|cx| body.as_mut().poll_frame(cx)).await;
        next.map(|frame| frame.expect("no frame fails"))
    }

    /// The message, and the status in the trailers.
    async fn received(mut body: tonic::body::Body) -> (Vec<u8>, Code) {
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
        let (framed, code) = received(handover(memory, parts).await.into_body()).await;
        assert_eq!((code, framed[0]), (Code::Ok, 0));
        let len = u32::from_be_bytes(framed[1..5].try_into().expect("four bytes"));
        assert_eq!(len as usize, framed.len() - 5, "the length is known beforehand");
        framed[5..].to_vec()
    }

    #[tokio::test]
    async fn a_range_in_chunks_is_the_message_that_it_would_be_whole() {
        let (memory, machine) = (memory(), machine());
        for keys_only in [false, true] {
            let found = || machine.store().find(&range(keys_only)).expect("now is there");
            let sent = message(&memory, Parts::range(HEADER, found()).await).await;
            let whole = convert::range_response(HEADER, found().listed());
            assert_eq!(pb::RangeResponse::decode(&sent[..]), Ok(whole));
        }
    }

    #[tokio::test]
    async fn a_transaction_in_chunks_is_the_message_that_it_would_be_whole() {
        let [listed, encoded] = txns();
        let sent = message(&memory(), Parts::txn(HEADER, encoded).await).await;
        let whole = convert::txn_response(HEADER, listed.listed());
        assert_eq!(pb::TxnResponse::decode(&sent[..]), Ok(whole));
    }

    #[tokio::test]
    async fn between_two_chunks_all_else_has_its_turn() {
        let (memory, machine) = (memory(), machine());
        let found = machine.store().find(&range(false)).expect("now is there");
        let handover = handover(&memory, Parts::range(HEADER, found).await).await;
        let mut body = handover.into_body();
        let mut chunks = 0;
        while let Some(frame) = frame(&mut body).await {
            let Ok(data) = frame.into_data() else { break };
            assert!(data.len() < 2 * CHUNK_BYTES, "{} bytes at a time", data.len());
            chunks += 1;
            let mut body = Pin::new(&mut body);
            let waits =
                std::future::poll_fn(|cx| Poll::Ready(body.as_mut().poll_frame(cx).is_pending()));
            assert!(waits.await, "the next chunk follows at once");
        }
        assert!(chunks > 4, "{chunks} chunks");
    }

    #[tokio::test]
    async fn memory_is_released_as_what_was_sent_is_freed() {
        let memory = memory();
        let room = || memory.available_bytes();
        let all = room();
        let found = machine().store().find(&range(false)).expect("now is there");
        let held = found.kvs.held_bytes();
        let handover = handover(&memory, Parts::range(HEADER, found).await).await;
        if let Some(reservation) = &mut handover.outgoing.lock().reservation {
            reservation.shrink(held);
        }
        assert_eq!(room(), all - held);
        let mut body = handover.into_body();
        let mut taken = Vec::new();
        while let Some(frame) = frame(&mut body).await {
            taken.extend(frame.into_data().ok());
        }
        assert_eq!(room(), all - held, "the socket has not taken it yet");
        taken.truncate(taken.len() / 2);
        assert!(room() > all - held && room() < all);
        taken.clear();
        assert_eq!(room(), all);
    }

    #[tokio::test]
    async fn a_response_that_is_given_up_ends_with_a_status_and_holds_nothing() {
        let memory = memory();
        let all = memory.available_bytes();
        let found = machine().store().find(&range(false)).expect("now is there");
        let handover = handover(&memory, Parts::range(HEADER, found).await).await;
        assert!(!handover.outgoing.cancel_if_stalled(), "it has just begun");
        let long_ago = Instant::now().checked_sub(STALL_TIMEOUT).expect("the machine is older");
        handover.outgoing.lock().taken = Some(long_ago);
        assert!(handover.outgoing.cancel_if_stalled());
        // Freed on another thread, at its own pace.
        let began = Instant::now();
        while memory.available_bytes() != all {
            assert!(began.elapsed() < Duration::from_secs(20), "something is still held");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (sent, code) = received(handover.into_body()).await;
        assert_eq!((sent.len(), code), (0, Code::ResourceExhausted));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_on_a_slow_link_gets_large_values() {
        let found = machine().store().find(&range(false)).expect("now is there");
        let parts = Parts::range(HEADER, found).await;
        let mut left_bytes = 5 + parts.len as usize;
        let handover = handover(&memory(), parts).await;
        let outgoing = Arc::clone(&handover.outgoing);
        let (mut body, mut buffered_bytes) = (handover.into_body(), 0);
        while left_bytes > 0 {
            let chunk = frame(&mut body).await.and_then(|frame| frame.into_data().ok());
            let chunk_bytes = chunk.expect("more data").len();
            // The HTTP library keeps the chunk until there is room in its buffer.
            while buffered_bytes > 400 << 10 {
                tokio::time::advance(Duration::from_secs(1)).await;
                buffered_bytes -= 50_000;
                assert!(!outgoing.cancel_if_stalled(), "{left_bytes} bytes before the end");
            }
            buffered_bytes += chunk_bytes;
            left_bytes -= chunk_bytes;
        }
        tokio::time::advance(STALL_TIMEOUT).await;
        assert!(!outgoing.cancel_if_stalled(), "there is nothing more to take");
        assert_eq!(received(body).await, (vec![], Code::Ok));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_waits_for_the_next_message_is_not_given_up() {
        let mut state = State::default();
        state.begin(Parts::default(), None).expect("it is not too long");
        let Handover { outgoing, .. } = Handover::new(&memory(), state, None);
        let mut body = tonic::body::Body::new(Body {
            outgoing: Arc::clone(&outgoing),
            messages: None,
            next: Some(Box::pin(std::future::pending::<Collected>())),
            pause: None,
            ended: Ended::No,
        });
        assert!(frame(&mut body).await.is_some_and(|frame| frame.is_data()));
        let next = tokio::time::timeout(STALL_TIMEOUT, frame(&mut body)).await;
        assert!(next.is_err() && !outgoing.cancel_if_stalled());
    }
}
