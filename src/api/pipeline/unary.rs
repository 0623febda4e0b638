//! Serves calls with one request and one response, with less overhead than tonic.
//!
//! tonic treats such a call as a stream with one message, and allocates a buffer of 8 KiB each for
//! the request and the response. Here the request is decoded from the bytes that have arrived, and
//! the buffer for the response has its exact size.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use http_body::{Body as HttpBody, Frame, SizeHint};
use prost::Message;
use tonic::body::Body;
use tonic::{Response, Status};

use crate::telemetry::stages::{self, Stage};

/// The length of the head of a message: one byte for compression, and four for the length.
pub(crate) const HEAD_BYTES: usize = 5;

const GRPC_STATUS: &str = "grpc-status";

/// Decodes the message in the `body` of a request, calls `handler`, and encodes its response. A
/// message that `check` refuses is not decoded.
pub(crate) async fn serve<M, R, F>(
    body: Body,
    message_bytes_max: usize,
    check: impl FnOnce(&[u8]) -> Result<(), Status>,
    handler: impl FnOnce(M) -> F,
) -> http::Response<Body>
where
    M: Message + Default,
    R: Message,
    F: Future<Output = Result<Response<R>, Status>>,
{
    let message = match receive(body, message_bytes_max).await {
        Ok(message) => message,
        Err(status) => return status.into_http(),
    };
    if let Err(status) = check(&message) {
        return status.into_http();
    }
    let message = match M::decode(message) {
        Ok(message) => message,
        Err(error) => return Status::internal(error.to_string()).into_http(),
    };
    stages::enter(Stage::Other);
    match handler(message).await {
        Ok(response) => respond(response),
        Err(status) => status.into_http(),
    }
}

fn respond(response: Response<impl Message>) -> http::Response<Body> {
    let (metadata, message, extensions) = response.into_parts();
    let mut response = http::Response::new(Body::new(Answer::new(&message)));
    *response.headers_mut() = metadata.into_headers();
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, grpc);
    *response.extensions_mut() = extensions;
    response
}

/// Waits for the message of `body`, which comes as one piece: both `arrival` and the JSON gateway
/// pass it on like that.
async fn receive(mut body: Body, message_bytes_max: usize) -> Result<Bytes, Status> {
    let frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.transpose()?;
    let mut message = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
    if message.len() < HEAD_BYTES {
        return Err(Status::internal("Missing request message."));
    }
    let (flags, length) = (message.get_u8(), message.get_u32() as usize);
    if flags != 0 {
        let why = "the message is compressed, and no grpc-encoding says how";
        return Err(Status::internal(why));
    }
    if length > message_bytes_max {
        return Err(oversized(length as u64, message_bytes_max as u64));
    }
    if message.len() < length {
        return Err(Status::internal("the request ended within its message"));
    }
    message.truncate(length);
    Ok(message)
}

/// The status for an oversized message, as gRPC in Go and so etcd has it.
pub(super) fn oversized(found: u64, limit: u64) -> Status {
    let why = format!("grpc: received message larger than max ({found} vs. {limit})");
    Status::resource_exhausted(why)
}

/// The body of a response: one message, and the status in the trailers.
struct Answer {
    message: Option<Bytes>,
    ended: bool,
}

impl Answer {
    fn new(message: &impl Message) -> Self {
        let length = message.encoded_len();
        let mut bytes = BytesMut::with_capacity(HEAD_BYTES + length);
        bytes.put_u8(0);
        bytes.put_u32(u32::try_from(length).expect("large responses are encoded in `stream`"));
        message.encode_raw(&mut bytes);
        Self { message: Some(bytes.freeze()), ended: false }
    }
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(message) = self.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        self.ended = true;
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.message.as_ref().map_or(0, Bytes::len) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn received(bytes: &'static [u8]) -> Result<Bytes, Status> {
        let body = axum::body::Body::from(bytes);
        receive(Body::new(body), 3).await
    }

    #[tokio::test]
    async fn a_message_is_what_its_head_says() {
        assert_eq!(received(b"\0\0\0\0\x03abc").await.expect("whole"), &b"abc"[..]);
        assert_eq!(received(b"\0\0\0\0\x02abc").await.expect("whole"), &b"ab"[..]);
        assert_eq!(received(b"\0\0\0\0\0").await.expect("whole"), &b""[..]);
    }

    #[tokio::test]
    async fn a_message_that_is_none_is_refused() {
        for (bytes, why) in [
            (&b""[..], "Missing request message."),
            (b"\0\0\0", "Missing request message."),
            (b"\0\0\0\0\x03ab", "the request ended within its message"),
            (b"\x01\0\0\0\x03abc", "the message is compressed, and no grpc-encoding says how"),
            (b"\0\0\0\0\x04abcd", "grpc: received message larger than max (4 vs. 3)"),
        ] {
            let refused = received(bytes).await.expect_err(why);
            assert_eq!(refused.message(), why);
        }
    }
}
