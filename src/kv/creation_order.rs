//! The keys under one prefix in the order of their creation, which is the order of a lock's queue.
//! The store has only the order of keys, so a range that is sorted by creation reads every key.
//!
//! A [`CreationOrder`] is derived from the store, and is local to a member. It scans the prefix
//! once, and then follows the store's changes whenever it is asked. Both copy the *current* state
//! of a key, so they pin no history, and the order is exact once the last change has been read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::store::Store;
use super::store::key_index::{KeyVersions, Version};
use super::store::revision::Revision;
use super::store::revision_log::Change;

/// The memory of one key in the two trees, without the key's own bytes.
const ENTRY_BYTES: usize = 192;

/// A scan is assumed to cost this many keys more than it finds, because it also visits deleted
/// keys.
const SCAN_OVERHEAD_KEYS: usize = 64;

/// A key and its creation revision. Older keys sort first, and keys of one revision sort by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CreatedKey {
    pub(crate) created: i64,
    pub(crate) key: Bytes,
}

/// The result of [`CreationOrder::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatchUp {
    /// The order is that of the store's current revision.
    Done,
    /// More steps are needed.
    Behind,
    /// The keys need more memory than the order may use.
    TooLarge,
}

/// The keys under a prefix, ordered by creation.
#[derive(Debug)]
pub(crate) struct CreationOrder {
    prefix: Bytes,
    by_age: BTreeSet<CreatedKey>,
    created_by_key: BTreeMap<Bytes, i64>,
    bytes: usize,
    /// The first key that the scan has not read. None once the scan is complete.
    unscanned: Option<Bytes>,
    /// The first change that has not been read. None before the first step.
    unread: Option<Revision>,
}

impl CreationOrder {
    /// An order that has read nothing yet.
    pub(crate) fn new(prefix: Bytes) -> Self {
        Self {
            unscanned: Some(prefix.clone()),
            prefix,
            by_age: BTreeSet::new(),
            created_by_key: BTreeMap::new(),
            bytes: 0,
            unread: None,
        }
    }

    /// The estimated size in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// The oldest key.
    pub(crate) fn first(&self) -> Option<&CreatedKey> {
        self.by_age.first()
    }

    /// The key that directly precedes `own`.
    pub(crate) fn before(&self, own: &CreatedKey) -> Option<&CreatedKey> {
        self.by_age.range(..own).next_back()
    }

    /// Whether `own` exists, and has not been created again.
    pub(crate) fn contains(&self, own: &CreatedKey) -> bool {
        self.by_age.contains(own)
    }

    /// Reads up to `work_max` keys and changes. The order is valid only after [`CatchUp::Done`],
    /// and only until `store` changes.
    pub(crate) fn step(&mut self, store: &Store, work_max: usize, bytes_max: usize) -> CatchUp {
        let mut unread = match self.unread {
            Some(unread) if self.is_worth_following(store, unread) => unread,
            Some(_) | None => {
                *self = Self::new(self.prefix.clone());
                Revision { main: store.revision + 1, sub: 0 }
            }
        };
        let mut left = work_max;
        self.scan(store, &mut left, bytes_max);
        while left > 0 && unread.main <= store.revision && self.bytes <= bytes_max {
            if let Some(Change::Of(number)) = store.changes.get(unread)
                && let Some(head) = store.index.numbered(number).map(KeyVersions::head)
                && head.key().starts_with(&self.prefix)
            {
                self.copy(head);
            }
            left -= 1;
            unread.sub += 1;
            if unread.sub as usize >= store.changes.count(unread.main) {
                unread = Revision { main: unread.main + 1, sub: 0 };
            }
        }
        self.unread = Some(unread);
        if self.bytes > bytes_max {
            CatchUp::TooLarge
        } else if self.unscanned.is_some() || unread.main <= store.revision {
            CatchUp::Behind
        } else {
            CatchUp::Done
        }
    }

    /// Whether the store has all changes from `unread` on, and reading them is cheaper than a new
    /// scan. A scan in progress goes on regardless of cost, because its length is not known yet.
    fn is_worth_following(&self, store: &Store, unread: Revision) -> bool {
        let has_history = store.compacted < unread.main && unread.main <= store.revision + 1;
        let scan_cost = self.by_age.len() + SCAN_OVERHEAD_KEYS;
        has_history
            && (self.unscanned.is_some() || store.changes.count_from(unread.main) <= scan_cost)
    }

    /// Continues the scan with up to `left` keys, and reduces `left` accordingly.
    fn scan(&mut self, store: &Store, left: &mut usize, bytes_max: usize) {
        let Some(from) = self.unscanned.take() else { return };
        let end = prefix_end(&self.prefix);
        let end = if end[..] == [0] { Bound::Unbounded } else { Bound::Excluded(&end[..]) };
        for (key, slot) in store.index.range_at((Bound::Included(&from[..]), end), i64::MAX) {
            if *left == 0 || self.bytes > bytes_max {
                self.unscanned = Some(Bytes::copy_from_slice(key.as_slice()));
                return;
            }
            *left -= 1;
            self.copy(store.index.record(*slot).head());
        }
    }

    /// Makes the entry of a key agree with `head`, the key's newest version.
    fn copy(&mut self, head: &Version) {
        let entry_bytes = ENTRY_BYTES + head.key().len();
        if let Some((key, created)) = self.created_by_key.remove_entry(head.key()) {
            self.by_age.remove(&CreatedKey { created, key });
            self.bytes -= entry_bytes;
        }
        if !head.is_tombstone() {
            let (key, created) = (Bytes::copy_from_slice(head.key()), head.create);
            self.created_by_key.insert(key.clone(), created);
            self.by_age.insert(CreatedKey { created, key });
            self.bytes += entry_bytes;
        }
    }
}

/// The end of the range of all keys that begin with `prefix`.
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end.into();
        }
    }
    // The range has no end.
    Bytes::from_static(b"\0")
}
