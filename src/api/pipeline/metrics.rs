//! Counts calls and their messages, for metrics.
//!
//! The outcome of a unary call is in the head of its response: either there is an error, or one
//! message follows. The outcome of a stream is in its trailers, so the bodies of streams are
//! observed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::telemetry::metrics::{RpcCall, RpcKind, Rpcs};

use super::timed::Timed;
use super::unary::HEAD_BYTES;

/// Begins to count a call of the method at this place of the table. If the request is a stream,
/// also counts its messages.
pub(crate) fn begin(
    rpcs: &Arc<Rpcs>,
    at: usize,
    request: Request<Body>,
) -> (RpcCall, Request<Body>) {
    let call = rpcs.begin(at);
    if call.kind() != RpcKind::BidiStream {
        call.received(1);
        return (call, request);
    }
    let rpcs = Arc::clone(rpcs);
    let seen = Seen::Request { rpcs, at };
    (call, request.map(|inner| Body::new(Watched { inner, messages: Messages::default(), seen })))
}

/// Counts the end of `call`: now, or for a stream when the body ends. `timed` is reported if the
/// call was slow or is traced.
pub(crate) fn end(
    mut call: RpcCall,
    timed: Option<Timed>,
    response: Response<Body>,
) -> Response<Body> {
    let code = match (Status::from_header_map(response.headers()), call.kind()) {
        (Some(status), _) => status.code(),
        (None, RpcKind::Unary) => {
            call.sent(1);
            Code::Ok
        }
        (None, RpcKind::ServerStream | RpcKind::BidiStream) => {
            let seen = Seen::Answer { call };
            return response
                .map(|inner| Body::new(Watched { inner, messages: Messages::default(), seen }));
        }
    };
    let took = call.end(place(code));
    if let Some(timed) = timed {
        timed.end(call.began(), took, code, Some(response.body()));
    }
    response
}

/// Counts a call that the client has cancelled.
pub(crate) fn cancelled(mut call: RpcCall, timed: Option<Timed>) {
    let took = call.end(place(Code::Cancelled));
    if let Some(timed) = timed {
        timed.end(call.began(), took, Code::Cancelled, None);
    }
}

/// The index of the count for a code.
fn place(code: Code) -> usize {
    code as usize
}

/// What the messages of a body count for.
enum Seen {
    Request {
        rpcs: Arc<Rpcs>,
        at: usize,
    },
    /// If the client cancels the call, this is dropped with the body, which counts the call as
    /// cancelled.
    Answer {
        call: RpcCall,
    },
}

impl Seen {
    fn messages(&self, count: u64) {
        match self {
            Self::Request { rpcs, at } => rpcs.received(*at, count),
            Self::Answer { call } => call.sent(count),
        }
    }

    fn end(&mut self, trailers: Option<&HeaderMap>) {
        if let Self::Answer { call } = self {
            let status = trailers.and_then(Status::from_header_map);
            call.end(status.map_or(place(Code::Unknown), |status| place(status.code())));
        }
    }
}

/// A body whose messages are counted.
struct Watched {
    inner: Body,
    messages: Messages,
    seen: Seen,
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { inner, messages, seen } = self.get_mut();
        let frame = ready!(Pin::new(inner).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    seen.messages(messages.take(data));
                } else if let Some(trailers) = frame.trailers_ref() {
                    seen.end(Some(trailers));
                }
            }
            Some(Err(_)) | None => seen.end(None),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Counts the messages in a stream of bytes, which arrives in pieces of any size.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    /// The part of the head that has arrived.
    head: [u8; HEAD_BYTES],
    head_bytes: usize,
    /// How many bytes of the present message have not arrived yet.
    left: usize,
    largest_bytes: usize,
}

impl Messages {
    /// The length of the largest message so far. A message counts as soon as its head is there.
    pub(super) fn largest_bytes(&self) -> usize {
        self.largest_bytes
    }

    /// Takes the next data; gives how many messages begin there.
    pub(crate) fn take(&mut self, mut data: &[u8]) -> u64 {
        let mut begun = 0;
        while !data.is_empty() {
            let skipped = self.left.min(data.len());
            self.left -= skipped;
            data = &data[skipped..];
            while self.head_bytes < HEAD_BYTES && self.left == 0 {
                let Some((byte, rest)) = data.split_first() else { return begun };
                self.head[self.head_bytes] = *byte;
                self.head_bytes += 1;
                data = rest;
            }
            if self.head_bytes == HEAD_BYTES {
                let [_, length @ ..] = self.head;
                self.left = u32::from_be_bytes(length) as usize;
                self.largest_bytes = self.largest_bytes.max(self.left);
                self.head_bytes = 0;
                begun += 1;
            }
        }
        begun
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_known_from_its_head_on() {
        let mut messages = Messages::default();
        messages.take(&[0, 0, 0, 1]);
        assert_eq!(messages.largest_bytes(), 0);
        messages.take(&[0, 7]);
        assert_eq!(messages.largest_bytes(), 256);
        messages.take(&[7; 255]);
        messages.take(&[0, 0, 0, 0, 1]);
        assert_eq!(messages.largest_bytes(), 256);
    }

    #[test]
    fn messages_are_counted_wherever_the_bytes_are_cut() {
        let mut bytes = Vec::new();
        for length in [0_u32, 3, 0, 300] {
            bytes.push(0);
            bytes.extend(length.to_be_bytes());
            bytes.extend(std::iter::repeat_n(7, length as usize));
        }
        for piece in 1..=bytes.len() {
            let mut messages = Messages::default();
            let count: u64 = bytes.chunks(piece).map(|piece| messages.take(piece)).sum();
            assert_eq!(count, 4, "in pieces of {piece}");
            assert_eq!(messages.left, 0, "all has come");
        }
    }
}
