//! gRPC's framing: each message has a header with a one-byte compression flag and a four-byte
//! length.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use tonic::Status;

pub(crate) const HEAD_BYTES: usize = 5;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) is_compressed: bool,
    pub(crate) length: usize,
}

impl Head {
    /// Parses the header at the start of `bytes`. Returns `None` if it is incomplete.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let [flags, length @ ..] = *bytes.first_chunk::<HEAD_BYTES>()?;
        Some(Self { is_compressed: flags != 0, length: u32::from_be_bytes(length) as usize })
    }
}

/// The frame header of an uncompressed message.
pub(crate) fn head(length: u32) -> [u8; HEAD_BYTES] {
    let [l0, l1, l2, l3] = length.to_be_bytes();
    [0, l0, l1, l2, l3]
}

/// Encodes `message` with its frame header, in a buffer of the exact size.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(HEAD_BYTES + length);
    bytes.put_slice(&head(length.try_into().expect("large messages are encoded in parts")));
    message.encode_raw(&mut bytes);
    bytes.freeze()
}

/// The first message in `bytes`, without its frame header.
pub(crate) fn payload(mut bytes: Bytes, bytes_max: usize) -> Result<Bytes, Status> {
    let head = Head::read(&bytes).ok_or_else(|| Status::internal("Missing request message."))?;
    if head.is_compressed {
        return Err(Status::internal(
            "the message is compressed, but no grpc-encoding header names the algorithm",
        ));
    }
    check_length(head.length, bytes_max)?;
    if bytes.len() < HEAD_BYTES + head.length {
        return Err(Status::internal("the request message is truncated"));
    }
    bytes.truncate(HEAD_BYTES + head.length);
    bytes::Buf::advance(&mut bytes, HEAD_BYTES);
    Ok(bytes)
}

/// Refuses an oversized message with `RESOURCE_EXHAUSTED`, as grpc-go does. tonic would send
/// `OUT_OF_RANGE`, which etcd's clients take for a compacted or future revision.
pub(crate) fn check_length(length: usize, bytes_max: usize) -> Result<(), Status> {
    if length <= bytes_max {
        return Ok(());
    }
    let why = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
    Err(Status::resource_exhausted(why))
}

/// Counts the messages in a stream of bytes that arrives in pieces of any size.
#[derive(Debug, Default)]
pub(crate) struct MessageCounter {
    head: Vec<u8>,
    /// How many bytes of the current message have not arrived yet.
    left: usize,
}

impl MessageCounter {
    pub(crate) fn is_between_messages(&self) -> bool {
        self.left == 0 && self.head.is_empty()
    }

    /// Consumes `data` up to the end of the current message, and returns how many bytes that took.
    pub(crate) fn finish(&mut self, data: &[u8]) -> usize {
        let mut taken = 0;
        while taken < data.len() && !self.is_between_messages() {
            let step = self.left.clamp(1, data.len() - taken);
            self.take(&data[taken..taken + step]);
            taken += step;
        }
        taken
    }

    /// Consumes the next piece of the stream. Returns how many frame headers it completes.
    pub(crate) fn take(&mut self, mut data: &[u8]) -> u64 {
        let mut count = 0;
        loop {
            let skipped = self.left.min(data.len());
            self.left -= skipped;
            data = &data[skipped..];
            let (head, rest) = data.split_at(data.len().min(HEAD_BYTES - self.head.len()));
            self.head.extend_from_slice(head);
            let Some(head) = Head::read(&self.head) else { return count };
            self.head.clear();
            self.left = head.length;
            data = rest;
            count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_frame_parser_ignores_bytes_beyond_the_declared_length() {
        let payload = |bytes| payload(Bytes::from_static(bytes), 3).expect("whole");
        assert_eq!(payload(b"\0\0\0\0\x03abc"), "abc");
        assert_eq!(payload(b"\0\0\0\0\x02abc"), "ab");
        assert_eq!(payload(b"\0\0\0\0\0"), "");
    }

    #[test]
    fn malformed_grpc_frame_is_refused_with_the_reason() {
        for (bytes, why) in [
            (&b""[..], "Missing request message."),
            (b"\0\0\0", "Missing request message."),
            (b"\0\0\0\0\x03ab", "the request message is truncated"),
            (
                b"\x01\0\0\0\x03abc",
                "the message is compressed, but no grpc-encoding header names the algorithm",
            ),
            (b"\0\0\0\0\x04abcd", "grpc: received message larger than max (4 vs. 3)"),
        ] {
            assert_eq!(payload(Bytes::from_static(bytes), 3).expect_err(why).message(), why);
        }
    }

    #[test]
    fn grpc_message_counter_gives_the_same_count_for_every_chunk_size() {
        let bytes = [0, 3, 0, 300].map(|length| encode(&vec![7_u8; length])).concat();
        for piece in 1..=bytes.len() {
            let mut counter = MessageCounter::default();
            let count: u64 = bytes.chunks(piece).map(|piece| counter.take(piece)).sum();
            assert_eq!((count, counter.left), (4, 0), "in pieces of {piece}");
        }
    }

    #[test]
    fn grpc_message_counter_finishes_exactly_the_current_message() {
        let message = encode(&vec![7_u8; 3]);
        let bytes = message.repeat(2);
        for begun in 0..=message.len() {
            let mut counter = MessageCounter::default();
            counter.take(&bytes[..begun]);
            let expected = (message.len() - begun) % message.len();
            assert_eq!(counter.finish(&bytes[begun..]), expected, "after {begun} bytes");
        }
    }
}
