//! Writes the fence of a running member, and retries if the disk refuses the write.
//!
//! A process must not exit by itself before its fence is on disk. Docker, systemd and Kubernetes
//! would restart the process, and the new process would serve the wrong data again.

use std::io;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::os::threads::off_loop;
use crate::storage::{Fence, FenceReason, RealDisk};

/// A write that takes longer counts as failed, so that a hung disk cannot keep the node running.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What a member does while it retries, worded as a sentence without its subject.
pub(crate) const RETRY_NOTICE: &str = "has stopped serving its data, but cannot write the fence \
    file. Do not restart the member, because it would serve wrong data. Fix the disk error that \
    its log names, or stop the member. In both cases, follow its last log line. See \"When a \
    member stops itself\" in docs/recovery.md";

/// Why a node must stop, as its tasks report to the thread that owns the node.
#[derive(Clone, Debug)]
pub(crate) enum StopReason {
    /// The cluster has removed the member.
    Removed,
    /// The cluster must rebuild the member's data directory.
    Rebuild(Fence),
    /// The data directory must not be served, and its fence is on disk.
    Fenced(Fence),
    /// The data directory must not be served, but the disk has refused its fence.
    FenceUnwritten(UnwrittenFence),
}

/// A fence that the disk has refused, so that only this process knows of the fence.
#[derive(Clone, Debug)]
pub(crate) struct UnwrittenFence {
    pub(crate) fence: Fence,
    disk: RealDisk,
    /// The error of the first write.
    pub(crate) error: String,
}

/// Writes a fence that the survey has decided, and returns how the node must stop. `is_unused` says
/// whether the log of the stopped engine certainly holds no client write.
pub(crate) async fn record(fence: Fence, disk: &RealDisk, is_unused: bool) -> StopReason {
    // Postpone the fence `emptied` if the log may hold a client write. After a crash, this fence
    // would let a rebuild erase the write. `Start::on_fence` decides once the node has stopped.
    if fence.reason == FenceReason::Emptied && !is_unused {
        return StopReason::Rebuild(fence);
    }
    match write(&fence, disk).await {
        Ok(()) if fence.reason.is_rebuilt() => StopReason::Rebuild(fence),
        Ok(()) => StopReason::Fenced(fence),
        // Rebuild even without a fence on disk. A rebuild does not end the process, and frees space
        // on a full disk.
        Err(UnwrittenFence { error, .. }) if fence.reason.is_rebuilt() => {
            warn!(error, "could not write the fence file: do not restart before the rebuild ends");
            StopReason::Rebuild(fence)
        }
        Err(unwritten) => StopReason::FenceUnwritten(unwritten),
    }
}

/// Makes one attempt to write `fence`.
#[expect(clippy::result_large_err, reason = "a member is fenced at most once")]
pub(crate) async fn write(fence: &Fence, disk: &RealDisk) -> Result<(), UnwrittenFence> {
    let attempt = timeout(WRITE_TIMEOUT, write_off_loop(fence.clone(), disk.clone()));
    let error = match attempt.await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the disk did not respond within {WRITE_TIMEOUT:?}"),
    };
    Err(UnwrittenFence { fence: fence.clone(), disk: disk.clone(), error })
}

async fn write_off_loop(fence: Fence, disk: RealDisk) -> io::Result<()> {
    off_loop(move || fence.write(&disk).map_err(io::Error::other)).await
}

impl UnwrittenFence {
    /// Returns once the fence is on disk. A retry has no timeout, because each abandoned write
    /// would hold a thread while the disk hangs.
    pub(crate) async fn retry_until_written(&self) {
        while write_off_loop(self.fence.clone(), self.disk.clone()).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(reason: FenceReason) -> Fence {
        Fence { reason, contacts: Vec::new(), reporter: None }
    }

    #[tokio::test]
    async fn only_the_fence_emptied_is_postponed_while_the_log_may_hold_a_write() {
        for (reason, is_unused, stored) in [
            (FenceReason::Emptied, false, None),
            (FenceReason::Emptied, true, Some(FenceReason::Emptied)),
            (FenceReason::RolledBack, false, Some(FenceReason::RolledBack)),
        ] {
            let directory = tempfile::tempdir().expect("a directory");
            let disk = RealDisk::open(directory.path()).expect("a disk");
            let stop = record(fence(reason), &disk, is_unused).await;
            assert!(matches!(stop, StopReason::Rebuild(_)), "{stop:?}");
            assert_eq!(Fence::read(&disk).expect("reads"), stored.map(fence));
        }
    }

    #[tokio::test]
    async fn refused_fence_delays_an_exit_but_not_a_rebuild() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        let obstacle = directory.path().join("fence.tmp");
        std::fs::create_dir(&obstacle).expect("creates");
        let is_unused = false;
        let stop = record(fence(FenceReason::RolledBack), &disk, is_unused).await;
        assert!(matches!(stop, StopReason::Rebuild(_)), "{stop:?}");
        let stop = record(fence(FenceReason::Cloned), &disk, is_unused).await;
        assert!(matches!(stop, StopReason::FenceUnwritten(_)), "{stop:?}");

        std::fs::remove_dir(obstacle).expect("removes");
        let stop = record(fence(FenceReason::Cloned), &disk, is_unused).await;
        assert!(matches!(stop, StopReason::Fenced(_)), "{stop:?}");
    }
}
