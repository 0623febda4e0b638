//! Logs when the election timeouts in force differ from the configured ones, and which values to
//! configure.
//!
//! There is one line for each class (as configured, up to twice as long, up to four times, longer),
//! and not for each value: on a loaded machine the timeouts change with every heartbeat.

use std::time::Duration;

use tracing::{info, warn};

/// How far the current election timeouts exceed the configured ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Configured,
    UpToTwice,
    UpToFourTimes,
    Beyond,
}

/// Logs changes of the election timeouts, and remembers what it last logged.
#[derive(Debug)]
pub struct TimeoutReport {
    tick: Duration,
    /// The configured minimum election timeout. The first call of `report` sets it, before any
    /// message can have lengthened the timeouts.
    configured_ticks: Option<u32>,
    class: Class,
    /// For how many consecutive ticks the election timeouts have been below `class`, the range that
    /// was last logged.
    below: u32,
}

/// A drop in the election timeouts is logged once it has lasted this many ticks: ten seconds by
/// default.
const CALM_REPORTS: u32 = 2000;

impl TimeoutReport {
    /// Creates a report that has logged nothing yet. `tick` is the length of a tick.
    pub fn new(tick: Duration) -> Self {
        Self { tick, configured_ticks: None, class: Class::Configured, below: 0 }
    }

    /// Logs the current election timeouts if they have moved to another range, such as "up to twice
    /// the configured value". Called once per tick. Returns the minimum timeout in seconds, for the
    /// metrics.
    pub fn report(&mut self, least_ticks: u32, longest_ticks: u32) -> f64 {
        let configured = *self.configured_ticks.get_or_insert(least_ticks);
        let (least, longest) = (self.tick * least_ticks, self.tick * longest_ticks);
        let class = class(least_ticks, configured);
        if class >= self.class {
            self.below = 0;
        } else {
            self.below += 1;
        }
        if class > self.class {
            warn!(
                min_ms = least.as_millis() as u64,
                max_ms = longest.as_millis() as u64,
                "heartbeats are late repeatedly, so election timeouts were lengthened. Give the \
                 members more processor time, or set RAFT_ELECTION_TIMEOUT_MIN_MS and \
                 RAFT_ELECTION_TIMEOUT_MAX_MS to the min_ms and max_ms shown here"
            );
            self.class = class;
        } else if self.below >= CALM_REPORTS {
            self.class = class;
            self.below = 0;
            info!(
                min_ms = least.as_millis() as u64,
                max_ms = longest.as_millis() as u64,
                "heartbeats are on time again, so election timeouts were shortened"
            );
        }
        least.as_secs_f64()
    }
}

fn class(ticks: u32, configured: u32) -> Class {
    let percent = u64::from(ticks) * 100 / u64::from(configured.max(1));
    match percent {
        ..=100 => Class::Configured,
        101..=200 => Class::UpToTwice,
        201..=400 => Class::UpToFourTimes,
        401.. => Class::Beyond,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_in_the_election_timeout_is_logged_only_after_it_persists_for_many_ticks() {
        let mut report = TimeoutReport::new(Duration::from_millis(5));
        assert!((report.report(30, 60) - 0.15).abs() < 1e-9);
        assert_eq!(report.class, Class::Configured);
        report.report(70, 140);
        assert_eq!(report.class, Class::UpToFourTimes);
        for _ in 1..CALM_REPORTS {
            report.report(31, 62);
            assert_eq!(report.class, Class::UpToFourTimes);
        }
        report.report(65, 130);
        assert_eq!(report.below, 0, "a longer timeout restarts the count");
        for _ in 0..CALM_REPORTS {
            report.report(31, 62);
        }
        assert_eq!(report.class, Class::UpToTwice);
    }
}
