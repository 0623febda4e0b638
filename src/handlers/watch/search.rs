//! When a watch that is behind searches the index for its revisions, instead of scanning them all.

use crate::kv::{KeySet, Store};

/// A search may visit this many entries of the index for each change that a step may scan.
const VISITS_PER_CHANGE: usize = 16;

/// The steps that scan after a failed search. They make its cost a small part of the whole.
const SCANS_AFTER_FAILURE: u8 = 128;

/// The searches of one watch.
#[derive(Debug, Default)]
pub(super) struct Search {
    scans_left: u8,
}

impl Search {
    /// The revisions from `from` on that the next step has to read. None if it has to scan.
    pub(super) fn revisions(
        &mut self,
        store: &Store,
        keys: &KeySet,
        from: i64,
        step_changes: usize,
    ) -> Option<Vec<i64>> {
        if self.scans_left > 0 {
            self.scans_left -= 1;
            return None;
        }
        let revisions = store.sparse_revisions(keys, from, VISITS_PER_CHANGE * step_changes);
        if revisions.is_none() {
            self.scans_left = SCANS_AFTER_FAILURE;
        }
        revisions
    }
}
