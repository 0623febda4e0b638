//! The codec of the peer protocol: each message ends with a checksum of its bytes.
//!
//! TCP's checksum is not enough: it has only 16 bits, and a device that modifies a frame recomputes
//! it. The message checksum is the last protobuf field, with number 15 and type `fixed32`, so a
//! plain decoder skips it as unknown. A message without a valid checksum is rejected, and its
//! stream or call ends.

use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::testpoints::mutate;

/// The protobuf tag of the checksum: field 15, type `fixed32`. No message defines this field.
const TAG: u8 = 15 << 3 | 5;
/// The size of the tag and the checksum together.
const SEAL_BYTES: usize = 5;
/// The largest encoding buffer that is kept for the next message.
const SCRATCH_BYTES_MAX: usize = 512 << 10;

/// Appends a message and its checksum to `bytes`.
pub(crate) fn seal(message: &impl Message, bytes: &mut Vec<u8>) {
    let from = bytes.len();
    bytes.reserve(message.encoded_len() + SEAL_BYTES);
    message.encode_raw(bytes);
    let sum = crc32c::crc32c(&bytes[from..]);
    bytes.put_u8(TAG);
    bytes.put_u32_le(sum);
}

/// Verifies the checksum in `bytes`, and decodes the message.
pub(crate) fn open<M: Message + Default>(mut bytes: Bytes) -> Result<M, String> {
    let length = bytes.len().checked_sub(SEAL_BYTES).ok_or("the message has no checksum")?;
    let mut seal = bytes.split_off(length);
    let (tag, sum) = (seal.get_u8(), seal.get_u32_le());
    let mut has_tag = tag == TAG;
    let mut is_intact = sum == crc32c::crc32c(&bytes);
    mutate!(ChecksumUnchecked => (has_tag, is_intact) = (true, true));
    if !has_tag {
        return Err("the message has no checksum".to_owned());
    }
    if !is_intact {
        return Err("the message has a wrong checksum".to_owned());
    }
    M::decode(bytes).map_err(|error| error.to_string())
}

/// The codec of the generated clients and servers.
#[derive(Clone, Debug)]
pub(crate) struct Checked<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Checked<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for Checked<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = CheckedEncoder<T>;
    type Decoder = CheckedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        CheckedEncoder { scratch: Vec::new(), message: PhantomData }
    }

    fn decoder(&mut self) -> Self::Decoder {
        CheckedDecoder(PhantomData)
    }
}

/// Encodes messages, and appends their checksums.
#[derive(Debug)]
pub(crate) struct CheckedEncoder<T> {
    scratch: Vec<u8>,
    message: PhantomData<T>,
}

impl<T: Message> Encoder for CheckedEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        self.scratch.clear();
        seal(&item, &mut self.scratch);
        buf.put_slice(&self.scratch);
        if self.scratch.capacity() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }
        Ok(())
    }
}

/// Verifies the checksums of messages, and decodes them.
#[derive(Debug)]
pub(crate) struct CheckedDecoder<U>(PhantomData<U>);

impl<U: Message + Default> Decoder for CheckedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let bytes = buf.copy_to_bytes(buf.remaining());
        open(bytes).map(Some).map_err(Status::data_loss)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::raft::{AppendReply, Route, VoteReply};

    fn vote() -> VoteReply {
        let route = Some(Route { cluster: 7, from: 1, to: 2 });
        VoteReply { route, term: 9, granted: true, pre_vote: false, removed: false }
    }

    fn sealed(message: &impl Message) -> Vec<u8> {
        let mut bytes = Vec::new();
        seal(message, &mut bytes);
        bytes
    }

    #[test]
    fn peer_message_with_a_checksum_decodes_to_the_original() {
        assert_eq!(open(sealed(&vote()).into()), Ok(vote()));
        assert_eq!(open(sealed(&AppendReply::default()).into()), Ok(AppendReply::default()));
    }

    #[test]
    fn peer_message_is_rejected_if_corrupt_truncated_or_without_a_checksum() {
        let whole = sealed(&vote());
        for bit in 0..whole.len() * 8 {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            open::<VoteReply>(damaged.into()).expect_err("a bit is flipped");
        }
        for length in 0..whole.len() {
            let cut = whole[..length].to_vec();
            open::<VoteReply>(cut.into()).expect_err("the message is truncated");
        }
        let bare = vote().encode_to_vec();
        open::<VoteReply>(bare.into()).expect_err("no checksum");
    }

    #[test]
    fn ordinary_protobuf_decoder_ignores_the_checksum_field_of_a_peer_message() {
        assert_eq!(VoteReply::decode(sealed(&vote()).as_slice()), Ok(vote()));
    }
}
