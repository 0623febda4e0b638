//! When this member wrote and applied the latest entries of its log, for traces of requests.
//!
//! The driver records this once per batch, and only if traces are turned on.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use crate::os::sync::MutexExt;
use crate::raft::{Entry, Index, Persist, PersistSeq};
use crate::telemetry::times::UnixClock;

pub(crate) use crate::telemetry::times::{EntryTime, Interval};

/// Maximum number of written batches, and of applied batches, whose times are kept. This covers the
/// second or two until a trace queries them.
const BATCHES_MAX: usize = 8192;

/// The times of the latest batches. Clones share them. By default nothing is recorded.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryTimes(Option<Arc<Mutex<Recent>>>);

#[derive(Debug, Default)]
struct Recent {
    writes: Batches,
    applied: Batches,
}

impl EntryTimes {
    /// Creates the record of write and apply times. It records nothing unless `wanted` is set.
    pub(crate) fn new(wanted: bool) -> Self {
        Self(wanted.then(Arc::default))
    }

    /// Records that the write of `batch` begins.
    pub(crate) fn writing(&self, batch: &Persist) {
        let Some(mut recent) = self.lock() else { return };
        if let (Some(first), Some(last)) = (batch.entries.first(), batch.entries.last()) {
            recent.writes.begin(batch.seq.0, first.id.index, last.id.index);
        }
    }

    /// Records that every batch up to `upto` is durable.
    pub(crate) fn written(&self, upto: PersistSeq) {
        if let Some(mut recent) = self.lock() {
            recent.writes.end(upto.0);
        }
    }

    /// Records that `entries` are handed to the state machine.
    pub(crate) fn applying<T>(&self, entries: &[(Entry, Option<T>)]) {
        let Some(mut recent) = self.lock() else { return };
        if let (Some((first, _)), Some((last, _))) = (entries.first(), entries.last()) {
            let last = last.id.index;
            recent.applied.begin(last.0, first.id.index, last);
        }
    }

    /// Records that every entry up to `upto` is applied.
    pub(crate) fn applied(&self, upto: Index) {
        if let Some(mut recent) = self.lock() {
            recent.applied.end(upto.0);
        }
    }

    /// The known times of the entries at `indexes`, in that order.
    pub(crate) fn of(&self, indexes: &[u64]) -> Vec<EntryTime> {
        let Some(recent) = self.lock() else { return Vec::new() };
        let clock = UnixClock::read();
        let time = |index| EntryTime {
            index,
            written: recent.writes.of(index, clock),
            applied: recent.applied.of(index, clock),
        };
        indexes.iter().copied().map(time).collect()
    }

    fn lock(&self) -> Option<MutexGuard<'_, Recent>> {
        let recent = self.0.as_ref()?;
        Some(recent.locked())
    }
}

/// Consecutive entries that were written or applied together, and how long that took.
#[derive(Debug)]
struct Batch {
    /// Identifies the batch. Later batches have higher numbers.
    number: u64,
    first: u64,
    last: u64,
    began: Instant,
    ended: Option<Instant>,
}

/// Batches in log order. Each entry is in at most one batch.
#[derive(Debug, Default)]
struct Batches(VecDeque<Batch>);

impl Batches {
    fn begin(&mut self, number: u64, first: Index, last: Index) {
        let (first, last) = (first.0, last.0);
        // A new leader's entries replace the tail of the log.
        while self.0.back().is_some_and(|batch| batch.first >= first) {
            self.0.pop_back();
        }
        if let Some(before) = self.0.back_mut() {
            before.last = before.last.min(first.saturating_sub(1));
        }
        if self.0.len() == BATCHES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Batch { number, first, last, began: Instant::now(), ended: None });
    }

    fn end(&mut self, upto: u64) {
        let now = Instant::now();
        let begun = self.0.iter_mut().rev().skip_while(|batch| batch.number > upto);
        for batch in begun.take_while(|batch| batch.ended.is_none()) {
            batch.ended = Some(now);
        }
    }

    fn of(&self, index: u64, clock: UnixClock) -> Option<Interval> {
        let at = self.0.partition_point(|batch| batch.last < index);
        let batch = self.0.get(at).filter(|batch| batch.first <= index)?;
        Some(Interval { from_ns: clock.unix_ns(batch.began), to_ns: clock.unix_ns(batch.ended?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{EntryId, HardState, Payload, Term};

    fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
        let entry = |index| Entry {
            id: EntryId { index: Index(index), term: Term(1) },
            payload: Payload::Noop,
        };
        indexes.map(entry).collect()
    }

    fn batch(seq: u64, indexes: std::ops::RangeInclusive<u64>) -> Persist {
        Persist {
            seq: PersistSeq(seq),
            hard_state: HardState::default(),
            snapshot: None,
            entries: entries(indexes),
            messages_after: Vec::new(),
        }
    }

    /// Which of the entries 1 to 6 are known to be durable.
    fn written(times: &EntryTimes) -> Vec<u64> {
        let times = times.of(&[1, 2, 3, 4, 5, 6]);
        times.iter().filter(|time| time.written.is_some()).map(|time| time.index).collect()
    }

    #[test]
    fn entries_of_one_batch_share_their_write_and_apply_times() {
        let times = EntryTimes::new(true);
        times.writing(&batch(1, 1..=2));
        times.writing(&batch(2, 3..=3));
        times.writing(&batch(3, 4..=5));
        assert_eq!(written(&times), [0; 0]);
        times.written(PersistSeq(2));
        assert_eq!(written(&times), [1, 2, 3]);
        let committed = entries(1..=2).into_iter().map(|entry| (entry, None::<()>));
        times.applying(&committed.collect::<Vec<_>>());
        assert_eq!(times.of(&[2])[0].applied, None);
        times.applied(Index(2));
        let [first, second, third] = times.of(&[1, 2, 3])[..] else { panic!("three entries") };
        assert_eq!((first.written, first.applied), (second.written, second.applied));
        assert_eq!(third.applied, None);
        let (written, applied) = (first.written.expect("done"), first.applied.expect("done"));
        assert!(written.from_ns <= written.to_ns && written.to_ns <= applied.from_ns);
    }

    #[test]
    fn entry_timings_are_dropped_when_a_new_leader_overwrites_the_entries() {
        let times = EntryTimes::new(true);
        times.writing(&batch(1, 1..=3));
        times.writing(&batch(2, 4..=5));
        times.written(PersistSeq(2));
        times.writing(&batch(3, 3..=4));
        assert_eq!(written(&times), [1, 2]);
        times.written(PersistSeq(3));
        assert_eq!(written(&times), [1, 2, 3, 4]);
    }

    #[test]
    fn entry_timings_are_kept_only_for_the_newest_batches() {
        let times = EntryTimes::new(true);
        for number in 1..=BATCHES_MAX as u64 + 1 {
            times.writing(&batch(number, number..=number));
        }
        times.written(PersistSeq(u64::MAX));
        assert_eq!(written(&times), [2, 3, 4, 5, 6]);
        let unwanted = EntryTimes::default();
        unwanted.writing(&batch(1, 1..=1));
        assert!(unwanted.of(&[1]).is_empty());
    }
}
