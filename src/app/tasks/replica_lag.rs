//! Measures how stale a replica's data are, and saves the replica's progress to disk.

use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, sleep_until};
use tracing::{info, warn};

use crate::config::Config;
use crate::node::{Event, Handle, clock};
use crate::raft::Index;
use crate::storage::{RealDisk, ReplicaProgress};

/// The time between two measurements. Each costs the leader a round of heartbeats.
const INTERVAL: Duration = Duration::from_millis(250);

/// How often a replica that keeps up saves its progress. Each save costs two syncs.
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// The interval while the log does not grow, so that an idle replica spares its disk. An older
/// record is safe, because it only overstates the lag after a restart.
const IDLE_RECORD_INTERVAL: Duration = Duration::from_mins(5);

/// A replica logs a warning after it has been stale for this long. An election takes less time, so
/// it causes no warning.
const STALE_WARNING_DELAY: Duration = Duration::from_secs(3);

/// The log positions with which a member starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reach {
    /// The index of the last log entry.
    pub(crate) last: Index,
    /// The index of the last entry that was applied to the store.
    pub(crate) applied: Index,
}

pub(crate) fn start(runtime: &Runtime, config: &Config, handle: &Handle, reach: Reach) {
    // Open the directory only on demand, so that a voter holds no file descriptors for this task.
    let directory = config.data_dir.clone();
    let open = move || RealDisk::open(&directory).ok();
    let mut recorded = open().and_then(|disk| ReplicaProgress::read(&disk, reach.last));
    if let Some(age) = recorded.and_then(|progress| age_at_start(progress, reach, clock::unix_ms()))
    {
        handle.freshness().note_age(Instant::now(), age);
    }
    let handle = handle.clone();
    runtime.spawn(async move {
        let mut changes = handle.watch_status();
        let mut knows_role =
            changes.wait_for(|status| status.replica || status.is_ready()).await.is_ok();
        while knows_role {
            let has_work = handle.status().replica || recorded.is_some();
            if let Some(disk) = has_work.then(&open).flatten() {
                measure(&handle, &disk, recorded.take()).await;
                drop(spawn_blocking(move || ReplicaProgress::remove(&disk)).await);
            } else {
                // Avoid a busy loop: if a replica cannot open its directory, the wait below returns
                // at once.
                sleep(INTERVAL).await;
            }
            // Wait in case the member becomes a replica again: an uncommitted promotion can be
            // undone.
            knows_role = changes.wait_for(|status| status.replica).await.is_ok();
        }
    });
}

/// The age of the store's data at startup. It uses the wall clock, because the age includes the
/// time in which the process was down.
fn age_at_start(recorded: ReplicaProgress, reach: Reach, now_ms: u64) -> Option<Duration> {
    // The saved time is valid only if the store has applied the saved index. After a restart, the
    // last entries may stay unapplied until a leader confirms that they are committed.
    let age_ms = now_ms.checked_sub(recorded.current_at_ms);
    age_ms.filter(|_| recorded.index <= reach.applied).map(Duration::from_millis)
}

/// Measures the lag and saves the progress periodically, until the member is no longer a replica.
async fn measure(handle: &Handle, disk: &RealDisk, mut recorded: Option<ReplicaProgress>) {
    let mut latest = recorded;
    let mut current_at = Instant::now();
    let mut is_behind = false;
    while handle.status().replica {
        let (began, current_at_ms) = (Instant::now(), clock::unix_ms());
        let is_current = catch_up(handle).await;
        if is_current {
            handle.freshness().note_age(began, Duration::ZERO);
            let (revision, index) = position(handle);
            latest = Some(ReplicaProgress { current_at_ms, revision, index });
            current_at = began;
            if std::mem::take(&mut is_behind) {
                info!("this replica has caught up again");
            }
        } else if let Some(progress) = latest.as_mut().filter(|_| !handle.status().lacks_data) {
            let (revision, index) = position(handle);
            if revision > progress.revision {
                progress.revision = revision;
                progress.index = index;
            }
            if current_at.elapsed() > STALE_WARNING_DELAY
                && !std::mem::replace(&mut is_behind, true)
            {
                warn!("this replica is cut off or too slow. It has {progress}");
            }
        }
        if let Some(progress) = latest.filter(|latest| is_due(recorded, *latest, is_current)) {
            let disk = disk.clone();
            if let Ok(Err(error)) = spawn_blocking(move || progress.write(&disk)).await {
                warn!(%error, "could not save this replica's progress");
            }
            recorded = latest;
        }
        sleep_until((began + INTERVAL).into()).await;
    }
}

/// Whether to replace the `recorded` progress. A replica that is not current saves at once, because
/// its progress is what an operator needs after the loss of the voters.
fn is_due(recorded: Option<ReplicaProgress>, latest: ReplicaProgress, is_current: bool) -> bool {
    let Some(recorded) = recorded else { return true };
    let age = Duration::from_millis(recorded.current_at_ms.abs_diff(latest.current_at_ms));
    let is_idle = recorded.index == latest.index;
    let interval = if is_idle { IDLE_RECORD_INTERVAL } else { RECORD_INTERVAL };
    latest != recorded && (age >= interval || !is_current)
}

/// The store's revision, and a log index at which the store has at least that revision.
fn position(handle: &Handle) -> (i64, Index) {
    let revision = handle.figures().revision();
    (revision, handle.applied_index())
}

/// Makes a linearizable read, and returns whether it succeeded. Bypasses `Handle::read_index`,
/// which would count it as a client's read and throttle background work.
async fn catch_up(handle: &Handle) -> bool {
    let (reply, outcome) = oneshot::channel();
    handle.requests().send(Event::Read { reply }).await.is_ok()
        && matches!(outcome.await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_staleness_is_unknown_after_a_restart_if_the_store_lags_its_saved_progress() {
        let recorded = ReplicaProgress { current_at_ms: 1000, revision: 7, index: Index(9) };
        for (applied, now_ms, expected) in [(9, 1500, Some(500)), (8, 1500, None), (9, 999, None)] {
            let reach = Reach { last: Index(9), applied: Index(applied) };
            assert_eq!(age_at_start(recorded, reach, now_ms), expected.map(Duration::from_millis));
        }
    }

    #[test]
    fn idle_replica_saves_its_progress_rarely() {
        let at = |seconds: u64, index| ReplicaProgress {
            current_at_ms: 1000 * seconds,
            revision: 1,
            index: Index(index),
        };
        for (latest, is_current, expected) in [
            (at(4, 8), true, false),
            (at(5, 8), true, true),
            (at(299, 7), true, false),
            (at(300, 7), true, true),
            (at(1, 7), false, true),
            (at(0, 7), false, false),
        ] {
            assert_eq!(is_due(Some(at(0, 7)), latest, is_current), expected, "{latest:?}");
        }
    }
}
