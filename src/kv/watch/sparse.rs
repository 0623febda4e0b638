//! Finds the few changes of a set of keys in a long history, without reading that history.
//!
//! After a member restarts, thousands of watches resume at once, and most have missed few or no
//! events. The index finds those events directly, because each key lists its versions and each leaf
//! records the revision of its last write.

use std::ops::Bound;

use crate::kv::store::key_index::Version;

use super::{KeySet, Revision, Store};

/// Watched keys count as rarely changed (sparse) if they account for at most `1 / SPARSE_PART` of
/// all changes. Above that share, scanning the history is faster than searching the key index.
const SPARSE_PART: usize = 16;

/// All changes of a set of keys from some revision on, in order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SparseChanges(pub(super) Vec<Revision>);

impl SparseChanges {
    /// The first revision at or after `from` that contains one of these changes.
    pub(super) fn first_from(&self, from: i64) -> Option<i64> {
        self.0.get(self.count_before(from)).map(|at| at.main)
    }

    /// The changes that belong to revision `main`.
    pub(super) fn of(&self, main: i64) -> &[Revision] {
        &self.0[self.count_before(main)..self.count_before(main + 1)]
    }

    fn count_before(&self, main: i64) -> usize {
        self.0.partition_point(|at| at.main < main)
    }
}

impl Store {
    /// Searches the key index for the changes of `keys` from revision `from` on. Returns `None` if
    /// those keys changed too often for the search to pay off, or if it would visit more than
    /// `visits_max` leaves, keys and versions.
    pub(crate) fn sparse_changes(
        &self,
        keys: &KeySet,
        from: i64,
        visits_max: usize,
    ) -> Option<SparseChanges> {
        if from > self.revision() {
            return None;
        }
        let bounds = match keys {
            KeySet::One(key) => (Bound::Included(&**key), Bound::Included(&**key)),
            KeySet::Range(range) => {
                let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                (Bound::Included(&*range.start), end)
            }
        };
        let changes_max = self.changes.count_from(from) / SPARSE_PART;
        let (mut changes, mut visits_left) = (Vec::new(), visits_max);
        for span in self.index.spans(bounds) {
            visits_left = visits_left.checked_sub(1)?;
            if span.last_write() < from {
                continue;
            }
            for (_, slot) in span.entries() {
                let versions = self.index.record(*slot).since(from);
                visits_left = visits_left.checked_sub(1 + versions.len())?;
                if changes.len() + versions.len() > changes_max {
                    return None;
                }
                changes.extend(versions.map(Version::revision));
            }
        }
        changes.sort_unstable();
        Some(SparseChanges(changes))
    }
}
