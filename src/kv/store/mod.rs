//! The store: the index of keys, the list of changes, and the range of revisions that can be read.
//!
//! Anyone with a shared reference may read. Only [`Machine`](super::Machine) can change the store.
//! A long read runs in steps, and each step holds the store's lock briefly.
//!
//! Reads and commands are implemented on top of this module, for example in `range`, `txn` and
//! `compaction`.

mod blob;
pub(crate) mod counts;
pub(crate) mod defrag;
pub(crate) mod key;
pub(crate) mod key_index;
pub(crate) mod key_map;
pub(crate) mod lease_index;
pub(crate) mod page_counts;
pub(crate) mod pins;
pub(crate) mod revision;
pub(crate) mod revision_log;
mod size_class;
pub(crate) mod sizes;
pub(crate) mod slab;
mod version;

use crate::testpoints::{Mark, mark, mutate};

use super::alarm::Alarms;
use super::auth::Auth;
use super::command::Command;
use super::corruption::HashCheck;
use super::error::Error;
use super::types::{Alarm, Event, EventKind, KeyValue};

use counts::{Counts, OperationCounts};
use defrag::Defrag;
use key_index::{KeyIndex, KeyVersions, Version};
use key_map::Bounds;
use lease_index::LeaseIndex;
use page_counts::PageCounts;
use pins::Pins;
use revision::Revision;
use revision_log::{Change, RevisionLog};
use sizes::Discarded;

/// All keys at all revisions since the last compaction.
#[derive(Debug)]
pub struct Store {
    pub(super) index: KeyIndex,
    pub(super) changes: RevisionLog,
    /// The newest revision, including that of the command being applied.
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// The next change that physical compaction will examine within its target revision.
    pub(super) swept: Revision,
    pub(super) discarded: Discarded,
    pub(super) pins: Pins,
    pub(super) page_counts: PageCounts,
    pub(super) defrag: Defrag,
    pub(super) leases: LeaseIndex,
    pub(super) alarms: Alarms,
    pub(super) auth: Auth,
    pub(super) hash_check: Option<HashCheck>,
    pub(super) counts: Counts,
}

impl Store {
    /// An empty store.
    pub(super) fn new() -> Self {
        Self {
            index: KeyIndex::default(),
            changes: RevisionLog::new(Revision::EMPTY_MAIN + 1),
            revision: Revision::EMPTY_MAIN,
            compacted: Revision::NEVER_COMPACTED,
            swept: Revision { main: Revision::NEVER_COMPACTED, sub: 0 },
            discarded: Discarded::default(),
            pins: Pins::default(),
            page_counts: PageCounts::default(),
            defrag: Defrag::default(),
            leases: LeaseIndex::default(),
            alarms: Alarms::default(),
            auth: Auth::default(),
            hash_check: None,
            counts: Counts::default(),
        }
    }

    /// The current revision. It is 1 as long as nothing was written.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The oldest readable revision, or -1 before the first compaction.
    pub fn compacted_revision(&self) -> i64 {
        self.compacted
    }

    /// The estimated size of the store in memory, including history and unused space: etcd's
    /// `dbSize`. It is equal on members whose physical compaction has progressed equally.
    pub fn size_bytes(&self) -> u64 {
        let (used, unused) = self.index.size_bytes();
        used + unused + self.leases.size_bytes() + self.auth.size_bytes()
    }

    /// The number of changes of keys that are still in memory.
    pub(crate) fn change_count(&self) -> usize {
        self.changes.len()
    }

    /// The bytes that one version of a key adds to [`Self::size_bytes`].
    pub(crate) fn version_bytes(key: &[u8], value: &[u8], has_lease: bool) -> u64 {
        let attached = if has_lease { lease_index::ATTACHMENT_BYTES + key.len() as u64 } else { 0 };
        version::OVERHEAD_BYTES + (key.len() + value.len()) as u64 + attached
    }

    /// The part of [`Self::size_bytes`] that keys, values, leases and users occupy. It includes
    /// compacted history that is still in memory.
    pub fn size_in_use_bytes(&self) -> u64 {
        self.index.size_bytes().0 + self.leases.size_bytes() + self.auth.size_bytes()
    }

    /// The number of operations since this member created the store.
    pub fn operations(&self) -> OperationCounts {
        self.counts.now()
    }

    /// The number of keys that have any history, including deleted keys.
    pub fn keys(&self) -> usize {
        self.index.len()
    }

    /// The number of keys that exist.
    pub(crate) fn live_keys(&self) -> usize {
        self.index.live_len()
    }

    /// Whether no client has written a key or changed a user or role, and there is no lease.
    pub fn is_unused(&self) -> bool {
        self.revision == Revision::EMPTY_MAIN
            && self.auth.revision() == Auth::default().revision()
            && self.lease_count() == 0
    }

    /// Users, roles and permissions.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// The active alarms as `(alarm, is_automatic)`, ordered by member and kind.
    pub fn alarms(&self) -> impl Iterator<Item = (Alarm, bool)> + '_ {
        self.alarms.iter()
    }

    /// Whether the data of `member` differs from that of the others, or may differ.
    pub(crate) fn is_corrupt(&self, member: u64) -> bool {
        self.alarms.is_corrupt(member)
    }

    /// The hash that a majority reported in hash check `check`. `None` if there is no majority, or
    /// if `check` is not the latest check.
    pub(crate) fn agreed_hash(&self, check: u64) -> Option<u32> {
        self.hash_check.as_ref().filter(|latest| latest.id == check)?.agreed()
    }

    /// Whether the latest hash check has ended without a majority for any hash.
    pub(crate) fn has_no_majority_hash(&self) -> bool {
        self.hash_check.as_ref().is_some_and(HashCheck::has_no_majority)
    }

    /// The reason why the alarms forbid `command`. None if they allow it.
    pub fn refusal(&self, command: &Command) -> Option<Error> {
        self.alarms.refusal(command)
    }

    /// The events of revision `main`, in order. There are none if the revision does not exist or is
    /// compacted. At exactly the compacted revision, only the last event of each key is returned.
    pub fn events(&self, main: i64) -> impl Iterator<Item = Event> + '_ {
        self.events_above(self.compacted, main, true, |_| true)
    }

    /// The events of revision `main` whose keys satisfy `wanted`, with the previous states if
    /// `prev_kv` is set. `horizon` is the oldest readable revision: either the compacted revision,
    /// or an older one that the caller has pinned.
    pub(super) fn events_above<'a>(
        &'a self,
        horizon: i64,
        main: i64,
        prev_kv: bool,
        mut wanted: impl FnMut(&[u8]) -> bool + 'a,
    ) -> impl Iterator<Item = Event> + 'a {
        let readable = main >= horizon;
        let places = (0..u32::MAX).map(move |sub| Revision { main, sub });
        places
            .map_while(move |at| Some((at, self.changes.get(at).filter(|_| readable)?)))
            .filter_map(move |(at, change)| self.event(horizon, at, change, prev_kv, &mut wanted))
    }

    /// The event of the change at `at`, if its key is `wanted`. See [`Self::events_above`].
    pub(super) fn event(
        &self,
        horizon: i64,
        at: Revision,
        change: Change,
        prev_kv: bool,
        wanted: &mut impl FnMut(&[u8]) -> bool,
    ) -> Option<Event> {
        let Change::Of(number) = change else {
            return None;
        };
        let record = self.index.numbered(number)?;
        if !wanted(record.head().key()) {
            return None;
        }
        // Search the versions only as far as needed. A key may have millions of them, and writes
        // are blocked meanwhile.
        let (version, before) = if at.main == horizon {
            // At exactly the compacted revision, only a key's last change is retained.
            let last = record.retained(horizon, i64::MAX).next();
            (last.filter(|version| version.revision() == at)?, None)
        } else {
            let before = || record.live_at(Revision::end_of(at.main - 1));
            (record.exactly(at)?, if prev_kv { before() } else { None })
        };
        let prev_kv = before.map(Version::to_key_value);
        if version.is_tombstone() {
            let key = bytes::Bytes::copy_from_slice(version.key());
            let kv = KeyValue { key, mod_revision: at.main, ..KeyValue::default() };
            return Some(Event { kind: EventKind::Delete, kv, prev_kv });
        }
        Some(Event { kind: EventKind::Put, kv: version.to_key_value(), prev_kv })
    }

    /// The current state of `key`.
    pub(super) fn current(&self, key: &[u8]) -> Option<&Version> {
        self.index.get(key).map(KeyVersions::head).filter(|head| !head.is_tombstone())
    }

    /// The current states of the keys in `bounds`, in order.
    pub(super) fn current_range(&self, bounds: Bounds<'_>) -> impl Iterator<Item = &Version> {
        self.index
            .range_at(bounds, i64::MAX)
            .filter(|(_, slot)| !slot.is_deleted())
            .map(|(_, slot)| self.index.record(*slot).head())
    }

    /// Resolves a request's revision, where 0 or less means the current one. Fails if the revision
    /// is compacted or in the future.
    pub(super) fn readable(&self, revision: i64) -> Result<i64, Error> {
        if revision <= 0 {
            return Ok(self.revision);
        }
        if revision > self.revision {
            mark(Mark::FutureRefused);
            mutate!(FutureAnswered => return Ok(self.revision));
            return Err(Error::FutureRevision);
        }
        mutate!(CompactedOffByOne if revision == self.compacted => return Err(Error::Compacted));
        if revision < self.compacted {
            mark(Mark::CompactedRefused);
            return Err(Error::Compacted);
        }
        Ok(revision)
    }
}

/// Applies the changes of one command. They all share one new revision, which the first change
/// creates.
#[derive(Debug)]
pub(super) struct Write<'a> {
    pub(super) store: &'a mut Store,
    begin: i64,
    next: Revision,
}

impl<'a> Write<'a> {
    pub(super) fn new(store: &'a mut Store) -> Self {
        let begin = store.revision;
        let main = begin.checked_add(1).expect("the revision does not overflow");
        Self { store, begin, next: Revision { main, sub: 0 } }
    }

    /// The current revision. The command's first change raises it by one.
    pub(super) fn revision(&self) -> i64 {
        self.store.revision
    }

    /// The last change of this command so far. The next operation of a transaction sees all changes
    /// up to it.
    pub(super) fn so_far(&self) -> Revision {
        mutate!(TxnReadsItsEnd if self.next.sub > 0 => return Revision::end_of(self.next.main));
        match self.next.sub.checked_sub(1) {
            Some(sub) => Revision { sub, ..self.next },
            None => Revision::end_of(self.store.revision),
        }
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        let (record, before) = self.store.index.put(key, value, lease, self.next);
        self.store.leases.move_key(key, before, lease);
        self.store.changes.push(self.next, record);
        self.next.sub = self.next.sub.checked_add(1).expect("a command has under 2^32 changes");
        self.store.revision = self.next.main;
        mutate!(RevisionPerOperation => self.next = Revision { main: self.next.main + 1, sub: 0 });
    }

    /// Deletes the keys in `bounds`, and returns their number.
    pub(super) fn delete(&mut self, bounds: Bounds<'_>) -> u32 {
        let first = self.next;
        let Store { index, changes, leases, .. } = &mut *self.store;
        index.delete(bounds, first, |record, before| {
            changes.push(self.next, record);
            leases.move_key(before.key(), before.lease, 0);
            self.next.sub += 1;
        });
        let has_changes = self.next.sub > 0;
        mutate!(RevisionNotBumped => let has_changes = false);
        if has_changes {
            self.store.revision = self.next.main;
        }
        assert!(self.store.revision - self.begin <= 1);
        self.next.sub - first.sub
    }
}
