//! Holds the state that was decoded from a received snapshot, until the applier installs it.
//!
//! The staged state is a cache of the snapshot's file, so it may be dropped at any time. It exists
//! beside the member's old state, and only while the two fit into the memory that is planned for
//! one. Otherwise the applier frees the old state first, and then loads the file.

use std::sync::{Arc, Mutex};

use crate::kv::{Machine, StoreFigures};
use crate::os::sync::MutexExt;
use crate::raft::EntryId;

/// A store of at most `bytes_max / NEGLIGIBLE_PART` counts as negligible. A snapshot of any size
/// may be decoded while such a store is still in memory.
const NEGLIGIBLE_PART: u64 = 16;

/// A slot for one decoded snapshot. Clones share it. By default its size is not limited.
#[derive(Clone, Debug, Default)]
pub struct Staging {
    staged: Arc<Mutex<Option<(EntryId, Machine)>>>,
    old: StoreFigures,
    bytes_max: Option<u64>,
}

impl Staging {
    /// Creates an empty slot for a decoded snapshot. That snapshot and the current `machine` may
    /// together take `bytes_max`, measured in the same way as for the quota.
    pub fn beside(machine: &Machine, bytes_max: Option<u64>) -> Self {
        Self { staged: Arc::default(), old: machine.figures(), bytes_max }
    }

    /// Whether a decoded snapshot of any size may be kept in memory together with the current
    /// store.
    pub(super) fn is_unlimited(&self) -> bool {
        self.bytes_max.is_none_or(|bytes_max| self.old.size_bytes() <= bytes_max / NEGLIGIBLE_PART)
    }

    /// Whether a decoded snapshot of `bytes` fits in memory together with the current store.
    pub(super) fn fits(&self, bytes: u64) -> bool {
        self.is_unlimited() || Some(self.old.size_bytes() + bytes) <= self.bytes_max
    }

    pub(super) fn is_occupied(&self) -> bool {
        self.staged.locked().is_some()
    }

    pub(super) fn put(&self, last: EntryId, machine: Machine) {
        self.swap(Some((last, machine)));
    }

    /// Takes the decoded snapshot if it ends at the entry `last`. Any other snapshot is freed.
    pub(super) fn take(&self, last: EntryId) -> Option<Machine> {
        self.swap(None).filter(|(staged, _)| *staged == last).map(|(_, machine)| machine)
    }

    pub(super) fn clear(&self) {
        self.swap(None);
    }

    /// Replaces the decoded snapshot, and returns the previous one. The caller frees it outside the
    /// lock, so that the driver does not stall.
    fn swap(&self, next: Option<(EntryId, Machine)>) -> Option<(EntryId, Machine)> {
        std::mem::replace(&mut *self.staged.locked(), next)
    }
}
