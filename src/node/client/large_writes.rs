//! Paces large writes, so that they do not delay small requests.
//!
//! The log is totally ordered. A small write or a linearizable read waits for all entries before
//! it, so 64 clients that write a megabyte each delay it by half a second. Therefore large writes
//! wait outside of the log while the cluster serves small requests. Each needs a permit, its
//! *turn*. A pause follows each turn, so that small requests also find the disks idle.
//!
//! A write that has waited for [`WAIT_MAX`] proceeds without a turn. Without small requests, or
//! with one large write at a time, nothing waits.
//!
//! Each member decides alone. It sees the small writes of all members in the log, but only its own
//! linearizable reads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use crate::node::workers::throttle::{Demand, pause_after};
use crate::os::sync::MutexExt;
use crate::raft::{Entry, Payload};

/// Commands of at least `LARGE_BYTES` are large, and commands of at most `SMALL_BYTES` are small.
/// Sizes in between are not paced and cause no pacing, so that a client whose values vary a little
/// is not slowed down.
const LARGE_BYTES: usize = 128 << 10;
const SMALL_BYTES: usize = 16 << 10;

/// Maximum total bytes of the paced commands in flight. A larger command runs alone.
const TURN_BYTES: u32 = 1 << 20;

/// How long large writes are paced after a small request.
const PACING_PERIOD: Duration = Duration::from_secs(1);

/// The longest that pacing makes a write wait: well below the timeouts of a request and `etcdctl`.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Paces a member's large writes. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct LargeWrites(Arc<Turns>);

#[derive(Debug)]
struct Turns {
    free: Arc<Semaphore>,
    /// When the pause after the latest paced write ends.
    pause_ends: Mutex<Instant>,
    created: Instant,
    /// Until when large writes are paced, in milliseconds since `created`.
    until_ms: AtomicU64,
    demand: Demand,
}

/// The permit for a large write to proceed. Dropping it starts the pause before the next write.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Arc<Turns>,
    _permit: OwnedSemaphorePermit,
    began: Instant,
}

impl Default for LargeWrites {
    fn default() -> Self {
        Self(Arc::new(Turns {
            free: Arc::new(Semaphore::new(TURN_BYTES as usize)),
            pause_ends: Mutex::new(Instant::now()),
            created: Instant::now(),
            until_ms: AtomicU64::new(0),
            demand: Demand::default(),
        }))
    }
}

impl LargeWrites {
    /// Records a small request. Large writes are then slowed down for [`PACING_PERIOD`], so that
    /// they do not delay further small requests.
    pub(super) fn note_small_request(&self) {
        let until = self.0.created.elapsed() + PACING_PERIOD;
        self.0.until_ms.store(until.as_millis() as u64, Ordering::Relaxed);
        self.0.demand.note_request();
    }

    /// The record of recent small requests, which also throttles background work.
    pub(crate) fn demand(&self) -> &Demand {
        &self.0.demand
    }

    /// Notes the size of committed entries, and the small writes among them.
    pub(crate) fn note_committed<'a>(&self, entries: impl Iterator<Item = &'a Entry>) {
        let (mut bytes, mut has_small) = (0, false);
        for entry in entries {
            if let Payload::Command(proposal) = &entry.payload {
                bytes += proposal.data.len() as u64;
                has_small |= proposal.data.len() <= SMALL_BYTES;
            }
        }
        self.0.demand.note_committed(bytes);
        if has_small {
            self.note_small_request();
        }
    }

    /// Whether a command of `bytes` must be paced now.
    pub(super) fn needs_turn(&self, bytes: usize) -> bool {
        let now_ms = || self.0.created.elapsed().as_millis() as u64;
        bytes >= LARGE_BYTES && now_ms() < self.0.until_ms.load(Ordering::Relaxed)
    }

    /// Waits until a large command of `bytes` may proceed, in order of arrival. Returns its permit,
    /// or `None` after a timeout.
    pub(crate) async fn turn(&self, bytes: usize) -> Option<Turn> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(TURN_BYTES);
        let free = || Arc::clone(&self.0.free);
        let permit = if let Ok(permit) = free().try_acquire_many_owned(permits) {
            permit
        } else {
            let permit = timeout(WAIT_MAX, free().acquire_many_owned(permits)).await.ok()?.ok()?;
            let pause_ends = *self.0.pause_ends();
            sleep_until(pause_ends).await;
            permit
        };
        Some(Turn { turns: Arc::clone(&self.0), _permit: permit, began: Instant::now() })
    }
}

impl Turns {
    fn pause_ends(&self) -> MutexGuard<'_, Instant> {
        self.pause_ends.locked()
    }
}

impl Drop for Turn {
    /// Starts the pause that follows a large write. The permit is released only afterwards, so the
    /// next large write cannot miss the pause.
    fn drop(&mut self) {
        *self.turns.pause_ends() = Instant::now() + pause_after(self.began.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::{advance, sleep};

    use super::*;
    use crate::node::workers::throttle::Throttle;
    use crate::raft::{EntryId, NodeId, Proposal, RequestId};

    const MEGABYTE: usize = 1 << 20;

    fn command(bytes: usize) -> Entry {
        let id = RequestId { origin: NodeId::new(2).expect("an id"), sequence: 1 };
        let payload = Payload::Command(Proposal { id, data: vec![0; bytes].into() });
        Entry { id: EntryId::default(), payload }
    }

    /// Submits `count` writes at once, each of which lasts `took`. Returns their start times in
    /// milliseconds.
    async fn begins_ms(count: usize, bytes: usize, took: Duration) -> Vec<u128> {
        let (writes, start) = (LargeWrites::default(), Instant::now());
        let mut tasks = JoinSet::new();
        for _ in 0..count {
            let writes = writes.clone();
            tasks.spawn(async move {
                let _turn = writes.turn(bytes).await;
                let began = start.elapsed();
                sleep(took).await;
                began.as_millis()
            });
        }
        tasks.join_all().await
    }

    #[tokio::test(start_paused = true)]
    async fn large_writes_are_paced_only_after_a_recent_small_request() {
        let writes = LargeWrites::default();
        writes.note_committed([command(MEGABYTE), command(SMALL_BYTES + 1)].iter());
        assert!(!writes.needs_turn(MEGABYTE));
        writes.note_committed([command(MEGABYTE), command(100)].iter());
        assert!(writes.needs_turn(LARGE_BYTES) && !writes.needs_turn(LARGE_BYTES - 1));
        advance(PACING_PERIOD).await;
        assert!(!writes.needs_turn(MEGABYTE));
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_runs_unthrottled_when_clients_commit_many_bytes() {
        let pauses_after = |sizes: &[usize]| {
            let writes = LargeWrites::default();
            let mut throttle = Throttle::new(writes.demand());
            let entries: Vec<_> = sizes.iter().copied().map(command).collect();
            writes.note_committed(entries.iter());
            throttle.step(MEGABYTE, Duration::from_millis(1)).is_some()
        };
        assert!(pauses_after(&[100, LARGE_BYTES]));
        assert!(!pauses_after(&[100, LARGE_BYTES, LARGE_BYTES]));
    }

    #[tokio::test(start_paused = true)]
    async fn large_write_pacing_inserts_a_pause_between_concurrent_writes() {
        let took = Duration::from_millis(10);
        assert_eq!(begins_ms(3, 2 * MEGABYTE, took).await, [0, 20, 40]);
        assert_eq!(begins_ms(5, MEGABYTE / 2, took).await, [0, 0, 20, 20, 40]);
    }

    #[tokio::test(start_paused = true)]
    async fn delay_of_large_writes_is_bounded_on_a_slow_network() {
        let begins_ms = begins_ms(6, MEGABYTE, Duration::from_millis(580)).await;
        assert_eq!(begins_ms, [0, 600, 1200, 1800, 2000, 2000]);
    }

    #[tokio::test(start_paused = true)]
    async fn sequential_large_writes_are_not_delayed() {
        let writes = LargeWrites::default();
        for _ in 0..3 {
            let arrived = Instant::now();
            let _turn = writes.turn(MEGABYTE).await.expect("no other write is in flight");
            assert_eq!(arrived.elapsed(), Duration::ZERO);
            sleep(Duration::from_millis(10)).await;
        }
    }
}
