//! Throttles background work, so that CPU and disk remain available for requests. On a machine with
//! two cores, a snapshot at full speed triples the 99th percentile of the write latency.
//!
//! A low thread priority does not help: it has no effect between containers, and the thread could
//! be preempted while it holds a lock that requests need (priority inversion).

use std::thread;
use std::time::{Duration, Instant};

/// The longest pause: a step may have waited for a slow disk.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Paces one piece of work.
#[derive(Debug)]
pub struct Throttle {
    /// The end of the last pause.
    began: Instant,
}

impl Throttle {
    /// Begins the work.
    pub fn begin() -> Self {
        Self { began: Instant::now() }
    }

    /// A step is done: pauses for as long as it took.
    pub fn rest(&mut self) {
        thread::sleep(pause_after(self.began.elapsed()));
        self.began = Instant::now();
    }
}

/// The pause after a step of length `worked`.
pub(crate) fn pause_after(worked: Duration) -> Duration {
    worked.min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttle_does_not_pause_for_a_slow_disk() {
        assert_eq!(pause_after(Duration::from_millis(1)), Duration::from_millis(1));
        assert_eq!(pause_after(Duration::from_secs(5)), PAUSE_MAX);
    }
}
