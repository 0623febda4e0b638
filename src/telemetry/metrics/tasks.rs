//! The periodic tasks, judged by the age of their last success. Counting failures is not enough,
//! because a task that hangs never fails.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::os::sync::MutexExt;

use super::Labels;

/// A task that has to succeed again and again. A round with nothing to do counts as a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Backup,
    /// The archive's uploads are not listed, because the archive's lag already is their age.
    ArchiveVerification,
    Compaction,
    Snapshot,
    TlsReload,
}

impl Task {
    pub(crate) const ALL: [Self; 5] = [
        Self::Backup,
        Self::ArchiveVerification,
        Self::Compaction,
        Self::Snapshot,
        Self::TlsReload,
    ];

    /// The name in metrics, logs and the members' reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::ArchiveVerification => "archive-verification",
            Self::Compaction => "compaction",
            Self::Snapshot => "snapshot",
            Self::TlsReload => "tls-reload",
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Success {
    noted_at: Instant,
    /// The age of the success at `noted_at`.
    age: Duration,
    /// The age from which the task is overdue.
    limit: Duration,
}

/// The last success of each task that runs. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskMetrics {
    successes: Arc<Mutex<BTreeMap<Task, Success>>>,
    overdue_seconds: Family<Labels, Gauge>,
}

impl TaskMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "raft_node_task_overdue_seconds",
            "The age of a periodic task's last success while the task is overdue, and otherwise 0",
            self.overdue_seconds.clone(),
        );
    }

    /// Records that `task` has succeeded or started. It is overdue unless it succeeds again within
    /// `limit`.
    pub(crate) fn succeeded(&self, task: Task, limit: Duration) {
        self.succeeded_ago(task, Duration::ZERO, limit);
    }

    /// Like [`Self::succeeded`], for a success that is already `age` old.
    pub(crate) fn succeeded_ago(&self, task: Task, age: Duration, limit: Duration) {
        self.successes.locked().insert(task, Success { noted_at: Instant::now(), age, limit });
    }

    /// Returns the age of the last success if `task` is overdue at `now`, and updates the gauge.
    pub(crate) fn judge(&self, task: Task, now: Instant) -> Option<Duration> {
        let overdue = self.successes.locked().get(&task).and_then(|success| {
            let age = success.age.saturating_add(now - success.noted_at);
            (age > success.limit).then_some(age)
        });
        let seconds = overdue.unwrap_or_default().as_secs().cast_signed();
        self.overdue_seconds.get_or_create(&vec![("task", task.name().to_owned())]).set(seconds);
        overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_is_overdue_once_its_last_success_is_older_than_its_limit() {
        let (tasks, hours) = (TaskMetrics::default(), Duration::from_hours);
        let overdue_after = |task, later| {
            tasks.judge(task, Instant::now() + hours(later)).map(|age| age.as_secs() / 3600)
        };
        tasks.succeeded_ago(Task::Backup, hours(2), hours(4));
        assert_eq!([1, 3].map(|later| overdue_after(Task::Backup, later)), [None, Some(5)]);
        tasks.succeeded(Task::Backup, hours(4));
        assert_eq!(overdue_after(Task::Backup, 3), None);
        assert_eq!(overdue_after(Task::Compaction, 1000), None, "a task that is off is never due");
    }
}
