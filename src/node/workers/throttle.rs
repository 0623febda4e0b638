//! Makes background work give way to requests. On a machine with two cores, a snapshot at full
//! speed triples the 99th percentile of the write latency. Without requests, nothing pauses.
//!
//! A low thread priority does not help: it has no effect between containers, and the thread could
//! be preempted while it holds a lock that requests need (priority inversion).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The bytes that one step of throttled work moves.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// The longest pause: a step may have waited for a slow disk.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// A step that takes longer shows that the disk has a queue, in which the log would wait too.
const SLOW_STEP: Duration = Duration::from_millis(40);

/// The bounds of [`Throttle::sync_interval_bytes`], and its growth with each undisturbed step.
const SYNC_BYTES_MIN: u64 = STEP_BYTES as u64;
pub(crate) const SYNC_BYTES_MAX: u64 = 16 << 20;
const SYNC_GROWTH_BYTES: u64 = SYNC_BYTES_MIN / 4;

/// Counts the requests that background work would delay. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Demand(Arc<AtomicU64>);

impl Demand {
    pub(crate) fn note_request(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn requests(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Paces one piece of work.
#[derive(Debug)]
pub(crate) struct Throttle {
    demand: Demand,
    /// The count of requests at the end of the last step.
    requests: u64,
    sync_interval_bytes: u64,
}

impl Throttle {
    pub(crate) fn new(demand: &Demand) -> Self {
        let requests = demand.requests();
        Self { demand: demand.clone(), requests, sync_interval_bytes: SYNC_BYTES_MIN }
    }

    /// A step is done. Returns the pause after it, if a request came since the previous step.
    pub(crate) fn step(&mut self, took: Duration) -> Option<Duration> {
        let requests = self.demand.requests();
        let is_contended = std::mem::replace(&mut self.requests, requests) != requests;
        self.sync_interval_bytes = if is_contended || took > SLOW_STEP {
            (self.sync_interval_bytes / 2).max(SYNC_BYTES_MIN)
        } else {
            (self.sync_interval_bytes + SYNC_GROWTH_BYTES).min(SYNC_BYTES_MAX)
        };
        is_contended.then(|| pause_after(took))
    }

    /// How much to write between two syncs. Rare syncs make a file several times as fast, but a
    /// sync of the log waits for everything that is being flushed. So the interval grows slowly and
    /// shrinks fast, like TCP's window.
    pub(crate) fn sync_interval_bytes(&self) -> u64 {
        self.sync_interval_bytes
    }
}

/// The pause after a step of length `worked`.
pub(crate) fn pause_after(worked: Duration) -> Duration {
    worked.min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::from_millis(1);

    fn at_full_speed(demand: &Demand) -> Throttle {
        let mut throttle = Throttle::new(demand);
        assert!((0..300).all(|_| throttle.step(QUICK).is_none()));
        assert_eq!(throttle.sync_interval_bytes(), SYNC_BYTES_MAX);
        throttle
    }

    #[test]
    fn work_gives_way_only_while_requests_come() {
        let demand = Demand::default();
        demand.note_request();
        let mut throttle = at_full_speed(&demand);
        for _ in 0..10 {
            demand.note_request();
            assert_eq!(throttle.step(QUICK), Some(QUICK));
        }
        assert_eq!(throttle.sync_interval_bytes(), SYNC_BYTES_MIN);
        assert_eq!(throttle.step(QUICK), None);
    }

    #[test]
    fn slow_disk_gets_a_short_queue_and_no_long_pause() {
        let (demand, slow) = (Demand::default(), Duration::from_secs(5));
        let mut throttle = at_full_speed(&demand);
        assert!((0..10).all(|_| throttle.step(slow).is_none()));
        assert_eq!(throttle.sync_interval_bytes(), SYNC_BYTES_MIN);
        demand.note_request();
        assert_eq!(throttle.step(slow), Some(PAUSE_MAX));
    }
}
