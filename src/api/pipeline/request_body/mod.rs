//! Receives the body of a request: counts its memory, and times out a unary request that stalls.
//!
//! Services receive only complete gRPC messages. A unary message is held back until the client has
//! ended the request. Otherwise a client could make the service keep the decoded message, which may
//! be many times larger than its bytes, for as long as it likes.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tower::BoxError;

use crate::net::budget::Held;
use crate::net::listener::{Direction, StallTimer, Traffic};
use crate::proto::frame::{self, HEAD_BYTES, Head};
use crate::proto::json_nesting::Nesting;
use crate::telemetry::metrics::ClientTraffic;
use crate::telemetry::stages;

use super::compression::{self, Encoding};

/// The error message when the request memory is exhausted.
pub(super) const NO_MEMORY: &str = "request memory exhausted (RAFT_REQUEST_MEMORY_BYTES)";

/// A unary request times out if its whole connection is idle for this long. The request's own
/// progress is not a reliable sign: hyper delivers only complete frames, and other requests may be
/// ahead of it.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Messages up to this size need no extra reservation: each request's base reservation covers them.
pub(super) const SMALL_BYTES: usize = 4 << 10;

/// How many messages a client sends in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Single,
    Stream,
}

/// Holds the memory reservation of a request message until the request is answered.
pub(super) type UntilAnswered = Arc<OnceLock<Held>>;

/// Counts the memory of the messages of a request.
#[derive(Debug)]
pub(super) struct Memory {
    held: Held,
    message_bytes_max: usize,
    until_answered: Option<UntilAnswered>,
}

impl Memory {
    /// Starts counting a request's memory, up to `message_bytes_max`. `held` must be an empty
    /// reservation. When the request body ends, the reservation moves into the slot
    /// `until_answered`, if there is one.
    pub(super) fn new(
        held: Held,
        message_bytes_max: usize,
        until_answered: Option<UntilAnswered>,
    ) -> Self {
        Self { held, message_bytes_max, until_answered }
    }

    fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        let resized = self.held.resize(bytes.min(self.message_bytes_max));
        resized.map_err(|_| Status::resource_exhausted(NO_MEMORY))
    }
}

/// How the data of a request is passed on to its service.
#[derive(Debug)]
pub(super) enum BodyDelivery {
    /// A plain HTTP body, which the service collects itself. The number is the bytes received.
    Collected(usize),
    /// A stream of JSON objects, which is passed on as it arrives.
    StreamedJson(JsonObjects),
    /// A gRPC body, which is passed on in complete messages.
    Assembled(Assembly),
}

impl BodyDelivery {
    pub(super) fn http(kind: RequestKind) -> Self {
        match kind {
            RequestKind::Single => Self::Collected(0),
            RequestKind::Stream => Self::StreamedJson(JsonObjects::default()),
        }
    }

    pub(super) fn grpc(kind: RequestKind, encoding: Encoding, message_bytes_max: usize) -> Self {
        Self::Assembled(Assembly::new(kind, encoding, message_bytes_max))
    }

    /// The memory that the request uses, here or in its service. A gRPC message counts with its
    /// full length as soon as its frame header has arrived.
    fn kept_bytes(&self) -> usize {
        match self {
            Self::Collected(bytes) => *bytes,
            Self::StreamedJson(objects) => objects.most_bytes,
            Self::Assembled(assembly) => assembly.kept_bytes(),
        }
    }
}

/// Assembles complete gRPC messages from the data frames of a request.
#[derive(Debug)]
pub(super) struct Assembly {
    kind: RequestKind,
    encoding: Encoding,
    message_bytes_max: usize,
    /// The pending bytes, if they arrived in one data frame. This common case needs no copy.
    piece: Bytes,
    /// The pending bytes, if they arrived in several data frames. They are copied, because even a
    /// small frame would keep the connection's whole read buffer allocated.
    pieces: BytesMut,
    /// The length of the largest message that was passed on to the service.
    largest_bytes: usize,
}

impl Assembly {
    /// Creates an empty message buffer that refuses messages longer than `message_bytes_max`.
    fn new(kind: RequestKind, encoding: Encoding, message_bytes_max: usize) -> Self {
        let (piece, pieces) = (Bytes::new(), BytesMut::new());
        Self { kind, encoding, message_bytes_max, piece, pieces, largest_bytes: 0 }
    }

    /// Appends the next data frame to the pending bytes.
    fn put(&mut self, data: Bytes) {
        let arrived_bytes = self.arrived().len();
        if arrived_bytes == 0 {
            self.piece = data;
            return;
        }
        let whole_bytes = self.length().map(|length| HEAD_BYTES + length);
        let is_whole = whole_bytes.is_some_and(|whole| whole <= arrived_bytes);
        if is_whole && self.kind == RequestKind::Single {
            // A unary request has one message; anything after it is ignored.
            return;
        }
        let piece = std::mem::take(&mut self.piece);
        // Allocate space for the whole message at once. A growing buffer would be copied
        // repeatedly, and could reach twice the message's size.
        let room_bytes = whole_bytes.unwrap_or(0).min(HEAD_BYTES + self.message_bytes_max);
        self.pieces.reserve(room_bytes.saturating_sub(self.pieces.len()));
        self.pieces.extend_from_slice(&piece);
        self.pieces.extend_from_slice(&data);
    }

    /// The next message for the service, decompressed and with its gRPC frame header. The message
    /// of a unary request is returned only once the request `has_ended`. A truncated message is
    /// returned unchanged, so that the service refuses it.
    fn next(&mut self, has_ended: bool) -> Result<Option<Bytes>, Status> {
        let (arrived_bytes, length) = (self.arrived().len(), self.length());
        frame::check_length(length.unwrap_or(0), self.message_bytes_max)?;
        let whole_bytes =
            length.map(|length| HEAD_BYTES + length).filter(|whole| *whole <= arrived_bytes);
        let is_due = has_ended || (self.kind == RequestKind::Stream && whole_bytes.is_some());
        if arrived_bytes == 0 || !is_due {
            return Ok(None);
        }
        let mut message = self.take(whole_bytes.unwrap_or(arrived_bytes));
        let is_compressed = self.encoding == Encoding::Gzip && message.first() == Some(&1);
        if is_compressed && whole_bytes.is_some() {
            message = compression::decompress(message, self.message_bytes_max)?;
        }
        self.largest_bytes = self.largest_bytes.max(message.len());
        Ok(Some(message))
    }

    /// The size of the arriving message or of the largest earlier one, whichever is greater.
    /// Earlier messages count because tonic does not shrink a stream's buffer.
    fn kept_bytes(&self) -> usize {
        let arriving_bytes = self.length().unwrap_or(self.arrived().len());
        self.largest_bytes.max(arriving_bytes)
    }

    /// Whether all received bytes were passed on to the service.
    fn is_empty(&self) -> bool {
        self.arrived().is_empty()
    }

    fn arrived(&self) -> &[u8] {
        if self.pieces.is_empty() { &self.piece } else { &self.pieces }
    }

    /// The length of the arriving message, or `None` until its frame header is complete.
    fn length(&self) -> Option<usize> {
        Head::read(self.arrived()).map(|head| head.length)
    }

    /// Takes the first `bytes` that have arrived. Bytes after a unary message are dropped.
    fn take(&mut self, bytes: usize) -> Bytes {
        let mut taken = if self.pieces.is_empty() {
            std::mem::take(&mut self.piece)
        } else {
            std::mem::take(&mut self.pieces).freeze()
        };
        let rest = taken.split_off(bytes);
        if self.kind == RequestKind::Stream {
            self.piece = rest;
        }
        taken
    }
}

/// Estimates how much memory the JSON gateway uses to buffer a request stream. The gateway buffers
/// bytes until it has a complete JSON object.
#[derive(Debug, Default)]
pub(super) struct JsonObjects {
    /// How many bytes of the current object have arrived.
    bytes: usize,
    nesting: Nesting,
    /// The peak size of the JSON gateway's buffer. Memory accounting uses the peak, because the
    /// buffer might never shrink.
    most_bytes: usize,
}

impl JsonObjects {
    /// Scans the next `data` for object boundaries, and updates the peak size.
    fn take(&mut self, data: &[u8]) {
        self.most_bytes = self.most_bytes.max(self.bytes + data.len());
        for byte in data {
            self.bytes += 1;
            self.nesting.follow(*byte);
            if self.nesting.is_outside() {
                self.bytes = 0;
            }
        }
    }
}

/// Wraps hyper's request body `B` with memory accounting, message assembly and an idle timeout.
#[derive(Debug)]
pub(super) struct Arriving<B = Body> {
    body: B,
    has_ended: bool,
    delivery: BodyDelivery,
    memory: Option<Memory>,
    silence_max: Option<Duration>,
    /// The idle timer.
    limit: Option<StallTimer>,
    connection: Traffic,
    traffic: Option<Arc<ClientTraffic>>,
}

impl<B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin> Arriving<B> {
    pub(super) fn new(
        body: B,
        kind: RequestKind,
        delivery: BodyDelivery,
        memory: Option<Memory>,
    ) -> Self {
        let silence_max = match kind {
            RequestKind::Single => Some(SILENCE_MAX),
            RequestKind::Stream => None,
        };
        let (limit, connection, traffic) = (None, Traffic::default(), None);
        Self { body, has_ended: false, delivery, memory, silence_max, limit, connection, traffic }
    }

    /// Sets the connection on which the body arrives.
    pub(super) fn over(self, connection: Traffic) -> Self {
        Self { connection, ..self }
    }

    /// Sets the metrics, if any, in which the received bytes are counted.
    pub(super) fn counted_in(self, traffic: Option<Arc<ClientTraffic>>) -> Self {
        Self { traffic, ..self }
    }

    /// Polls for the next data; `None` at the end. Reserves all buffered bytes before it waits.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        while let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.limit = None;
            let frame = frame.transpose().map_err(|error| Status::from_error(error.into()))?;
            let Some(frame) = frame else { return Poll::Ready(Ok(None)) };
            // Return data frames, and skip trailers, which have no meaning in a request.
            if let Ok(data) = frame.into_data() {
                stages::received(data.len());
                self.connection.count_body_taken(data.len());
                if let Some(traffic) = &self.traffic {
                    traffic.received_bytes.inc_by(data.len() as u64);
                }
                return Poll::Ready(Ok(Some(data)));
            }
        }
        self.hold_memory()?;
        let Some(silence_max) = self.silence_max else { return Poll::Pending };
        let begin =
            || StallTimer::new(self.connection.progress(Direction::FromClient), silence_max);
        ready!(self.limit.get_or_insert_with(begin).poll_expired(cx));
        std::mem::take(&mut self.connection)
            .report_stalled_call("the client stopped sending the request body");
        Poll::Ready(Err(Status::deadline_exceeded("the request did not arrive in time")))
    }

    /// The next assembled gRPC message. `None` if none is ready, or if the request is not gRPC.
    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let BodyDelivery::Assembled(assembly) = &mut self.delivery else { return Ok(None) };
        let Some(message) = assembly.next(self.has_ended)? else { return Ok(None) };
        if message.len() > SMALL_BYTES {
            self.hold_memory()?;
        }
        Ok(Some(message))
    }

    /// Moves the reservation to `until_answered`, if set, so that it outlives this body.
    fn transfer_reservation(&mut self) {
        let kept = self.memory.take_if(|memory| memory.until_answered.is_some());
        if let Some(Memory { held, until_answered: Some(until_answered), .. }) = kept {
            // `set` cannot fail, because this is the only place that fills the cell.
            let _ = until_answered.set(held);
        }
    }

    fn hold_memory(&mut self) -> Result<(), Status> {
        match &mut self.memory {
            Some(memory) => memory.hold(self.delivery.kept_bytes()),
            None => Ok(()),
        }
    }
}

impl<B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin> HttpBody for Arriving<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let message = self.next_message()?;
            if self.has_ended {
                self.transfer_reservation();
            }
            if let Some(message) = message {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            if self.has_ended {
                return Poll::Ready(None);
            }
            let Some(data) = ready!(self.poll_data(cx))? else {
                self.has_ended = true;
                continue;
            };
            match &mut self.delivery {
                BodyDelivery::Assembled(assembly) => {
                    assembly.put(data);
                    continue;
                }
                BodyDelivery::Collected(bytes) => *bytes += data.len(),
                BodyDelivery::StreamedJson(objects) => objects.take(&data),
            }
            self.hold_memory()?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.delivery {
            BodyDelivery::Assembled(assembly) if !assembly.is_empty() => false,
            _ => self.has_ended || self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self.delivery {
            // The size is unknown, because decompression may enlarge a message.
            BodyDelivery::Assembled(_) => SizeHint::default(),
            BodyDelivery::Collected(_) | BodyDelivery::StreamedJson(_) => self.body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests;
