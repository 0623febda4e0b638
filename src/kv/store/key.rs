//! A key in the index. Short keys are stored in the tree node, so they need no allocation, and a
//! search reads no other memory.

use std::borrow::Borrow;
use std::fmt;

use super::size_class::block_bytes;

/// The maximum length of an inline key: 24 bytes, minus the enum tag and the length byte.
const INLINE_BYTES: usize = 22;

/// An owned key, ordered by its bytes.
#[derive(Clone)]
pub(crate) enum Key {
    /// A short key, stored in place.
    Inline {
        /// The length of the key.
        length: u8,
        /// The key, followed by zeros.
        bytes: [u8; INLINE_BYTES],
    },
    /// A long key.
    Heap(Box<[u8]>),
}

const _: () = assert!(size_of::<Key>() == 24, "an index entry must stay small");

impl Key {
    /// A copy of `key`.
    pub(crate) fn new(key: &[u8]) -> Self {
        if key.len() > INLINE_BYTES {
            return Self::Heap(key.into());
        }
        let mut bytes = [0; INLINE_BYTES];
        bytes[..key.len()].copy_from_slice(key);
        Self::Inline { length: key.len() as u8, bytes }
    }

    /// The memory that a key of this length allocates.
    pub(super) fn heap_bytes(length: usize) -> u64 {
        if length > INLINE_BYTES { block_bytes(length) } else { 0 }
    }

    /// The bytes of the key.
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Self::Heap(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        match (self, other) {
            (
                Self::Inline { length, bytes },
                Self::Inline { length: other_length, bytes: other_bytes },
            ) => (numbers(bytes), length).cmp(&(numbers(other_bytes), other_length)),
            (Self::Heap(_), _) | (_, Self::Heap(_)) => self.as_slice().cmp(other.as_slice()),
        }
    }
}

/// Converts `bytes` to two integers that sort in the same order but compare faster. The integers
/// hold the first 16 and the last 8 of the 22 bytes, so two bytes appear in both.
fn numbers(bytes: &[u8; INLINE_BYTES]) -> (u128, u64) {
    let (first, last) =
        bytes.first_chunk().zip(bytes.last_chunk()).expect("the array has at least 16 bytes");
    (u128::from_be_bytes(*first), u64::from_be_bytes(*last))
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.as_slice().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_keys_are_ordered_by_their_bytes() {
        let long = [b'a'; INLINE_BYTES + 1];
        let mut keys = [
            Key::new(b"b"),
            Key::new(&long),
            Key::new(&long[1..]),
            Key::new(b""),
            Key::new(b"a\0"),
            Key::new(b"a"),
        ];
        keys.sort();
        let sorted: Vec<&[u8]> = keys.iter().map(Key::as_slice).collect();
        let expected: [&[u8]; 6] = [b"", b"a", b"a\0", &long[1..], &long, b"b"];
        assert_eq!(sorted, expected);
        assert!(matches!(keys[3], Key::Inline { .. }));
        assert!(matches!(keys[4], Key::Heap(_)));
    }

    #[test]
    fn key_comparison_matches_slice_comparison() {
        let mut all = Vec::new();
        for length in 0..INLINE_BYTES + 2 {
            all.push(vec![0; length]);
            for (place, byte) in (0..length).flat_map(|place| [(place, 1), (place, 255)]) {
                let mut key = vec![0; length];
                key[place] = byte;
                all.push(key);
            }
        }
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            assert_eq!(Key::new(a).cmp(&Key::new(b)), a.cmp(b), "{a:?} and {b:?}");
        }
    }
}
