//! Decides when to log a condition that lasts, such as a slow link: at its beginning, at most once
//! a minute while it holds, and at its end.
//!
//! A condition that flaps gets no more lines than one that lasts, because a new beginning also has
//! to wait for the minute.

use std::time::{Duration, Instant};

/// The least time between two lines which say that a condition holds.
pub(crate) const REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// The log line that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    Holds,
    Ended,
}

/// What was logged about one condition.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConditionLog {
    /// How long the condition must be absent before its end is logged.
    calm: Duration,
    logged_at: Option<Instant>,
    /// When the condition last held. `None` unless a logged beginning awaits its end.
    held_at: Option<Instant>,
}

impl ConditionLog {
    /// A log for a condition that comes and goes, and has only ended after `calm` without it.
    pub(crate) const fn ending_after(calm: Duration) -> Self {
        Self { calm, logged_at: None, held_at: None }
    }

    /// Records whether the condition `holds` at `now`, and returns the line to log.
    pub(crate) fn observe(&mut self, holds: bool, now: Instant) -> Option<Line> {
        if !holds {
            return self.held_at.take_if(|at| now - *at >= self.calm).map(|_| Line::Ended);
        }
        let is_due = self.logged_at.is_none_or(|at| now - at >= REPEAT_INTERVAL);
        if is_due {
            self.logged_at = Some(now);
        }
        if is_due || self.held_at.is_some() {
            self.held_at = Some(now);
        }
        is_due.then_some(Line::Holds)
    }
}

#[cfg(test)]
mod tests {
    use super::Line::{Ended, Holds};
    use super::*;

    /// The lines of 200 seconds, each with its second.
    fn lines(mut log: ConditionLog, holds: impl Fn(u64) -> bool) -> Vec<(u64, Line)> {
        let start = Instant::now();
        let line = |at| Some((at, log.observe(holds(at), start + Duration::from_secs(at))?));
        (0..200).filter_map(line).collect()
    }

    #[test]
    fn lasting_condition_is_logged_once_a_minute_and_at_its_end() {
        let lasting = lines(ConditionLog::default(), |at| (5..130).contains(&at));
        assert_eq!(lasting, [(5, Holds), (65, Holds), (125, Holds), (130, Ended)]);
        assert_eq!(lines(ConditionLog::default(), |_| false), []);
    }

    #[test]
    fn flapping_condition_begins_once_a_minute() {
        let flaps = |at| at < 100 && at % 2 == 0;
        let at_once = lines(ConditionLog::default(), flaps);
        assert_eq!(at_once, [(0, Holds), (1, Ended), (60, Holds), (61, Ended)]);
        let calmly = lines(ConditionLog::ending_after(Duration::from_secs(30)), flaps);
        assert_eq!(calmly, [(0, Holds), (60, Holds), (128, Ended)]);
    }

    #[test]
    fn condition_that_returns_within_the_minute_is_logged_if_it_stays() {
        let returns = lines(ConditionLog::default(), |at| at == 0 || (10..70).contains(&at));
        assert_eq!(returns, [(0, Holds), (1, Ended), (60, Holds), (70, Ended)]);
    }
}
