//! An approximate mapping between times and the revisions of this member's store. It is neither
//! persisted nor replicated.

use std::sync::{Arc, Mutex};

use crate::os::sync::MutexExt;

const SAMPLES_MAX: usize = 8192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    at_ms: u64,
    revision: i64,
}

/// Samples of the store's revision, ascending in both time and revision. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevisionTimes(Arc<Mutex<Vec<Sample>>>);

impl RevisionTimes {
    /// Records that the store was at `revision` at time `at_ms`.
    pub(crate) fn note(&self, at_ms: u64, revision: i64) {
        let mut samples = self.0.locked();
        // Drop the samples that are not older than this one: the clock may have been set back.
        while samples.pop_if(|last| last.at_ms >= at_ms).is_some() {}
        if samples.last().is_some_and(|last| last.revision >= revision) {
            return;
        }
        if samples.len() == SAMPLES_MAX {
            // Thin out old samples more than new ones, so that the error stays a small fraction of
            // a sample's age.
            let mut share = SAMPLES_MAX as u64;
            while samples.len() > SAMPLES_MAX * 3 / 4 {
                share /= 2;
                samples.dedup_by(|sample, kept| {
                    (sample.at_ms - kept.at_ms) * share < at_ms - sample.at_ms
                });
            }
        }
        samples.push(Sample { at_ms, revision });
    }

    /// The last revision that is known to have existed at `at_ms`.
    pub(crate) fn revision_at(&self, at_ms: u64) -> Option<i64> {
        let samples = self.0.locked();
        samples[..samples.partition_point(|sample| sample.at_ms <= at_ms)]
            .last()
            .map(|sample| sample.revision)
    }

    /// The time of the first sample in which the store had reached `revision`. None if `revision`
    /// is outside the sampled range.
    pub(crate) fn time_of(&self, revision: i64) -> Option<u64> {
        let samples = self.0.locked();
        let place = samples.partition_point(|sample| sample.revision < revision);
        samples.get(place).filter(|_| place > 0).map(|sample| sample.at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_by_time_returns_the_last_revision_recorded_up_to_that_time() {
        let times = RevisionTimes::default();
        for (at_ms, revision) in [(1000, 5), (2000, 5), (3000, 9)] {
            times.note(at_ms, revision);
        }
        assert_eq!([999, 2999, 3000].map(|at| times.revision_at(at)), [None, Some(5), Some(9)]);
        assert_eq!([5, 6, 10].map(|revision| times.time_of(revision)), [None, Some(3000), None]);
        times.note(2500, 12);
        assert_eq!(times.revision_at(3000), Some(12), "the clock was set back");
    }

    #[test]
    fn lookup_of_a_revision_by_time_is_accurate_to_one_percent_over_a_month() {
        const END_S: i64 = 30 * 86_400;
        let times = RevisionTimes::default();
        (0..=END_S).for_each(|second| times.note(second.cast_unsigned() * 1000, second));
        assert!(times.0.locked().len() <= SAMPLES_MAX);
        for age_s in [1, 60, 3600, 86_400, END_S] {
            let second = END_S - age_s;
            let found = times.revision_at(second.cast_unsigned() * 1000).expect("a note");
            assert!((0..=age_s / 100).contains(&(second - found)), "{found} for {second}");
        }
    }
}
