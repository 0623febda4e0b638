//! The load from clients on this member in the last 15 minutes, for the console.
//!
//! The samples are kept by the members, not by the console page, so that a page opened after an
//! incident can still show them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use crate::os::sync::MutexExt;

/// The time between samples.
pub(crate) const SAMPLE_INTERVAL_MS: u64 = 5000;

/// Samples kept: 15 minutes of them.
const SAMPLES_MAX: usize = 180;

/// The calls of one kind that succeeded in an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallSample {
    /// The number of calls.
    pub calls: u64,
    /// The median of the call durations in microseconds; 0 without calls.
    pub(crate) p50_us: u64,
    /// The 99th percentile of the call durations in microseconds; 0 without calls.
    pub(crate) p99_us: u64,
}

/// The client load on one member in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadSample {
    /// The end of the interval, by this member's clock, in milliseconds since 1970: a multiple of
    /// [`SAMPLE_INTERVAL_MS`], so that samples of several members can be added.
    pub at_ms: u64,
    /// Reads of keys.
    pub reads: CallSample,
    /// Writes of keys, transactions included.
    pub writes: CallSample,
    /// Syncs of the log to the disk.
    pub syncs: CallSample,
    /// Open client connections at the end of the interval.
    pub connections: u64,
    /// Watches at the end of the interval.
    pub watches: u64,
    /// Leases at the end of the interval.
    pub leases: u64,
}

/// A [`LoadSample`], plus the number of failed reads and writes, which the sample does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CountedSample {
    pub(crate) load: LoadSample,
    pub(crate) failed_calls: u64,
}

/// The latest samples of one member, in order of time. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LoadHistory(Arc<Mutex<VecDeque<CountedSample>>>);

impl LoadHistory {
    /// Appends new samples, and evicts the oldest beyond the limit.
    pub fn add(&self, later: impl IntoIterator<Item = LoadSample>) {
        self.add_counted(later.into_iter().map(|load| CountedSample { load, failed_calls: 0 }));
    }

    pub(crate) fn add_counted(&self, later: impl IntoIterator<Item = CountedSample>) {
        let mut samples = self.0.locked();
        for sample in later {
            // If the clock was set back, drop the samples whose timestamps will recur.
            while samples.back().is_some_and(|last| last.load.at_ms >= sample.load.at_ms) {
                samples.pop_back();
            }
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(sample);
        }
    }

    /// Returns the samples that are newer than `at_ms`, the time of the caller's latest sample. If
    /// `at_ms` is later than every sample, the clock was set back, so all samples are returned.
    pub fn after(&self, at_ms: u64) -> Vec<LoadSample> {
        self.counted_after(at_ms).into_iter().map(|sample| sample.load).collect()
    }

    pub(crate) fn counted_after(&self, at_ms: u64) -> Vec<CountedSample> {
        let samples = self.0.locked();
        let is_behind = samples.back().is_some_and(|last| last.load.at_ms < at_ms);
        samples.iter().filter(|sample| is_behind || sample.load.at_ms > at_ms).copied().collect()
    }

    /// The time of the latest sample in milliseconds since 1970; 0 if there is none.
    pub(crate) fn latest_ms(&self) -> u64 {
        let samples = self.0.locked();
        samples.back().map_or(0, |last| last.load.at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(times: impl IntoIterator<Item = u64>) -> Vec<LoadSample> {
        let sample = |time| LoadSample { at_ms: time * SAMPLE_INTERVAL_MS, ..Default::default() };
        times.into_iter().map(sample).collect()
    }

    #[test]
    fn load_history_returns_only_the_samples_after_the_requested_time() {
        let history = LoadHistory::default();
        assert_eq!((history.latest_ms(), history.after(0)), (0, vec![]));
        history.add(samples(1..=1000));
        assert_eq!(history.after(0), samples(821..=1000));
        assert_eq!(history.after(998 * SAMPLE_INTERVAL_MS), samples([999, 1000]));
        assert_eq!(history.after(history.latest_ms()), vec![]);
    }

    #[test]
    fn load_history_drops_future_samples_when_the_clock_is_set_back() {
        let (own, seen) = (LoadHistory::default(), LoadHistory::default());
        own.add(samples(1..=100));
        seen.add(own.after(0));
        own.add(samples([50]));
        seen.add(own.after(seen.latest_ms()));
        own.add(samples([51]));
        seen.add(own.after(seen.latest_ms()));
        assert_eq!(seen.after(0), samples(1..=51));
    }
}
