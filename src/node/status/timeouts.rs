//! Logs when the election timeouts in force exceed the configured ones, and which values to
//! configure.

use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::telemetry::condition_log::{ConditionLog, Line, REPEAT_INTERVAL};

/// Logs changes of the election timeouts, and remembers what it last logged.
#[derive(Debug)]
pub(crate) struct TimeoutReport {
    tick: Duration,
    /// The configured minimum election timeout. The first call of `report` sets it, before any
    /// message can have lengthened the timeouts.
    configured_ticks: Option<u32>,
    log: ConditionLog,
    /// The highest minimum timeout that was logged since the timeouts were last as configured.
    logged_ticks: u32,
}

impl TimeoutReport {
    /// Creates a report that has logged nothing yet. `tick` is the length of a tick.
    pub(crate) fn new(tick: Duration) -> Self {
        let log = ConditionLog::ending_after(REPEAT_INTERVAL);
        Self { tick, configured_ticks: None, log, logged_ticks: 0 }
    }

    /// Logs the current election timeouts if they are news. Returns the minimum timeout in seconds,
    /// for the metrics.
    pub(crate) fn report(&mut self, least_ticks: u32, longest_ticks: u32) -> f64 {
        let (least, longest) = (self.tick * least_ticks, self.tick * longest_ticks);
        match self.line(least_ticks, Instant::now()) {
            Some(Line::Holds) => warn!(
                min_ms = least.as_millis() as u64,
                max_ms = longest.as_millis() as u64,
                "heartbeats are late repeatedly, so election timeouts were lengthened. Give the \
                 members more processor time, or set RAFT_ELECTION_TIMEOUT_MIN_MS and \
                 RAFT_ELECTION_TIMEOUT_MAX_MS to the min_ms and max_ms shown here"
            ),
            Some(Line::Ended) => {
                info!("heartbeats are on time again, so election timeouts are as configured");
            }
            None => {}
        }
        least.as_secs_f64()
    }

    /// The line that is due. A warning is repeated only with higher values, because the operator
    /// should configure the highest.
    fn line(&mut self, least_ticks: u32, now: Instant) -> Option<Line> {
        let is_lengthened = least_ticks > *self.configured_ticks.get_or_insert(least_ticks);
        let line = self.log.observe(is_lengthened, now)?;
        match line {
            Line::Holds if least_ticks <= self.logged_ticks => return None,
            Line::Holds => self.logged_ticks = least_ticks,
            Line::Ended => self.logged_ticks = 0,
        }
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengthened_timeouts_are_logged_again_only_if_they_have_grown_after_a_minute() {
        let (mut report, start) = (TimeoutReport::new(Duration::from_millis(5)), Instant::now());
        for (second, least_ticks, expected) in [
            (0, 30, None),
            (1, 70, Some(Line::Holds)),
            (2, 140, None),
            (61, 140, Some(Line::Holds)),
            (121, 100, None),
            (180, 30, None),
            (181, 30, Some(Line::Ended)),
            (200, 40, Some(Line::Holds)),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(report.line(least_ticks, now), expected, "after {second} s");
        }
    }
}
