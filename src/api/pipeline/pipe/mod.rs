//! Moves the body of a forwarded call into and out of its HTTP/2 stream in a tunnel (ADR 51).
//!
//! h2 keeps each unread frame apart, and closes a connection that has too many of them. In a
//! tunnel, one client that stops reading could thereby end the calls of all clients. An
//! [`Inflow`] reads every frame at once, into one buffer that counts as the client's memory. It
//! opens the stream's window only as the reader takes the data. hyper cannot do that, so both ends
//! of a tunnel use h2 directly.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;

use bytes::Bytes;
use futures_util::stream::StreamExt;
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use crate::api::etcd::error::to_status;
use crate::handlers::Error;
use crate::net::budget::{Exhausted, Held};
use crate::node::RequestError;
use crate::proto::frame::MessageCounter;

use super::request_body::{NO_MEMORY, SMALL_BYTES};
use super::response_body::trailers;
use super::stall::{CHECK_INTERVAL, Stall};

/// The flow-control window of a whole tunnel: the largest that HTTP/2 allows. All clients share
/// this window, so their own memory budgets must run out first.
pub(super) const TUNNEL_WINDOW_BYTES: u32 = u32::MAX >> 1;

/// Sends `body` until it ends, or until the other side resets the stream. Fails with the error of
/// `body`, and leaves the stream open then.
pub(super) async fn send(mut body: Body, stream: &mut SendStream<Bytes>) -> Result<(), Status> {
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame.transpose()?,
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return Ok(()),
        };
        // h2 refuses a frame only on a broken stream, which the receiving half reports.
        match frame.map(Frame::into_data) {
            Some(Ok(data)) if data.is_empty() => {}
            Some(Ok(data)) => {
                if send_data(data, stream).await.is_none() {
                    return Ok(());
                }
            }
            Some(Err(last)) => {
                drop(stream.send_trailers(last.into_trailers().unwrap_or_default()));
                return Ok(());
            }
            None => {
                drop(stream.send_data(Bytes::new(), true));
                return Ok(());
            }
        }
    }
}

/// Sends `data` once h2 has sent all earlier data, because h2's own buffer has no limit. `None` if
/// the stream is broken.
async fn send_data(data: Bytes, stream: &mut SendStream<Bytes>) -> Option<()> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await?.ok()?;
    }
    stream.send_data(data, false).ok()
}

/// Received bytes, with the reservation for their memory.
struct Chunk {
    bytes: Vec<u8>,
    memory: Held,
}

impl Chunk {
    fn append(&mut self, data: &[u8]) -> Result<(), Exhausted> {
        self.bytes.extend_from_slice(data);
        self.memory.resize(self.bytes.capacity().saturating_sub(SMALL_BYTES))
    }

    fn take(&mut self) -> Self {
        Self { bytes: mem::take(&mut self.bytes), memory: self.memory.split_off() }
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

enum Piece {
    Data(Chunk),
    Trailers(HeaderMap),
    Failed(Status),
    OutOfMemory,
}

/// Feeds a body from a stream of a tunnel, while [`Inflow::run`] is polled.
pub(super) struct Inflow {
    reader: mpsc::Sender<Piece>,
    unread: Chunk,
    /// When the oldest byte of `unread` arrived.
    unread_since: Instant,
    stall: Option<Stall>,
}

impl Inflow {
    /// The body of a request. `memory` must be an empty reservation. It covers data until the body
    /// yields them, because `request_body` counts them from then on.
    pub(super) fn of_request(memory: Held) -> (Self, Body) {
        Self::new(memory, None, |piece| match piece {
            Piece::Data(chunk) => Ok(Frame::data(chunk.bytes.into())),
            Piece::Trailers(trailers) => Ok(Frame::trailers(trailers)),
            Piece::Failed(status) => Err(status),
            Piece::OutOfMemory => Err(Status::resource_exhausted(NO_MEMORY)),
        })
    }

    /// The body of a response. `memory` must be an empty reservation. It covers data until they are
    /// written to the client. With a `stall`, a response that the client does not read is
    /// cancelled.
    pub(super) fn of_response(memory: Held, stall: Option<Stall>) -> (Self, Body) {
        Self::new(memory, stall, |piece| match piece {
            Piece::Data(chunk) => Ok(Frame::data(Bytes::from_owner(chunk))),
            Piece::Trailers(trailers) => Ok(Frame::trailers(trailers)),
            Piece::Failed(status) => trailers(&status),
            // Clients resume a watch after `UNAVAILABLE`, but not after `RESOURCE_EXHAUSTED`.
            Piece::OutOfMemory => trailers(&Status::unavailable(NO_MEMORY)),
        })
    }

    fn new(
        memory: Held,
        stall: Option<Stall>,
        to_frame: fn(Piece) -> Result<Frame<Bytes>, Status>,
    ) -> (Self, Body) {
        let (reader, pieces) = mpsc::channel(1);
        let unread = Chunk { bytes: Vec::new(), memory };
        let body = Body::new(StreamBody::new(ReceiverStream::new(pieces).map(to_frame)));
        (Self { reader, unread, unread_since: Instant::now(), stall }, body)
    }

    /// Passes `stream` to the body. If `interruption` resolves first, the body ends with that
    /// status after the current gRPC message.
    pub(super) async fn run(
        mut self,
        stream: RecvStream,
        interruption: impl Future<Output = Status>,
    ) {
        let last = self.receive(stream, interruption).await;
        let rest = Some(self.unread).filter(|rest| !rest.bytes.is_empty());
        for piece in rest.map(Piece::Data).into_iter().chain(last) {
            // The send fails only if the reader has dropped the body.
            drop(self.reader.send(piece).await);
        }
    }

    /// Returns the piece that follows the unread bytes and ends the body, if there is one.
    async fn receive(
        &mut self,
        mut stream: RecvStream,
        interruption: impl Future<Output = Status>,
    ) -> Option<Piece> {
        let lost = || Piece::Failed(to_status(RequestError::ConnectionLost));
        let (mut interruption, mut interrupted) = (pin!(interruption), None);
        let mut messages = MessageCounter::default();
        while interrupted.is_none() || !messages.is_between_messages() {
            let has_unread = !self.unread.bytes.is_empty();
            tokio::select! {
                biased;
                () = self.reader.closed() => return None,
                status = &mut interruption, if interrupted.is_none() => interrupted = Some(status),
                Ok(room) = self.reader.reserve(), if has_unread => {
                    // The release fails only on a broken stream, which the next read reports.
                    drop(stream.flow_control().release_capacity(self.unread.bytes.len()));
                    room.send(Piece::Data(self.unread.take()));
                }
                data = stream.data() => {
                    let Ok(data) = data.transpose() else { return Some(lost()) };
                    let Some(mut data) = data else {
                        let trailers = stream.trailers().await;
                        return trailers.map_or(Some(lost()), |last| last.map(Piece::Trailers));
                    };
                    if interrupted.is_some() {
                        data.truncate(messages.finish(&data));
                    } else {
                        messages.take(&data);
                    }
                    if !has_unread {
                        self.unread_since = Instant::now();
                    }
                    if self.unread.append(&data).is_err() {
                        drop(self.unread.take());
                        return Some(Piece::OutOfMemory);
                    }
                }
                () = stalled(self.stall.as_mut(), self.unread_since), if has_unread => {
                    drop(self.unread.take());
                    return Some(Piece::Failed(to_status(Error::NotTaken)));
                }
            }
        }
        interrupted.map(Piece::Failed)
    }
}

/// Resolves when data that have waited `since` then exceed the limit of `stall`.
async fn stalled(stall: Option<&mut Stall>, since: Instant) {
    let Some(stall) = stall else { return std::future::pending().await };
    while !stall.is_over_limit(since.elapsed()) {
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
