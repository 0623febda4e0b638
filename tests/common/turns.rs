//! Which tests of this binary use the machine: several at once, or a timing-sensitive one alone.
//!
//! A turn belongs to the thread of a test, and ends with that thread.

use std::cell::RefCell;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

static MACHINE: RwLock<()> = RwLock::new(());

thread_local! {
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

enum Turn {
    Shared(RwLockReadGuard<'static, ()>),
    Exclusive(RwLockWriteGuard<'static, ()>),
}

/// Waits until no other test has the machine to itself.
pub fn share() {
    // A spawned task runs on a worker thread. A turn of that thread would block its own test.
    if tokio::task::try_id().is_some() {
        return;
    }
    let shared = || Turn::Shared(MACHINE.read().unwrap_or_else(PoisonError::into_inner));
    TURN.with_borrow_mut(|turn| {
        turn.get_or_insert_with(shared);
    });
}

/// Waits until all other tests have ended, or wait here too, and keeps new ones from starting.
pub fn take_all() {
    TURN.with_borrow_mut(|turn| {
        if !matches!(turn, Some(Turn::Exclusive(_))) {
            // First, or two tests would wait for each other.
            *turn = None;
            *turn = Some(Turn::Exclusive(MACHINE.write().unwrap_or_else(PoisonError::into_inner)));
        }
    });
}
