//! The count of a range whose scan has reached its limit, in steps.
//!
//! A leaf of the index is counted as a whole, unless keys were created or deleted in it since the
//! revision that is read. The first page of a list counts the rest of the range in that way. A
//! later one counts only the keys since the page before it, so its cost does not depend on the
//! length of the list, nor on the writes meanwhile.

use std::ops::Bound;

use crate::kv::store::Store;
use crate::kv::store::key::Key;
use crate::kv::store::key_map::Bounds;
use crate::kv::store::revision::Revision;

/// A count in progress: `total`, plus or minus the keys from `begin` to `end`.
#[derive(Debug)]
pub(super) struct Count {
    total: i64,
    sign: i64,
    begin: Bound<Key>,
    end: Bound<Key>,
}

impl Count {
    /// `found` keys and those in `rest`.
    pub(super) fn sum(found: i64, rest: Bounds<'_>) -> Self {
        Self { total: found, sign: 1, begin: rest.0.map(Key::new), end: rest.1.map(Key::new) }
    }

    /// The `count` of an earlier page that began at `earlier`, without the keys before `key`.
    pub(super) fn difference(count: i64, earlier: Key, key: &[u8]) -> Self {
        let (begin, end) = (Bound::Included(earlier), Bound::Excluded(Key::new(key)));
        Self { total: count, sign: -1, begin, end }
    }

    /// Counts on, and returns the result once it is complete. A whole leaf costs one of `left`, and
    /// so does each key whose history is read.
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
            self.total += self.sign * i64::try_from(count).expect("a leaf is short");
            *left = left.saturating_sub(cost);
        }
        Some(self.total)
    }
}
