//! The parts of watches that need the store: sets of keys, an index from a changed key to the
//! watches that contain it, and a reader of changes.
//!
//! A [`ChangeReader`] pins the history that it has not read yet, so no compaction removes a change,
//! or its previous value (`prev_kv`), before it is delivered. A reader without a pin
//! ([`Store::history`]) may find its revision compacted.
//!
//! One command may delete the whole store. So the events of a revision with many changes are read
//! in steps ([`RevisionReader`]), and are never in memory all at once.
//!
//! Deliberately absent: queues, streams and slow clients. They are in `handlers`.

mod interval;
mod owners;
mod sparse;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use self::interval::{Interval, IntervalTree};
use self::owners::Owners;
use crate::testpoints::mutate;

use super::snapshot::foreign::Placeholder;
use super::store::Store;
use super::store::pins::Pin;
use super::store::revision::Revision;
use super::store::revision_log::Change;
use super::types::Event;

pub(crate) use sparse::SparseChanges;

/// The keys of a watch, as etcd defines them: a single key, a bounded range or an open-ended range.
/// Clones share the bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySet {
    /// One key.
    One(Arc<[u8]>),
    /// A range of keys. The end is exclusive.
    Range(Interval),
}

impl KeySet {
    /// The keys from `key` to `range_end`. None if the range is empty.
    pub fn new(key: Bytes, range_end: Bytes) -> Option<Self> {
        // As in etcd, an empty key means the first possible key.
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        // Copy the bytes, because a slice would keep the whole request in memory.
        let owned = |bytes: Bytes| Arc::<[u8]>::from(&bytes[..]);
        match &range_end[..] {
            [] => Some(Self::One(owned(key))),
            [0] => Some(Self::Range(Interval { start: owned(key), end: None })),
            end if end <= &key[..] => None,
            _ => Some(Self::Range(Interval { start: owned(key), end: Some(owned(range_end)) })),
        }
    }

    /// Whether the set contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(watched) => **watched == *key,
            Self::Range(interval) => interval.contains(key),
        }
    }

    /// The bytes of the single key, or of the two ends of the range.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::One(key) => key.len(),
            Self::Range(Interval { start, end }) => {
                start.len() + end.as_deref().map_or(0, <[u8]>::len)
            }
        }
    }
}

/// An index from keys to watches. `T` identifies a watch.
#[derive(Debug)]
pub(crate) struct KeySetIndex<T> {
    keys: BTreeMap<Arc<[u8]>, Owners<T>>,
    ranges: IntervalTree<T>,
}

impl<T> Default for KeySetIndex<T> {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), ranges: IntervalTree::default() }
    }
}

impl<T: Clone + Ord> KeySetIndex<T> {
    /// Registers `watch` for `keys`.
    pub(crate) fn insert(&mut self, keys: &KeySet, watch: T) {
        match keys {
            KeySet::One(key) => match self.keys.entry(Arc::clone(key)) {
                Entry::Occupied(mut entry) => entry.get_mut().insert(watch),
                Entry::Vacant(entry) => {
                    entry.insert(Owners::One(watch));
                }
            },
            KeySet::Range(interval) => self.ranges.insert(interval, watch),
        }
    }

    /// Unregisters `watch` from `keys`. Returns false if it was not registered.
    pub(crate) fn remove(&mut self, keys: &KeySet, watch: &T) -> bool {
        if !self.contains(keys, watch) {
            return false;
        }
        match keys {
            KeySet::One(key) => {
                if self.keys.get_mut(key).is_some_and(|owners| owners.remove(watch)) {
                    self.keys.remove(key);
                }
            }
            KeySet::Range(interval) => self.ranges.remove(interval, watch),
        }
        true
    }

    /// Whether `watch` is registered for exactly `keys`.
    pub(crate) fn contains(&self, keys: &KeySet, watch: &T) -> bool {
        let owners = match keys {
            KeySet::One(key) => self.keys.get(key),
            KeySet::Range(interval) => self.ranges.owners(interval),
        };
        owners.is_some_and(|owners| owners.contains(watch))
    }

    /// Visits all watches of `key`. A watch that is registered for several key sets may be visited
    /// several times.
    pub(crate) fn visit<'a>(&'a self, key: &[u8], mut visit: impl FnMut(&'a T)) {
        self.keys.get(key).into_iter().flat_map(Owners::iter).for_each(&mut visit);
        self.ranges.visit(key, &mut visit);
    }

    /// Visits all watches.
    pub(crate) fn visit_all<'a>(&'a self, mut visit: impl FnMut(&'a T)) {
        self.keys.values().flat_map(Owners::iter).for_each(&mut visit);
        self.ranges.visit_intervals(&mut |_: &'a Interval, owners: &'a Owners<T>| {
            owners.iter().for_each(&mut visit);
        });
    }

    /// The number of watches of `key`.
    pub(crate) fn count(&self, key: &[u8]) -> usize {
        self.keys.get(key).map_or(0, Owners::len) + self.ranges.count(key)
    }

    /// Splits the watches by how many of the sorted `keys` they match. Returns:
    ///
    /// 1. the range watches that match more than `keys_max` keys;
    /// 2. the keys that any other watch matches.
    ///
    /// Each distinct range is examined once, however many watches share it.
    pub(crate) fn divide<'a>(
        &self,
        keys: &[&'a [u8]],
        keys_max: usize,
    ) -> (Vec<T>, BTreeSet<&'a [u8]>) {
        let mut over_limit = Vec::new();
        let mut wanted: BTreeSet<&[u8]> =
            keys.iter().copied().filter(|key| self.keys.contains_key(*key)).collect();
        self.ranges.visit_intervals(&mut |interval: &Interval, owners: &Owners<T>| {
            let contained = interval.part_of(keys);
            if contained.len() > keys_max {
                over_limit.extend(owners.iter().cloned());
            } else {
                wanted.extend(contained.iter().copied());
            }
        });
        (over_limit, wanted)
    }
}

/// The requested history has been compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// The oldest readable revision.
    pub revision: i64,
}

/// Reads the changes of a store in order, and pins the history that it has not read yet.
#[derive(Clone, Debug)]
pub(crate) struct ChangeReader {
    read: i64,
    pin: Pin,
}

impl ChangeReader {
    /// Creates a reader that starts after the current revision of `store`.
    pub(crate) fn begin(store: &Store) -> Self {
        Self { read: store.revision(), pin: store.pins.pin(store.revision()) }
    }

    /// Creates a reader that starts at revision `next`, or after the store's current revision if
    /// `next` is beyond that. Returns `None` if the needed history is compacted.
    pub(crate) fn begin_at(store: &Store, next: i64) -> Option<Self> {
        let read = store.revision().min(next - 1);
        (read >= store.compacted_revision()).then(|| Self { read, pin: store.pins.pin(read) })
    }

    /// The last revision that was read.
    pub(crate) fn revision(&self) -> i64 {
        self.read
    }

    /// Creates a [`RevisionReader`] for the events of `keys` in revision `main`, which `self` must
    /// not have read yet. This works even if the revision is compacted, because `self` pins it.
    /// With `prev_kv`, the events include the previous state of the key.
    ///
    /// # Errors
    ///
    /// The store was replaced, and the new one lacks the revision.
    pub(crate) fn begin_revision(
        &self,
        store: &Store,
        keys: KeySet,
        main: i64,
        prev_kv: bool,
    ) -> Result<RevisionReader, Compacted> {
        if self.pin.is_of(&store.pins) {
            assert!(main > self.read, "{main} is not pinned: {self:?}");
            return Ok(RevisionReader::new(store, keys, main, prev_kv, main - 1));
        }
        RevisionReader::begin(store, keys, main, prev_kv)
    }

    /// The number of changes of the next revision, or 0 if there is none.
    pub(crate) fn next_changes(&self, store: &Store) -> usize {
        store.changes.count(self.read + 1)
    }

    /// The keys that the next revision changes, sorted, with one entry per change.
    pub(crate) fn next_keys<'a>(&self, store: &'a Store) -> Vec<&'a [u8]> {
        let main = self.read + 1;
        let changes = (0..u32::MAX).map_while(|sub| store.changes.get(Revision { main, sub }));
        let key = |change| match change {
            Change::Of(number) => store.index.numbered(number).map(|record| record.head().key()),
            Change::Lost => None,
        };
        let mut keys: Vec<&[u8]> = changes.filter_map(key).collect();
        keys.sort_unstable();
        keys
    }

    /// Reads the next revision, if there is one. Returns its number and the events of the `wanted`
    /// keys. With `prev_kv`, each event includes the key's previous state.
    ///
    /// # Errors
    ///
    /// The store was replaced by one whose history begins later. The reader continues after the
    /// newest revision of the new store.
    pub(crate) fn next(
        &mut self,
        store: &Store,
        prev_kv: bool,
        wanted: impl FnMut(&[u8]) -> bool,
    ) -> Result<Option<(i64, Vec<Event>)>, Compacted> {
        let replaced = !self.pin.is_of(&store.pins);
        let horizon = if replaced { store.compacted_revision() } else { self.read };
        mutate!(WatchRewound if replaced => self.read = horizon.max(1));
        let next = self.read + 1;
        if next < horizon {
            *self = Self::begin(store);
            return Err(Compacted { revision: horizon });
        }
        if next > store.revision() {
            if replaced {
                self.pin = store.pins.pin(self.read);
            }
            return Ok(None);
        }
        let events = store.events_above(horizon, next, prev_kv, wanted).collect();
        self.read = next;
        self.pin = store.pins.pin(next);
        Ok(Some((next, events)))
    }
}

/// A batch of past events. It contains only whole revisions.
#[derive(Debug)]
pub struct History {
    /// The events in order.
    pub events: Vec<Event>,
    /// The first revision that was not read.
    pub next: i64,
    /// Whether revision `next` is too large to be read at once. Then a [`RevisionReader`] has to
    /// read it.
    pub next_is_large: bool,
    /// The current revision of the store.
    pub revision: i64,
}

impl Store {
    /// Reads the events of `keys` from revision `from` on. With `prev_kv`, they include the
    /// previous state of the key.
    ///
    /// Reading stops once the batch reaches `changes_max` changes or `bytes_max` bytes. It also
    /// stops before a revision that alone exceeds either limit, except that a revision with a
    /// single event may exceed `bytes_max`.
    ///
    /// # Errors
    ///
    /// The history at `from` is compacted.
    pub fn history(
        &self,
        keys: &KeySet,
        from: i64,
        prev_kv: bool,
        changes_max: usize,
        bytes_max: usize,
    ) -> Result<History, Compacted> {
        self.history_among(None, keys, from, prev_kv, changes_max, bytes_max)
    }

    /// Like [`history`](Self::history). If `sparse` is given (see
    /// [`sparse_changes`](Self::sparse_changes)), only those changes are read and count toward
    /// `changes_max`.
    pub(crate) fn history_among(
        &self,
        sparse: Option<&SparseChanges>,
        keys: &KeySet,
        from: i64,
        prev_kv: bool,
        changes_max: usize,
        bytes_max: usize,
    ) -> Result<History, Compacted> {
        let compacted = self.compacted_revision();
        let is_compacted = from < compacted;
        mutate!(CompactedWatchSilent => let is_compacted = false);
        if is_compacted {
            return Err(Compacted { revision: compacted });
        }
        match self.placeholder(from) {
            Some(Placeholder::Lost) => return Err(Compacted { revision: from + 1 }),
            Some(Placeholder::Bump) => {
                return self.history(keys, from + 1, prev_kv, changes_max, bytes_max);
            }
            None => {}
        }
        let first_from = |from: i64| match sparse {
            Some(sparse) => sparse.first_from(from).unwrap_or(self.revision() + 1),
            None => from,
        };
        let mut events = Vec::new();
        let mut next = first_from(from);
        let mut next_is_large = false;
        let (mut changes, mut bytes) = (0, 0);
        while next <= self.revision() && changes < changes_max && bytes < bytes_max {
            let listed = sparse.map(|sparse| sparse.of(next));
            let next_changes = listed.map_or_else(|| self.changes.count(next), <[_]>::len);
            let begin = events.len();
            let mut wanted = |key: &[u8]| keys.contains(key);
            match listed {
                _ if next_changes > changes_max => {}
                Some(listed) => events.extend(listed.iter().filter_map(|at| {
                    self.event(compacted, *at, self.changes.get(*at)?, prev_kv, &mut wanted)
                })),
                None => events.extend(self.events_above(compacted, next, prev_kv, wanted)),
            }
            let next_bytes = events[begin..].iter().map(Event::size_bytes).sum::<usize>();
            next_is_large =
                next_changes > changes_max || (events.len() > begin + 1 && next_bytes > bytes_max);
            if next_is_large {
                events.truncate(begin);
                break;
            }
            bytes += next_bytes;
            // Add 1, so that a revision counts toward the limit even if its changes are compacted.
            changes += next_changes + 1;
            next = first_from(next + 1);
        }
        Ok(History { events, next, next_is_large, revision: self.revision() })
    }
}

/// Reads the events of one revision in steps. If a compaction between steps removes history that
/// the reader needs, the next step fails instead of returning incomplete events.
#[derive(Clone, Debug)]
pub(crate) struct RevisionReader {
    keys: KeySet,
    /// Whether the events contain the previous state of the key.
    prev_kv: bool,
    /// The next change to be read.
    next: Revision,
    /// The oldest revision that these events need; see [`horizon`].
    horizon: i64,
    /// Pins the history that the remaining steps need. `None` after `release`.
    pin: Option<Pin>,
    ended: bool,
}

impl RevisionReader {
    /// Begins to read the events of `keys` in revision `main`, and pins them. They contain the
    /// previous state of the key if `prev_kv`.
    ///
    /// # Errors
    ///
    /// The revision is compacted.
    pub(crate) fn begin(
        store: &Store,
        keys: KeySet,
        main: i64,
        prev_kv: bool,
    ) -> Result<Self, Compacted> {
        Ok(Self::new(store, keys, main, prev_kv, horizon(store, main)?))
    }

    fn new(store: &Store, keys: KeySet, main: i64, prev_kv: bool, horizon: i64) -> Self {
        let pin = Some(store.pins.pin(horizon));
        Self { keys, prev_kv, next: Revision { main, sub: 0 }, horizon, pin, ended: false }
    }

    /// A copy of this reader that starts again at the first event.
    #[must_use]
    pub(crate) fn restarted(&self) -> Self {
        Self { next: Revision { sub: 0, ..self.next }, ended: false, ..self.clone() }
    }

    /// The revision that is being read.
    pub(crate) fn revision(&self) -> i64 {
        self.next.main
    }

    /// Whether all events were read.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Stops protecting this reader's history from compaction. A later step fails if the needed
    /// history has been compacted meanwhile.
    pub(crate) fn release(&mut self) {
        self.pin = None;
    }

    /// Reads up to `changes_max` changes, but stops after the event that reaches `bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// The needed history is compacted. This can happen only if the pin was released or revoked, or
    /// the store was replaced.
    pub(crate) fn step(
        &mut self,
        store: &Store,
        changes_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Event>, Compacted> {
        let is_pinned = self.pin.as_ref().is_some_and(|pin| pin.is_of(&store.pins));
        if !is_pinned && horizon(store, self.next.main)? != self.horizon {
            return Err(Compacted { revision: store.compacted_revision() });
        }
        let (mut events, mut bytes) = (Vec::new(), 0);
        let prev_kv = self.prev_kv;
        for _ in 0..changes_max {
            let Some(change) = store.changes.get(self.next) else { break };
            let mut wanted = |key: &[u8]| self.keys.contains(key);
            let event = store.event(self.horizon, self.next, change, prev_kv, &mut wanted);
            if let Some(event) = event {
                bytes += event.size_bytes();
                events.push(event);
            }
            self.next.sub += 1;
            if bytes >= bytes_max {
                break;
            }
        }
        self.ended = store.changes.get(self.next).is_none();
        Ok(events)
    }
}

/// The oldest revision needed to build the events of revision `main`. Normally that is `main - 1`,
/// which holds the previous values. If that revision is compacted, it is `main`, and the events
/// have no previous values.
fn horizon(store: &Store, main: i64) -> Result<i64, Compacted> {
    let revision = store.compacted_revision();
    if main < revision { Err(Compacted { revision }) } else { Ok(revision.max(main - 1)) }
}

#[cfg(test)]
mod tests;
