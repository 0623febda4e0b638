//! Tracks whether a member is draining: its removal is announced, but has not happened (ADR 51).

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use crate::os::sync::MutexExt;

/// How long a member sends clients elsewhere after its removal is announced. This must end by
/// itself, because the leader may refuse the removal.
const DURATION: Duration = Duration::from_secs(5);

/// Holds the time at which this member last began to send its clients elsewhere. It is unset before
/// the first such drain, so that ordinary calls take no lock.
#[derive(Default)]
pub(super) struct Drain(OnceLock<Mutex<Instant>>);

impl Drain {
    pub(super) fn begin(&self, now: Instant) {
        *self.0.get_or_init(|| Mutex::new(now)).locked() = now;
    }

    pub(super) fn is_active(&self, now: impl FnOnce() -> Instant) -> bool {
        self.0.get().is_some_and(|began| now() < *began.locked() + DURATION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_draining_ends_after_a_fixed_time_whenever_it_is_started() {
        let (drain, start) = (Drain::default(), Instant::now());
        for began in [start, start + 2 * DURATION] {
            assert!(!drain.is_active(|| began));
            drain.begin(began);
            assert!(drain.is_active(|| began + DURATION / 2));
            assert!(!drain.is_active(|| began + DURATION));
        }
    }
}
