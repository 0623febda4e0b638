//! Exponential backoff with jitter, so that members which fail together do not retry together.

use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    pub(crate) fn reset(&mut self) {
        self.next = self.min;
    }

    /// Returns the next delay: the current step with a jitter of 50%. Each call doubles the step,
    /// up to the maximum.
    pub(crate) fn wait(&mut self) -> Duration {
        let step = self.next;
        self.next = (step * 2).min(self.max);
        step.mul_f64(rand::random_range(0.5..1.5))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_delay_doubles_on_each_retry_up_to_its_maximum() {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
        for _ in 0..2 {
            for step in [10, 20, 40, 80, 160, 320, 500, 500].map(Duration::from_millis) {
                let wait = backoff.wait();
                assert!((step / 2..=step * 3 / 2).contains(&wait), "{wait:?} for {step:?}");
            }
            backoff.reset();
        }
    }
}
