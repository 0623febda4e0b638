//! Lets a task wait for the store without blocking its thread (ADR 57).
//!
//! One command can hold the store's lock for seconds, and a blocked thread of the clients' runtime
//! answers no probe. So the applier's thread closes this gate before it takes the lock, and a task
//! takes the lock only inside the open gate. There the task can be blocked only by short writes: a
//! few small commands that the driver applies, or one step of compaction.

use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::os::sync::{MutexExt, RwLockExt};

/// A gate that is closed while a possibly long write holds the store's lock. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct StoreGate(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Write-locked while the gate is closed. An async lock could deadlock here: it may be granted
    /// to a task that is never polled again because its client has stopped reading. The applier
    /// would then wait for ever.
    lock: RwLock<()>,
    opened: Notify,
    closed_at: Mutex<Option<Instant>>,
}

/// Keeps the gate closed until it is dropped.
pub(crate) struct Closed<'a> {
    gate: &'a Shared,
    guard: Option<RwLockWriteGuard<'a, ()>>,
}

impl StoreGate {
    /// Closes the gate, so that no further task locks the store. Blocks until the tasks that have
    /// passed the gate are done.
    pub(crate) fn close(&self) -> Closed<'_> {
        let guard = Some(self.0.lock.write_locked());
        *self.0.closed_at.locked() = Some(Instant::now());
        Closed { gate: &self.0, guard }
    }

    /// How long the current write has kept readers out of the store. Zero while the gate is open.
    pub(crate) fn closed_for(&self) -> Duration {
        self.0.closed_at.locked().map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Waits until no long write holds the store's lock, and then runs `work`. No long write can
    /// start during `work`. This future is safe to cancel.
    pub(crate) async fn when_open<R>(&self, work: impl FnOnce() -> R) -> R {
        loop {
            if let Some(_inside) = self.enter() {
                return run_inside(work);
            }
            // Boxed, so that the future of every request stays small.
            Box::pin(self.opening()).await;
        }
    }

    /// Runs `work` while long writes are kept out of the store. Returns `None` if such a write is
    /// in progress.
    pub(crate) fn if_open<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        self.enter().map(|_inside| run_inside(work))
    }

    async fn opening(&self) {
        let opened = self.0.opened.notified();
        if self.enter().is_none() {
            opened.await;
        }
    }

    fn enter(&self) -> Option<RwLockReadGuard<'_, ()>> {
        match self.0.lock.try_read() {
            Ok(inside) => Some(inside),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        *self.gate.closed_at.locked() = None;
        self.guard = None;
        self.gate.opened.notify_waiters();
    }
}

#[cfg(testpoints)]
thread_local! {
    static IS_INSIDE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

fn run_inside<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(testpoints)]
    let was_inside = IS_INSIDE.replace(true);
    let result = work();
    #[cfg(testpoints)]
    IS_INSIDE.set(was_inside);
    result
}

/// In test builds, panics if the clients' runtime locks the store outside the gate. Tests then
/// detect that mistake even without a long write.
pub(super) fn assert_may_lock() {
    #[cfg(testpoints)]
    assert!(
        IS_INSIDE.get() || std::thread::current().name() != Some("clients"),
        "the clients' runtime locks the store only inside its gate"
    );
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn task_waits_for_the_store_only_while_a_long_write_is_in_progress() {
        let gate = StoreGate::default();
        assert_eq!(gate.when_open(|| 1).now_or_never(), Some(1));
        let closed = gate.close();
        let mut waiting = pin!(gate.when_open(|| 2));
        assert_eq!((waiting.as_mut().now_or_never(), gate.if_open(|| 3)), (None, None));
        drop(closed);
        // A task that was woken but has not run yet must not block the next writer.
        drop(gate.close());
        assert_eq!((waiting.now_or_never(), gate.if_open(|| 3)), (Some(2), Some(3)));
    }

    #[test]
    #[cfg(testpoints)]
    fn client_thread_panics_when_it_locks_the_store_without_checking_for_long_writes() {
        let passes = |work: fn()| {
            let thread = std::thread::Builder::new().name("clients".to_owned()).spawn(work);
            thread.expect("a thread").join().is_ok()
        };
        assert!(!passes(assert_may_lock));
        assert!(passes(|| StoreGate::default().if_open(assert_may_lock).expect("it is open")));
    }
}
