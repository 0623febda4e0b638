//! Limits the bytes of writes in progress for this member's clients.
//!
//! Beyond [`ADMITTED_BYTES_MAX`], writes wait in order of arrival, instead of failing with "too
//! many requests". So clients with large writes are slowed down to the speed of the cluster. The
//! waiting writes are limited too, since their requests are in memory.
//!
//! A large write may also be paced before it is admitted ([`LargeWrites`]).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::node::error::RequestError;
use crate::telemetry::stages::{self, Stage};

use super::large_writes::{LargeWrites, Turn};

/// Maximum total bytes of admitted commands. It is below the limits of the log writer, the engine
/// and the send queue to the leader.
pub(crate) const ADMITTED_BYTES_MAX: usize = 64 << 20;

/// The total size of queued writes may be this many times the limit on writes in flight. Further
/// writes are refused.
const WAITING_FACTOR: usize = 4;

/// Admits commands of this member's clients.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    bytes_max: usize,
    room: Arc<Semaphore>,
    waiting_room: Arc<Semaphore>,
    large_writes: LargeWrites,
    /// The timeout of a request that had to wait, counted from its arrival.
    timeout: Duration,
}

/// An admitted command. Dropping this frees its share of the budget.
#[derive(Debug)]
pub(crate) struct Admitted {
    _permit: OwnedSemaphorePermit,
    _turn: Option<Turn>,
    /// When the request expires, if it had to wait.
    pub(crate) deadline: Option<Instant>,
}

impl Admission {
    /// Creates the admission control. A request that has to wait fails if it has no reply within
    /// `timeout` of its arrival.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self::of_bytes(ADMITTED_BYTES_MAX, timeout)
    }

    /// Like [`new`](Self::new) with a lower limit, for a member with little memory.
    pub(super) fn of_bytes(bytes_max: usize, timeout: Duration) -> Self {
        Self {
            bytes_max,
            room: Arc::new(Semaphore::new(bytes_max)),
            waiting_room: Arc::new(Semaphore::new(WAITING_FACTOR * bytes_max)),
            large_writes: LargeWrites::default(),
            timeout,
        }
    }

    /// The pacing of large writes.
    pub(crate) fn large_writes(&self) -> &LargeWrites {
        &self.large_writes
    }

    /// Admits a command of `bytes`, waiting for capacity if necessary.
    ///
    /// # Errors
    ///
    /// [`RequestError::TooManyRequests`] if the queue is full, or the wait times out.
    pub(crate) async fn admit(&self, bytes: usize) -> Result<Admitted, RequestError> {
        let permits = u32::try_from(bytes.min(self.bytes_max)).unwrap_or(u32::MAX);
        // Skip the pacing if the waiting queue is full, so that pacing never makes a write fail.
        let needs_turn = self.large_writes.needs_turn(bytes)
            && self.waiting_room.available_permits() >= permits as usize;
        if !needs_turn && let Ok(permit) = Arc::clone(&self.room).try_acquire_many_owned(permits) {
            return Ok(Admitted { _permit: permit, _turn: None, deadline: None });
        }
        let deadline = Instant::now() + self.timeout;
        let Ok(_place) = self.waiting_room.try_acquire_many(permits) else {
            return Err(RequestError::TooManyRequests);
        };
        stages::enter(Stage::Admission);
        let turn = if needs_turn { Box::pin(self.large_writes.turn(bytes)).await } else { None };
        let room = Arc::clone(&self.room).acquire_many_owned(permits);
        match tokio::time::timeout_at(deadline, room).await {
            Ok(Ok(permit)) => {
                Ok(Admitted { _permit: permit, _turn: turn, deadline: Some(deadline) })
            }
            Ok(Err(_)) => Err(RequestError::Stopped),
            Err(_) => Err(RequestError::TooManyRequests),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::task::JoinSet;

    use super::*;

    const LARGE: usize = ADMITTED_BYTES_MAX / 2;

    fn gate() -> Admission {
        Admission::new(Duration::from_secs(7))
    }

    #[tokio::test]
    async fn writes_wait_in_arrival_order_when_too_many_bytes_are_in_flight() {
        let gate = gate();
        let first = gate.admit(LARGE).await.expect("there is room");
        let second = gate.admit(LARGE).await.expect("there is room");
        assert!(first.deadline.is_none(), "a write within the budget does not wait");
        let third = tokio::spawn({
            let gate = gate.clone();
            async move { gate.admit(LARGE).await }
        });
        tokio::task::yield_now().await;
        let small = tokio::spawn(async move { gate.admit(1).await });
        drop(second);
        let third = third.await.expect("no panic").expect("there is room");
        assert!(third.deadline.is_some());
        drop(first);
        small.await.expect("no panic").expect("there is room");
    }

    #[tokio::test]
    async fn write_has_no_effect_when_it_times_out_in_the_admission_queue() {
        let gate = Admission::new(Duration::from_millis(10));
        let _first = gate.admit(ADMITTED_BYTES_MAX).await;
        let why = gate.admit(1).await.expect_err("there is no room");
        assert_eq!(why, RequestError::TooManyRequests);
        assert!(why.is_definite());
    }

    #[tokio::test(start_paused = true)]
    async fn small_write_overtakes_waiting_large_writes() {
        let gate = gate();
        gate.large_writes().note_small_request();
        let first = gate.admit(1 << 20).await.expect("the first write is admitted");
        let mut second = pin!(gate.admit(1 << 20));
        assert!(second.as_mut().now_or_never().is_none(), "the second write waits for the first");
        gate.admit(1).now_or_never().expect("a small write does not wait").expect("there is room");
        drop(first);
        second.await.expect("the second write is admitted after the first");
    }

    #[tokio::test(start_paused = true)]
    async fn pacing_of_large_writes_does_not_make_them_fail() {
        let gate = gate();
        gate.large_writes().note_small_request();
        let mut writers = JoinSet::new();
        for _ in 0..(WAITING_FACTOR + 1) * ADMITTED_BYTES_MAX / LARGE {
            let gate = gate.clone();
            writers.spawn(async move {
                let _admitted = gate.admit(LARGE).await.expect("pacing rejects no write");
                tokio::time::sleep(Duration::from_secs(1)).await;
            });
        }
        writers.join_all().await;
    }

    #[tokio::test]
    async fn admission_queue_is_bounded() {
        let gate = gate();
        let _first = gate.admit(ADMITTED_BYTES_MAX).await;
        let waiting: Vec<_> = (0..=WAITING_FACTOR * ADMITTED_BYTES_MAX / LARGE)
            .map(|_| {
                let gate = gate.clone();
                tokio::spawn(async move { gate.admit(LARGE).await.map(drop) })
            })
            .collect();
        tokio::task::yield_now().await;
        assert!(waiting.last().is_some_and(tokio::task::JoinHandle::is_finished));
    }
}
