//! Reads a range at one revision, in steps (etcd: `Range`).
//!
//! The order of operations is etcd's: fetch, filter, sort, truncate. A read in the order of the
//! keys, ascending or descending, fetches one key more than its limit (which sets `more`), and only
//! counts the rest. The same applies to an unfiltered request with another sort target but without
//! a sort order. It then sorts only what it has fetched, which is odd, but etcd does the same.
//!
//! The scan pins its revision, so writes and compactions between steps do not change the result.

use std::ops::Bound;

use crate::kv::error::Error;
use crate::kv::store::Store;
use crate::kv::store::key::Key;
use crate::kv::store::key_index::{self, Slot, Version};
use crate::kv::store::key_map::Bounds;
use crate::kv::store::pins::Pin;
use crate::kv::store::revision::Revision;
use crate::kv::types::{RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::testpoints::{Mark, mark};

use super::count::Count;
use super::found::{Found, PIECE_KEYS};

/// A read of a range in steps.
#[derive(Debug)]
pub struct RangeScan {
    request: RangeRequest,
    /// The last change that the scan sees.
    as_of: Revision,
    /// The revision of the store when the scan began, for the response.
    header: i64,
    /// Protects the revision from physical compaction. `None` if the caller protects the revision
    /// itself.
    pub(crate) pin: Option<Pin>,
    /// The first key that was not read yet. `None` if the scan is still at the beginning of the
    /// range.
    next: Option<Key>,
    kept: Kept,
    count: i64,
    /// The count of the keys beyond the limit. `None` until the limit is reached.
    counting: Option<Box<Count>>,
    /// Whether the scan stops at the limit, without adding the remaining keys to `count`.
    ends_at_limit: bool,
    done: bool,
}

impl RangeScan {
    /// Begins a range scan, and protects the revision that it reads from compaction.
    pub fn new(request: RangeRequest, store: &Store) -> Result<Self, Error> {
        let mut scan = Self::unpinned(request, store)?;
        scan.pin = Some(store.pins.pin(scan.floor()));
        Ok(scan)
    }

    /// Begins a range scan without pinning its revision against compaction. The caller has to
    /// finish the scan before the store changes, or keep a pin of its own.
    pub(super) fn unpinned(request: RangeRequest, store: &Store) -> Result<Self, Error> {
        Self::within_write(request, store, Revision::end_of(store.revision))
    }

    /// Begins a read inside a write transaction. `so_far` is the transaction's latest change.
    pub(crate) fn within_write(
        request: RangeRequest,
        store: &Store,
        so_far: Revision,
    ) -> Result<Self, Error> {
        let revision = store.readable(request.revision)?;
        store.counts.range();
        let as_of = if revision == store.revision { so_far } else { Revision::end_of(revision) };
        Ok(Self::begin(request, as_of, store))
    }

    /// Begins to read the state after the change at `as_of`, which must be available.
    pub(crate) fn begin(request: RangeRequest, as_of: Revision, store: &Store) -> Self {
        Self {
            request,
            as_of,
            header: store.revision,
            pin: None,
            next: None,
            kept: Kept::default(),
            count: 0,
            counting: None,
            ends_at_limit: false,
            done: false,
        }
    }

    /// Makes the scan stop one key after the request's limit, so the response's `count` omits the
    /// rest of the range. The request must be in key order and have no revision filters.
    #[must_use]
    pub(crate) fn ending_at_limit(mut self) -> Self {
        assert!(
            !needs_sorting(&self.request) && !self.request.has_filters(),
            "only an unfiltered scan in key order can end at its limit"
        );
        self.ends_at_limit = true;
        self
    }

    /// A copy of this scan that only measures the size of the result, including the keys found so
    /// far. The copy stops at the limit and does not count the rest of the range.
    pub(super) fn measuring(&self) -> Self {
        let Kept { len, bytes, .. } = self.kept;
        let kept = Kept { len, bytes, measured_only: true, ..Kept::default() };
        let (request, next) = (self.request.clone(), self.next.clone());
        Self { request, pin: None, next, kept, counting: None, ends_at_limit: true, ..*self }
    }

    /// The revision that this scan must protect from compaction. For a read inside a write
    /// transaction, it is the revision before the transaction.
    pub(crate) fn floor(&self) -> i64 {
        self.as_of.floor()
    }

    /// Reads up to `keys_max` more keys. True if none are left. If a snapshot has replaced the
    /// store, the scan starts again, and fails if its revision is not available there.
    pub fn step(&mut self, store: &Store, keys_max: usize) -> Result<bool, Error> {
        if self.done {
            return Ok(true);
        }
        if self.pin.as_ref().is_some_and(|pin| !pin.is_of(&store.pins)) {
            mark(Mark::ReadRestarted);
            let ends_at_limit = self.ends_at_limit;
            *self = Self::new(std::mem::take(&mut self.request), store)?;
            self.ends_at_limit = ends_at_limit;
        }
        Ok(self.step_within(store, &mut keys_max.max(1)))
    }

    /// Reads up to `left` more keys, and reduces `left` accordingly. Returns true when the scan is
    /// complete. The store must not have been replaced since the scan began.
    pub(super) fn step_within(&mut self, store: &Store, left: &mut usize) -> bool {
        let fetch_max = fetch_max(&self.request);
        if !self.done && self.kept.len < fetch_max {
            self.next = self.fetch_rest(store, fetch_max, left);
            self.done = self.next.is_none();
        }
        if !self.done && self.kept.len >= fetch_max {
            self.done = self.ends_at_limit || self.count_rest(store, left);
        }
        self.done
    }

    /// The size in memory of the keys that were found so far.
    pub(crate) fn held_bytes(&self) -> u64 {
        let Kept { len, bytes, measured_only, .. } = self.kept;
        match limit(&self.request) {
            // Sorting will keep only `limit` of the found keys. Assume that they have the average
            // size.
            Some(limit) if measured_only && len > limit => bytes / len as u64 * limit as u64,
            Some(_) | None => bytes,
        }
    }

    /// The peak memory needed to collect this result. A scan that only measures sizes reports what
    /// a real scan would need.
    pub(crate) fn peak_bytes(&self) -> u64 {
        let Kept { len, bytes, .. } = self.kept;
        match prune_threshold(&self.request) {
            Some(kept_max) if len > kept_max => bytes / len as u64 * kept_max as u64,
            Some(_) | None => bytes,
        }
    }

    /// Whether [`Self::collect`] takes long, since it has to sort many keys.
    pub(crate) fn is_long_to_sort(&self) -> bool {
        needs_sorting(&self.request) && self.kept.len > PIECE_KEYS
    }

    /// The response, once [`Self::step`] has returned true. Needs neither store nor lock.
    pub fn finish(self) -> RangeResponse {
        self.collect().listed()
    }

    /// Like [`finish`](Self::finish), without copying keys and values.
    pub fn collect(self) -> RangeResponse<Found> {
        assert!(self.done, "`collect` was called before the last step");
        let limit = limit(&self.request);
        let more = limit.is_some_and(|limit| self.kept.len > limit);
        let kvs = self.kept.finish(&self.request, limit.unwrap_or(usize::MAX));
        RangeResponse { revision: self.header, kvs, more, count: self.count }
    }

    /// The part of the range that was not read yet. None if the range is empty.
    fn rest(&self) -> Option<Bounds<'_>> {
        let (begin, end) = key_index::bounds(&self.request.key, &self.request.range_end)?;
        Some(match self.next.as_ref().map(|key| Bound::Included(key.as_slice())) {
            None => (begin, end),
            Some(next) if is_backward(&self.request) => (begin, next),
            Some(next) => (next, end),
        })
    }

    /// Examines up to `left` more keys, and stops early once the result holds `fetch_max` keys.
    /// Returns the key at which to continue.
    fn fetch_rest(&mut self, store: &Store, fetch_max: usize, left: &mut usize) -> Option<Key> {
        if prune_threshold(&self.request).is_none() {
            self.kept.set_aside();
        }
        let rest = self.rest()?;
        let floor = self.floor();
        if self.request.range_end.is_empty() {
            self.fetch(store.index.entry(&self.request.key).into_iter(), store, fetch_max, left)
        } else if is_backward(&self.request) {
            let entries = store.index.spans(rest).flat_map(|span| span.entries_at(floor)).rev();
            self.fetch(entries, store, fetch_max, left)
        } else {
            self.fetch(store.index.range_at(rest, floor), store, fetch_max, left)
        }
    }

    fn fetch<'a>(
        &mut self,
        entries: impl Iterator<Item = (&'a Key, &'a Slot)>,
        store: &Store,
        fetch_max: usize,
        left: &mut usize,
    ) -> Option<Key> {
        // A read of the current revision skips deleted keys by their flag in the tree, without
        // loading their records.
        let is_current = self.as_of == Revision::end_of(store.revision);
        for (key, slot) in entries {
            if *left == 0 || self.kept.len >= fetch_max {
                return Some(key.clone());
            }
            *left -= 1;
            if is_current && slot.is_deleted() {
                continue;
            }
            let Some(version) = store.index.record(*slot).live_at(self.as_of) else {
                continue;
            };
            self.count += 1;
            if passes_filters(&self.request, version) {
                self.kept.keep(&self.request, version);
            }
        }
        None
    }

    /// Counts the keys beyond the limit, within the work budget `left`. Returns true when the count
    /// is complete.
    fn count_rest(&mut self, store: &Store, left: &mut usize) -> bool {
        let Some(mut counting) = self.counting.take().or_else(|| self.begin_count(store)) else {
            return true;
        };
        let Some(count) = counting.step(store, self.as_of, left) else {
            self.counting = Some(counting);
            return false;
        };
        self.count = count;
        store.page_counts.insert(&self.request, self.as_of, count);
        true
    }

    /// Starts counting the rest of the range, from the cached count of an earlier page if there is
    /// one. Returns `None` if the range is empty.
    fn begin_count(&self, store: &Store) -> Option<Box<Count>> {
        let rest = self.rest()?;
        Some(Box::new(match store.page_counts.take(&self.request, self.as_of) {
            Some((earlier, count)) => Count::difference(count, earlier, &self.request.key),
            None => Count::sum(self.count, rest),
        }))
    }
}

/// The keys that a scan has found, or only their number and size.
#[derive(Debug, Default)]
struct Kept {
    found: Vec<Version>,
    /// The keys found in earlier steps of the scan. They are kept in separate lists, so that no
    /// step has to reallocate one huge list.
    earlier: Vec<Vec<Version>>,
    /// The number of keys.
    len: usize,
    /// The size of the keys in memory.
    bytes: u64,
    /// Whether the scan only counts `len` and `bytes`, and keeps no keys.
    measured_only: bool,
}

impl Kept {
    fn keep(&mut self, request: &RangeRequest, version: &Version) {
        self.len += 1;
        // If the result is sorted by value, values are needed until the end.
        let omits_value = request.keys_only && request.sort_target != SortTarget::Value;
        if self.measured_only {
            let left_out = if omits_value { version.value().len() } else { 0 };
            self.bytes += version.held_bytes() - left_out as u64;
            return;
        }
        let version = if omits_value { version.without_value() } else { version.clone() };
        self.bytes += version.held_bytes();
        self.found.push(version);
        if prune_threshold(request).is_some_and(|threshold| self.found.len() >= threshold) {
            prune(request, &mut self.found);
            self.len = self.found.len();
            self.bytes = held_bytes(&self.found);
        }
    }

    fn set_aside(&mut self) {
        if self.found.len() >= PIECE_KEYS {
            self.earlier.push(std::mem::take(&mut self.found));
        }
    }

    /// The result, sorted as `request` specifies and truncated to `limit`.
    fn finish(self, request: &RangeRequest, limit: usize) -> Found {
        assert!(!self.measured_only, "a measuring scan has no keys to return");
        let mut pieces = self.earlier;
        pieces.push(self.found);
        let exceeds_limit = self.len > limit;
        let omits_value = request.keys_only && request.sort_target == SortTarget::Value;
        if needs_sorting(request) {
            let mut all = match <[_; 1]>::try_from(pieces) {
                Ok([all]) => all,
                Err(pieces) => pieces.into_iter().flatten().collect(),
            };
            sort(request, &mut all);
            all.truncate(limit);
            if omits_value {
                for version in &mut all {
                    *version = version.without_value();
                }
            }
            pieces = in_pieces(all);
        } else if exceeds_limit {
            truncate(&mut pieces, limit);
        }
        let bytes = if exceeds_limit || omits_value {
            pieces.iter().map(|piece| held_bytes(piece)).sum()
        } else {
            self.bytes
        };
        Found::new(pieces, bytes)
    }
}

fn held_bytes(versions: &[Version]) -> u64 {
    versions.iter().map(Version::held_bytes).sum()
}

/// Divides a long list into pieces, which can be freed one by one.
fn in_pieces(all: Vec<Version>) -> Vec<Vec<Version>> {
    if all.len() <= PIECE_KEYS {
        return vec![all];
    }
    let mut pieces = Vec::with_capacity(all.len().div_ceil(PIECE_KEYS));
    let mut all = all.into_iter();
    while all.len() > 0 {
        pieces.push(all.by_ref().take(PIECE_KEYS).collect());
    }
    pieces
}

/// Truncates `pieces` to the first `limit` keys in total.
fn truncate(pieces: &mut Vec<Vec<Version>>, limit: usize) {
    let mut left = limit;
    for piece in pieces.iter_mut() {
        piece.truncate(left);
        left -= piece.len();
    }
    pieces.retain(|piece| !piece.is_empty());
}

/// The number of keys to fetch. Further keys are only counted.
fn fetch_max(request: &RangeRequest) -> usize {
    let is_cut_first = request.sort_order == SortOrder::None && !request.has_filters();
    match limit(request) {
        _ if request.count_only => 0,
        Some(limit) if is_cut_first || !needs_sorting(request) => limit.saturating_add(1),
        Some(_) | None => usize::MAX,
    }
}

/// For a sorted read with a limit: how many keys may accumulate before those beyond the limit are
/// dropped. `None` for other reads, and for limits so large that repeated sorting would be slow.
fn prune_threshold(request: &RangeRequest) -> Option<usize> {
    let all = fetch_max(request) == usize::MAX;
    limit(request).filter(|limit| all && *limit <= 1024).map(|limit| 2 * limit + 1024)
}

fn limit(request: &RangeRequest) -> Option<usize> {
    usize::try_from(request.limit).ok().filter(|limit| *limit > 0 && !request.count_only)
}

fn passes_filters(request: &RangeRequest, version: &Version) -> bool {
    let within =
        |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(version.main, request.min_mod_revision, request.max_mod_revision)
        && within(version.create, request.min_create_revision, request.max_create_revision)
}

/// Sorts `found` and keeps the first `limit + 1` keys. The extra key shows that the response must
/// set `more`. Dropping the rest mid-scan is safe, because finding more keys cannot move a dropped
/// key back within the limit.
fn prune(request: &RangeRequest, found: &mut Vec<Version>) {
    sort(request, found);
    if let Some(limit) = limit(request) {
        found.truncate(limit.saturating_add(1));
    }
}

/// Whether the keys have to be sorted, since the scan does not find them in the requested order.
fn needs_sorting(request: &RangeRequest) -> bool {
    request.sort_target != SortTarget::Key
}

fn is_backward(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key && request.sort_order == SortOrder::Descend
}

/// Sorts `found`, which is in key order, by the sort target. Ties stay in key order.
fn sort(request: &RangeRequest, found: &mut [Version]) {
    if !needs_sorting(request) {
        return;
    }
    let compare = |a: &Version, b: &Version| match request.sort_target {
        SortTarget::Key => a.key().cmp(b.key()),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create.cmp(&b.create),
        SortTarget::Mod => a.main.cmp(&b.main),
        SortTarget::Value => a.value().cmp(b.value()),
    };
    match request.sort_order {
        SortOrder::None | SortOrder::Ascend => found.sort_by(compare),
        SortOrder::Descend => found.sort_by(|a, b| compare(b, a)),
    }
}

impl Store {
    /// Reads a range in one step. For ranges of unknown length there is [`RangeScan`].
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.find(request).map(RangeResponse::listed)
    }

    /// Like [`range`](Self::range), without copying keys and values.
    pub fn find(&self, request: &RangeRequest) -> Result<RangeResponse<Found>, Error> {
        let mut scan = RangeScan::unpinned(request.clone(), self)?;
        let done = scan.step(self, usize::MAX)?;
        assert!(done, "an unlimited step finishes the scan");
        Ok(scan.collect())
    }
}
