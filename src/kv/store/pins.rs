//! A pin marks history that a reader still needs, so that physical compaction does not free it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::kv::snapshot::error::SnapshotError;
use crate::os::sync::MutexExt;

/// The set of pinned revisions. Clones share the set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins {
    /// Maps each pinned revision to the number of readers that pin it.
    held: Arc<Mutex<BTreeMap<i64, usize>>>,
    /// Pins at or below this revision are revoked: they no longer hold back compaction. Clones do
    /// not share this field; only the store's instance is up to date.
    revoked: Option<i64>,
}

impl Pins {
    /// Returns a guard that protects revision `floor` and all later ones from physical compaction
    /// until it is dropped.
    pub(crate) fn pin(&self, floor: i64) -> Pin {
        *self.held.locked().entry(floor).or_insert(0) += 1;
        Pin { pins: self.clone(), floor }
    }

    /// The lowest pinned revision.
    pub(crate) fn lowest(&self) -> Option<i64> {
        self.held.locked().keys().copied().find(|floor| Some(*floor) > self.revoked)
    }

    /// Revokes all pins up to `floor`. Their readers then restart or fail, as if a snapshot had
    /// replaced the store. `floor` must be compacted, so that no new reader needs it.
    pub(in crate::kv) fn revoke_upto(&mut self, floor: i64) {
        self.revoked = Some(floor);
    }
}

/// Protects a reader's history from physical compaction. A pin is valid only in the store that
/// issued it, not in a store that a snapshot installs later.
#[derive(Debug)]
pub(crate) struct Pin {
    pins: Pins,
    floor: i64,
}

impl Pin {
    /// Whether this pin is valid in the store that owns `pins`: it was taken from that store and
    /// has not been revoked.
    pub(crate) fn is_of(&self, pins: &Pins) -> bool {
        self.check(pins).is_ok()
    }

    /// Like [`is_of`](Self::is_of), but returns the reason why the pin is invalid.
    pub(crate) fn check(&self, pins: &Pins) -> Result<(), SnapshotError> {
        if !Arc::ptr_eq(&self.pins.held, &pins.held) {
            return Err(SnapshotError::Replaced);
        }
        if Some(self.floor) > pins.revoked { Ok(()) } else { Err(SnapshotError::HistoryFreed) }
    }
}

impl Clone for Pin {
    /// Creates another pin that protects the same history from compaction.
    fn clone(&self) -> Self {
        self.pins.pin(self.floor)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut held = self.pins.held.locked();
        if let Some(readers) = held.get_mut(&self.floor) {
            *readers -= 1;
            if *readers == 0 {
                held.remove(&self.floor);
            }
        }
    }
}
