//! Sorts the key versions from another program's database into snapshot order: by key, then by age.
//!
//! Each version is held once, in the store's own representation, and is freed as the iterator
//! yields it. A store that is built from the iterator can therefore reuse that memory.

use std::cmp::Ordering;
use std::collections::{BTreeSet, btree_set};
use std::iter::Peekable;
use std::ops::Bound;

use crate::kv::store::Store;
use crate::kv::store::key_index::{Fields, Version};
use crate::kv::store::revision::Revision;
use crate::kv::types::{KeyValue, LeaseId};

/// A synthetic deletion of a reserved key, which watches never receive. It is added when the
/// compacted revision has no changes, because every revision of a store must contain at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placeholder {
    /// The imported database no longer has the revision's changes. They may have been deletions.
    Lost,
    /// The revision has no real changes, because a restore or forced restart jumped ahead to it.
    Bump,
}

impl Placeholder {
    fn key(self) -> &'static [u8] {
        match self {
            Self::Lost => b"\0\0raft-node/lost",
            Self::Bump => b"\0\0raft-node/bump",
        }
    }
}

impl Store {
    /// The placeholder (a synthetic deletion) in revision `main`, if any.
    pub(crate) fn placeholder(&self, main: i64) -> Option<Placeholder> {
        if main != self.compacted_revision() || self.changes.count(main) != 1 {
            return None;
        }
        let deleted = self.events(main).next().filter(|event| event.kv.version == 0)?.kv.key;
        [Placeholder::Lost, Placeholder::Bump].into_iter().find(|kind| deleted == kind.key())
    }
}

/// Key versions from another source, sorted by key and age. A deletion has version 0.
#[derive(Debug, Default)]
pub(crate) struct ForeignVersions {
    versions: BTreeSet<ByKeyAndAge>,
    scratch: Vec<u8>,
}

impl ForeignVersions {
    /// The keys that exist in `store`, without their history.
    pub(super) fn present_in(store: &Store) -> Self {
        let present = store.current_range((Bound::Unbounded, Bound::Unbounded));
        Self { versions: present.cloned().map(ByKeyAndAge).collect(), scratch: Vec::new() }
    }

    /// Adds `kv` at sub-revision `sub` of its modification revision.
    pub(crate) fn insert(&mut self, sub: u32, kv: &KeyValue) {
        let fields = Fields {
            at: Revision { main: kv.mod_revision, sub },
            create: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
        };
        let version = Version::new(&kv.key, &kv.value, &fields, &mut self.scratch);
        self.versions.insert(ByKeyAndAge(version));
    }

    /// Adds a placeholder (a synthetic deletion) as the only change of revision `main`.
    pub(crate) fn insert_placeholder(&mut self, main: i64, kind: Placeholder) {
        let mut key = kind.key().to_vec();
        // The placeholder is a deletion, so its key must not be a client's key. Append zero bytes
        // until the key is unused.
        while self.oldest(&key).is_some() {
            key.push(0);
        }
        self.insert(0, &KeyValue { key: key.into(), mod_revision: main, ..KeyValue::default() });
    }

    /// Removes all versions of `key`.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        while let Some(oldest) = self.oldest(key) {
            self.versions.remove(&oldest);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.versions.len()
    }

    /// The versions that survive a compaction at `compacted`. A key whose lease is not in `leases`
    /// is kept without a lease.
    pub(super) fn retained(mut self, compacted: i64, leases: BTreeSet<LeaseId>) -> Retained {
        let is_written = compacted > Revision::EMPTY_MAIN;
        if is_written && !self.versions.iter().any(|version| version.0.main == compacted) {
            self.insert_placeholder(compacted, Placeholder::Lost);
        }
        Retained { versions: self.versions.into_iter().peekable(), compacted, leases }
    }

    fn oldest(&mut self, key: &[u8]) -> Option<ByKeyAndAge> {
        let at = Revision { main: i64::MIN, sub: 0 };
        let fields = Fields { at, create: 0, version: 0, lease: 0 };
        let before_all = ByKeyAndAge(Version::new(key, &[], &fields, &mut self.scratch));
        self.versions.range(before_all..).next().filter(|next| next.0.key() == key).cloned()
    }
}

/// An iterator over the imported versions that survive compaction; see
/// [`ForeignVersions::retained`].
#[derive(Debug)]
pub(super) struct Retained {
    versions: Peekable<btree_set::IntoIter<ByKeyAndAge>>,
    compacted: i64,
    leases: BTreeSet<LeaseId>,
}

impl Iterator for Retained {
    type Item = Version;

    fn next(&mut self) -> Option<Version> {
        loop {
            let ByKeyAndAge(mut version) = self.versions.next()?;
            let newer = self.versions.peek().filter(|next| next.0.key() == version.key());
            let is_replaced = newer.is_some_and(|newer| newer.0.main <= self.compacted);
            if is_replaced || (version.is_tombstone() && version.main < self.compacted) {
                continue;
            }
            // Keep a key whose lease is missing, as etcd does, but detach it from the lease.
            if newer.is_none() && !self.leases.contains(&LeaseId(version.lease)) {
                version.lease = 0;
            }
            return Some(version);
        }
    }
}

#[derive(Clone, Debug)]
struct ByKeyAndAge(Version);

impl Ord for ByKeyAndAge {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.0.key(), self.0.revision()).cmp(&(other.0.key(), other.0.revision()))
    }
}

impl PartialOrd for ByKeyAndAge {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByKeyAndAge {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByKeyAndAge {}
