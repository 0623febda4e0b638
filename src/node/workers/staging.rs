//! Holds the state that was decoded from a received snapshot, until the applier installs it.
//!
//! The staged state is a cache of the snapshot's file, so it may be dropped at any time. It exists
//! beside the member's old state, and only while the two fit into the memory that is planned for
//! one. Otherwise the applier frees the old state first, and then loads the file.

use std::sync::{Arc, Mutex};

use crate::kv::{Machine, StoreFigures};
use crate::os::sync::MutexExt;
use crate::raft::EntryId;

/// An old state of at most `bytes_max` divided by this is negligible: a new state of any size may
/// be built beside it.
const NEGLIGIBLE_PART: u64 = 16;

/// A slot for one decoded snapshot. Clones share it. By default its size is not limited.
#[derive(Clone, Debug, Default)]
pub struct Staging {
    staged: Arc<Mutex<Option<(EntryId, Machine)>>>,
    old: StoreFigures,
    bytes_max: Option<u64>,
}

impl Staging {
    /// Creates a slot beside the current state `machine`. Both states together may take
    /// `bytes_max`, measured in the same way as for the quota.
    pub fn beside(machine: &Machine, bytes_max: Option<u64>) -> Self {
        Self { staged: Arc::default(), old: machine.figures(), bytes_max }
    }

    /// Whether a state of any size may be built beside the old one.
    pub(super) fn is_unlimited(&self) -> bool {
        self.bytes_max.is_none_or(|bytes_max| self.old.size_bytes() <= bytes_max / NEGLIGIBLE_PART)
    }

    /// Whether a state of `bytes` may be built beside the old one.
    pub(super) fn fits(&self, bytes: u64) -> bool {
        self.is_unlimited() || Some(self.old.size_bytes() + bytes) <= self.bytes_max
    }

    pub(super) fn is_occupied(&self) -> bool {
        self.staged.locked().is_some()
    }

    pub(super) fn put(&self, last: EntryId, machine: Machine) {
        self.swap(Some((last, machine)));
    }

    /// The state as of `last`, if it is staged. Any other state is freed.
    pub(super) fn take(&self, last: EntryId) -> Option<Machine> {
        self.swap(None).filter(|(staged, _)| *staged == last).map(|(_, machine)| machine)
    }

    pub(super) fn clear(&self) {
        self.swap(None);
    }

    /// Replaces the staged state. Returns the previous state, so that it is freed outside the lock
    /// and does not stall the driver.
    fn swap(&self, next: Option<(EntryId, Machine)>) -> Option<(EntryId, Machine)> {
        std::mem::replace(&mut *self.staged.locked(), next)
    }
}
