//! Decides whether a watch that is catching up finds its changes through the key index, or scans
//! all changes.

use crate::kv::{KeySet, SparseChanges, Store};

/// Limits the cost of a search of the key index. For each change that a plain scan would read in
/// one step, the search may visit this many index entries.
const VISITS_PER_CHANGE: usize = 16;

/// After a failed search of the key index, a watch scans all changes instead, for this many read
/// steps. This backoff amortises the cost of failed searches.
const SCANS_AFTER_FAILURE: u8 = 128;

/// One watch's backoff after failed index searches.
#[derive(Debug, Default)]
pub(super) struct Search {
    scans_left: u8,
}

impl Search {
    /// Searches the index for the changes of `keys` since revision `from`. None means that the
    /// caller has to scan instead.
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
