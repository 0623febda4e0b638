//! The free space on the disk, checked once a second and at each write of the log.
//!
//! While it is short, this member refuses requests of clients that add data. Deletions, compactions
//! and consensus continue, and free space again; no manual reset is needed.
//!
//! Space is short while the system reports little free space, or while the next log segment cannot
//! be created. The latter matters because the process may have a quota that the system does not
//! report. The current segment still has space for the writes in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tracing::{info, warn};

/// Free disk space below this counts as low. This much is kept free so that a snapshot can still be
/// written after keys are deleted.
pub(crate) const FREE_BYTES_MIN: u64 = 8 << 20;

/// The state of the free space, shared between threads. It counts as sufficient until the first
/// check.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskSpace(Arc<State>);

#[derive(Debug, Default)]
struct State {
    free_bytes: AtomicU64,
    /// The system reports little free space.
    low: AtomicBool,
    /// There was no space for the log's next segment, or for its reserve.
    lacks_segment: AtomicBool,
    /// Writes of the log wait for space.
    writes_waiting: AtomicBool,
    /// The value of `is_short` that was last logged.
    logged_short: AtomicBool,
}

impl DiskSpace {
    /// Whether requests that add data are to be refused.
    pub(crate) fn is_short(&self) -> bool {
        self.is_low() || self.0.lacks_segment.load(Ordering::Relaxed) || self.log_is_waiting()
    }

    /// Whether the system reports little free space.
    pub(crate) fn is_low(&self) -> bool {
        self.0.low.load(Ordering::Relaxed)
    }

    /// Whether writes of the log wait for space.
    pub(crate) fn log_is_waiting(&self) -> bool {
        self.0.writes_waiting.load(Ordering::Relaxed)
    }

    /// Free bytes at the last check.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.0.free_bytes.load(Ordering::Relaxed)
    }

    /// Records the free space. Once low, the space counts as low until it is twice
    /// [`FREE_BYTES_MIN`].
    pub(crate) fn record_free_bytes(&self, free_bytes: u64) {
        let least_bytes = if self.is_low() { 2 * FREE_BYTES_MIN } else { FREE_BYTES_MIN };
        self.0.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.0.low.store(free_bytes < least_bytes, Ordering::Relaxed);
    }

    /// Records whether the log lacks its next segment or its reserve, and whether writes wait.
    pub(crate) fn set_log_state(&self, lacks_segment: bool, writes_waiting: bool) {
        self.0.lacks_segment.store(lacks_segment, Ordering::Relaxed);
        self.0.writes_waiting.store(writes_waiting, Ordering::Relaxed);
    }

    /// Logs a warning when the space has become short, and a notice when that has ended.
    pub(crate) fn log_changes(&self) {
        let short = self.is_short();
        if self.0.logged_short.swap(short, Ordering::Relaxed) == short {
            return;
        }
        let free_bytes = self.free_bytes();
        if short {
            warn!(free_bytes, "the disk is full at the data directory: writes that add data fail");
        } else {
            info!(free_bytes, "the disk has enough free space again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_space_counts_as_low_until_twice_the_minimum_is_free() {
        let space = DiskSpace::default();
        assert!(!space.is_short(), "space counts as sufficient before the first check");
        space.record_free_bytes(FREE_BYTES_MIN);
        assert!(!space.is_short());
        space.record_free_bytes(FREE_BYTES_MIN - 1);
        assert!(space.is_short() && space.is_low());
        space.record_free_bytes(2 * FREE_BYTES_MIN - 1);
        assert!(space.is_short(), "space stays low until twice the threshold is free");
        space.record_free_bytes(2 * FREE_BYTES_MIN);
        assert!(!space.is_short());
    }

    #[test]
    fn disk_counts_as_full_when_no_log_segment_can_be_created() {
        let space = DiskSpace::default();
        space.record_free_bytes(1 << 40);
        space.set_log_state(true, false);
        assert!(space.is_short() && !space.is_low() && !space.log_is_waiting());
        space.set_log_state(true, true);
        assert!(space.is_short() && space.log_is_waiting());
        space.set_log_state(false, false);
        assert!(!space.is_short());
    }
}
