//! Limits how often the same event is logged. The next line of that event contains the number of
//! lines that were left out.
//!
//! A peer or a broken network can cause the same event many times a second. Logging each occurrence
//! would cost time and bury other lines.
//!
//! The number of tracked keys is bounded. While the table is full, events with new keys are not
//! logged, so a peer cannot evade the limit by varying what it sends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum number of distinct events tracked at a time.
const KEYS_MAX: usize = 64;

/// A rate limiter that allows `burst` log lines per period for each key `K`.
#[derive(Debug)]
pub(crate) struct LogLimit<K> {
    burst: u32,
    period: Duration,
    seen: BTreeMap<K, Seen>,
}

/// The counts of one kind of log line in its current rate-limit period.
#[derive(Debug)]
struct Seen {
    since: Instant,
    logged: u32,
    suppressed: u64,
}

impl<K: Ord> LogLimit<K> {
    /// Allows `burst` lines of each kind per `period`.
    pub(crate) const fn new(burst: u32, period: Duration) -> Self {
        Self { burst, period, seen: BTreeMap::new() }
    }

    /// Decides whether to log an event at time `now`. If so, returns how many events with this
    /// `key` were suppressed since its last line.
    pub(crate) fn admit(&mut self, key: K, now: Instant) -> Option<u64> {
        let period = self.period;
        let is_over = |seen: &Seen| now.saturating_duration_since(seen.since) >= period;
        if let Some(seen) = self.seen.get_mut(&key) {
            if is_over(seen) {
                seen.since = now;
                seen.logged = 0;
            }
            if seen.logged == self.burst {
                seen.suppressed += 1;
                return None;
            }
            seen.logged += 1;
            return Some(std::mem::take(&mut seen.suppressed));
        }
        if self.seen.len() == KEYS_MAX {
            self.seen.retain(|_, seen| !is_over(seen));
        }
        if self.seen.len() == KEYS_MAX {
            return None;
        }
        self.seen.insert(key, Seen { since: now, logged: 1, suppressed: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(10);

    #[test]
    fn repeated_log_lines_are_suppressed_and_counted() {
        let mut limit = LogLimit::new(2, PERIOD);
        let start = Instant::now();
        let admitted: Vec<_> = (0..5).map(|_| limit.admit("one", start)).collect();
        assert_eq!(admitted, [Some(0), Some(0), None, None, None]);
        assert_eq!(limit.admit("other", start), Some(0), "each key has its own limit");
        assert_eq!(limit.admit("one", start + PERIOD), Some(3), "three lines were suppressed");
        assert_eq!(limit.admit("one", start + PERIOD), Some(0));
        assert_eq!(limit.admit("one", start + PERIOD), None);
    }

    #[test]
    fn log_rate_limiter_tracks_a_bounded_number_of_distinct_events() {
        let mut limit = LogLimit::new(1, PERIOD);
        let start = Instant::now();
        let admitted = (0..10_000).filter(|key| limit.admit(*key, start).is_some()).count();
        assert_eq!((admitted, limit.seen.len()), (KEYS_MAX, KEYS_MAX));
        assert_eq!(limit.admit(20_000, start + PERIOD), Some(0), "expired keys are evicted");
        assert_eq!(limit.seen.len(), 1);
    }
}
