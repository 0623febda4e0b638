//! One version of a key, and what it costs.

use std::num::NonZeroU32;
use std::ops::{AddAssign, SubAssign};

use crate::kv::types::KeyValue;

use super::blob::Blob;
use super::key::Key;
use super::revision::Revision;
use super::size_class::SHARED_BYTES_MAX;

/// What a version counts in the size of the store, besides its key and value.
pub(super) const OVERHEAD_BYTES: u64 = 128;

/// The memory of a version besides its blob: its place in the list of changes, and either a record
/// with its entry in the tree, or a place in a queue that grows by doubling.
const PLACE_BYTES: u64 = 108;

/// One version of a key: a value, or a deletion (a tombstone, with `version` 0).
#[expect(clippy::struct_field_names, reason = "a version's number is its version, to clients")]
#[derive(Clone, Debug)]
pub(crate) struct Version {
    blob: Blob,
    /// The revision that created the key.
    pub(crate) create: i64,
    /// The number of puts since then. 0 marks a tombstone.
    pub(crate) version: i64,
    /// The lease to which the key is attached, or 0.
    pub(crate) lease: i64,
    /// The revision of this version (`mod_revision`).
    pub(crate) main: i64,
    /// The position within that revision.
    pub(crate) sub: u32,
    /// Never 0, so that an `Option` of a record is no larger.
    key_bytes_plus_one: NonZeroU32,
}

impl Version {
    /// A version of `key` with these fields. `scratch` is a buffer that is reused to save an
    /// allocation.
    pub(crate) fn new(key: &[u8], value: &[u8], fields: &Fields, scratch: &mut Vec<u8>) -> Self {
        let key_bytes = u32::try_from(key.len()).expect("keys are shorter than any request");
        Self {
            blob: Blob::new(key, value, scratch),
            create: fields.create,
            version: fields.version,
            lease: fields.lease,
            main: fields.at.main,
            sub: fields.at.sub,
            key_bytes_plus_one: NonZeroU32::MIN.saturating_add(key_bytes),
        }
    }

    /// The key.
    pub(crate) fn key(&self) -> &[u8] {
        self.blob.key_and_value(self.key_bytes()).0
    }

    /// The value. A tombstone has none.
    pub(crate) fn value(&self) -> &[u8] {
        if self.is_tombstone() { &[] } else { self.blob.key_and_value(self.key_bytes()).1 }
    }

    /// Lets a tombstone use the key of the version `before` it, unless that would keep a larger
    /// value in memory. Otherwise deleting long keys would add half to their memory.
    pub(super) fn share_key_with(&mut self, before: &Self) {
        if self.is_tombstone() && before.value().len() <= before.key_bytes() {
            self.blob = before.blob.clone();
        }
    }

    fn key_bytes(&self) -> usize {
        self.key_bytes_plus_one.get() as usize - 1
    }

    /// The length of key and value together.
    pub(crate) fn content_bytes(&self) -> usize {
        self.key_bytes() + self.value().len()
    }

    /// Whether the key was deleted here.
    pub(crate) fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// The position in the history at which this version began.
    pub(crate) fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub }
    }

    /// Converts to the type that clients receive, and shares the bytes.
    pub(crate) fn to_key_value(&self) -> KeyValue {
        let (key, mut value) = self.blob.share(self.key_bytes());
        if self.is_tombstone() {
            value.clear();
        }
        KeyValue {
            key,
            create_revision: self.create,
            mod_revision: self.main,
            version: self.version,
            value,
            lease: self.lease,
        }
    }

    /// The same version without its value, so that the value is not kept in memory.
    pub(crate) fn without_value(&self) -> Self {
        Self { blob: Blob::Joined(self.key().into()), ..*self }
    }

    /// The memory that a copy of this version keeps in use if the store drops its own.
    pub(crate) fn held_bytes(&self) -> u64 {
        (size_of::<Self>() + self.content_bytes()) as u64
    }

    pub(super) fn cost(&self) -> Cost {
        Cost::of_version(self.key_bytes(), self.value().len())
    }

    /// Copies the bytes to a new allocation, and returns how many were copied.
    pub(super) fn relocate(&mut self) -> usize {
        if self.content_bytes() > SHARED_BYTES_MAX {
            return 0;
        }
        self.blob = self.blob.copy();
        self.content_bytes()
    }
}

/// The fields of a version apart from key and value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields {
    /// The position in the history.
    pub(crate) at: Revision,
    /// See [`Version::create`].
    pub(crate) create: i64,
    /// See [`Version::version`].
    pub(crate) version: i64,
    /// See [`Version::lease`].
    pub(crate) lease: i64,
}

/// What a part of the store counts, and what it takes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// Its part of the size that clients see.
    pub(super) size_bytes: u64,
    /// The memory that it takes or reserves.
    pub(super) memory_bytes: u64,
}

impl Cost {
    fn of_version(key_bytes: usize, value_bytes: usize) -> Self {
        Self {
            size_bytes: OVERHEAD_BYTES + (key_bytes + value_bytes) as u64,
            memory_bytes: PLACE_BYTES + Blob::memory_bytes(key_bytes, value_bytes),
        }
    }

    /// The copy of `key` in the tree.
    pub(super) fn of_entry(key: &[u8]) -> Self {
        Self { size_bytes: 0, memory_bytes: Key::heap_bytes(key.len()) }
    }

    /// What an existing key reserves for its tombstone, since no quota refuses a deletion.
    pub(super) fn of_deletion(key: &[u8]) -> Self {
        Self { size_bytes: 0, ..Self::of_version(key.len(), 0) }
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.size_bytes += other.size_bytes;
        self.memory_bytes += other.memory_bytes;
    }
}

impl SubAssign for Cost {
    fn sub_assign(&mut self, other: Self) {
        self.size_bytes -= other.size_bytes;
        self.memory_bytes -= other.memory_bytes;
    }
}
