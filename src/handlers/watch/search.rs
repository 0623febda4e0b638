//! When a watch that is behind searches the index for its changes, instead of scanning them all.

use crate::kv::{KeySet, SparseChanges, Store};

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
    /// The changes from revision `from` on that the next step reads. None if it has to scan.
    pub(super) fn changes(
        &mut self,
        store: &Store,
        keys: &KeySet,
        from: i64,
        step_changes: usize,
    ) -> Option<SparseChanges> {
        if self.scans_left > 0 {
            self.scans_left -= 1;
            return None;
        }
        let changes = store.sparse_changes(keys, from, VISITS_PER_CHANGE * step_changes);
        if changes.is_none() {
            self.scans_left = SCANS_AFTER_FAILURE;
        }
        changes
    }
}
