//! Automatic compaction by age or by number of revisions, with etcd's rules (etcd: `v3compactor`).
//!
//! Every member records the revisions of the last period, but only the leader compacts. So a new
//! leader can continue at once.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use crate::kv::{self, CompactionRequest};

use super::{Caller, Error, Server};

/// The interval between periodic compactions, unless the retention period is shorter.
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_hours(1);
/// The number of revision samples per compaction interval.
const SAMPLES_PER_INTERVAL: u32 = 10;
/// The interval between compactions in revision mode.
const REVISIONS_INTERVAL: Duration = Duration::from_mins(5);
/// Compaction is not overdue sooner than this, however short the retention period is.
const AGE_LIMIT_MIN: Duration = Duration::from_mins(1);

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// Keep the history of this period.
    Period(Duration),
    /// Keep this number of revisions.
    Revisions(u64),
}

/// Decides when to compact, and to which revision.
#[derive(Debug)]
enum Schedule {
    Periodic(Periodic),
    Revisions { kept: i64, compacted: i64 },
}

/// The schedule of periodic compaction. It samples the store's revision at regular intervals, and
/// keeps the samples of one retention period.
#[derive(Debug)]
struct Periodic {
    period: Duration,
    sample_interval: Duration,
    samples: VecDeque<i64>,
    samples_max: usize,
    /// The delay until the next compaction. The first compaction waits a whole retention period.
    due_after: Duration,
    compacted_at: Duration,
    compacted: i64,
}

impl Periodic {
    /// Creates a schedule that retains `period` of history. `period` must be at least one second.
    fn new(period: Duration) -> Self {
        let sample_interval = period.min(PERIODIC_INTERVAL_MAX) / SAMPLES_PER_INTERVAL;
        let samples_max = period.as_nanos() / sample_interval.as_nanos();
        Self {
            period,
            sample_interval,
            samples: VecDeque::new(),
            samples_max: usize::try_from(samples_max).unwrap_or(usize::MAX - 1) + 1,
            due_after: period,
            compacted_at: Duration::ZERO,
            compacted: 0,
        }
    }
}

impl Schedule {
    fn new(retention: Retention) -> Self {
        match retention {
            Retention::Period(period) => Self::Periodic(Periodic::new(period)),
            Retention::Revisions(kept) => {
                Self::Revisions { kept: i64::try_from(kept).unwrap_or(i64::MAX), compacted: 0 }
            }
        }
    }

    /// The time between two checks of whether a compaction is due.
    fn interval(&self) -> Duration {
        match self {
            Self::Periodic(periodic) => periodic.sample_interval,
            Self::Revisions { .. } => REVISIONS_INTERVAL,
        }
    }

    /// How long a due compaction may take to happen. A leader that has just started waits for a
    /// whole retention period.
    fn age_limit(&self) -> Duration {
        let longest_wait = match self {
            Self::Periodic(periodic) => periodic.period,
            Self::Revisions { .. } => REVISIONS_INTERVAL,
        };
        longest_wait.saturating_mul(2).max(AGE_LIMIT_MIN)
    }

    /// Records the revision of the store at the beginning of an interval.
    fn sample(&mut self, revision: i64) {
        if let Self::Periodic(periodic) = self {
            periodic.samples.push_back(revision);
            if periodic.samples.len() > periodic.samples_max {
                periodic.samples.pop_front();
            }
        }
    }

    /// The revision to compact, if a compaction is due. Call this at the end of each interval.
    /// `now` is the time since the schedule started, and `revision` the store's current revision.
    fn due(&self, now: Duration, revision: i64) -> Option<i64> {
        match self {
            Self::Periodic(periodic) => {
                let oldest = *periodic.samples.front()?;
                let is_due = now.saturating_sub(periodic.compacted_at) >= periodic.due_after;
                (is_due && oldest != periodic.compacted).then_some(oldest)
            }
            Self::Revisions { kept, compacted } => {
                let target = revision.saturating_sub(*kept);
                (target > 0 && target != *compacted).then_some(target)
            }
        }
    }

    /// Records that `revision` was compacted at `now`.
    fn done(&mut self, now: Duration, revision: i64) {
        match self {
            Self::Periodic(periodic) => {
                periodic.compacted_at = now;
                periodic.compacted = revision;
                periodic.due_after = periodic.period.min(PERIODIC_INTERVAL_MAX);
            }
            Self::Revisions { compacted, .. } => *compacted = revision,
        }
    }
}

/// Whether the store's history is being compacted. Every member judges that by its own store, so
/// that a leader without automatic compaction shows too. `due` is the revision that this member
/// would compact, and `before` and `after` are the compacted revision around one interval.
fn keeps_up(due: Option<i64>, before: i64, after: i64) -> bool {
    after > before || due.is_none_or(|due| after >= due)
}

impl Server {
    /// Compacts according to `retention` while this member leads. Never returns.
    ///
    /// Calls `succeeded` after each interval in which compaction keeps up. The argument is the time
    /// within which it should do so again.
    pub(crate) async fn compact_and_report(
        self,
        retention: Retention,
        succeeded: impl Fn(Duration),
    ) {
        let mut schedule = Schedule::new(retention);
        let compacted = || self.handle().figures().summary().compacted_revision;
        let (began, mut is_failure_logged) = (Instant::now(), false);
        succeeded(schedule.age_limit());
        loop {
            let before = compacted();
            schedule.sample(self.revision());
            tokio::time::sleep(schedule.interval()).await;
            let due = schedule.due(began.elapsed(), self.revision());
            if let Some(revision) = due.filter(|_| self.handle().status().leader_confirmed) {
                let request = CompactionRequest { revision };
                match self.compact(&Caller::member(), request, false).await {
                    Ok(_) => {
                        info!(revision, "compacted automatically");
                        is_failure_logged = false;
                        schedule.done(began.elapsed(), revision);
                    }
                    Err(Error::Kv(kv::Error::Compacted)) => {
                        schedule.done(began.elapsed(), revision);
                    }
                    Err(error) => {
                        if !std::mem::replace(&mut is_failure_logged, true) {
                            warn!(revision, ?error, "automatic compaction failed; retrying");
                        }
                    }
                }
            }
            if keeps_up(due, before, compacted()) {
                succeeded(schedule.age_limit());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one write per minute, and returns the minute and revision of each compaction.
    fn compactions(retention: Retention, minutes: u64) -> Vec<(u64, i64)> {
        let mut schedule = Schedule::new(retention);
        let mut compactions = Vec::new();
        let mut now = Duration::ZERO;
        let revision = |now: Duration| 1 + now.as_secs().div_euclid(60).cast_signed();
        while now < Duration::from_mins(minutes) {
            schedule.sample(revision(now));
            now += schedule.interval();
            if let Some(target) = schedule.due(now, revision(now)) {
                schedule.done(now, target);
                compactions.push((now.as_secs() / 60, target));
            }
        }
        compactions
    }

    #[test]
    fn periodic_compaction_keeps_the_history_of_the_retention_period() {
        let compactions = compactions(Retention::Period(Duration::from_hours(2)), 400);
        let expected = [(120, 1), (180, 55), (240, 115), (300, 175), (360, 235)];
        assert_eq!(compactions, expected);
    }

    #[test]
    fn compaction_runs_once_per_retention_period_when_the_period_is_short() {
        let compactions = compactions(Retention::Period(Duration::from_mins(20)), 90);
        assert_eq!(compactions, [(20, 1), (40, 19), (60, 39), (80, 59)]);
    }

    #[test]
    fn compaction_in_revision_mode_keeps_the_configured_number_of_revisions() {
        let compactions = compactions(Retention::Revisions(10), 25);
        assert_eq!(compactions, [(10, 1), (15, 6), (20, 11), (25, 16)]);
    }

    #[test]
    fn automatic_compaction_is_not_repeated_while_the_revision_is_unchanged() {
        let mut schedule = Schedule::new(Retention::Period(Duration::from_hours(1)));
        let mut now = Duration::ZERO;
        let mut compactions = Vec::new();
        while now < Duration::from_hours(5) {
            schedule.sample(7);
            now += schedule.interval();
            if let Some(target) = schedule.due(now, 7) {
                schedule.done(now, target);
                compactions.push(target);
            }
        }
        assert_eq!(compactions, [7]);
    }

    #[test]
    fn failed_automatic_compaction_stays_due() {
        let mut schedule = Schedule::new(Retention::Period(Duration::from_hours(1)));
        let mut now = Duration::ZERO;
        let mut first_due = None;
        for _ in 0..12 {
            schedule.sample(3);
            now += schedule.interval();
            if schedule.due(now, 3).is_some() && first_due.is_none() {
                first_due = Some(now);
            }
        }
        assert_eq!(first_due, Some(Duration::from_hours(1)));
        assert_eq!(schedule.due(now, 3), Some(3), "the compaction stays due until it succeeds");
    }

    #[test]
    fn compaction_falls_behind_only_while_a_due_revision_stays_and_nothing_is_compacted() {
        for (due, before, after, expected, case) in [
            (None, 3, 3, true, "nothing is due"),
            (Some(9), 9, 9, true, "the leader has compacted an idle store"),
            (Some(9), 3, 7, true, "the leader compacts at its own times"),
            (Some(9), 7, 7, false, "nobody compacts"),
        ] {
            assert_eq!(keeps_up(due, before, after), expected, "{case}");
        }
    }
}
