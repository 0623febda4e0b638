//! The bodies of responses. A large message is encoded piece by piece while the client reads it, so
//! it takes little memory beyond what the store has anyway.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use http::{HeaderMap, HeaderValue};
use http_body::{Frame, SizeHint};
use prost::Message;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use crate::api::etcd::encode::{self, Part, Parts};
use crate::api::etcd::error::to_status;
use crate::handlers::{self, Error, Reservation, ResponseMemory};
use crate::net::listener::Traffic;
use crate::os::sync::MutexExt;
use crate::proto::frame;

use super::stall::Stall;

/// The chunk size for encoding, and for slicing large values. Encoding a chunk takes tens of
/// microseconds.
const CHUNK_BYTES: usize = 64 << 10;

/// A body yields to other tasks once it has encoded a chunk, or has passed on this many bytes.
/// Passing on a slice of a value costs little, and what is passed on together shares a write.
const TURN_BYTES: usize = 256 << 10;

/// Values of this size or larger are not copied from the store.
const SHARED_VALUE_BYTES: usize = 16 << 10;

/// A message, and the memory that is reserved for it.
pub(crate) type Reserved = (Parts, Option<Reservation>);

/// The context of a large response: the memory budget, and the traffic of the client's connection.
#[derive(Clone, Copy)]
pub(crate) struct Recipient<'a> {
    pub(crate) memory: &'a ResponseMemory,
    pub(crate) traffic: &'a Traffic,
}

/// Builds a body for one message that is small enough to need no memory reservation.
pub(crate) fn small(message: &impl Message) -> Body {
    Body::new(SmallBody { message: Some(frame::encode(message)), has_ended: false })
}

/// Builds a body for one large message. It holds `reservation` until the client has read it.
pub(crate) fn large(
    to: Recipient<'_>,
    reservation: Reservation,
    parts: Parts,
) -> Result<Body, Status> {
    let mut state = State::default();
    state.begin(parts, Some(reservation))?;
    Ok(Body::new(LargeBody::new(to, state, None)))
}

/// Builds a [`large`] body for `message` if there is a `reservation`, and a [`small`] one if not.
pub(crate) fn any(
    to: Recipient<'_>,
    reservation: Option<Reservation>,
    message: &impl Message,
) -> Result<Body, Status> {
    match reservation {
        None => Ok(small(message)),
        Some(reservation) => large(to, reservation, Parts::message(message)),
    }
}

/// Builds a body that streams `messages` up to the first error. The next message is polled only
/// after the client has read the previous one.
pub(crate) fn streamed(
    to: Recipient<'_>,
    messages: impl Stream<Item = Result<Reserved, Status>> + Send + 'static,
) -> Body {
    Body::new(LargeBody::new(to, State::default(), Some(messages.boxed())))
}

/// Builds the trailers frame that ends a response with `status`.
pub(crate) fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

struct SmallBody {
    message: Option<Bytes>,
    has_ended: bool,
}

impl http_body::Body for SmallBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(message) = self.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(None);
        }
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.message.as_ref().map_or(0, Bytes::len) as u64)
    }
}

/// A large response that is being sent.
struct Outgoing {
    memory: ResponseMemory,
    state: Mutex<State>,
    stall: Mutex<Stall>,
}

#[derive(Debug, Default)]
struct State {
    /// Parts that are not encoded yet.
    parts: VecDeque<Part>,
    /// How many keys of the first item in `parts` have been encoded so far.
    place: usize,
    /// Bytes that are encoded but not sent yet.
    ready: VecDeque<Bytes>,
    /// How much of the message the client has not taken yet, encoded or not.
    left_bytes: u64,
    /// The reservation for the memory that `parts` hold.
    reservation: Option<Reservation>,
    /// When the client last read a chunk. `None` between messages, when the client has nothing to
    /// read and so cannot be stalled.
    taken: Option<Instant>,
    is_cancelled: bool,
    turn: Turn,
}

/// The work of a body since it last yielded to other tasks.
#[derive(Debug, Default)]
struct Turn {
    encoded_bytes: usize,
    passed_bytes: usize,
}

impl Outgoing {
    /// Returns the next chunk for the client, and whether the response is cancelled. Frees the
    /// message's parts after its last chunk.
    fn take_chunk(&self) -> (Option<Bytes>, bool) {
        let mut state = self.state.locked();
        let chunk = state.next();
        state.taken = (state.left_bytes > 0).then(Instant::now);
        if state.taken.is_none() {
            self.free(&mut state);
        }
        (chunk, state.is_cancelled)
    }

    /// Frees the response's parts on another thread if several are left, because freeing millions
    /// of keys is slow.
    fn free(&self, state: &mut State) {
        let left = (std::mem::take(&mut state.parts), state.reservation.take());
        if left.0.len() > 1 {
            self.memory.run_in_background(Box::new(move || drop(left)));
        }
    }
}

impl handlers::Outgoing for Outgoing {
    fn cancel_if_stalled(&self) -> bool {
        let mut state = self.state.locked();
        let is_stalled = |taken: Instant| self.stall.locked().is_over_limit(taken.elapsed());
        if state.is_cancelled || !state.taken.is_some_and(is_stalled) {
            return state.is_cancelled;
        }
        state.is_cancelled = true;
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
        self.left_bytes = frame::HEAD_BYTES as u64 + parts.len;
        self.ready.push_back(Bytes::copy_from_slice(&frame::head(len)));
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
        self.turn.encoded_bytes += out.len();
        // The memory of the newly encoded data must stay reserved until all of it is sent. So
        // attach the reservation to the last piece: `value` if present, and otherwise `out`.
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
        self.turn.passed_bytes += chunk.len();
        Some(chunk)
    }

    /// Whether the body must yield now. If so, a new turn begins. In a stream (`is_streamed`), a
    /// turn also ends with each message, because the next one may take long to make.
    fn ends_turn(&mut self, is_streamed: bool) -> bool {
        let is_over = self.turn.encoded_bytes >= CHUNK_BYTES
            || self.turn.passed_bytes >= TURN_BYTES
            || (is_streamed && self.left_bytes == 0);
        if is_over {
            self.turn = Turn::default();
        }
        is_over
    }
}

/// Bytes that own their memory reservation, so that dropping them after the write releases it.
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

struct LargeBody {
    outgoing: Arc<Outgoing>,
    /// The remaining messages of a streaming response. `outgoing` holds the current message.
    messages: Option<BoxStream<'static, Result<Reserved, Status>>>,
    /// Yields to other tasks between turns. Otherwise hyper would keep polling this body for as
    /// long as the flow-control window is open.
    pause: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    has_ended: bool,
}

impl LargeBody {
    fn new(
        Recipient { memory, traffic }: Recipient<'_>,
        state: State,
        messages: Option<BoxStream<'static, Result<Reserved, Status>>>,
    ) -> Self {
        let (state, stall) = (state.into(), Stall::new(traffic).into());
        let outgoing = Arc::new(Outgoing { memory: memory.clone(), state, stall });
        let weak: Weak<Outgoing> = Arc::downgrade(&outgoing);
        memory.track(weak);
        Self { outgoing, messages, pause: None, has_ended: false }
    }

    /// The next chunk, or the status with which the response ends.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        loop {
            match self.outgoing.take_chunk() {
                (Some(chunk), _) => return Poll::Ready(Ok(chunk)),
                (None, true) => return Poll::Ready(Err(to_status(Error::NotTaken))),
                (None, false) => {}
            }
            let next = match &mut self.messages {
                Some(messages) => ready!(messages.poll_next_unpin(cx)),
                None => None,
            };
            let (parts, reservation) = next.unwrap_or_else(|| Err(Status::ok("")))?;
            self.outgoing.state.locked().begin(parts, reservation)?;
        }
    }
}

impl http_body::Body for LargeBody {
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
        if self.has_ended {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(match ready!(self.poll_chunk(cx)) {
            Ok(chunk) => {
                if self.outgoing.state.locked().ends_turn(self.messages.is_some()) {
                    self.pause = Some(Box::pin(tokio::task::yield_now()));
                }
                Ok(Frame::data(chunk))
            }
            Err(status) => {
                self.has_ended = true;
                self.messages = None;
                trailers(&status)
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

impl Drop for LargeBody {
    fn drop(&mut self) {
        self.outgoing.free(&mut self.outgoing.state.locked());
    }
}

#[cfg(test)]
mod tests;
