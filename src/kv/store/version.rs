//! One version of a key, and the accounting of its size and memory.

use std::hint::black_box;
use std::num::NonZeroU32;
use std::ops::{AddAssign, SubAssign};

use crate::kv::types::KeyValue;

use super::blob::Blob;
use super::key::Key;
use super::revision::Revision;
use super::size_class::SHARED_BYTES_MAX;

/// The bytes that each version adds to the store's size, in addition to its key and value.
pub(super) const OVERHEAD_BYTES: u64 = 128;

/// The memory needed to index one version, excluding its key and value. Every version has an entry
/// in the list of changes. A key's newest version also needs a record and a tree entry. An older
/// version instead needs a slot in a queue that grows by doubling.
const PLACE_BYTES: u64 = 108;

const CACHE_LINE_BYTES: usize = 64;

/// How much of a value is preloaded. The processor fetches the rest ahead of a sequential read.
const PRELOADED_BYTES: usize = 512;

/// One version of a key: a value, or a deletion (a tombstone, with `version` 0).
#[expect(clippy::struct_field_names, reason = "the client API calls this field `version`")]
#[derive(Clone, Debug)]
pub(crate) struct Version {
    blob: Blob,
    /// The revision that created the key.
    pub(crate) create: i64,
    /// The number of puts since the key was created. 0 marks a tombstone.
    pub(crate) version: i64,
    /// The lease to which the key is attached, or 0.
    pub(crate) lease: i64,
    /// The revision of this version (`mod_revision`).
    pub(crate) main: i64,
    /// The sub-revision: the position of the change within revision `main`.
    pub(crate) sub: u32,
    /// The key's length plus one. Being nonzero, the field gives `Option` a niche, so an optional
    /// version needs no extra space.
    key_bytes_plus_one: NonZeroU32,
}

impl Version {
    /// A version of `key` with these fields. `scratch` is a buffer that is reused to save an
    /// allocation.
    pub(crate) fn new(key: &[u8], value: &[u8], fields: &Fields, scratch: &mut Vec<u8>) -> Self {
        let key_bytes = u32::try_from(key.len()).expect("a key's length fits in u32");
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

    /// Lets a tombstone share the allocation of the previous version, `before`, instead of copying
    /// the key. A copy would increase a long key's memory by half. Nothing is shared if the old
    /// value is longer than the key, because sharing keeps that value in memory.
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

    /// Whether this version is a deletion.
    pub(crate) fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// The revision at which this version was written.
    pub(crate) fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub }
    }

    /// Loads the start of the key and value into the processor's cache. See
    /// [`KeyIndex::preload`](super::key_index::KeyIndex::preload).
    pub(super) fn preload(&self) {
        let (key, value) = self.blob.key_and_value(self.key_bytes());
        // A plain loop, because the fewer instructions lie between the loads, the more overlap.
        let (mut at, end) = (0, value.len().min(PRELOADED_BYTES));
        while at < end {
            black_box(value[at]);
            at += CACHE_LINE_BYTES;
        }
        black_box((key.first().copied(), value.last().copied()));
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

    /// The memory that a clone of this version keeps alive after the store has dropped it.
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

/// The reported size and the actual memory of a part of the store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// The contribution to the store size that clients see.
    pub(super) size_bytes: u64,
    /// The memory used or reserved.
    pub(super) memory_bytes: u64,
}

impl Cost {
    fn of_version(key_bytes: usize, value_bytes: usize) -> Self {
        Self {
            size_bytes: OVERHEAD_BYTES + (key_bytes + value_bytes) as u64,
            memory_bytes: PLACE_BYTES + Blob::memory_bytes(key_bytes, value_bytes),
        }
    }

    /// The memory used by the copy of `key` in the index tree.
    pub(super) fn of_entry(key: &[u8]) -> Self {
        Self { size_bytes: 0, memory_bytes: Key::heap_bytes(key.len()) }
    }

    /// The memory reserved for the future tombstone of an existing key. It is reserved in advance
    /// because the quota never rejects a deletion.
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
