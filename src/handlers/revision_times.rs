//! Coarse notes of when this member's store had which revision. They are neither stored nor
//! replicated.

use std::sync::{Arc, Mutex};

use crate::os::sync::MutexExt;

const NOTES_MAX: usize = 8192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Note {
    at_ms: u64,
    revision: i64,
}

/// Notes that ascend in both time and revision. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevisionTimes(Arc<Mutex<Vec<Note>>>);

impl RevisionTimes {
    /// Notes that the store has `revision` at `at_ms`.
    pub(crate) fn note(&self, at_ms: u64, revision: i64) {
        let mut notes = self.0.locked();
        // The clock may have been set back.
        while notes.pop_if(|last| last.at_ms >= at_ms).is_some() {}
        if notes.last().is_some_and(|last| last.revision >= revision) {
            return;
        }
        if notes.len() == NOTES_MAX {
            // Old notes are thinned out more than new ones, so the error stays a small share of
            // a note's age.
            let mut share = NOTES_MAX as u64;
            while notes.len() > NOTES_MAX * 3 / 4 {
                share /= 2;
                notes.dedup_by(|note, kept| (note.at_ms - kept.at_ms) * share < at_ms - note.at_ms);
            }
        }
        notes.push(Note { at_ms, revision });
    }

    /// The last revision that is known to have existed at `at_ms`.
    pub(crate) fn revision_at(&self, at_ms: u64) -> Option<i64> {
        let notes = self.0.locked();
        notes[..notes.partition_point(|note| note.at_ms <= at_ms)].last().map(|note| note.revision)
    }

    /// A time by which `revision` existed. None if it is older than the notes, or newer.
    pub(crate) fn time_of(&self, revision: i64) -> Option<u64> {
        let notes = self.0.locked();
        let place = notes.partition_point(|note| note.revision < revision);
        notes.get(place).filter(|_| place > 0).map(|note| note.at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_never_maps_to_a_later_revision() {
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
    fn month_of_notes_is_bounded_and_within_one_percent_of_the_age() {
        const END_S: i64 = 30 * 86_400;
        let times = RevisionTimes::default();
        (0..=END_S).for_each(|second| times.note(second.cast_unsigned() * 1000, second));
        assert!(times.0.locked().len() <= NOTES_MAX);
        for age_s in [1, 60, 3600, 86_400, END_S] {
            let second = END_S - age_s;
            let found = times.revision_at(second.cast_unsigned() * 1000).expect("a note");
            assert!((0..=age_s / 100).contains(&(second - found)), "{found} for {second}");
        }
    }
}
