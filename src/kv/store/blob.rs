//! The key and the value of a version, laid out to suit the allocator.
//!
//! An allocator rounds each block up to a size class. A value of 2 KiB fills its class exactly, and
//! with its key in front it would take the next one, of 2.5 KiB. So key and value share a block
//! only if that takes no more memory than two blocks.

use std::sync::Arc;

use bytes::Bytes;

use super::key::Key;
use super::size_class::block_bytes;

/// The size of the two reference counts that precede the content of an [`Arc`].
const COUNTS_BYTES: usize = 16;

/// A scratch buffer that has grown beyond this size is freed after use.
const SCRATCH_BYTES_MAX: usize = 256 << 10;

/// The bytes of a key and its value, shared by clones and responses. The key's length is stored in
/// the owning `Version`, where it causes no padding.
#[derive(Clone, Debug)]
pub(super) enum Blob {
    /// The key followed by the value.
    Joined(Arc<[u8]>),
    Split(Arc<Parts>),
}

#[derive(Clone, Debug)]
pub(super) struct Parts {
    key: Key,
    value: Box<[u8]>,
}

impl Blob {
    /// Copies `key` and `value` into one shared allocation or into separate ones, whichever takes
    /// less memory. `scratch` is a buffer that is reused to save an allocation.
    pub(super) fn new(key: &[u8], value: &[u8], scratch: &mut Vec<u8>) -> Self {
        if split_bytes(key.len(), value.len()) < joined_bytes(key.len(), value.len()) {
            return Self::Split(Arc::new(Parts { key: Key::new(key), value: value.into() }));
        }
        scratch.clear();
        scratch.extend_from_slice(key);
        scratch.extend_from_slice(value);
        let joined = Arc::from(scratch.as_slice());
        if scratch.capacity() > SCRATCH_BYTES_MAX {
            *scratch = Vec::new();
        }
        Self::Joined(joined)
    }

    /// The memory of a blob with a key and a value of these lengths.
    pub(super) fn memory_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
        joined_bytes(key_bytes, value_bytes).min(split_bytes(key_bytes, value_bytes))
    }

    #[inline]
    pub(super) fn key_and_value(&self, key_bytes: usize) -> (&[u8], &[u8]) {
        match self {
            Self::Joined(joined) => joined.split_at(key_bytes),
            Self::Split(parts) => (parts.key.as_slice(), &parts.value),
        }
    }

    /// The key and the value as `Bytes` that share this blob's memory.
    pub(super) fn share(&self, key_bytes: usize) -> (Bytes, Bytes) {
        match self {
            Self::Joined(joined) => {
                let mut key = Bytes::from_owner(Arc::clone(joined));
                let value = key.split_off(key_bytes);
                (key, value)
            }
            Self::Split(parts) => (
                Bytes::from_owner(SharedKey(Arc::clone(parts))),
                Bytes::from_owner(SharedValue(Arc::clone(parts))),
            ),
        }
    }

    /// Copies the bytes into new allocations.
    pub(super) fn copy(&self) -> Self {
        match self {
            Self::Joined(joined) => Self::Joined(Arc::from(&**joined)),
            Self::Split(parts) => Self::Split(Arc::new(Parts::clone(parts))),
        }
    }
}

fn joined_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
    block_bytes(COUNTS_BYTES + key_bytes + value_bytes)
}

fn split_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
    let parts_bytes = block_bytes(COUNTS_BYTES + size_of::<Parts>());
    parts_bytes + Key::heap_bytes(key_bytes) + block_bytes(value_bytes)
}

struct SharedKey(Arc<Parts>);

impl AsRef<[u8]> for SharedKey {
    fn as_ref(&self) -> &[u8] {
        self.0.key.as_slice()
    }
}

struct SharedValue(Arc<Parts>);

impl AsRef<[u8]> for SharedValue {
    fn as_ref(&self) -> &[u8] {
        &self.0.value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_allocates_key_and_value_separately_only_when_that_saves_memory() {
        for (key_bytes, value_bytes, is_split, memory_bytes) in [
            (10, 0, false, 32),
            (10, 256, false, 320),
            (10, 2000, false, 2048),
            (10, 2048, true, 2112),
            (60, 2000, true, 2176),
            (10, 2049, false, 2560),
        ] {
            let (key, value) = (vec![1; key_bytes], vec![2; value_bytes]);
            let blob = Blob::new(&key, &value, &mut Vec::new()).copy();
            assert_eq!(matches!(blob, Blob::Split(_)), is_split, "{value_bytes}");
            assert_eq!(Blob::memory_bytes(key_bytes, value_bytes), memory_bytes);
            assert_eq!(blob.key_and_value(key_bytes), (&key[..], &value[..]));
            assert_eq!(blob.share(key_bytes), (key.into(), value.into()));
        }
    }
}
