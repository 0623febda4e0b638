//! While this member is a replica: measures the age of its data, and records how far they reach.

use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, sleep_until};
use tracing::{info, warn};

use crate::config::NodeConfig;
use crate::node::{Event, Handle, clock};
use crate::raft::Index;
use crate::storage::{RealDisk, ReplicaProgress};

/// The time between two measurements. Each costs the leader a round of heartbeats.
const INTERVAL: Duration = Duration::from_millis(250);

/// The time between two records while the replica keeps up. Each costs two syncs.
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// A replica that was not current for this long says so. An election is shorter.
const QUIET_MAX: Duration = Duration::from_secs(3);

/// How far the data reach with which a member starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reach {
    /// The end of the log.
    pub(crate) last: Index,
    /// The end of what the store holds.
    pub(crate) applied: Index,
}

pub(crate) fn start(runtime: &Runtime, config: &NodeConfig, handle: &Handle, reach: Reach) {
    // An open directory holds descriptors, which a voter must not pay for.
    let directory = config.data_dir.clone();
    let open = move || RealDisk::open(&directory).ok();
    let mut recorded = open().and_then(|disk| ReplicaProgress::read(&disk, reach.last));
    if let Some(age) = recorded.and_then(|one| age_at_start(one, reach, clock::unix_ms())) {
        handle.freshness().note_age(Instant::now(), age);
    }
    let handle = handle.clone();
    runtime.spawn(async move {
        let mut changes = handle.watch_status();
        let mut knows_role = changes.wait_for(|now| now.replica || now.ready).await.is_ok();
        while knows_role {
            let has_work = handle.status().replica || recorded.is_some();
            if let Some(disk) = has_work.then(&open).flatten() {
                measure(&handle, &disk, recorded.take()).await;
                drop(spawn_blocking(move || ReplicaProgress::remove(&disk)).await);
            } else {
                // Backoff: if a replica cannot open its directory, the wait below returns at once.
                sleep(INTERVAL).await;
            }
            // A promotion that is not committed may be undone.
            knows_role = changes.wait_for(|now| now.replica).await.is_ok();
        }
    });
}

/// The age of the store. Time runs on while no process does, so only the wall clock can tell it.
fn age_at_start(recorded: ReplicaProgress, reach: Reach, now_ms: u64) -> Option<Duration> {
    // The log may not say that its last entries are committed. The store then lacks them until a
    // leader says so.
    let age_ms = now_ms.checked_sub(recorded.current_at_ms);
    age_ms.filter(|_| recorded.index <= reach.applied).map(Duration::from_millis)
}

/// Returns when the member is no replica.
async fn measure(handle: &Handle, disk: &RealDisk, mut recorded: Option<ReplicaProgress>) {
    let (mut latest, mut current_at, mut is_behind) = (recorded, Instant::now(), false);
    while handle.status().replica {
        let (began, current_at_ms) = (Instant::now(), clock::unix_ms());
        let is_current = catch_up(handle).await;
        if is_current {
            handle.freshness().note_age(began, Duration::ZERO);
            let (revision, index) = position(handle);
            (latest, current_at) =
                (Some(ReplicaProgress { current_at_ms, revision, index }), began);
            if std::mem::take(&mut is_behind) {
                info!("this replica is current again");
            }
        } else if let Some(progress) = latest.as_mut().filter(|_| !handle.status().lacks_data) {
            let (revision, index) = position(handle);
            if revision > progress.revision {
                (progress.revision, progress.index) = (revision, index);
            }
            if current_at.elapsed() > QUIET_MAX && !std::mem::replace(&mut is_behind, true) {
                warn!("this replica is cut off or too slow. It has {progress}");
            }
        }
        let is_due = |progress: &ReplicaProgress| {
            let since_ms = recorded.map(|old| old.current_at_ms.abs_diff(progress.current_at_ms));
            let is_old = since_ms.is_none_or(|ms| Duration::from_millis(ms) >= RECORD_INTERVAL);
            latest != recorded && (is_old || !is_current)
        };
        if let Some(progress) = latest.filter(is_due) {
            let disk = disk.clone();
            if let Ok(Err(error)) = spawn_blocking(move || progress.write(&disk)).await {
                warn!(%error, "cannot record how far the data of this replica reach");
            }
            recorded = latest;
        }
        sleep_until((began + INTERVAL).into()).await;
    }
}

/// The revision of the store, and an entry that includes it.
fn position(handle: &Handle) -> (i64, Index) {
    let revision = handle.figures().revision();
    (revision, handle.applied_index())
}

/// Not `Handle::read_index`: background work would give way to this read, as to a client's.
async fn catch_up(handle: &Handle) -> bool {
    let (reply, outcome) = oneshot::channel();
    handle.requests().send(Event::Read { reply }).await.is_ok()
        && matches!(outcome.await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_gives_the_age_only_of_a_store_that_reaches_it() {
        let recorded = ReplicaProgress { current_at_ms: 1000, revision: 7, index: Index(9) };
        for (applied, now_ms, expected) in [(9, 1500, Some(500)), (8, 1500, None), (9, 999, None)] {
            let reach = Reach { last: Index(9), applied: Index(applied) };
            assert_eq!(age_at_start(recorded, reach, now_ms), expected.map(Duration::from_millis));
        }
    }
}
