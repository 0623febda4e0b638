//! Scans the keys that exist at one revision, ordered by their last change. That is the order of
//! etcd's database file.
//!
//! The index is ordered by key, and sorting all keys at once would take too much memory. So the
//! scan makes several passes over the index, and each pass collects the oldest changes not yet
//! visited. The scan records the resulting order (four bytes per key), so it need not sort again
//! after a rewind.
//!
//! Like every scan it runs in steps, and pins its revision.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;

use crate::kv::snapshot::error::SnapshotError;
use crate::kv::store::Store;
use crate::kv::store::key::Key;
use crate::kv::store::key_index::{KeyVersions, Version};
use crate::kv::store::pins::Pin;
use crate::kv::store::revision::Revision;
use crate::kv::types::KeyValue;

use super::found::KeyValueRef;

/// The minimum capacity of the buffer in which one pass over the key index collects changes. Each
/// change takes 16 bytes.
const GATHERED_MIN: usize = 1 << 20;

/// The maximum number of passes over the index. A larger store collects more changes per pass, so
/// that the time stays linear in the number of keys.
const PASSES_MAX: usize = 8;

/// One step of the scan ends once it has passed at least this many bytes to the caller, whatever
/// the number of keys.
pub(crate) const STEP_BYTES: usize = 1 << 20;

/// Reads the existing keys of one revision in steps, ordered by their last change.
#[derive(Debug)]
pub(crate) struct LiveScan {
    revision: i64,
    pin: Pin,
    gathered_max: usize,
    has_deletions: bool,
    /// The numbers of the records that were visited, in order.
    order: Vec<u32>,
    stage: Stage,
}

/// The last change of a key, and the number of the record that holds it. They are packed into one
/// number that sorts like the change, because a heap compares numbers without branching.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Located(u128);

impl Located {
    fn new(at: Revision, record: u32) -> Self {
        let main = u128::from(at.main.cast_unsigned());
        Self(main << 64 | u128::from(at.sub) << 32 | u128::from(record))
    }

    fn at(self) -> Revision {
        Revision { main: ((self.0 >> 64) as u64).cast_signed(), sub: (self.0 >> 32) as u32 }
    }

    fn record(self) -> u32 {
        self.0 as u32
    }
}

#[derive(Debug)]
enum Stage {
    /// The scan passes over the key index and collects the oldest changes that it has not visited
    /// yet.
    Gather {
        /// The newest change that earlier passes over the key index have visited. This pass
        /// collects only later changes.
        above: Option<Revision>,
        /// The key at which this pass over the key index continues.
        next: Option<Key>,
        least: BinaryHeap<Located>,
        /// Whether more than `gathered_max` changes were found, so that another pass is needed.
        more: bool,
    },
    /// Visits the collected changes.
    Visit {
        /// The changes not yet visited. They are in a heap, because sorting them at once would hold
        /// the store's lock for too long.
        left: BinaryHeap<Reverse<Located>>,
        more: bool,
        last: Option<Revision>,
    },
    /// After a `rewind`, visits the keys again in the order saved by the first run. `next` is an
    /// index into `order`.
    Repeat {
        next: usize,
    },
    Done,
}

impl Stage {
    fn gather(above: Option<Revision>) -> Self {
        Self::Gather { above, next: None, least: BinaryHeap::new(), more: false }
    }
}

/// The version of a key that a scan at revision `main` returns, if any. `record` holds all versions
/// of that key.
fn visible(record: &KeyVersions, main: i64, has_deletions: bool) -> Option<&Version> {
    let deletion = || record.retained(main, main).next().filter(|_| has_deletions);
    record.live_at(Revision::end_of(main)).or_else(deletion)
}

impl LiveScan {
    /// Begins a scan of `store` as it is now.
    pub(crate) fn new(store: &Store) -> Self {
        Self::within(store, GATHERED_MIN.max(store.live_keys().div_ceil(PASSES_MAX)))
    }

    /// Like [`new`](Self::new), but collects up to `gathered_max` keys in one pass.
    pub(crate) fn within(store: &Store, gathered_max: usize) -> Self {
        let revision = store.revision;
        let pin = store.pins.pin(revision);
        let order = Vec::new();
        let stage = Stage::gather(None);
        Self { revision, pin, gathered_max, has_deletions: false, order, stage }
    }

    /// Like [`new`](Self::new), but also visits the keys that the latest revision deleted, because
    /// a watch may resume at that revision. Deleted keys are reported with version 0.
    pub(crate) fn with_last_deletions(store: &Store) -> Self {
        Self { has_deletions: store.placeholder(store.revision).is_none(), ..Self::new(store) }
    }

    /// Like [`with_last_deletions`](Self::with_last_deletions), but at the oldest readable
    /// revision. This scan and the [`changes`](Self::changes) of all later revisions together yield
    /// the whole history.
    pub(crate) fn oldest(store: &Store) -> Self {
        let revision = store.compacted.max(Revision::EMPTY_MAIN);
        let has_deletions = store.placeholder(revision).is_none();
        Self { revision, pin: store.pins.pin(revision), has_deletions, ..Self::new(store) }
    }

    /// Returns the changes made at revision `main`, in order. `main` must be later than the
    /// revision that this scan reads. A deletion has version 0.
    pub(crate) fn changes<'a>(
        &self,
        store: &'a Store,
        main: i64,
    ) -> Result<impl Iterator<Item = KeyValue> + use<'a>, SnapshotError> {
        self.pin.check(&store.pins)?;
        Ok(store.events_above(self.revision, main, false, |_| true).map(|event| event.kv))
    }

    /// The revision of the scan.
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Restarts the scan from its first key, at the same revision.
    pub(crate) fn rewind(&mut self) {
        self.stage = match self.stage {
            Stage::Repeat { .. } | Stage::Done => Stage::Repeat { next: 0 },
            Stage::Gather { .. } | Stage::Visit { .. } => {
                self.order.clear();
                Stage::gather(None)
            }
        };
    }

    /// Examines up to `keys_max` more keys, and passes the next keys in order to `visit`, each with
    /// the sub-revision of its last change. Returns true when the scan is complete.
    ///
    /// # Errors
    ///
    /// If a snapshot has replaced the store, or the history was freed.
    pub(crate) fn step(
        &mut self,
        store: &Store,
        keys_max: usize,
        mut visit: impl FnMut(u32, KeyValueRef<'_>),
    ) -> Result<bool, SnapshotError> {
        self.pin.check(&store.pins)?;
        let (main, has_deletions) = (self.revision, self.has_deletions);
        let mut bytes = 0;
        // The closure returns whether this step is still below `STEP_BYTES`.
        let mut visit_record = |number: u32, expected: Option<Revision>| {
            let record = store.index.numbered(number);
            let version = record.and_then(|record| visible(record, main, has_deletions));
            let version = version.expect("a version at a pinned revision is never freed");
            let is_expected = expected.is_none_or(|at| at == version.revision());
            assert!(is_expected, "a record keeps its number");
            visit(version.sub, KeyValueRef::of(version));
            bytes += version.content_bytes();
            bytes < STEP_BYTES
        };
        match &mut self.stage {
            Stage::Gather { above, next, least, more } => {
                let begin = next.take().map_or(Bound::Unbounded, Bound::Included);
                let begin = begin.as_ref().map(Key::as_slice);
                for (looked, (key, slot)) in
                    store.index.range((begin, Bound::Unbounded)).enumerate()
                {
                    if looked == keys_max.max(1) {
                        *next = Some(key.clone());
                        return Ok(false);
                    }
                    let version = visible(store.index.record(*slot), main, has_deletions);
                    let at = version.map(Version::revision);
                    let Some(at) = at.filter(|at| Some(*at) > *above) else { continue };
                    let located = Located::new(at, slot.number());
                    if least.len() < self.gathered_max {
                        least.push(located);
                        continue;
                    }
                    *more = true;
                    if let Some(mut newest) = least.peek_mut().filter(|newest| located < **newest) {
                        *newest = located;
                    }
                }
                let left = std::mem::take(least).into_iter().map(Reverse).collect();
                self.stage = Stage::Visit { left, more: *more, last: None };
            }
            Stage::Visit { left, more, last } => {
                for _ in 0..keys_max.max(1) {
                    let Some(Reverse(located)) = left.pop() else { break };
                    let (at, number) = (located.at(), located.record());
                    self.order.push(number);
                    *last = Some(at);
                    if !visit_record(number, Some(at)) {
                        break;
                    }
                }
                if left.is_empty() {
                    self.stage = if *more { Stage::gather(*last) } else { Stage::Done };
                }
            }
            Stage::Repeat { next } => {
                for number in self.order[*next..].iter().take(keys_max.max(1)) {
                    *next += 1;
                    if !visit_record(*number, None) {
                        break;
                    }
                }
                if *next == self.order.len() {
                    self.stage = Stage::Done;
                }
            }
            Stage::Done => {}
        }
        Ok(matches!(self.stage, Stage::Done))
    }
}
