//! The reserve of a port, which pays for short bursts of frames when the connection cannot
//! (`flood_control`).
//!
//! A client may cancel thousands of requests at once. If these frames were read slowly, the
//! requests would be answered before their cancellation is read. Some client libraries close a
//! connection after a thousand such responses, together with the calls of other users on it.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::sync::MutexExt;

/// How fast the reserve fills, in the prices of `flood_control`. All paused connections together
/// earn new credit as fast. Both pay for 120,000 pings or 8000 cancelled requests a second, which
/// take about a tenth of a thread's time.
const CREDIT_PER_S: i64 = 1 << 20;

/// How long an empty reserve takes to be full.
const FILL_TIME: Duration = Duration::from_secs(4);

/// How long it takes to earn `credit`.
pub(super) fn earned_in(credit: i64) -> Duration {
    Duration::from_secs_f64(credit as f64 / CREDIT_PER_S as f64)
}

/// The credit that all connections of a port share.
#[derive(Debug)]
pub(super) struct Reserve {
    /// When it will be full again, if nothing more is spent.
    full_at: Mutex<Instant>,
}

impl Reserve {
    /// A full reserve.
    pub(crate) fn new(now: Instant) -> Self {
        Self { full_at: Mutex::new(now) }
    }

    /// Spends `credit`, if there is enough. False if there is not.
    pub(super) fn spend(&self, credit: i64, now: Instant) -> bool {
        let mut full_at = self.full_at.locked();
        let after = (*full_at).max(now) + earned_in(credit);
        let has_it = after <= now + FILL_TIME;
        if has_it {
            *full_at = after;
        }
        has_it
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_paid_and_a_flood_is_not() {
        let start = Instant::now();
        let reserve = Reserve::new(start);
        assert!(reserve.spend(3 * CREDIT_PER_S, start));
        assert!(!reserve.spend(CREDIT_PER_S + 1000, start), "more than is left");
        assert!(reserve.spend(CREDIT_PER_S, start));
        assert!(!reserve.spend(1000, start));
        let later = start + Duration::from_secs(1);
        assert!(reserve.spend(CREDIT_PER_S, later));
        assert!(!reserve.spend(1000, later));
        let much_later = start + Duration::from_mins(1);
        assert!(reserve.spend(4 * CREDIT_PER_S, much_later));
        assert!(!reserve.spend(1000, much_later), "it is never more than full");
    }
}
