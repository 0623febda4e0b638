//! Finds the few changes of a set of keys in a long history, without reading that history.
//!
//! After the restart of a member, thousands of watches resume at once, and most have missed little
//! or nothing. Each key lists its versions, and each leaf of the index has its last write. So the
//! index names the revisions that such a watch has to read.

use std::ops::Bound;

use super::{KeySet, Store};

/// Changes are sparse if there is at most one in this many revisions. A scan finds denser ones
/// faster.
const REVISIONS_PER_CHANGE: usize = 16;

impl Store {
    /// The revisions from `from` on that changed one of `keys`, in order. None if they are not
    /// sparse, or if the search would visit more than `visits_max` leaves, keys and versions.
    pub(crate) fn sparse_revisions(
        &self,
        keys: &KeySet,
        from: i64,
        visits_max: usize,
    ) -> Option<Vec<i64>> {
        let bounds = match keys {
            KeySet::One(key) => (Bound::Included(&**key), Bound::Included(&**key)),
            KeySet::Range(range) => {
                let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                (Bound::Included(&*range.start), end)
            }
        };
        let changes_max = usize::try_from(self.revision() - from).ok()? / REVISIONS_PER_CHANGE;
        let (mut revisions, mut visits_left) = (Vec::new(), visits_max);
        for span in self.index.spans(bounds) {
            visits_left = visits_left.checked_sub(1)?;
            if span.last_write() < from {
                continue;
            }
            for (_, slot) in span.entries() {
                let versions = self.index.record(*slot).since(from);
                visits_left = visits_left.checked_sub(1 + versions.len())?;
                if revisions.len() + versions.len() > changes_max {
                    return None;
                }
                revisions.extend(versions.map(|version| version.main));
            }
        }
        revisions.sort_unstable();
        revisions.dedup();
        Some(revisions)
    }
}
