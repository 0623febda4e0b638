//! All keys with their versions (etcd: `keyIndex`, which contains revisions only; here it contains
//! the values too, since all data is in memory).
//!
//! An ordered tree maps each key to the number of its record, and the records are in a slab. So the
//! tree is small (24 bytes of key and 4 of number), a record is exactly one cache line, and the
//! list of changes refers to a key in 4 bytes. Most keys have one version, which is in the record.
//! Older ones are in a queue beside it, oldest first.
//!
//! The tree also stores whether a key is deleted, so counting existing keys reads the tree only.
//!
//! The caller decides which versions may be removed.

use std::collections::VecDeque;
use std::ops::Bound;

use crate::testpoints::{Mark, mark, mutate};

use super::key::Key;
use super::key_map::{Bounds, KeyMap, Liveness, Span};
use super::revision::Revision;
use super::size_class::SHARED_BYTES_MAX;
use super::slab::Slab;
use super::version::Cost;

pub(crate) use super::version::{Fields, Version};

/// The number of keys that [`KeyIndex::preload`] loads at once.
pub(crate) const PRELOADED_KEYS: usize = 64;

/// The versions of a key in ascending order. There is always at least one.
#[derive(Debug)]
pub(crate) struct KeyVersions {
    /// The newest version.
    head: Version,
    /// The key's versions other than the newest, oldest first.
    older: Option<Box<Older>>,
}

#[derive(Debug)]
struct Older(VecDeque<Version>);

const _: () = assert!(size_of::<Option<KeyVersions>>() == 64, "a record must fill one cache line");

impl KeyVersions {
    fn new(head: Version) -> Self {
        Self { head, older: None }
    }

    fn push(&mut self, mut version: Version) {
        assert!(self.head.revision() < version.revision());
        version.share_key_with(&self.head);
        let old = std::mem::replace(&mut self.head, version);
        let older = self.older.get_or_insert_with(|| Box::new(Older(VecDeque::with_capacity(1))));
        older.0.push_back(old);
    }

    /// The newest version.
    pub(crate) fn head(&self) -> &Version {
        &self.head
    }

    /// The version that was current at `as_of`. `None` if the key did not exist then.
    pub(crate) fn live_at(&self, as_of: Revision) -> Option<&Version> {
        let found = if self.head.revision() <= as_of {
            &self.head
        } else {
            let older = &self.older.as_ref()?.0;
            let begun = older.partition_point(|version| version.revision() <= as_of);
            older.get(begun.checked_sub(1)?)?
        };
        let is_live = !found.is_tombstone();
        mutate!(TombstoneReadable => let is_live = true);
        is_live.then_some(found)
    }

    /// The version that the change at `at` replaced, unless it was removed.
    pub(super) fn before(&self, at: Revision) -> Option<&Version> {
        Some(self.nth(self.upto_revision(at).checked_sub(2)?))
    }

    /// The version that the change at exactly `at` created.
    pub(crate) fn exactly(&self, at: Revision) -> Option<&Version> {
        if self.head.revision() == at {
            return Some(&self.head);
        }
        let older = &self.older.as_ref()?.0;
        older.binary_search_by_key(&at, Version::revision).ok().map(|place| &older[place])
    }

    /// The versions up to revision `upto` that survive a compaction at `compacted`, oldest first.
    ///
    /// All versions after `compacted` survive. So does the version that was current at `compacted`,
    /// unless it is a tombstone from an earlier revision. The result does not depend on the
    /// progress of physical compaction.
    pub(crate) fn retained(&self, compacted: i64, upto: i64) -> impl Iterator<Item = &Version> {
        self.retained_after(None, compacted, upto)
    }

    /// Like [`retained`](Self::retained), but skips the versions up to `last`, for reading in
    /// steps: a key may have millions of versions.
    pub(crate) fn retained_after(
        &self,
        last: Option<Revision>,
        compacted: i64,
        upto: i64,
    ) -> impl Iterator<Item = &Version> {
        let known = self.upto(compacted);
        let begin = match known.checked_sub(1).map(|place| self.nth(place)) {
            Some(base) if base.is_tombstone() && base.main < compacted => known,
            Some(_) => known - 1,
            None => 0,
        };
        let read = last.map_or(0, |last| self.upto_revision(last));
        (begin.max(read)..self.upto(upto)).map(|place| self.nth(place))
    }

    /// The versions written at or after revision `main`, oldest first.
    pub(crate) fn since(&self, main: i64) -> impl ExactSizeIterator<Item = &Version> {
        (self.upto(main - 1)..self.upto(i64::MAX)).map(|place| self.nth(place))
    }

    /// The number of versions written at or before revision `main`.
    pub(crate) fn upto(&self, main: i64) -> usize {
        self.upto_revision(Revision::end_of(main))
    }

    /// The number of versions written at or before `at`.
    fn upto_revision(&self, at: Revision) -> usize {
        let older = self.older.as_ref().map_or(0, |older| older.0.len());
        if self.head.revision() <= at {
            return older + 1;
        }
        self.older.as_ref().map_or(0, |older| older.0.partition_point(|v| v.revision() <= at))
    }

    fn nth(&self, place: usize) -> &Version {
        match &self.older {
            Some(older) if place < older.0.len() => &older.0[place],
            Some(_) | None => &self.head,
        }
    }

    /// Removes this key's versions before `at`. With `tombstone_too`, also removes a tombstone at
    /// exactly `at`. Returns the size of the removed versions, and whether the key has none left.
    fn trim(&mut self, at: Revision, tombstone_too: bool) -> Trimmed {
        assert!(self.head.revision() >= at, "change {at:?} is newer than its record's head");
        let is_removed = |version: &Version| {
            mutate!(CompactNewest if version.revision() == at => return true);
            version.revision() < at
                || (tombstone_too && version.revision() == at && version.is_tombstone())
        };
        let mut cost = Cost::default();
        if let Some(older) = &mut self.older {
            while older.0.front().is_some_and(is_removed) {
                cost += older.0.pop_front().map_or_default(|version| version.cost());
            }
            if older.0.is_empty() {
                self.older = None;
            } else if older.0.capacity() > 8 + 4 * older.0.len() {
                older.0.shrink_to_fit();
            }
        }
        let empty = self.older.is_none() && is_removed(&self.head);
        if empty {
            cost += self.head.cost();
        }
        Trimmed { cost, empty }
    }

    /// Copies the versions from index `place` on to new allocations, stopping after `bytes_max`.
    /// Returns the bytes copied and, if versions are left, the index at which to continue.
    fn relocate(&mut self, mut place: usize, bytes_max: usize) -> (usize, Option<usize>) {
        let mut copied = 0;
        if let Some(older) = &mut self.older {
            while let Some(version) = older.0.get_mut(place) {
                if copied >= bytes_max {
                    return (copied, Some(place));
                }
                copied += version.relocate() + size_of::<Version>();
                place += 1;
            }
            // Reallocate the list only if it is short. A long list has its own pages, so it causes
            // no fragmentation.
            if older.0.len() * size_of::<Version>() <= SHARED_BYTES_MAX {
                let mut versions = VecDeque::with_capacity(older.0.len());
                versions.append(&mut older.0);
                self.older = Some(Box::new(Older(versions)));
            }
        }
        (copied + self.head.relocate(), None)
    }
}

struct Trimmed {
    cost: Cost,
    empty: bool,
}

/// A key's entry in the index tree: the number of the record that holds its versions, and a flag
/// for whether the key is deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slot(u32);

impl Slot {
    const DELETED: u32 = 1 << 31;

    /// The exclusive upper bound of record numbers.
    const LIMIT: usize = Self::DELETED as usize - 1;

    /// The record's number.
    pub(crate) fn number(self) -> u32 {
        self.0 & !Self::DELETED
    }

    /// Whether the key is deleted now.
    pub(crate) fn is_deleted(self) -> bool {
        self.0 & Self::DELETED != 0
    }

    fn new(number: u32, deleted: bool) -> Self {
        Self(if deleted { number | Self::DELETED } else { number })
    }
}

impl Liveness for Slot {
    fn is_live(&self) -> bool {
        !self.is_deleted()
    }
}

/// Converts a request's `key` and `range_end` to range bounds, by etcd's rules. `None` if the range
/// is empty.
pub(crate) fn bounds<'a>(key: &'a [u8], range_end: &'a [u8]) -> Option<Bounds<'a>> {
    let end = match range_end {
        [] => Bound::Included(key),
        [0] => Bound::Unbounded,
        _ if range_end <= key => return None,
        _ => Bound::Excluded(range_end),
    };
    mutate!(RangeEndIncluded if matches!(end, Bound::Excluded(_))
        => let end = Bound::Included(range_end));
    Some((Bound::Included(key), end))
}

/// All keys, in order.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    order: KeyMap<Slot>,
    slab: Slab<KeyVersions>,
    scratch: Vec<u8>,
    totals: Totals,
}

/// Sums over all keys.
#[derive(Debug, Default)]
struct Totals {
    cost: Cost,
    /// The number of keys that are not deleted.
    live: usize,
}

impl Totals {
    /// Adds a new `version` to the totals. `before` is the previous version of its key.
    fn add(&mut self, version: &Version, before: Option<&Version>) {
        self.cost += version.cost();
        if before.is_none() {
            self.cost += Cost::of_entry(version.key());
        }
        let existed = before.is_some_and(|before| !before.is_tombstone());
        if existed && version.is_tombstone() {
            self.live -= 1;
            self.cost -= Cost::of_deletion(version.key());
        } else if !existed && !version.is_tombstone() {
            self.live += 1;
            self.cost += Cost::of_deletion(version.key());
        }
    }
}

impl KeyIndex {
    /// The record of `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&KeyVersions> {
        self.entry(key).map(|(_, slot)| self.record(*slot))
    }

    /// The entry of `key` in the tree, even if the key is deleted.
    pub(crate) fn entry(&self, key: &[u8]) -> Option<(&Key, &Slot)> {
        self.order.get(key)
    }

    /// The versions of the key to which the tree entry `slot` refers.
    pub(crate) fn record(&self, slot: Slot) -> &KeyVersions {
        self.slab.get(slot.number()).expect("every key has a record")
    }

    /// Loads the records of the next [`PRELOADED_KEYS`] of `slots` into the processor's cache, each
    /// with its oldest and its newest version.
    ///
    /// Neighbouring keys lie far apart in memory, so a scan would wait for one cache miss after
    /// another. In these short loops, the processor has many loads in flight at once.
    pub(crate) fn preload(&self, slots: impl Iterator<Item = Slot>) {
        let mut records = Vec::with_capacity(PRELOADED_KEYS);
        records.extend(slots.take(PRELOADED_KEYS).map(|slot| self.record(slot)));
        let oldest: Vec<&Version> =
            records.iter().filter_map(|record| record.older.as_ref()?.0.front()).collect();
        for record in records {
            record.head.preload();
        }
        for version in oldest {
            version.preload();
        }
    }

    /// The record with this number, unless it was removed.
    pub(crate) fn numbered(&self, number: u32) -> Option<&KeyVersions> {
        self.slab.get(number)
    }

    /// The keys in `bounds` in order, including deleted keys.
    pub(crate) fn range(
        &self,
        bounds: Bounds<'_>,
    ) -> impl Iterator<Item = (&Key, &Slot)> + use<'_> {
        self.order.range(bounds)
    }

    /// The keys in `bounds` that may exist at `revision`, in order. No existing key is omitted, but
    /// the caller has to filter out those that do not exist at that revision.
    pub(crate) fn range_at(
        &self,
        bounds: Bounds<'_>,
        revision: i64,
    ) -> impl Iterator<Item = (&Key, &Slot)> + use<'_> {
        self.order.range_at(bounds, revision)
    }

    /// The keys in `bounds` leaf by leaf, for counting them and for reading them backwards.
    pub(crate) fn spans(
        &self,
        bounds: Bounds<'_>,
    ) -> impl DoubleEndedIterator<Item = Span<'_, Slot>> + use<'_> {
        self.order.spans(bounds)
    }

    /// The number of keys that have a record, including deleted keys.
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// The number of keys that exist.
    pub(super) fn live_len(&self) -> usize {
        self.totals.live
    }

    /// Returns two sizes: that of all key versions, and that of the unused slots in the slab of
    /// records.
    pub(crate) fn size_bytes(&self) -> (u64, u64) {
        (self.totals.cost.size_bytes, self.slab.unused_bytes())
    }

    /// The memory that the keys use or reserve in excess of their reported size. The `discarded`
    /// versions are excluded.
    pub(super) fn extra_memory_bytes(&self, discarded: Cost) -> u64 {
        let mut kept = self.totals.cost;
        kept -= discarded;
        kept.memory_bytes.saturating_sub(kept.size_bytes)
    }

    /// Puts a value at `at`. Returns the number of the changed record, and the previous lease of
    /// the key.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], lease: i64, at: Revision) -> (u32, i64) {
        let mut fields = Fields { at, create: at.main, version: 1, lease };
        let (mut number, mut lease_before) = (0, 0);
        self.order.update(key, at.main, |slot| {
            let record = slot.map(|slot| self.slab.get_mut(slot.number()));
            let record = record.map(|record| record.expect("every key has a record"));
            if let Some(KeyVersions { head, .. }) = record.as_deref() {
                let exists = !head.is_tombstone();
                mutate!(CreationForgotten => let exists = true);
                if exists {
                    fields.create = head.create;
                    fields.version = head.version + 1;
                }
                lease_before = head.lease;
            }
            let version = Version::new(key, value, &fields, &mut self.scratch);
            self.totals.add(&version, record.as_deref().map(KeyVersions::head));
            number = match slot.zip(record) {
                Some((slot, record)) => {
                    record.push(version);
                    slot.number()
                }
                None => self.slab.insert(KeyVersions::new(version), Slot::LIMIT),
            };
            Slot::new(number, false)
        });
        (number, lease_before)
    }

    /// Deletes all existing keys in `bounds`. The first deletion is at `at`, and each further one
    /// has the next `sub`. Calls `deleted` with the number of each record and the previous version
    /// of its key.
    pub(crate) fn delete(
        &mut self,
        bounds: Bounds<'_>,
        mut at: Revision,
        mut deleted: impl FnMut(u32, &Version),
    ) {
        self.order.update_live(bounds, at.main, |slot| {
            let number = slot.number();
            let record = self.slab.get_mut(number).expect("every key has a record");
            deleted(number, &record.head);
            let fields = Fields { at, create: 0, version: 0, lease: 0 };
            let tombstone = Version::new(record.head.key(), &[], &fields, &mut self.scratch);
            self.totals.add(&tombstone, Some(&record.head));
            record.push(tombstone);
            at.sub += 1;
            Slot::new(number, true)
        });
    }

    /// An exclusive upper bound of the record numbers in use.
    pub(super) fn numbers_end(&self) -> u32 {
        self.slab.end()
    }

    /// Copies the versions of record `number` to new allocations, starting at index `place` and
    /// stopping after `bytes_max`. Returns the number of bytes copied and, if versions are left,
    /// the index at which to continue. Does nothing if the record does not exist.
    pub(super) fn relocate(
        &mut self,
        number: u32,
        place: usize,
        bytes_max: usize,
    ) -> (usize, Option<usize>) {
        let record = self.slab.get_mut(number);
        record.map_or((0, None), |record| record.relocate(place, bytes_max))
    }

    /// Removes a record's versions before `at`. With `tombstone_too`, also removes a tombstone at
    /// exactly `at`. Returns the cost of the removed versions.
    pub(crate) fn trim(&mut self, number: u32, at: Revision, tombstone_too: bool) -> Cost {
        let record = self.slab.get_mut(number).expect("a listed change has a record");
        let trimmed = record.trim(at, tombstone_too);
        self.totals.cost -= trimmed.cost;
        if trimmed.empty {
            mark(Mark::TombstoneSwept);
            let record = self.slab.remove(number).expect("the record was just trimmed");
            self.totals.cost -= Cost::of_entry(record.head.key());
            let removed = self.order.remove(record.head.key());
            assert!(
                removed.is_some_and(|slot| slot.is_deleted() && slot.number() == number),
                "the tree entry of a deleted key does not match its record"
            );
        }
        trimmed.cost
    }
}

/// Builds an index from versions that arrive ordered by key and then by age.
#[derive(Debug, Default)]
pub(crate) struct Builder {
    index: KeyIndex,
    /// The record of the last key.
    last: Option<u32>,
}

impl Builder {
    /// Adds a version, and returns the number of its record. None if the versions are not in order.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8], fields: &Fields) -> Option<u32> {
        let KeyIndex { order, slab, scratch, totals } = &mut self.index;
        let version = Version::new(key, value, fields, scratch);
        let deleted = version.is_tombstone();
        let last = self.last.and_then(|number| Some((number, slab.get_mut(number)?)));
        let number = match last {
            Some((_, KeyVersions { head, .. }))
                if (head.key(), head.revision()) >= (key, version.revision()) =>
            {
                return None;
            }
            Some((number, record)) if record.head.key() == key => {
                totals.add(&version, Some(&record.head));
                record.push(version);
                number
            }
            Some(_) | None => {
                totals.add(&version, None);
                slab.insert(KeyVersions::new(version), Slot::LIMIT)
            }
        };
        order.update(key, fields.at.main, |_| Slot::new(number, deleted));
        self.last = Some(number);
        Some(number)
    }

    /// The versions of the last key.
    pub(crate) fn last(&self) -> Option<&KeyVersions> {
        self.index.numbered(self.last?)
    }

    /// Returns the finished index.
    pub(crate) fn finish(self) -> KeyIndex {
        self.index
    }
}
