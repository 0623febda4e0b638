//! A hash of the history, which is equal on members with equal data (etcd: `HashKV`).
//!
//! It covers every version between the compacted revision and the given one, ordered by key and
//! then by age, independent of what compaction has physically removed. The hash function is this
//! project's own, so values cannot be compared with etcd's.

use std::ops::Bound;

use crate::kv::error::Error;
use crate::kv::store::Store;
use crate::kv::store::key::Key;
use crate::kv::store::key_index::{PRELOADED_KEYS, Version};
use crate::kv::store::pins::Pin;
use crate::kv::store::revision::Revision;

/// A hash of the history, and the revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreHash {
    /// The hash.
    pub hash: u32,
    /// The revision of the store when the hash was computed.
    pub revision: i64,
    /// The compacted revision, where the covered history begins. It is -1 before the first
    /// compaction.
    pub compact_revision: i64,
    /// The last covered revision.
    pub(crate) hash_revision: i64,
}

/// Computes the hash, for the store itself and for its snapshots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hasher {
    crc: crc32fast::Hasher,
    /// Short pieces that `crc` has not seen yet. They are hashed together, because each update of a
    /// CRC has a fixed cost that exceeds the cost of copying them.
    pending: Vec<u8>,
}

/// The most bytes that a [`Hasher`] holds back. They fit into the processor's fastest cache.
const PENDING_BYTES_MAX: usize = 8 << 10;

impl Hasher {
    /// Adds the next version.
    pub(crate) fn add(&mut self, version: &Version) {
        let (key, value) = (version.key().len() as u64, version.value().len() as u64);
        let numbers = [
            key,
            value,
            version.main.cast_unsigned(),
            u64::from(version.sub),
            version.create.cast_unsigned(),
            version.version.cast_unsigned(),
            version.lease.cast_unsigned(),
        ];
        self.update(numbers.map(u64::to_le_bytes).as_flattened());
        self.update(version.key());
        self.update(version.value());
    }

    /// Adds a chunk of a snapshot's metadata (such as leases or users) to the hash.
    pub(crate) fn add_section(&mut self, chunk: &[u8]) {
        self.update(chunk);
    }

    /// The hash of everything that was added.
    pub(crate) fn finish(mut self) -> u32 {
        self.crc.update(&self.pending);
        self.crc.finalize()
    }

    #[inline]
    fn update(&mut self, bytes: &[u8]) {
        if self.pending.len() + bytes.len() <= PENDING_BYTES_MAX {
            self.pending.extend_from_slice(bytes);
        } else {
            self.crc.update(&self.pending);
            self.pending.clear();
            self.crc.update(bytes);
        }
    }
}

/// One step of a hash scan ends after this many bytes (about a millisecond), regardless of the
/// number of keys.
const STEP_BYTES: usize = 4 << 20;

/// The fixed cost that each version counts toward `STEP_BYTES`. It matters because most versions
/// are short.
const VERSION_OVERHEAD_BYTES: usize = 256;

/// Computes a hash in steps, like a [`RangeScan`](crate::kv::RangeScan).
#[derive(Debug)]
pub(crate) struct HashScan {
    requested_revision: i64,
    result: StoreHash,
    pin: Pin,
    /// Where the next step resumes: a key, and its last version that is already hashed. A step can
    /// end within a key, because a key may have millions of versions.
    next: Option<(Key, Option<Revision>)>,
    hasher: Hasher,
    done: bool,
}

impl HashScan {
    /// Begins to hash the history up to `revision`, or all of it if `revision` is 0.
    pub(crate) fn new(revision: i64, store: &Store) -> Result<Self, Error> {
        let result = StoreHash {
            hash: 0,
            revision: store.revision,
            compact_revision: store.compacted,
            hash_revision: store.readable(revision)?,
        };
        let pin = store.pins.pin(store.compacted);
        let hasher = Hasher::default();
        Ok(Self { requested_revision: revision, result, pin, next: None, hasher, done: false })
    }

    /// Whether the scan can continue in `store`. False if a snapshot has replaced the store, or the
    /// scan's pin was revoked.
    pub(crate) fn is_of(&self, store: &Store) -> bool {
        self.pin.is_of(&store.pins)
    }

    /// Hashes up to `keys_max` more keys. True if none are left. Starts again if a snapshot has
    /// replaced the store.
    pub(crate) fn step(&mut self, store: &Store, keys_max: usize) -> Result<bool, Error> {
        if self.done {
            return Ok(true);
        }
        if !self.pin.is_of(&store.pins) {
            *self = Self::new(self.requested_revision, store)?;
        }
        self.next = self.walk(store, keys_max.max(1));
        self.done = self.next.is_none();
        Ok(self.done)
    }

    /// The hash, once [`Self::step`] has returned true.
    pub(crate) fn finish(self) -> StoreHash {
        assert!(self.done, "`finish` was called before the last step");
        StoreHash { hash: self.hasher.finish(), ..self.result }
    }

    fn walk(&mut self, store: &Store, mut left: usize) -> Option<(Key, Option<Revision>)> {
        let StoreHash { compact_revision, hash_revision, .. } = self.result;
        let resumed = self.next.take();
        let start = match &resumed {
            Some((key, _)) => Bound::Included(key.as_slice()),
            None => Bound::Unbounded,
        };
        let mut bytes = 0;
        let mut ahead = store.index.range((start, Bound::Unbounded)).map(|(_, slot)| *slot);
        for (place, (key, slot)) in store.index.range((start, Bound::Unbounded)).enumerate() {
            let mut last = match &resumed {
                Some((partial, last)) if place == 0 && partial == key => *last,
                Some(_) | None => None,
            };
            if left == 0 {
                return Some((key.clone(), last));
            }
            left -= 1;
            if place.is_multiple_of(PRELOADED_KEYS) {
                store.index.preload(&mut ahead);
            }
            let record = store.index.record(*slot);
            for version in record.retained_after(last, compact_revision, hash_revision) {
                if bytes >= STEP_BYTES {
                    return Some((key.clone(), last));
                }
                self.hasher.add(version);
                bytes += VERSION_OVERHEAD_BYTES + version.content_bytes();
                last = Some(version.revision());
            }
        }
        None
    }
}

/// The scan with which a member computes its hash for a corruption check (see `corruption`). It
/// pins the history that it needs.
#[derive(Debug)]
pub(crate) struct HashCheckScan {
    /// The log index of the command that began the hash check.
    pub(crate) check: u64,
    /// The scan.
    pub(crate) scan: HashScan,
}

impl Store {
    /// The hash of the history up to `revision`, or of all of it if `revision` is 0, in one step.
    /// For large stores there is [`HashScan`].
    pub fn hash(&self, revision: i64) -> Result<StoreHash, Error> {
        let mut scan = HashScan::new(revision, self)?;
        while !scan.step(self, usize::MAX)? {}
        Ok(scan.finish())
    }
}

#[cfg(test)]
mod tests {
    use crate::kv::store::key_index::Fields;

    use super::*;

    #[test]
    fn hash_is_the_crc_of_the_numbers_key_and_value_of_each_version() {
        let (mut hasher, mut all) = (Hasher::default(), Vec::new());
        let at = Revision { main: 3, sub: 4 };
        let fields = Fields { at, create: 5, version: 6, lease: 7 };
        for value_bytes in [0, 100, 5000, 5000, 1, PENDING_BYTES_MAX, 3 * PENDING_BYTES_MAX, 9] {
            let value: Vec<u8> = (0..value_bytes).map(|place| place as u8).collect();
            hasher.add(&Version::new(b"ab", &value, &fields, &mut Vec::new()));
            all.extend(
                [2, value_bytes as u64, 3, 4, 5, 6, 7].into_iter().flat_map(u64::to_le_bytes),
            );
            all.extend([b"ab", &value[..]].concat());
            assert_eq!(hasher.clone().finish(), crc32fast::hash(&all), "after {value_bytes} bytes");
        }
    }
}
