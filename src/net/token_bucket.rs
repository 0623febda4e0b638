//! A token bucket that uses the generic cell rate algorithm. Its only state is the time at which it
//! will be full again.

use std::time::{Duration, Instant};

/// The longest wait that `take` returns. Without this cap, callers that do not wait could overdraw
/// the bucket without bound.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    pub(crate) burst: u32,
    pub(crate) per_s: u32,
}

#[derive(Debug)]
pub(crate) struct TokenBucket {
    rate: Rate,
    full_at: Instant,
}

impl TokenBucket {
    pub(crate) fn new(rate: Rate, now: Instant) -> Self {
        Self { rate, full_at: now }
    }

    /// Takes `tokens`, overdrawing the bucket if necessary. Returns the wait until it has refilled
    /// by the overdrawn amount.
    pub(crate) fn take(&mut self, tokens: u32, now: Instant) -> Duration {
        let time = |tokens| Duration::from_secs(1) * tokens / self.rate.per_s;
        let empty = now + time(self.rate.burst);
        self.full_at = (self.full_at.max(now) + time(tokens)).min(empty + WAIT_MAX);
        self.full_at.saturating_duration_since(empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_bucket_imposes_a_wait_only_after_its_burst_capacity_is_used_up() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(Rate { burst: 10, per_s: 100 }, start);
        assert_eq!(bucket.take(10, start), Duration::ZERO);
        assert_eq!(bucket.take(1, start), Duration::from_millis(10));
        assert_eq!(bucket.take(1, start), Duration::from_millis(20));
        assert_eq!(bucket.take(u32::MAX, start), WAIT_MAX);
        let later = start + Duration::from_mins(1);
        assert_eq!(bucket.take(10, later), Duration::ZERO);
        assert_eq!(bucket.take(1, later), Duration::from_millis(10), "the bucket holds one burst");
    }
}
