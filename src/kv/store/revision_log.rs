//! A log of the keys that each revision changed, in order. Watches read history from it. Compaction
//! uses it to find removable versions, and so takes time proportional to the number of changes
//! rather than of keys.
//!
//! Every revision contains a change, so revisions are consecutive, and a revision is found by its
//! position in a queue. That takes 4 bytes for a revision and 4 for a change, where a map from
//! revisions to keys would take about 60.

use std::collections::VecDeque;

use crate::testpoints::{Mark, mark};

use super::revision::Revision;

/// Marks a change that a snapshot did not contain (see [`RevisionLog::restore`]).
const NONE: u32 = u32::MAX;

/// The location of the version that a change created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The version is in the record with this number, unless it has been compacted.
    Of(u32),
    /// The version is gone: the snapshot from which the store was loaded did not contain it.
    Lost,
}

impl Change {
    fn new(record: u32) -> Self {
        if record == NONE { Self::Lost } else { Self::Of(record) }
    }
}

/// Maps each change, by revision, to the number of the record that it changed.
#[derive(Debug)]
pub(crate) struct RevisionLog {
    /// For each change, the number of the changed key's record in the key index.
    records: VecDeque<u32>,
    /// The position of each revision's first change, counted from the first change ever. Positions
    /// wrap around, which is safe because the log always holds fewer than 2^32 changes.
    begins: VecDeque<u32>,
    /// The number of changes that were removed from the front of `records`, wrapping.
    taken: u32,
    /// The oldest revision in this log. The first element of `begins` belongs to it.
    first: i64,
}

impl RevisionLog {
    /// An empty log, whose first change will have revision `first`.
    pub(crate) fn new(first: i64) -> Self {
        Self { records: VecDeque::new(), begins: VecDeque::new(), taken: 0, first }
    }

    /// The revision of the oldest change in this log. If the log is empty, the revision that the
    /// next change will have.
    pub(crate) fn first(&self) -> i64 {
        self.first
    }

    /// The number of changes.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// The revision after the newest change.
    fn next(&self) -> i64 {
        self.first + (self.begins.len() as u64).cast_signed()
    }

    /// The position of the next change.
    fn end(&self) -> u32 {
        self.taken.wrapping_add(self.records.len() as u32)
    }

    /// Appends the change at `at`. It must directly follow the last change: either in the same
    /// revision, or as the first change of the next revision.
    pub(crate) fn push(&mut self, at: Revision, record: u32) {
        assert!(self.records.len() < NONE as usize, "too many changes for a u32 position");
        let end = self.end();
        if at.main == self.next() {
            assert!(at.sub == 0, "a new revision must start at sub-revision 0: {at:?}");
            self.begins.push_back(end);
        }
        let begin = self.begins.back().expect("a revision was begun");
        assert!(
            at.main == self.next() - 1 && at.sub == end.wrapping_sub(*begin),
            "changes must be consecutive: {at:?}"
        );
        self.records.push_back(record);
    }

    /// Builds a log from the sorted changes of a snapshot. Compaction may have removed some changes
    /// of revision `first`; they become [`Change::Lost`]. Returns `None` if any other change is
    /// missing.
    pub(crate) fn restore(
        first: i64,
        upto: i64,
        changes: impl Iterator<Item = (Revision, u32)>,
    ) -> Option<Self> {
        /// The maximum number of consecutive changes that may be missing from revision `first`. A
        /// change is missing only if the same command overwrote it, so a larger gap means
        /// corruption.
        const GAP_MAX: u32 = 1 << 24;
        let mut restored = Self::new(first);
        for (at, record) in changes {
            let mut next = restored.end_of(at.main)?;
            if at.main == first && at.sub >= next && at.sub - next < GAP_MAX {
                for sub in next..at.sub {
                    mark(Mark::ChangesLost);
                    restored.push(Revision { main: first, sub }, NONE);
                }
                next = at.sub;
            }
            if at.sub != next {
                return None;
            }
            restored.push(at, record);
        }
        (restored.next() == upto + 1).then_some(restored)
    }

    /// The sub-revision that the next change of revision `main` would get. `None` unless `main` is
    /// the newest revision in the log or directly follows it.
    fn end_of(&self, main: i64) -> Option<u32> {
        if main == self.next() {
            return Some(0);
        }
        let begin = self.begins.back().filter(|_| main == self.next() - 1)?;
        Some(self.end().wrapping_sub(*begin))
    }

    /// The change at `at`.
    pub(crate) fn get(&self, at: Revision) -> Option<Change> {
        let (begin, end) = self.span(at.main)?;
        if at.sub >= end.wrapping_sub(begin) {
            return None;
        }
        let offset = begin.wrapping_add(at.sub).wrapping_sub(self.taken);
        self.records.get(offset as usize).copied().map(Change::new)
    }

    /// The number of changes of revision `main`, or 0 if there is no such revision.
    pub(crate) fn count(&self, main: i64) -> usize {
        self.span(main).map_or(0, |(begin, end)| end.wrapping_sub(begin) as usize)
    }

    /// The number of changes of revision `main` and of all later ones.
    pub(crate) fn count_from(&self, main: i64) -> usize {
        if main <= self.first {
            return self.len();
        }
        self.span(main).map_or(0, |(begin, _)| self.end().wrapping_sub(begin) as usize)
    }

    /// The positions at which revision `main` begins and ends.
    fn span(&self, main: i64) -> Option<(u32, u32)> {
        let place = usize::try_from(main.checked_sub(self.first)?).ok()?;
        let begin = *self.begins.get(place)?;
        let end = match self.begins.get(place + 1) {
            Some(next) => *next,
            None => self.end(),
        };
        Some((begin, end))
    }

    /// The oldest change.
    pub(crate) fn front(&self) -> Option<(Revision, Change)> {
        let begin = self.begins.front()?;
        let at = Revision { main: self.first, sub: self.taken.wrapping_sub(*begin) };
        Some((at, Change::new(*self.records.front()?)))
    }

    /// Removes the oldest change.
    pub(crate) fn pop(&mut self) {
        if self.records.pop_front().is_none() {
            return;
        }
        self.taken = self.taken.wrapping_add(1);
        let next = match self.begins.get(1) {
            Some(next) => *next,
            None => self.end(),
        };
        if next == self.taken {
            self.begins.pop_front();
            self.first += 1;
        }
        if self.records.capacity() > 4096 && self.records.capacity() / 8 > self.records.len() {
            self.records.shrink_to(2 * self.records.len());
            self.begins.shrink_to(2 * self.begins.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(main: i64, sub: u32) -> Revision {
        Revision { main, sub }
    }

    #[test]
    fn revision_log_finds_the_remaining_changes_after_a_compaction() {
        let mut changes = RevisionLog::new(2);
        for (revision, record) in [(at(2, 0), 7), (at(3, 0), 8), (at(3, 1), 9), (at(4, 0), 7)] {
            changes.push(revision, record);
        }
        assert_eq!(changes.get(at(3, 1)), Some(Change::Of(9)));
        assert_eq!(changes.get(at(3, 2)), None);
        assert_eq!(changes.get(at(5, 0)), None);
        assert_eq!([1, 2, 3, 4, 5].map(|main| changes.count(main)), [0, 1, 2, 1, 0]);
        assert_eq!([1, 2, 3, 4, 5].map(|main| changes.count_from(main)), [4, 4, 3, 1, 0]);
        changes.pop();
        changes.pop();
        assert_eq!(changes.front(), Some((at(3, 1), Change::Of(9))));
        assert_eq!(changes.get(at(3, 0)), None);
        assert_eq!(changes.get(at(3, 1)), Some(Change::Of(9)));
        assert_eq!(changes.get(at(4, 0)), Some(Change::Of(7)));
        changes.pop();
        changes.pop();
        assert_eq!((changes.first(), changes.front()), (5, None));
        changes.push(at(5, 0), 1);
        assert_eq!(changes.front(), Some((at(5, 0), Change::Of(1))));
    }

    #[test]
    fn revision_log_finds_changes_after_its_position_counter_wraps_around() {
        let mut changes = RevisionLog::new(2);
        changes.taken = u32::MAX - 1;
        for record in 2..8 {
            changes.push(at(i64::from(record), 0), record);
            changes.push(at(i64::from(record), 1), record + 100);
        }
        for record in 2..8 {
            let found = changes.get(at(i64::from(record), 1));
            assert_eq!(found, Some(Change::Of(record + 100)));
        }
        for _ in 0..5 {
            changes.pop();
        }
        assert_eq!(changes.front(), Some((at(4, 1), Change::Of(104))));
    }

    #[test]
    fn restored_revision_log_may_lack_changes_only_in_its_oldest_revision() {
        let some = [(at(5, 1), 1), (at(5, 3), 2), (at(6, 0), 3)];
        let restored = RevisionLog::restore(5, 6, some.into_iter()).unwrap();
        assert_eq!(restored.front(), Some((at(5, 0), Change::Lost)));
        assert_eq!(restored.get(at(5, 3)), Some(Change::Of(2)));
        assert_eq!(restored.get(at(6, 0)), Some(Change::Of(3)));
        for (upto, wrong) in [
            (6, vec![(at(5, 0), 1)]),
            (5, vec![(at(5, 0), 1), (at(6, 0), 1)]),
            (6, vec![(at(5, 0), 1), (at(6, 1), 1)]),
            (7, vec![(at(5, 0), 1), (at(7, 0), 1)]),
            (5, vec![(at(5, u32::MAX), 1)]),
            (5, vec![(at(4, 0), 1)]),
        ] {
            assert!(RevisionLog::restore(5, upto, wrong.iter().copied()).is_none(), "{wrong:?}");
        }
    }
}
