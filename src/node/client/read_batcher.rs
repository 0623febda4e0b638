//! Batches concurrent linearizable reads into one driver event.
//!
//! The driver gets one event instead of hundreds. The callers are woken by a task on their own
//! runtime, not by the driver's thread. The engine paces the read index requests (`pending_reads`).

use std::time::Instant;

use tokio::sync::{mpsc, oneshot};

use crate::node::error::RequestError;
use crate::node::event::Event;
use crate::telemetry::metrics::DelayMetrics;

use super::reply::ReplyChannels;

/// A caller that waits for a read index.
pub(crate) type Waiting = oneshot::Sender<Result<(), RequestError>>;

/// Maximum number of reads in one event.
const BATCH_MAX: usize = 128;

/// Passes reads on to the driver until every sender of reads is dropped. Counts the batches that
/// are slow or fail.
pub(crate) async fn run(
    mut reads: mpsc::Receiver<Waiting>,
    driver: mpsc::Sender<Event<ReplyChannels>>,
    metrics: DelayMetrics,
) {
    let mut batch = Vec::new();
    while reads.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let (reply, outcome) = oneshot::channel();
        let (began, metrics) = (Instant::now(), metrics.clone());
        // If the driver has exited, `reply` is dropped and the reads fail with `Stopped` below.
        let _ = driver.send(Event::Read { reply }).await;
        let batch = std::mem::take(&mut batch);
        tokio::spawn(async move {
            let outcome = outcome.await.unwrap_or(Err(RequestError::Stopped));
            metrics.observe_read_index(began.elapsed(), outcome.is_err());
            for read in batch {
                // Ignore a send error, because the caller might have stopped waiting.
                let _ = read.send(outcome);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_reads_share_a_single_read_index_request() {
        let (reads, queued) = mpsc::channel(8);
        let (driver, mut events) = mpsc::channel(8);
        let metrics = DelayMetrics::default();
        tokio::spawn(run(queued, driver, metrics.clone()));
        let mut batch = async || {
            let outcomes = [(); 3].map(|()| {
                let (reply, outcome) = oneshot::channel();
                reads.try_send(reply).expect("the queue has capacity");
                outcome
            });
            let Some(Event::Read { reply }) = events.recv().await else { panic!("a read") };
            (reply, outcomes)
        };
        let (first, early) = batch().await;
        let (second, late) = batch().await;
        first.send(Ok(())).expect("the batch waits");
        drop(second);
        for (outcomes, expected) in [(early, Ok(())), (late, Err(RequestError::Stopped))] {
            for outcome in outcomes {
                assert_eq!(outcome.await, Ok(expected));
            }
        }
        assert_eq!(metrics.failed_read_indexes.get(), 1);
    }
}
