//! Timers that wake a thread as rarely as possible. Wake-ups are most of a quiet member's CPU time.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use kernel::KernelTimer;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The next multiple of `period` on the clock of this process. Periodic tasks that wait for such a
/// time share one wake-up.
pub(crate) fn next_multiple(period: Duration) -> Instant {
    next_multiple_since(*EPOCH, period)
}

/// The next multiple of `period` after `epoch`.
pub(crate) fn next_multiple_since(epoch: Instant, period: Duration) -> Instant {
    let now = Instant::now();
    let past_ns = (now - epoch).as_nanos() % period.as_nanos().max(1);
    now + period - Duration::from_nanos(past_ns as u64)
}

/// Sleeps until the [`next_multiple`] of `period`.
pub(crate) async fn sleep_aligned(period: Duration) {
    sleep_until(next_multiple(period)).await;
}

/// A timer for a deadline that changes often. It uses a kernel timer where available. tokio's timer
/// wheel would wake the thread an extra time, at the multiple of 64 ms before each deadline, which
/// nearly doubles the wake-ups for heartbeats.
#[derive(Debug)]
pub(crate) struct DeadlineTimer {
    deadline: Instant,
    kernel: Option<KernelTimer>,
}

impl DeadlineTimer {
    pub(crate) fn new(deadline: Instant) -> Self {
        let mut timer = Self { deadline, kernel: KernelTimer::new().ok() };
        timer.set(deadline);
        timer
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(crate) fn set(&mut self, deadline: Instant) {
        self.deadline = deadline;
        self.kernel.take_if(|kernel| kernel.set(deadline - Instant::now()).is_err());
    }

    /// Waits for the deadline. Cancel safe.
    pub(crate) async fn expired(&self) {
        match &self.kernel {
            Some(kernel) if kernel.expired(self.deadline).await.is_ok() => {}
            Some(_) | None => sleep_until(self.deadline).await,
        }
    }
}

#[cfg(target_os = "linux")]
mod kernel {
    use std::io;
    use std::os::fd::OwnedFd;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    use super::{Duration, Instant};

    #[derive(Debug)]
    pub(super) struct KernelTimer(AsyncFd<OwnedFd>);

    impl KernelTimer {
        pub(super) fn new() -> io::Result<Self> {
            let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
            #[allow(deprecated, reason = "sound for an owned descriptor; its successor is unsafe")]
            AsyncFd::with_interest(timer, Interest::READABLE).map(Self)
        }

        pub(super) fn set(&self, wait: Duration) -> io::Result<()> {
            // A wait of zero would disarm the timer.
            let wait = wait.max(Duration::from_nanos(1));
            let it_value = wait.try_into().map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
            Ok(())
        }

        /// Waits until `deadline`. The descriptor need not be read, because each expiry triggers a
        /// new readiness event. Events left over from an earlier deadline are skipped by checking
        /// the clock.
        pub(super) async fn expired(&self, deadline: Instant) -> io::Result<()> {
            loop {
                let mut edge = self.0.readable().await?;
                if Instant::now() >= deadline {
                    return Ok(());
                }
                edge.clear_ready();
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod kernel {
    use std::io;

    use super::{Duration, Instant};

    #[derive(Debug)]
    pub(super) enum KernelTimer {}

    impl KernelTimer {
        pub(super) fn new() -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(super) fn set(&self, _wait: Duration) -> io::Result<()> {
            match *self {}
        }

        pub(super) async fn expired(&self, _deadline: Instant) -> io::Result<()> {
            match *self {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tasks_with_the_same_period_wake_together() {
        let period = Duration::from_secs(1);
        LazyLock::force(&EPOCH);
        advance(Duration::from_hours(1)).await;
        sleep_aligned(period).await;
        let first = next_multiple(period);
        advance(period / 3).await;
        assert_eq!(next_multiple(period), first);
        sleep_aligned(period).await;
        assert_eq!(next_multiple(period), first + period);
    }

    #[tokio::test]
    async fn rescheduled_timer_fires_at_its_new_deadline() {
        for uses_kernel in [true, false] {
            let mut timer = DeadlineTimer::new(Instant::now() + Duration::from_hours(1));
            timer.kernel.take_if(|_| !uses_kernel);
            for wait_ms in [20, 0, 20, 1] {
                timer.set(Instant::now() + Duration::from_millis(wait_ms));
                timeout(Duration::from_mins(1), timer.expired()).await.expect("the timer fires");
                assert!(Instant::now() >= timer.deadline(), "early after {wait_ms} ms");
            }
        }
    }
}
