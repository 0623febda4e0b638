//! Times that can be compared between members, for traces.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// A time span, in nanoseconds since 1970 by the member's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    /// The beginning.
    pub(crate) from_ns: u64,
    /// The end.
    pub(crate) to_ns: u64,
}

/// The write and apply times of one entry, if they are known and still kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryTime {
    /// The log index of the entry.
    pub(crate) index: u64,
    /// The interval from appending the entry until it was durable.
    pub(crate) written: Option<Interval>,
    /// The interval from learning of the entry's commit until it was applied.
    pub(crate) applied: Option<Interval>,
}

/// Converts instants to Unix time. All conversions use one reading of both clocks, so that nested
/// intervals stay nested.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnixClock {
    read_at: Instant,
    unix_ns: u64,
}

impl UnixClock {
    /// Reads both clocks.
    pub(crate) fn read() -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { read_at: Instant::now(), unix_ns: since_epoch.as_nanos() as u64 }
    }

    /// Converts `at` to Unix nanoseconds, capped at the time when the clocks were read.
    pub(crate) fn unix_ns(self, at: Instant) -> u64 {
        let ago = self.read_at.saturating_duration_since(at);
        self.unix_ns.saturating_sub(ago.as_nanos() as u64)
    }
}
