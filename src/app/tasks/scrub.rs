//! Searches the data directory for damage at regular intervals. So damage is found while this
//! member still has everything in memory, and not at its next start. The data is read from the
//! disk, not from the cache of the kernel.
//!
//! After damage, the member makes a new snapshot. Then it no longer needs the older log and the
//! previous snapshot, but still needs the newest segment of the log until that is full. If the
//! member restarts before that and this segment is damaged, the other members send it the data
//! again (`raft::rejoin`).
//!
//! The files can also be removed while the member runs. The member would not notice, because it has
//! its files open and all data in memory. So the thread also checks that the files exist, at a
//! shorter interval. It reports a loss but does not restart the member: a restart recovers the data
//! from the other members, but would destroy the last copy if they are gone.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rand::random_range;
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::config::Config;
use crate::node::{Event, Handle, ReplyChannels};
use crate::os;
use crate::os::threads::start_thread;
use crate::start::StartError;
use crate::storage::{self, Disk as _, RealDisk, inspect};
use crate::telemetry::metrics::Metrics;

/// The scrub thread's `nice` value: the lowest priority, so that log writes get the disk first.
const NICE: i32 = 19;

/// The initial delay before the files are read again after damage was found.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(1);

/// The interval between checks that the files still exist.
const PRESENCE_INTERVAL: Duration = Duration::from_mins(1);

/// A weak sender to the node, valid while it runs.
type Requests = mpsc::WeakSender<Event<ReplyChannels>>;

/// Starts the scrub thread, unless the operator has turned scrubbing off. The thread ends when it
/// notices that the node has ended.
pub(crate) fn start(
    config: &Config,
    handle: &Handle,
    metrics: &Arc<Metrics>,
) -> Result<(), StartError> {
    let interval = Duration::from_millis(config.scrub_interval_ms);
    if interval.is_zero() {
        return Ok(());
    }
    let disk = RealDisk::open(&config.data_dir)?;
    let (requests, metrics) = (handle.requests().downgrade(), Arc::clone(metrics));
    start_thread("scrub", move || {
        os::lower_thread_priority(NICE);
        scrub(&disk, interval, &requests, &metrics);
    })?;
    Ok(())
}

fn scrub(disk: &RealDisk, interval: Duration, requests: &Requests, metrics: &Metrics) {
    let mut pause = interval;
    let mut was_damaged = false;
    loop {
        // Add jitter, so that members that start together do not scrub at the same time.
        if is_emptied_within(disk, pause.mul_f64(random_range(0.75..1.0)), requests) {
            let data_dir = disk.path("");
            metrics.disk_damages.set(1);
            warn!(
                data_dir = %data_dir.display(),
                "the data directory was emptied. This member continues with what it has in \
                 memory. Restart this member while the others are running, so that they rebuild \
                 its data"
            );
            return;
        }
        let Some(requests) = requests.upgrade() else { return };
        let damages = damages(disk);
        metrics.disk_damages.set(i64::try_from(damages.len()).unwrap_or(i64::MAX));
        if damages.is_empty() {
            if was_damaged {
                info!("the data directory is no longer damaged");
            }
            pause = interval;
            was_damaged = false;
            continue;
        }
        for damage in &damages {
            warn!("{damage}. Writing a new snapshot, so that the damaged data is no longer needed");
        }
        if requests.blocking_send(Event::SaveSnapshot).is_err() {
            return;
        }
        pause = pause_after_damage(pause, was_damaged, interval);
        was_damaged = true;
    }
}

/// Sleeps for `pause`, or until the node ends. Returns true early if the files of the running node
/// are gone.
fn is_emptied_within(disk: &RealDisk, pause: Duration, requests: &Requests) -> bool {
    let began = Instant::now();
    loop {
        thread::sleep(pause.saturating_sub(began.elapsed()).min(PRESENCE_INTERVAL));
        // A missing identity file means that the data directory was emptied. Report that only if
        // the node still runs after the read, because a rebuild empties the directory of a stopped
        // node on purpose.
        let is_emptied = matches!(storage::identity(disk), Ok(None));
        let runs = requests.upgrade().is_some_and(|requests| !requests.is_closed());
        if !runs || is_emptied || began.elapsed() >= pause {
            return runs && is_emptied;
        }
    }
}

/// The pause before the next scrub after damage was found. It doubles while the damage persists,
/// because each scrub reads all files and writes a snapshot. Damage can persist for weeks if it is
/// in the newest log segment and there are few writes.
fn pause_after_damage(pause: Duration, was_damaged: bool, interval: Duration) -> Duration {
    let next = if was_damaged { 2 * pause } else { REPAIR_TIMEOUT };
    next.min(interval)
}

/// Lists the damage in the data directory that would make the next start fail. Only damage that is
/// found twice counts, because a file can look damaged if it changes during a read.
fn damages(disk: &RealDisk) -> Vec<String> {
    let read = || -> Result<Vec<String>, storage::Error> {
        for name in disk.list().unwrap_or_default() {
            disk.forget_cached(&name);
        }
        Ok(inspect::directory(disk)?.all_damages().map(ToString::to_string).collect())
    };
    let first = read().unwrap_or_else(|error| vec![error.to_string()]);
    if first.is_empty() {
        return first;
    }
    let second = read().unwrap_or_else(|error| vec![error.to_string()]);
    first.into_iter().filter(|damage| second.contains(damage)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_between_disk_scrubs_grows_while_damage_persists() {
        const DAY: Duration = Duration::from_hours(24);
        let mut pause = DAY;
        let pauses = (0..30).map(|times| {
            pause = pause_after_damage(pause, times > 0, DAY);
            pause
        });
        let pauses: Vec<Duration> = pauses.collect();
        assert_eq!(pauses[..3], [REPAIR_TIMEOUT, 2 * REPAIR_TIMEOUT, 4 * REPAIR_TIMEOUT]);
        assert_eq!(pauses.last(), Some(&DAY));
        let second = Duration::from_secs(1);
        assert_eq!(pause_after_damage(second, false, second), second, "capped at the interval");
    }
}
