//! Histograms of call durations: buckets for Prometheus, and percentiles for the console.
//!
//! Alerts written for etcd expect the default buckets of Prometheus's Go client. Those begin at 5
//! ms, but most calls take less than 1 ms, so the buckets here are finer. They include all of Go's
//! bounds, so Go's buckets can be computed by summing.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets in microseconds. Each is at most 1.5 times the one before, which
/// bounds the error of [`Durations::quantile`].
const BOUNDS_US: [u64; 38] = [
    50, 70, 100, 150, 200, 250, 350, 500, 700, 1000, 1500, 2000, 2500, 3500, 5000, 7000, 10_000,
    15_000, 20_000, 25_000, 35_000, 50_000, 70_000, 100_000, 150_000, 200_000, 250_000, 350_000,
    500_000, 700_000, 1_000_000, 1_500_000, 2_000_000, 2_500_000, 3_500_000, 5_000_000, 7_000_000,
    10_000_000,
];

/// The default bucket bounds of Prometheus's Go client, in milliseconds.
const GO_BOUNDS_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// The number of buckets: one per bound, plus an overflow bucket.
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// The bucket of a call that took `took_ns` nanoseconds.
fn bucket(took_ns: u64) -> usize {
    BOUNDS_US.partition_point(|bound_us| bound_us * 1000 < took_ns)
}

/// A snapshot of a histogram of call durations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Durations([u64; BUCKETS]);

impl Default for Durations {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Durations {
    /// Adds the calls of `other`.
    pub(super) fn add(&mut self, other: &Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }

    /// The calls counted since `earlier`, an older snapshot of the same histogram.
    #[must_use]
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].saturating_sub(earlier.0[at])))
    }

    /// The number of calls.
    pub(crate) fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The quantile `share`, from 0 to 1, interpolated within its bucket. The result is capped at
    /// the last bound, and is zero if there are no calls.
    pub(crate) fn quantile(&self, share: f64) -> Duration {
        let calls = self.count();
        if calls == 0 {
            return Duration::ZERO;
        }
        let rank = share * calls as f64;
        let (mut below, mut lower_us) = (0.0, 0.0);
        for (count, bound_us) in self.0.iter().zip(BOUNDS_US) {
            let (count, upper_us) = (*count as f64, bound_us as f64);
            if count > 0.0 && below + count >= rank {
                let us = lower_us + (upper_us - lower_us) * (rank - below) / count;
                return Duration::from_secs_f64(us / 1e6);
            }
            below += count;
            lower_us = upper_us;
        }
        Duration::from_micros(BOUNDS_US[BOUNDS_US.len() - 1])
    }

    /// The upper bound of each of Go's buckets in seconds, and the number of calls in it.
    pub(super) fn in_go_buckets(&self) -> Vec<(f64, u64)> {
        let mut start = 0;
        let mut count_to = |end: usize| {
            let count = self.0[start..end].iter().sum();
            start = end;
            count
        };
        let bounds =
            GO_BOUNDS_MS.iter().map(|ms| (*ms as f64 / 1000.0, bucket(ms * 1_000_000) + 1));
        bounds
            .chain([(f64::INFINITY, BUCKETS)])
            .map(|(bound, end)| (bound, count_to(end)))
            .collect()
    }
}

/// Counts durations by bucket, from any thread.
#[derive(Debug)]
pub(crate) struct DurationCounts([AtomicU64; BUCKETS]);

impl Default for DurationCounts {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; BUCKETS])
    }
}

impl DurationCounts {
    /// Records a duration of `took_ns` nanoseconds.
    pub(crate) fn observe(&self, took_ns: u64) {
        self.0[bucket(took_ns)].fetch_add(1, Ordering::Relaxed);
    }

    /// The counts so far.
    pub(crate) fn read(&self) -> Durations {
        Durations(std::array::from_fn(|at| self.0[at].load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_us(durations_us: impl IntoIterator<Item = u64>) -> Durations {
        let mut durations = Durations::default();
        for us in durations_us {
            durations.0[bucket(us * 1000)] += 1;
        }
        durations
    }

    #[test]
    fn latency_histogram_converts_exactly_to_the_default_prometheus_buckets() {
        for bound_ms in GO_BOUNDS_MS {
            assert!(BOUNDS_US.contains(&(bound_ms * 1000)), "{bound_ms} ms");
        }
        let durations = of_us([10, 4900, 5000, 5001, 10_000, 9_999_000, 10_000_001]);
        let counts: Vec<u64> = durations.in_go_buckets().iter().map(|(_, count)| *count).collect();
        assert_eq!(counts, [3, 2, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1]);
    }

    #[test]
    fn latency_histogram_quantiles_are_within_five_percent_of_the_exact_values() {
        let durations = of_us((1..=1000).map(|at| at * 100));
        for (share, exact_us) in [(0.01, 1000.0), (0.5, 50_000.0), (0.99, 99_000.0)] {
            let us = durations.quantile(share).as_secs_f64() * 1e6;
            assert!((us / exact_us - 1.0).abs() < 0.05, "{us} µs, not {exact_us} µs");
        }
    }

    #[test]
    fn latency_quantiles_of_a_single_call_lie_within_its_histogram_bucket() {
        assert_eq!(Durations::default().quantile(0.99), Duration::ZERO);
        let single_call = of_us([600]);
        for share in [0.0, 0.5, 1.0] {
            let us = single_call.quantile(share).as_micros();
            assert!((500..=700).contains(&us), "{us} µs");
        }
        assert_eq!(of_us([60_000_000]).quantile(0.5), Duration::from_secs(10));
    }

    #[test]
    fn histogram_difference_counts_only_the_calls_since_the_earlier_snapshot() {
        let (before, now) = (of_us([1000, 20_000]), of_us([1000, 1000, 20_000]));
        assert_eq!(now.since(&before), of_us([1000]));
        assert_eq!(now.since(&before).count(), 1);
    }
}
