//! Throttles background work while clients send requests. On a machine with two cores, a snapshot
//! at full speed triples the 99th percentile of the write latency. Without requests, nothing
//! pauses.
//!
//! Throttling stops while writes are too fast for the work. The work pins one revision of the
//! store, so compaction cannot free overwritten values until it ends. If a snapshot is aborted for
//! pinning too much history, the next one is *urgent*: it runs at full speed, and the applier is
//! throttled.
//!
//! A low thread priority does not help: it has no effect between containers, and the thread could
//! be preempted while it holds a lock that requests need (priority inversion).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::os::sync::MutexExt;

/// The bytes that throttled background work processes between two pauses.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// The longest pause of throttled background work. A pause normally lasts as long as the preceding
/// step, which could be very long on a slow disk.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Background work stays throttled for this much working time after the last client request. A
/// short gap between requests does not mean that clients are idle: they may be waiting for
/// responses.
const LINGER: Duration = Duration::from_millis(100);

/// If one step of background work takes longer than this, its file is synced more often. Such a
/// delay means that writes are queueing at the disk, which would slow the Raft log too.
const SLOW_STEP: Duration = Duration::from_millis(40);

/// The bounds of [`Throttle::sync_interval_bytes`], and the amount by which it grows at a time.
const SYNC_BYTES_MIN: u64 = STEP_BYTES as u64;
pub(crate) const SYNC_BYTES_MAX: u64 = 16 << 20;
const SYNC_GROWTH_BYTES: u64 = SYNC_BYTES_MIN / 4;

/// Background work is throttled only while it has processed this many times as many bytes as
/// clients have written since it began. On a fast enough disk, the old key versions that the work
/// keeps in memory then stay within a quarter of the data size.
const LEAD_FACTOR: u64 = 4;

/// Counts client requests and committed bytes, to throttle background work. Clones share the
/// counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Demand(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// Counts the client requests that background work would delay.
    requests: AtomicU64,
    committed_bytes: AtomicU64,
    /// How much the store may grow before the applier must wait for the snapshot to progress.
    /// `None` unless an urgent snapshot, which takes priority over writes, is being written.
    credit_bytes: Mutex<Option<u64>>,
    credited: Condvar,
}

impl Demand {
    pub(crate) fn note_request(&self) {
        self.0.requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn note_committed(&self, bytes: u64) {
        self.0.committed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that the store has grown by `bytes`. During an urgent snapshot, blocks until the
    /// snapshot has made enough progress to allow that growth.
    pub(crate) fn wait_for_lead(&self, bytes: u64) {
        let lacks = |credit: &mut Option<u64>| credit.is_some_and(|credit| credit < bytes);
        let credit = self.0.credited.wait_while(self.0.credit_bytes.locked(), lacks);
        if let Some(credit) = &mut *credit.unwrap_or_else(PoisonError::into_inner) {
            *credit -= bytes;
        }
    }

    fn set_credit(&self, change: impl FnOnce(Option<u64>) -> Option<u64>) {
        let mut credit = self.0.credit_bytes.locked();
        *credit = change(*credit);
        self.0.credited.notify_all();
    }

    fn requests(&self) -> u64 {
        self.0.requests.load(Ordering::Relaxed)
    }

    fn committed_bytes(&self) -> u64 {
        self.0.committed_bytes.load(Ordering::Relaxed)
    }
}

/// Paces one piece of work.
#[derive(Debug)]
pub(crate) struct Throttle {
    demand: Demand,
    /// The count of client requests when the last step of the background work ended.
    requests: u64,
    /// What is left of [`LINGER`].
    linger: Duration,
    /// The count of committed bytes when the work began.
    committed_before_bytes: u64,
    moved_bytes: u64,
    sync_interval_bytes: u64,
}

impl Throttle {
    pub(crate) fn new(demand: &Demand) -> Self {
        Self {
            demand: demand.clone(),
            requests: demand.requests(),
            linger: Duration::ZERO,
            committed_before_bytes: demand.committed_bytes(),
            moved_bytes: 0,
            sync_interval_bytes: SYNC_BYTES_MIN,
        }
    }

    /// Records a step of background work that processed `bytes`. Returns how long the work must
    /// pause, or `None` if it is not throttled.
    pub(crate) fn step(&mut self, bytes: usize, took: Duration) -> Option<Duration> {
        self.moved_bytes += bytes as u64;
        let requests = self.demand.requests();
        let has_request = std::mem::replace(&mut self.requests, requests) != requests;
        self.linger = if has_request { LINGER } else { self.linger.saturating_sub(took) };
        let is_throttled = !self.linger.is_zero() && self.leads_writers();
        self.sync_interval_bytes = if is_throttled || took > SLOW_STEP {
            (self.sync_interval_bytes / 2).max(SYNC_BYTES_MIN)
        } else {
            (self.sync_interval_bytes + SYNC_GROWTH_BYTES).min(SYNC_BYTES_MAX)
        };
        is_throttled.then(|| pause_after(took))
    }

    fn leads_writers(&self) -> bool {
        let committed_bytes = self.demand.committed_bytes() - self.committed_before_bytes;
        self.moved_bytes / LEAD_FACTOR >= committed_bytes
    }

    /// The bytes to write between two syncs. Rare syncs make writing a file several times faster,
    /// but a large flush delays the syncs of the Raft log. So the interval grows slowly and shrinks
    /// fast, like TCP's window.
    pub(crate) fn sync_interval_bytes(&self) -> u64 {
        self.sync_interval_bytes
    }
}

/// While this guard exists, the applier is throttled to the progress of a snapshot. At most one
/// exists at a time.
#[derive(Debug)]
pub(crate) struct Urgency(Demand);

impl Urgency {
    pub(crate) fn new(demand: &Demand) -> Self {
        demand.set_credit(|_| Some(0));
        Self(demand.clone())
    }

    /// Records that the snapshot has written `bytes`. In return, the applier may grow the store by
    /// `bytes / LEAD_FACTOR`.
    pub(crate) fn step(&self, bytes: usize) {
        self.0.set_credit(|credit| credit.map(|credit| credit + bytes as u64 / LEAD_FACTOR));
    }
}

impl Drop for Urgency {
    fn drop(&mut self) {
        self.0.set_credit(|_| None);
    }
}

/// How long throttled work pauses after it has run for the duration `worked`.
pub(crate) fn pause_after(worked: Duration) -> Duration {
    worked.min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::from_millis(1);

    fn at_full_speed(demand: &Demand) -> Throttle {
        let mut throttle = Throttle::new(demand);
        assert!((0..300).all(|_| throttle.step(STEP_BYTES, QUICK).is_none()));
        assert_eq!(throttle.sync_interval_bytes(), SYNC_BYTES_MAX);
        throttle
    }

    #[test]
    fn background_work_is_throttled_only_while_requests_arrive() {
        let demand = Demand::default();
        demand.note_request();
        let mut throttle = at_full_speed(&demand);
        for _ in 0..10 {
            demand.note_request();
            assert_eq!(throttle.step(STEP_BYTES, QUICK), Some(QUICK));
        }
        assert_eq!(throttle.sync_interval_bytes(), SYNC_BYTES_MIN);
        assert!((0..99).all(|_| throttle.step(STEP_BYTES, QUICK) == Some(QUICK)));
        assert_eq!(throttle.step(STEP_BYTES, QUICK), None);
    }

    #[test]
    fn background_work_is_throttled_only_while_it_outpaces_client_writes() {
        let (demand, share_bytes) = (Demand::default(), STEP_BYTES as u64 / LEAD_FACTOR);
        demand.note_committed(1 << 30);
        let mut throttle = Throttle::new(&demand);
        let mut step_beside = |committed_bytes| {
            demand.note_request();
            demand.note_committed(committed_bytes);
            (throttle.step(STEP_BYTES, QUICK), throttle.sync_interval_bytes())
        };
        let throttled = (Some(QUICK), SYNC_BYTES_MIN);
        assert!((0..10).all(|_| step_beside(share_bytes) == throttled));
        assert_eq!(step_beside(3 * share_bytes), (None, SYNC_BYTES_MIN + SYNC_GROWTH_BYTES));
        assert_eq!(step_beside(0), (None, SYNC_BYTES_MIN + 2 * SYNC_GROWTH_BYTES));
        assert_eq!(step_beside(0), throttled);
    }

    #[test]
    fn applier_blocks_when_writes_outpace_an_urgent_snapshot() {
        let demand = Demand::default();
        demand.wait_for_lead(u64::MAX);
        let urgency = Urgency::new(&demand);
        urgency.step(400);
        let (tell, applied) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for bytes in [100, 100, u64::MAX] {
                demand.wait_for_lead(bytes);
                tell.send(bytes).expect("the test waits");
            }
        });
        let goes_on = || applied.recv_timeout(Duration::from_mins(1)).is_ok();
        let waits = || applied.recv_timeout(Duration::from_millis(20)).is_err();
        assert!(goes_on() && waits());
        urgency.step(400);
        assert!(goes_on() && waits());
        drop(urgency);
        assert!(goes_on());
    }

    #[test]
    fn background_work_syncs_more_often_on_a_slow_disk() {
        let (demand, slow) = (Demand::default(), Duration::from_secs(5));
        let mut throttle = at_full_speed(&demand);
        assert!((0..10).all(|_| throttle.step(STEP_BYTES, slow).is_none()));
        assert_eq!(throttle.sync_interval_bytes(), SYNC_BYTES_MIN);
        demand.note_request();
        assert_eq!(throttle.step(STEP_BYTES, slow), Some(PAUSE_MAX));
    }
}
