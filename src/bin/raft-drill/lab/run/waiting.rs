//! Waits for the application to recover, before the next fault and before the verdict, and for a
//! signal.

use super::Stage;
use crate::lab::check::recovery;
use crate::lab::etcd::rules::backoff_end;
use crate::lab::history::{History, Ms};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

/// After the last fault, a run continues for the recovery timeout plus this margin.
pub const AFTERMATH: Ms = 1500;
/// How often to poll the history. Polling is needed because elapsed time alone can end a wait.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The lab rests this many times as long as a review took, because a long history takes long.
const REST_FACTOR: u32 = 10;
/// A wait for recovery ends after this wall-clock time plus five recovery timeouts. The recovery
/// timeout alone is no bound, because it advances only while the cluster is available.
const RECOVERY_MAX: Ms = 180_000;

/// Waits until the application has recovered from the latest fault, or the recovery timeout `limit`
/// has elapsed.
pub async fn for_recovery(stage: &Stage, limit: Ms) -> Result<(), String> {
    settle(stage, limit, move |history| recovery::is_pending(history, limit)).await
}

async fn settle(
    stage: &Stage,
    limit: Ms,
    is_pending: impl Fn(&History) -> bool + Copy + Send + 'static,
) -> Result<(), String> {
    let settled = async {
        let mut began = Instant::now();
        while stage.review(is_pending).await {
            stage.hurry.notify_waiters();
            sleep(REVIEW_INTERVAL.max(REST_FACTOR * began.elapsed())).await;
            began = Instant::now();
        }
    };
    let late =
        |_| "the lab or its cluster stood still after a fault: is this host too busy?".into();
    timeout(Duration::from_millis(RECOVERY_MAX + 5 * limit), settled).await.map_err(late)
}

/// Waits until all faults have ended and the recovery timeout has elapsed.
pub async fn for_verdict(stage: &Stage, limit: Ms) -> Result<(), String> {
    let is_early = || {
        stage.history().faults.iter().any(|fault| {
            let backoff = backoff_end(fault).filter(|_| fault.kind.is_outage());
            !fault.ended || stage.now() < backoff.unwrap_or(fault.to) + limit + AFTERMATH
        })
    };
    while is_early() {
        sleep(REVIEW_INTERVAL).await;
    }
    for_recovery(stage, limit).await
}

/// Waits until the reads have decided about all writes so far. If they never do, the verdict says
/// so.
pub async fn for_reads(stage: &Stage, limit: Ms) {
    let cutoff = stage.now() + 1;
    settle(stage, limit, move |history| recovery::awaits_reads(history, limit, cutoff)).await.ok();
}

/// Returns a future that completes on the first SIGINT, SIGTERM or SIGHUP.
pub fn interruption() -> Result<impl Future<Output = ()>, String> {
    let listen = |kind| signal(kind).map_err(|why| why.to_string());
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}
