//! Decompresses the messages of requests, before any service sees them.
//!
//! A message of 2 MiB may arrive as 2 KiB. tonic would decompress it in the service, where its
//! memory is not counted, and would keep a buffer of that size for as long as a stream lasts.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName};
use tokio_stream::Stream;
use tonic::Status;
use tonic::codec::{CompressionEncoding, DecodeBuf, Decoder, Streaming};
use tonic::metadata::MetadataValue;

use crate::proto::frame::{self, HEAD_BYTES};

static GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// How the messages of a request may be compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// No message is compressed.
    Identity,
    /// Any message may be compressed with gzip.
    Gzip,
}

impl Encoding {
    /// Parses and removes the `grpc-encoding` header. It is removed because the services receive
    /// the messages already decompressed.
    pub(crate) fn take(headers: &mut HeaderMap) -> Result<Self, Status> {
        let Some(name) = headers.remove(&GRPC_ENCODING) else { return Ok(Self::Identity) };
        match name.as_bytes() {
            b"identity" => Ok(Self::Identity),
            b"gzip" => Ok(Self::Gzip),
            other => {
                let name = String::from_utf8_lossy(other);
                let why = format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
                let mut status = Status::unimplemented(why);
                let accepted = MetadataValue::from_static("gzip,identity");
                status.metadata_mut().insert("grpc-accept-encoding", accepted);
                Err(status)
            }
        }
    }
}

/// Decompresses one complete message. Input and output both include the gRPC frame header. Fails if
/// the decompressed payload exceeds `message_bytes_max`.
pub(super) fn decompress(message: Bytes, message_bytes_max: usize) -> Result<Bytes, Status> {
    let (body, encoding) = (axum::body::Body::from(message), Some(CompressionEncoding::Gzip));
    let mut messages = Streaming::new_request(Framed, body, encoding, Some(message_bytes_max));
    match Pin::new(&mut messages).poll_next(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Some(message)) => message,
        Poll::Ready(None) | Poll::Pending => Err(Status::internal("truncated compressed message")),
    }
}

/// A decoder that yields each message as raw bytes, behind a frame header marked uncompressed.
struct Framed;

impl Decoder for Framed {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let length = message.remaining();
        let mut framed = BytesMut::with_capacity(HEAD_BYTES + length);
        framed.put_slice(&frame::head(u32::try_from(length).expect("the size limit fits in u32")));
        framed.put(message);
        Ok(Some(framed.freeze()))
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use http_body::Body as _;
    use tonic::codec::{Codec, EncodeBody};
    use tonic_prost::ProstCodec;

    use super::*;

    /// A message that contains `value`, compressed as a client does it.
    pub(in crate::api) fn compressed(value: &[u8]) -> Bytes {
        let encoder = ProstCodec::<Vec<u8>, Vec<u8>>::default().encoder();
        let source = tokio_stream::iter([Ok::<_, Status>(value.to_vec())]);
        let encoding = Some(CompressionEncoding::Gzip);
        let mut body = std::pin::pin!(EncodeBody::new_client(encoder, source, encoding, None));
        match body.as_mut().poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(frame))) => frame.into_data().expect("a message"),
            other => panic!("{other:?}"),
        }
    }

    /// An uncompressed, framed message that contains `value`.
    pub(in crate::api) fn plain(value: &[u8]) -> Bytes {
        let message = prost::Message::encode_to_vec(&value.to_vec());
        let length = u32::try_from(message.len()).expect("short").to_be_bytes();
        [&[0], &length[..], &message].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::testing::{compressed, plain};
    use super::*;

    #[test]
    fn decompression_refuses_a_message_that_expands_beyond_the_size_limit() {
        for length in [0, 7, 100_000] {
            let value = vec![0; length];
            let decompressed = decompress(compressed(&value), 200_000).expect("it fits");
            assert_eq!(decompressed, plain(&value), "{length}");
        }
        let bomb = compressed(&vec![0; 4 << 20]);
        assert!(bomb.len() < 10_000);
        let refused = decompress(bomb, 2 << 20).expect_err("too large");
        assert_eq!(refused.code(), Code::ResourceExhausted);
    }

    #[test]
    fn request_with_an_unknown_compression_encoding_is_refused() {
        let take = |name: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(&GRPC_ENCODING, http::HeaderValue::from_static(name));
            let taken = Encoding::take(&mut headers);
            assert!(headers.is_empty(), "the encoding header must be removed");
            taken
        };
        assert_eq!(take("gzip").expect("known"), Encoding::Gzip);
        assert_eq!(take("identity").expect("known"), Encoding::Identity);
        assert_eq!(Encoding::take(&mut HeaderMap::new()).expect("none"), Encoding::Identity);
        assert_eq!(take("snappy").expect_err("unknown").code(), Code::Unimplemented);
    }
}
