//! Real time: when ticks are due, whether the driver still runs, and the time of day.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The driver counts as hung when it has not completed an iteration for this long.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(1);

/// Converts real time to ticks.
#[derive(Debug)]
pub(crate) struct Ticker {
    tick: Duration,
    next: Instant,
    /// At most this many ticks are due at once.
    burst_max: u32,
}

impl Ticker {
    /// Ticks every `tick`. After a pause of the process, at most `burst_max` ticks are due at once:
    /// enough for a leader to notice that it has lost its quorum.
    pub(crate) fn new(tick: Duration, burst_max: u32) -> Self {
        Self { tick, next: Instant::now() + tick, burst_max }
    }

    /// How long a tick lasts.
    pub(crate) fn length(&self) -> Duration {
        self.tick
    }

    /// Caps an idle sleep of `ticks` ticks, so that the driver wakes before the watchdog times out.
    pub(crate) fn sleepable(&self, ticks: u32) -> u32 {
        let most = WATCHDOG_TIMEOUT.as_nanos() / 2 / self.tick.as_nanos().max(1);
        ticks.min(u32::try_from(most).unwrap_or(u32::MAX))
    }

    /// When to wake up after sleeping through `ticks` ticks. With zero, when the next tick is due.
    pub(crate) fn after(&self, ticks: u32) -> Instant {
        self.next + self.tick * ticks
    }

    /// Consumes the ticks that are due, at most `ticks` of them, and returns their number.
    pub(crate) fn due_of(&mut self, ticks: u32) -> u32 {
        let now = Instant::now();
        let mut due = 0;
        while self.next <= now && due < ticks {
            self.next += self.tick;
            due += 1;
        }
        due
    }

    /// How many ticks have become due since the last call.
    pub(crate) fn due(&mut self) -> u32 {
        let ticks = self.due_of(self.burst_max);
        let now = Instant::now();
        // If more than `burst_max` ticks were due, drop the rest.
        if self.next <= now {
            self.next = now + self.tick;
        }
        ticks
    }
}

/// Shows other threads whether the driver makes progress.
#[derive(Clone, Debug)]
pub struct Watchdog {
    start: Instant,
    beat_ms: Arc<AtomicU64>,
}

impl Watchdog {
    /// A watchdog for a driver that starts now.
    pub fn new() -> Self {
        Self { start: Instant::now(), beat_ms: Arc::new(AtomicU64::new(0)) }
    }

    /// Records that the driver has completed an iteration.
    pub fn beat(&self) {
        self.beat_ms.store(self.elapsed_ms(), Ordering::Relaxed);
    }

    /// Disables the watchdog until the next call of `beat`, so that tests do not fail on a slow
    /// machine.
    #[cfg(test)]
    pub(super) fn suspend(&self) {
        self.beat_ms.store(u64::MAX, Ordering::Relaxed);
    }

    /// Whether the driver has completed an iteration within the watchdog timeout.
    pub(crate) fn is_fresh(&self) -> bool {
        self.silence() < WATCHDOG_TIMEOUT
    }

    /// The time since the driver last completed an iteration.
    fn silence(&self) -> Duration {
        let beat_ms = self.beat_ms.load(Ordering::Relaxed);
        Duration::from_millis(self.elapsed_ms().saturating_sub(beat_ms))
    }

    fn elapsed_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }
}

impl Default for Watchdog {
    fn default() -> Self {
        Self::new()
    }
}

/// Milliseconds since 1970, by this machine's clock.
pub(crate) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// A seed for the core's random numbers: different at every start and on every member.
pub(crate) fn seed(node_id: u64) -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (since_epoch.as_nanos() as u64) ^ node_id.rotate_left(32) ^ u64::from(std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_counts_as_hung_when_its_watchdog_times_out() {
        let (handle, ends) = crate::node::Handle::for_tests(Arc::default(), vec![]);
        let verdicts = || {
            let status = handle.status();
            [status.alive, status.is_ready(), status.leader_confirmed]
        };
        assert_eq!(verdicts(), [true; 3]);
        ends.watchdog.beat();
        // A slow machine may sleep longer. That is harmless: the watchdog has then timed out too.
        std::thread::sleep(WATCHDOG_TIMEOUT);
        assert_eq!(verdicts(), [false; 3]);
    }

    /// An idle driver must wake up before the watchdog times out. Heartbeats alone do not ensure
    /// that, because their interval may be several seconds.
    #[test]
    fn idle_driver_still_feeds_the_watchdog() {
        let ticker = Ticker::new(Duration::from_millis(5), 1);
        assert_eq!(ticker.sleepable(9), 9);
        assert!(ticker.sleepable(1000) * ticker.length() < WATCHDOG_TIMEOUT);
    }
}
