//! Splits request and response bodies so that tonic copies a large message only once.
//!
//! When tonic has read a message's length, it reserves that many more bytes in its buffer, even if
//! the message is already there. A large message that arrives in one piece would be copied again,
//! to a buffer of twice its size. The entries in the in-memory log would then keep that buffer
//! alive. To avoid this, the head with the length is passed on first, and the rest separately.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;
use tonic::service::{LayerExt, Layered};
use tonic::transport::Channel;
use tower::util::{MapRequest, MapRequestLayer, MapResponse};

/// The size of a gRPC message's prefix: one byte for the compression flag, and four for the length.
const HEAD_BYTES: usize = 5;

/// Only HTTP body chunks above this size are split. A smaller message needs no splitting: tonic
/// reserves twice its size, which still fits tonic's initial 8 KiB buffer.
const LARGE_BYTES: usize = 4 << 10;

type OnRequest = fn(Request<Body>) -> Request<Body>;
type OnResponse = fn(Response<Body>) -> Response<Body>;

/// The peer port's service `S`, wrapped so that large request messages are split.
pub(crate) type PeerServer<S> = Layered<MapRequest<S, OnRequest>, S>;

/// An outgoing peer connection, wrapped so that large response messages are split.
pub(crate) type PeerChannel = MapResponse<Channel, OnResponse>;

/// Wraps `server` so that tonic reads the length prefix of a large request before its payload. This
/// avoids a copy.
pub(crate) fn to_server<S>(server: S) -> PeerServer<S> {
    let on_request: OnRequest = |request| request.map(head_first);
    MapRequestLayer::new(on_request).named_layer(server)
}

/// Wraps `channel` so that tonic reads the length prefix of a large response before its payload.
/// This avoids a copy. Responses can be large, because they may carry forwarded proposals.
pub(crate) fn from_channel(channel: Channel) -> PeerChannel {
    let on_response: OnResponse = |response| response.map(head_first);
    MapResponse::new(channel, on_response)
}

fn head_first(body: Body) -> Body {
    Body::new(HeadFirst { body, rest: Bytes::new() })
}

/// An HTTP body that yields each large chunk in two parts: the 5-byte gRPC length prefix, then the
/// rest. This relies on a large message starting its chunk, which holds unless small messages were
/// queued just before it.
struct HeadFirst {
    body: Body,
    rest: Bytes,
}

impl HttpBody for HeadFirst {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut self.rest)))));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()?;
        let Some(frame) = frame else { return Poll::Ready(None) };
        Poll::Ready(Some(Ok(match frame.into_data() {
            Ok(mut data) => {
                if data.len() > LARGE_BYTES {
                    self.rest = data.split_off(HEAD_BYTES);
                }
                Frame::data(data)
            }
            Err(trailers) => trailers,
        })))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Buf;
    use tonic::Streaming;
    use tonic::codec::{DecodeBuf, Decoder};

    use super::*;

    /// Returns messages undecoded.
    struct Undecoded;

    impl Decoder for Undecoded {
        type Item = Bytes;
        type Error = Status;

        fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
            Ok(Some(buf.copy_to_bytes(buf.remaining())))
        }
    }

    /// Builds a length-prefixed gRPC message with a payload of the given size.
    fn message(bytes: usize) -> Vec<u8> {
        let length = u32::try_from(bytes).expect("short").to_be_bytes();
        [&[0], &length[..], &vec![7_u8; bytes]].concat()
    }

    /// The messages that tonic decodes from a body that arrives in these pieces.
    fn received(pieces: Vec<Bytes>) -> Streaming<Bytes> {
        let pieces = tokio_stream::iter(pieces.into_iter().map(Ok::<_, Infallible>));
        let body = Body::new(axum::body::Body::from_stream(pieces));
        Streaming::new_request(Undecoded, head_first(body), None, None)
    }

    #[tokio::test]
    async fn receive_buffer_of_a_large_grpc_message_is_barely_larger_than_the_message() {
        const MESSAGE_BYTES: usize = 1 << 20;
        let mut messages = received(vec![message(MESSAGE_BYTES).into()]);
        let message = messages.message().await.expect("a valid body").expect("a message");
        drop(messages);
        let buffer = message.try_into_mut().expect("the buffer is not shared");
        assert_eq!(buffer.len(), MESSAGE_BYTES);
        assert!(buffer.capacity() < MESSAGE_BYTES * 5 / 4);
    }

    #[tokio::test]
    async fn grpc_messages_are_decoded_intact_for_any_chunk_size_of_the_http_body() {
        const LENGTHS: [usize; 6] = [3, 10_000, 0, 5000, 100_000, 1];
        let bytes = Bytes::from(LENGTHS.map(message).concat());
        for piece in [1, 4096, 5000, 10_007, bytes.len()] {
            let pieces = bytes.chunks(piece).map(Bytes::copy_from_slice).collect();
            let mut messages = received(pieces);
            for length in LENGTHS {
                let message = messages.message().await.expect("a valid body").expect("a message");
                assert_eq!(message, vec![7; length], "in pieces of {piece}");
            }
            assert!(messages.message().await.expect("the body ends cleanly").is_none());
        }
    }
}
