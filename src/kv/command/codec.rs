//! The primitives of the binary formats of commands and snapshots: byte strings with their length,
//! and numbers in as few bytes as possible. Each value has exactly one encoding. The decoder
//! rejects all others, and never panics.

use bytes::{BufMut, Bytes};

/// Why bytes are not a valid command or snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The format version is unknown, so a later release wrote the bytes.
    #[error("format version {0} is unknown")]
    Version(u8),
    /// The bytes contain a kind of item that this release does not know.
    #[error("{what} of kind {kind} is unknown")]
    Kind {
        /// The item that was being decoded, such as "command".
        what: &'static str,
        /// The unknown kind byte.
        kind: u8,
    },
    /// The bytes end too soon.
    #[error("the data is truncated in the field \"{0}\"")]
    Truncated(&'static str),
    /// Bytes follow after the end.
    #[error("{0} trailing bytes")]
    Trailing(usize),
    /// A value is invalid, or its encoding is not canonical.
    #[error("malformed {0}")]
    Malformed(&'static str),
    /// Transactions are nested beyond the limit.
    #[error("transactions are nested too deeply")]
    TooDeep,
}

/// Writes an unsigned number, seven bits per byte, the lowest first.
pub(crate) fn put_u64(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Writes a signed number. Small numbers of either sign take few bytes.
pub(crate) fn put_i64(out: &mut Vec<u8>, value: i64) {
    put_u64(out, (value.cast_unsigned() << 1) ^ (value >> 63).cast_unsigned());
}

/// Writes a byte string with its length.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u64(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// Decodes values sequentially from a buffer.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    bytes: &'a Bytes,
    position: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, position: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.position == self.bytes.len()
    }

    pub(crate) fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = self.bytes.get(self.position).ok_or(DecodeError::Truncated(what))?;
        self.position += 1;
        Ok(*byte)
    }

    pub(crate) fn u64(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8(what)?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                // Reject a trailing zero byte: only the shortest encoding of a number is valid.
                let shortest = byte != 0 || shift == 0;
                return if shortest { Ok(value) } else { Err(DecodeError::Malformed(what)) };
            }
        }
        Err(DecodeError::Malformed(what))
    }

    pub(crate) fn u32(&mut self, what: &'static str) -> Result<u32, DecodeError> {
        u32::try_from(self.u64(what)?).map_err(|_| DecodeError::Malformed(what))
    }

    pub(crate) fn i64(&mut self, what: &'static str) -> Result<i64, DecodeError> {
        let folded = self.u64(what)?;
        Ok((folded >> 1).cast_signed() ^ -(folded & 1).cast_signed())
    }

    /// Reads a byte string without copying it; the result shares the buffer.
    pub(crate) fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let begin = self.skip(what)?;
        Ok(self.bytes.slice(begin..self.position))
    }

    /// A byte string, borrowed from the buffer.
    pub(crate) fn slice(&mut self, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let begin = self.skip(what)?;
        Ok(&self.bytes[begin..self.position])
    }

    /// A string in UTF-8.
    pub(crate) fn text(&mut self, what: &'static str) -> Result<String, DecodeError> {
        let text = std::str::from_utf8(self.slice(what)?);
        text.map(str::to_owned).map_err(|_| DecodeError::Malformed(what))
    }

    /// Skips a byte string with its length, and returns where the string begins.
    fn skip(&mut self, what: &'static str) -> Result<usize, DecodeError> {
        let length = self.u32(what)? as usize;
        let begin = self.position;
        if length > self.bytes.len() - begin {
            return Err(DecodeError::Truncated(what));
        }
        self.position += length;
        Ok(begin)
    }

    /// Checks that no bytes are left.
    pub(crate) fn end(self) -> Result<(), DecodeError> {
        match self.bytes.len() - self.position {
            0 => Ok(()),
            left => Err(DecodeError::Trailing(left)),
        }
    }
}
