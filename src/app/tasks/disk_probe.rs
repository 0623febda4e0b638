//! Probes the disk of an idle member with a small write. Without the probe, a hung or read-only
//! disk would show only when a client's write has failed (ADR 60).

use std::io;
use std::pin::pin;
use std::time::Duration;

use rustix::io::Errno;
use tokio::time::timeout;

use crate::node::{Event, Handle};
use crate::os::threads::off_loop;
use crate::os::timer::sleep_aligned;
use crate::storage::RealDisk;

const INTERVAL: Duration = Duration::from_secs(5);

/// The wait for a probe is counted in this many steps. A pause of the process uses up only one
/// step, and so is not taken for a hung disk.
const WAIT_STEPS: u32 = 8;

/// Reports each change of the probes' result to the driver. Ends with the driver.
pub(crate) async fn run(handle: Handle, disk: RealDisk) {
    let requests = handle.requests();
    let report = async |has_failed| requests.send(Event::DiskProbed { has_failed }).await.is_ok();
    let step = handle.limits().request_timeout / WAIT_STEPS;
    let mut last_index = handle.status().last_index;
    loop {
        sleep_aligned(INTERVAL).await;
        let status = handle.status();
        // Skip the probe while the log grows, because the engine watches the log's own writes. A
        // hung disk is always probed: the probe's success may be all that ends that state.
        let is_idle = std::mem::replace(&mut last_index, status.last_index) == last_index;
        if !is_idle && !status.disk_hung {
            continue;
        }
        let disk = disk.clone();
        let mut probe = pin!(off_loop(move || disk.touch()));
        let mut steps = 0;
        let outcome = loop {
            match timeout(step, &mut probe).await {
                Ok(outcome) => break outcome,
                Err(_) => steps += 1,
            }
            if steps == WAIT_STEPS && !report(true).await {
                return;
            }
        };
        let has_failed = outcome.is_err_and(|error| would_fail_the_log(&error));
        let was_failing = status.disk_hung || steps >= WAIT_STEPS;
        if (has_failed || was_failing) && !report(has_failed).await {
            return;
        }
    }
}

/// Whether the log's next write would fail too. Any other error may only mean that the file system
/// dislikes the probe, which is no reason to stop serving.
fn would_fail_the_log(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::ROFS | Errno::IO))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_fails_only_for_a_broken_or_read_only_disk() {
        let errors = [Errno::ROFS, Errno::IO, Errno::PERM, Errno::NOSPC, Errno::NOSYS];
        let fails = errors.map(|errno| would_fail_the_log(&errno.into()));
        assert_eq!(fails, [true, true, false, false, false]);
    }
}
