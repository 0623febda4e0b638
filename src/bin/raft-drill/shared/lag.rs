//! Measures the scheduling lag of this process.
//!
//! A busy or briefly frozen machine delays this tool as much as the cluster that it measures. The
//! tool's own delay shows that an interruption was no fault of the cluster.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The sampling interval.
const INTERVAL: Duration = Duration::from_millis(5);
/// Lags up to this length are not recorded, because they are within the precision of timers.
const LAG_MIN: Duration = Duration::from_millis(3);

/// Each late wake-up of this process: its time, and the delay.
type Late = Vec<(Instant, Duration)>;

/// Wakes up every few milliseconds and notes when that was late.
pub struct LagMeter {
    late: Arc<Mutex<Late>>,
    task: JoinHandle<()>,
}

impl LagMeter {
    /// Starts measuring on the current runtime.
    pub fn start() -> Self {
        let late = Arc::new(Mutex::new(Late::new()));
        let task = tokio::spawn(watch(late.clone()));
        Self { late, task }
    }

    /// The worst lag that overlaps `window`.
    pub fn worst(&self, window: &Range<Instant>) -> Duration {
        worst(&self.late.lock().expect("the lock is not poisoned"), window)
    }
}

impl Drop for LagMeter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn watch(late: Arc<Mutex<Late>>) {
    loop {
        let due = Instant::now() + INTERVAL;
        tokio::time::sleep_until(due.into()).await;
        let now = Instant::now();
        let by = now - due;
        if by > LAG_MIN {
            late.lock().expect("the lock is not poisoned").push((now, by));
        }
    }
}

fn worst(late: &[(Instant, Duration)], window: &Range<Instant>) -> Duration {
    let touching =
        late.iter().filter(|(woke, by)| *woke > window.start && *woke < window.end + *by);
    touching.map(|(_, by)| *by).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_meter_ignores_scheduling_delays_outside_the_queried_time_range() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let late = [(at(100), Duration::from_millis(50)), (at(300), Duration::from_millis(20))];
        let worst_ms = |from, to| worst(&late, &(at(from)..at(to))).as_millis();
        assert_eq!(worst_ms(0, 400), 50);
        assert_eq!(worst_ms(90, 200), 50, "the window overlaps the end of the lag");
        assert_eq!(worst_ms(0, 60), 50, "the window overlaps the start of the lag");
        assert_eq!(worst_ms(100, 280), 0, "the window lies between the two lags");
        assert_eq!(worst_ms(120, 400), 20);
    }

    #[tokio::test]
    async fn lag_meter_records_a_delay_when_the_async_runtime_is_blocked() {
        let meter = LagMeter::start();
        let start = Instant::now();
        tokio::task::yield_now().await;
        std::thread::sleep(Duration::from_millis(60));
        while meter.worst(&(start..Instant::now())) < Duration::from_millis(40) {
            assert!(start.elapsed() < Duration::from_secs(30), "the lag was not recorded");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
