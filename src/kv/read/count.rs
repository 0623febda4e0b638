//! Counts the remaining keys of a range, in steps, after its scan has reached the limit.
//!
//! Each leaf of the index stores its number of keys. That number is used unless a key of the leaf
//! was created or deleted after the requested revision. The first page of a paginated read counts
//! the rest of the range in that way. A later page counts only the keys since the previous page, so
//! its cost depends neither on the length of the range nor on concurrent writes.

use std::ops::Bound;

use crate::kv::store::Store;
use crate::kv::store::key::Key;
use crate::kv::store::key_map::Bounds;
use crate::kv::store::revision::Revision;

/// The state of counting the keys of a range in steps. The result is `total` plus `sign` times the
/// number of keys from `begin` to `end`.
#[derive(Debug)]
pub(super) struct Count {
    total: i64,
    sign: i64,
    begin: Bound<Key>,
    end: Bound<Key>,
}

impl Count {
    /// Starts counting the keys in `rest`, on top of the number already `found`.
    pub(super) fn sum(found: i64, rest: Bounds<'_>) -> Self {
        Self { total: found, sign: 1, begin: rest.0.map(Key::new), end: rest.1.map(Key::new) }
    }

    /// Begins to count a page's remaining keys from the previous page's result. That page started
    /// at the key `earlier` and reported `count` keys. The keys from `earlier` up to `key` are
    /// subtracted.
    pub(super) fn difference(count: i64, earlier: Key, key: &[u8]) -> Self {
        let (begin, end) = (Bound::Included(earlier), Bound::Excluded(Key::new(key)));
        Self { total: count, sign: -1, begin, end }
    }

    /// Continues the count, and returns the result once it is complete. `left` is the work budget:
    /// a leaf counted as a whole costs 1, and so does each key whose history has to be read.
    pub(super) fn step(&mut self, store: &Store, as_of: Revision, left: &mut usize) -> Option<i64> {
        let bounds = (self.begin.as_ref().map(Key::as_slice), self.end.as_ref().map(Key::as_slice));
        for span in store.index.spans(bounds) {
            let entries = span.entries();
            if *left == 0 {
                let (next, _) = span.entries().next().expect("no span is empty");
                self.begin = Bound::Included(next.clone());
                return None;
            }
            let (cost, count) = if let Some(count) = span.live_at(as_of.floor()) {
                (1, count)
            } else {
                let cost = entries.len();
                let live = entries.filter_map(|(_, slot)| store.index.record(*slot).live_at(as_of));
                (cost, live.count())
            };
            self.total += self.sign * i64::try_from(count).expect("a leaf's count fits in i64");
            *left = left.saturating_sub(cost);
        }
        Some(self.total)
    }
}
