//! Puts the messages of a gRPC request together from the pieces in which they arrive.

use bytes::{Bytes, BytesMut};
use tonic::Status;

use super::compression::{self, Encoding};
use super::request_memory::RequestKind;
use super::unary::{HEAD_BYTES, oversized};

/// The messages of a request that are arriving.
#[derive(Debug)]
pub(crate) struct Assembly {
    kind: RequestKind,
    encoding: Encoding,
    message_bytes_max: usize,
    /// What has arrived and was not passed on, if it is one piece. Most requests are, and are not
    /// copied.
    piece: Bytes,
    /// The same, if it is several. They are copied, since even a small piece keeps the buffer of
    /// the connection in which it arrived.
    pieces: BytesMut,
    /// The length of the largest message that was passed on.
    largest_bytes: usize,
}

impl Assembly {
    /// No message may be longer than `message_bytes_max`.
    pub(crate) fn new(kind: RequestKind, encoding: Encoding, message_bytes_max: usize) -> Self {
        let (piece, pieces) = (Bytes::new(), BytesMut::new());
        Self { kind, encoding, message_bytes_max, piece, pieces, largest_bytes: 0 }
    }

    /// Takes the next data.
    pub(crate) fn put(&mut self, data: Bytes) {
        let arrived_bytes = self.arrived().len();
        if arrived_bytes == 0 {
            self.piece = data;
            return;
        }
        let whole_bytes = self.length().map(|length| HEAD_BYTES + length);
        let is_whole = whole_bytes.is_some_and(|whole| whole <= arrived_bytes);
        if is_whole && self.kind == RequestKind::Single {
            // The request has one message, and what comes after it has no meaning.
            return;
        }
        let piece = std::mem::take(&mut self.piece);
        // The buffer gets the size of the message at once: while it grows, it would be copied again
        // and again, and end up to twice as large.
        let room_bytes = whole_bytes.unwrap_or(0).min(HEAD_BYTES + self.message_bytes_max);
        self.pieces.reserve(room_bytes.saturating_sub(self.pieces.len()));
        self.pieces.extend_from_slice(&piece);
        self.pieces.extend_from_slice(&data);
    }

    /// The next message for the service: with its head, and not compressed. That of a request with
    /// one message comes when the request `has_ended`. If a request ends within a message, this
    /// gives the part that has arrived, and the service refuses it.
    pub(crate) fn next(&mut self, has_ended: bool) -> Result<Option<Bytes>, Status> {
        let (arrived_bytes, length) = (self.arrived().len(), self.length());
        if let Some(length) = length
            && length > self.message_bytes_max
        {
            return Err(oversized(length as u64, self.message_bytes_max as u64));
        }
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

    /// The memory of the message that is arriving, or of the largest so far if that is more: tonic
    /// keeps a buffer of that size for as long as a stream lasts.
    pub(super) fn kept_bytes(&self) -> usize {
        let arriving_bytes = self.length().unwrap_or(self.arrived().len());
        self.largest_bytes.max(arriving_bytes)
    }

    /// Whether everything that has arrived was passed on.
    pub(crate) fn is_empty(&self) -> bool {
        self.arrived().is_empty()
    }

    fn arrived(&self) -> &[u8] {
        if self.pieces.is_empty() { &self.piece } else { &self.pieces }
    }

    /// The length of the message that is arriving, if its head is there.
    fn length(&self) -> Option<usize> {
        let [_, length @ ..] = self.arrived().first_chunk::<HEAD_BYTES>()?;
        Some(u32::from_be_bytes(*length) as usize)
    }

    /// Takes so many bytes of what has arrived. What is behind a single message is dropped.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::pipeline::compression::testing::{compressed, plain};

    const MESSAGE_BYTES_MAX: usize = 1 << 20;

    /// What a service gets of `bytes` that arrive in pieces of this size.
    fn assembled(
        kind: RequestKind,
        encoding: Encoding,
        bytes: &[u8],
        piece: usize,
    ) -> Result<Vec<Bytes>, Status> {
        let mut assembly = Assembly::new(kind, encoding, MESSAGE_BYTES_MAX);
        let mut messages = Vec::new();
        for piece in bytes.chunks(piece) {
            assembly.put(Bytes::copy_from_slice(piece));
            while let Some(message) = assembly.next(false)? {
                messages.push(message);
            }
            assert!(messages.is_empty() || kind == RequestKind::Stream, "it has not ended");
        }
        while let Some(message) = assembly.next(true)? {
            messages.push(message);
        }
        assert!(assembly.is_empty());
        Ok(messages)
    }

    #[test]
    fn messages_are_put_together_wherever_the_bytes_are_cut() {
        let messages = [plain(b"one"), plain(b""), plain(b"three")];
        let packed = [compressed(b"one"), plain(b""), compressed(b"three")];
        for (encoding, bytes) in
            [(Encoding::Identity, messages.concat()), (Encoding::Gzip, packed.concat())]
        {
            for piece in 1..=bytes.len() {
                let stream = assembled(RequestKind::Stream, encoding, &bytes, piece);
                assert_eq!(stream.expect("three"), messages, "in pieces of {piece}");
                let single = assembled(RequestKind::Single, encoding, &bytes, piece);
                assert_eq!(single.expect("the first"), messages[..1], "in pieces of {piece}");
            }
        }
    }

    #[test]
    fn a_message_in_pieces_takes_no_more_memory_than_its_size() {
        let whole = plain(&vec![7; 100_000]);
        for first in [1, 1000] {
            let mut assembly =
                Assembly::new(RequestKind::Single, Encoding::Identity, MESSAGE_BYTES_MAX);
            assembly.put(whole.slice(..first));
            for piece in whole[first..].chunks(16 << 10) {
                assembly.put(Bytes::copy_from_slice(piece));
            }
            assert_eq!(assembly.pieces, whole);
            assert!(assembly.pieces.capacity() < whole.len() * 5 / 4, "after a piece of {first}");
        }
    }

    #[test]
    fn the_part_of_a_message_is_left_to_the_service() {
        let whole = compressed(b"cut short");
        for bytes in 1..whole.len() {
            let part = assembled(RequestKind::Single, Encoding::Gzip, &whole[..bytes], 7);
            assert_eq!(part.expect("a part"), [whole.slice(..bytes)]);
        }
        let nothing = assembled(RequestKind::Single, Encoding::Identity, &[], 1);
        assert!(nothing.expect("nothing").is_empty());
    }

    #[test]
    fn a_message_that_is_too_large_is_refused_by_its_head() {
        let length = u32::try_from(MESSAGE_BYTES_MAX + 1).expect("short").to_be_bytes();
        let head = [&[0], &length[..]].concat();
        let refused = assembled(RequestKind::Single, Encoding::Identity, &head, 5);
        assert_eq!(refused.expect_err("too large").code(), tonic::Code::ResourceExhausted);
    }

    #[test]
    fn the_memory_of_a_stream_is_that_of_its_largest_message() {
        let mut assembly = Assembly::new(RequestKind::Stream, Encoding::Gzip, MESSAGE_BYTES_MAX);
        let large = compressed(&vec![0; MESSAGE_BYTES_MAX / 2]);
        assert!(large.len() < 2000, "it arrives in few bytes");
        for message in [large, compressed(b"small")] {
            assembly.put(message);
            assembly.next(false).expect("it fits").expect("it is whole");
            assert!(assembly.kept_bytes() > MESSAGE_BYTES_MAX / 2);
        }
    }
}
