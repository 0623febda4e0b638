//! Limits how fast callers can guess a credential.

use std::sync::Mutex;
use std::time::Instant;

use crate::os::sync::MutexExt;

use super::token_bucket::{Rate, TokenBucket};

/// The wrong guesses of all callers together. The burst covers the first contacts of the largest
/// cluster. At the lasting rate, guessing the 32 hidden bits of a directory id takes years.
const WRONG_GUESSES: Rate = Rate { burst: 1000, per_s: 10 };

/// The budget of wrong guesses. Right guesses cost nothing.
#[derive(Debug)]
pub(crate) struct Guesses(Mutex<TokenBucket>);

impl Guesses {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(TokenBucket::new(WRONG_GUESSES, now)))
    }

    /// Checks a guess with `is_right`. While the budget is spent, returns false without a check, so
    /// that the caller learns nothing.
    pub(crate) fn check(&self, now: Instant, is_right: impl FnOnce() -> bool) -> bool {
        let mut budget = self.0.locked();
        if !budget.take(0, now).is_zero() {
            return false;
        }
        let is_right = is_right();
        budget.take(u32::from(!is_right), now);
        is_right
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_wrong_guesses_spend_the_budget_and_time_refills_it() {
        let start = Instant::now();
        let guesses = Guesses::new(start);
        assert!((0..5000).all(|_| guesses.check(start, || true)));
        let mut checked = 0;
        for _ in 0..5000 {
            guesses.check(start, || {
                checked += 1;
                false
            });
        }
        assert_eq!(checked, WRONG_GUESSES.burst + 1);
        assert!(!guesses.check(start, || true), "a right guess must look like a wrong one");
        assert!(guesses.check(start + Duration::from_secs(1), || true));
    }
}
