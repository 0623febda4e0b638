//! Scheduled backups. Every member writes the file that `etcdctl snapshot save` would get into a
//! directory, reads it back, and removes its oldest backups.
//!
//! Every member does so, not only the leader. So the backups of the others remain when a machine or
//! its directory is lost, and no backup is missed because the leader changed. The members take
//! turns, which are spread evenly over the interval by the clock. So they need no messages to
//! agree, and a restart neither repeats nor skips a turn.
//!
//! A backup must not harm the member. Under client load, the backup is written in small pieces with
//! pauses, so that the log can use the disk. If the backup shares a file system with the data
//! directory, it leaves enough free space for the data. A failed backup is counted, logged and
//! retried. A backup that hangs shows by the age of the last success.

mod file;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::StreamExt;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::api::Snapshots;
use crate::config::{self, Config};
use crate::handlers::Server;
use crate::node::Status;
use crate::node::status::conditions::Conditions;
use crate::node::workers::throttle::{STEP_BYTES, Throttle};
use crate::os::threads::off_loop;
use crate::telemetry::condition_log::{ConditionLog, Line};
use crate::telemetry::metrics::{Metrics, Task};

use file::{Ahead, Error, Names, Writing};

/// The revision of a store before its first change.
const EMPTY_REVISION: i64 = 1;
/// The maximum backoff after a failure, and the maximum sleep between two readings of the clock.
/// The sleep is bounded because an operator may change the clock.
const POLL_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// Members that missed a scheduled backup make up for it one after another, at most this far apart.
const CATCH_UP_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// Backups are overdue after two intervals, but no sooner than this, because one backup may take
/// longer than a very short interval.
const AGE_LIMIT_MIN: Duration = Duration::from_secs(10);
/// The most time for a backup that is due at the start. A long interval must not delay the verdict,
/// or a member that restarts more often would never get one.
const FIRST_BACKUP_WITHIN: Duration = Duration::from_hours(1);

/// One member's backup schedule. The member has one *turn* (scheduled backup time) per interval.
/// The turn's offset within the interval depends on the member's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Turns {
    interval_ms: u64,
    /// The member's index among all members.
    rank: u64,
    members: u64,
}

impl Turns {
    fn offset_ms(self) -> u64 {
        // This cannot overflow, since the interval is at most a month.
        self.interval_ms * self.rank / self.members
    }

    /// The sequence number of this member's latest scheduled backup time, as of `now_ms`.
    fn at(self, now_ms: u64) -> u64 {
        (now_ms + self.interval_ms - self.offset_ms()) / self.interval_ms
    }

    /// The time until this member's next scheduled backup.
    fn until_next(self, now_ms: u64) -> Duration {
        let since = (now_ms + self.interval_ms - self.offset_ms()) % self.interval_ms;
        Duration::from_millis(self.interval_ms - since)
    }

    /// How long the member waits before it makes up for a missed scheduled backup.
    fn catch_up_after(self) -> Duration {
        let step = Duration::from_millis(self.interval_ms / self.members);
        step.min(CATCH_UP_INTERVAL_MAX) * u32::try_from(self.rank).unwrap_or(u32::MAX)
    }
}

/// The backups of one member.
struct Backups {
    settings: config::Backups,
    names: Names,
    data_dir: PathBuf,
    server: Server,
    snapshots: Snapshots,
    metrics: Arc<Metrics>,
}

/// Starts the task that writes the backups, if `config` asks for them.
pub(crate) fn start(runtime: &Runtime, config: &Config, server: &Server, metrics: &Arc<Metrics>) {
    if let Some(backups) = Backups::of(config, server, metrics) {
        runtime.spawn(backups.run());
    }
}

impl Backups {
    fn of(config: &Config, server: &Server, metrics: &Arc<Metrics>) -> Option<Self> {
        let settings = config.backups.clone()?;
        let cluster_id = server.handle().status().cluster_id;
        Some(Self {
            names: Names::new(&config.node_name, cluster_id),
            data_dir: config.data_dir.clone(),
            server: server.clone(),
            snapshots: Snapshots::default(),
            metrics: Arc::clone(metrics),
            settings,
        })
    }

    /// Writes a backup at each of this member's scheduled times, until the member stops.
    async fn run(self) {
        self.metrics.backups.interval_seconds.set(self.interval().as_secs_f64());
        let (tasks, age_limit) = (&self.metrics.tasks, (2 * self.interval()).max(AGE_LIMIT_MIN));
        tasks.succeeded(Task::Backup, age_limit.min(FIRST_BACKUP_WITHIN));
        let mut last_ms = self.latest().await;
        let age = last_ms.map(|last_ms| Duration::from_millis(now_ms().saturating_sub(last_ms)));
        if let Some(age) = age.filter(|age| *age < self.interval()) {
            tasks.succeeded_ago(Task::Backup, age, age_limit);
        }
        let mut failures = ConditionLog::default();
        let began = Instant::now();
        let Some(revision) = self.first_revision().await else { return };
        while let Err(error) = self.keep_ahead(revision).await {
            self.failed(&error, &mut failures).await;
        }
        loop {
            let (now_ms, turns) = (now_ms(), self.turns());
            let is_due = last_ms.is_none_or(|last_ms| turns.at(last_ms) != turns.at(now_ms));
            let is_held = began.elapsed() < turns.catch_up_after();
            if !is_due || is_held || !is_current(&self.server.handle().status()) {
                let longest = if is_due { Duration::from_secs(1) } else { POLL_INTERVAL_MAX };
                sleep(turns.until_next(now_ms).min(longest)).await;
                continue;
            }
            match self.write(now_ms).await {
                Ok(()) => {
                    tasks.succeeded(Task::Backup, age_limit);
                    last_ms = Some(now_ms);
                }
                Err(error) => self.failed(&error, &mut failures).await,
            }
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.settings.interval_ms)
    }

    /// Reports a failure, and waits for the next attempt.
    async fn failed(&self, error: &Error, log: &mut ConditionLog) {
        self.metrics.backups.failures.inc();
        self.server.handle().conditions().backup_error = Some(Conditions::excerpt(error));
        if log.observe(true, Instant::now().into_std()) == Some(Line::Holds) {
            let (dir, why) = (self.settings.dir.display(), error);
            warn!(%dir, %why, "the scheduled backup failed: no backup was written; retrying");
        }
        sleep(self.interval().min(POLL_INTERVAL_MAX)).await;
    }

    /// Waits until the member has caught up, and returns its revision, or `None` if it has stopped.
    /// The revision includes all earlier commits, so no backup of the same history can have a
    /// higher one.
    async fn first_revision(&self) -> Option<i64> {
        let handle = self.server.handle();
        handle.watch_status().wait_for(|status| is_current(status)).await.ok()?;
        Some(handle.figures().revision())
    }

    /// Protects the backups with a higher revision than `revision` from deletion, and warns about
    /// them.
    async fn keep_ahead(&self, revision: i64) -> Result<(), Error> {
        let (dir, names) = (self.settings.dir.clone(), self.names.clone());
        let ahead = file::run_blocking(move || match names.keep_ahead(&dir, revision)? {
            // An empty store may have lost its data. So also check the backups that have other
            // cluster ids: a restore or a forced start may have changed the id before the loss.
            None if revision == EMPTY_REVISION => Ok(names.ahead_in_any_cluster(&dir, revision)),
            ahead => Ok(ahead),
        });
        if let Some(Ahead { revision: backup_revision, path }) = ahead.await? {
            warn!(
                file = %path.display(),
                backup_revision,
                store_revision = revision,
                "a backup is ahead of the store (it has a higher revision), and is kept: the \
                 cluster began empty or with older data. If that is a mistake, mount the volume \
                 with the data, or use RAFT_RESTORE"
            );
        }
        Ok(())
    }

    /// When the latest existing backup was begun.
    async fn latest(&self) -> Option<u64> {
        let (dir, names) = (self.settings.dir.clone(), self.names.clone());
        // Ignore errors of the directory here. They are reported when a backup is written.
        let latest = off_loop(move || names.latest(&dir)).await.ok().flatten()?;
        self.metrics.backups.last_success_timestamp_seconds.set(latest.unix_s);
        self.metrics.backups.last_size_bytes.set(latest.bytes);
        u64::try_from(latest.unix_s).ok()?.checked_mul(1000)
    }

    fn turns(&self) -> Turns {
        let local_id = self.server.handle().status().node_id;
        let mut members = self.server.handle().members();
        // Leave out the other replicas, so that the voters' backups are spread evenly.
        members.retain(|member| !member.replica || member.id == local_id);
        let before = members.iter().filter(|member| member.id < local_id).count();
        Turns {
            interval_ms: self.settings.interval_ms,
            rank: before as u64,
            members: members.len().max(before + 1) as u64,
        }
    }

    async fn write(&self, now_ms: u64) -> Result<(), Error> {
        let began = Instant::now();
        let unix_s = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
        let gate = self.server.handle().store_gate();
        let messages = gate.when_open(|| self.snapshots.stream(&self.server)).await?;
        tokio::pin!(messages);
        let (dir, names) = (self.settings.dir.clone(), self.names.clone());
        let data_dir = self.data_dir.clone();
        let mut file =
            file::run_blocking(move || Writing::begin(&dir, &names, unix_s, &data_dir)).await?;
        let mut throttle = Throttle::new(self.server.handle().large_writes().demand());
        let mut piece = Vec::with_capacity(STEP_BYTES);
        loop {
            let message = match messages.next().await.transpose() {
                Ok(message) => message,
                Err(status) => {
                    // Drop the unfinished file on a blocking thread, because deleting it waits for
                    // the disk.
                    drop(tokio::task::spawn_blocking(move || drop(file)).await);
                    return Err(status.into());
                }
            };
            let is_last = message.is_none();
            piece.extend_from_slice(&message.unwrap_or_default().blob);
            if is_last || piece.len() >= STEP_BYTES {
                let writing = Instant::now();
                let full = std::mem::replace(&mut piece, Vec::with_capacity(STEP_BYTES));
                file.sync_interval_bytes = throttle.sync_interval_bytes();
                file = file::run_blocking(move || file.write(&full)).await?;
                if let Some(pause) = throttle.step(STEP_BYTES, writing.elapsed()) {
                    sleep(pause).await;
                }
            }
            if is_last {
                break;
            }
        }
        let (names, keep) = (self.names.clone(), self.settings.keep);
        let written = file::run_blocking(move || file.finish(&names, keep)).await?;
        self.metrics.backups.last_success_timestamp_seconds.set(unix_s);
        self.metrics.backups.last_size_bytes.set(written.bytes);
        self.server.handle().conditions().backup_error = None;
        info!(
            file = %written.path.display(),
            bytes = written.bytes,
            revision = written.content.revision,
            keys = written.content.changes,
            took_ms = began.elapsed().as_millis() as u64,
            "backup written and verified"
        );
        if let Err(error) = written.cleanup {
            self.metrics.backups.failures.inc();
            warn!(
                why = %error,
                "the backup was written, but syncing its directory or removing old backups failed"
            );
        }
        Ok(())
    }
}

/// Whether a member's data are recent enough for a backup.
fn is_current(status: &Status) -> bool {
    status.leader.is_some() && status.applied_at_start
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn scheduled_backups_of_the_members_are_spread_over_the_backup_interval() {
        for members in 1..=5 {
            let turns = |rank| Turns { interval_ms: HOUR_MS, rank, members };
            let mut begins = Vec::new();
            for rank in 0..members {
                let turns = turns(rank);
                let now_ms = 1_000 * HOUR_MS + 1;
                let next_ms = now_ms + turns.until_next(now_ms).as_millis() as u64;
                assert_eq!(turns.at(next_ms - 1), turns.at(now_ms), "the next turn began early");
                assert_eq!(turns.at(next_ms), turns.at(now_ms) + 1);
                assert_eq!(turns.until_next(next_ms).as_millis() as u64, HOUR_MS);
                begins.push(next_ms % HOUR_MS);
            }
            begins.sort_unstable();
            let apart = begins.windows(2).all(|pair| pair[1] - pair[0] >= HOUR_MS / members - 1);
            assert!(apart, "{members} members begin at {begins:?}");
        }
    }

    #[test]
    fn members_write_their_overdue_backups_at_different_times() {
        let after = |interval_ms, rank| Turns { interval_ms, rank, members: 3 }.catch_up_after();
        assert_eq!([0, 1, 2].map(|rank| after(HOUR_MS, rank).as_secs()), [0, 60, 120]);
        assert_eq!([0, 1, 2].map(|rank| after(3000, rank).as_secs()), [0, 1, 2]);
    }
}
