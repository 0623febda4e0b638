//! The log in memory (§5.3), with a cursor for each stage of the pipeline.
//!
//! ```text
//!   base       applied    applying  committed      issued       last
//!    | in the     | in the   | can be   | replicating | not in a   |
//!    | state      | applier  | applied  |             | batch for  |
//!    | machine    |          |          |             | the disk   |
//!                 persisted is between base and issued
//! ```
//!
//! Where the log conflicts with that of a leader, it is truncated (§5.3).
//!
//! Entries up to `base` were discarded. Several batches may be on their way to the disk at a time,
//! and the log may change before they are durable. So each batch records up to which index its
//! entries are still those of the log. Truncating the log at `i` lowers that to `i - 1` at most. A
//! late report about overwritten entries then never counts for the entries that replaced them,
//! although their indexes are the same.

use std::collections::VecDeque;

use crate::testpoints::{Mark, mark, mutate};

use super::types::{Entry, EntryId, Index, PersistSeq, Term};

#[cfg(feature = "sim")]
use super::testing::state_encoding::StateEncoder;

/// Maximum number of entries discarded in one step, which then takes about a millisecond.
const DISCARDED_AT_ONCE_MAX: usize = 16_384;

/// The in-memory log: the entries after `base`, and how far they are persisted, committed and
/// applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    base: EntryId,
    entries: VecDeque<Entry>,
    /// The total size of the entries.
    bytes: usize,
    /// The last index up to which the disk matches the log in memory.
    persisted: Index,
    /// The last index that was handed to the disk in a batch.
    issued: Index,
    /// Whether a snapshot has replaced the log and still has to be issued to the disk.
    snapshot_unissued: bool,
    batches: VecDeque<Batch>,
    committed: Index,
    /// The last index that was given to the state machine.
    applying: Index,
    applied: Index,
    /// The total size of the entries beyond `applied`.
    unapplied_bytes: usize,
    /// The total size of the entries that the state machine is applying, which are those after
    /// `applied` up to `applying`.
    applying_bytes: usize,
}

/// A batch in flight to the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Batch {
    seq: PersistSeq,
    /// The index up to which the disk matches the log in memory once this batch is durable.
    upto: Index,
}

impl Log {
    /// A log as restored from the disk: all durable.
    pub(crate) fn new(base: EntryId, entries: Vec<Entry>, commit: Index, applied: Index) -> Self {
        let mut log = Self {
            base,
            entries: VecDeque::new(),
            bytes: 0,
            persisted: base.index,
            issued: base.index,
            snapshot_unissued: false,
            batches: VecDeque::new(),
            committed: base.index,
            applying: applied,
            applied,
            unapplied_bytes: 0,
            applying_bytes: 0,
        };
        for entry in entries {
            log.append(entry);
        }
        let last = log.last().index;
        assert!(base.index <= applied && applied <= last, "the disk holds what was applied");
        log.persisted = last;
        log.issued = last;
        log.committed = commit.min(last).max(applied);
        log.unapplied_bytes = log.bytes_between(applied, last);
        log
    }

    /// The last discarded entry (index 0 if there is none).
    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    /// The last entry.
    pub(crate) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    /// The last durable index.
    pub(crate) fn persisted(&self) -> Index {
        self.persisted
    }

    /// The commit index.
    pub(crate) fn committed(&self) -> Index {
        self.committed
    }

    /// The last applied index.
    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// Bytes of all entries in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of entries that are not yet applied.
    pub(crate) fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes
    }

    /// The number of issued batches that are not durable yet.
    pub(crate) fn batches_in_flight(&self) -> usize {
        self.batches.len()
    }

    /// The term of the entry at `index`, if that is `base` or in memory.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.position(index).map(|at| self.entries[at].id.term)
    }

    /// Whether the in-memory log contains the entry with this id.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// The id of the entry at `index`, which is `base` or in memory.
    pub(crate) fn id_at(&self, index: Index) -> EntryId {
        let term = self.term_at(index).expect("the index is within the log in memory");
        EntryId { term, index }
    }

    /// Counts the leading `entries` that the log already holds. The first entry after them either
    /// conflicts with the log or extends it.
    pub(crate) fn count_held(&self, entries: &[Entry]) -> usize {
        entries.iter().take_while(|entry| self.holds(entry.id)).count()
    }

    /// Finds the last entry that could match another log, given that the other log holds `limit`.
    /// That is the last entry whose index and term are both at most those of `limit`. Returns index
    /// 0 if no such entry is in memory. Leader and follower both use this after a rejected append,
    /// to skip a whole term per probe (§5.3).
    pub(crate) fn highest_possible(&self, limit: EntryId) -> EntryId {
        let fits = |id: EntryId| id.index <= limit.index && id.term <= limit.term;
        let count = self.entries.partition_point(|entry| fits(entry.id));
        match count.checked_sub(1) {
            Some(at) => self.entries[at].id,
            None if fits(self.base) => self.base,
            None => EntryId::default(),
        }
    }

    /// Returns the entries from `from` to `upto` that fit into `bytes_max`. The first entry is
    /// returned even if it is larger.
    pub(crate) fn slice(&self, from: Index, upto: Index, bytes_max: usize) -> Vec<Entry> {
        let Some(start) = self.position(from) else {
            return Vec::new();
        };
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += entry.size_bytes();
            entry.id.index <= upto && (first || bytes <= bytes_max)
        };
        self.entries.range(start..).take_while(fits).cloned().collect()
    }

    /// Entries `from` to `upto`, as far as they are in memory.
    pub(crate) fn iter(&self, from: Index, upto: Index) -> impl Iterator<Item = &Entry> {
        let start = self.position(from).unwrap_or(self.entries.len());
        self.entries.range(start..).take_while(move |entry| entry.id.index <= upto)
    }

    /// Adds the next entry.
    pub(crate) fn append(&mut self, entry: Entry) {
        let last = self.last();
        assert!(entry.id.index == last.index.next(), "indexes are consecutive");
        assert!(entry.id.term >= last.term, "terms never fall along a log");
        self.unapplied_bytes += entry.size_bytes();
        self.bytes += entry.size_bytes();
        self.entries.push_back(entry);
    }

    /// Drops everything from `from` on: it conflicts with a leader's log (§5.3).
    pub(crate) fn truncate(&mut self, from: Index) {
        assert!(from > self.committed, "a committed entry never changes");
        let at = self.position(from).expect("the conflicting entry is in memory");
        let bytes: usize = self.entries.range(at..).map(Entry::size_bytes).sum();
        self.unapplied_bytes -= bytes;
        self.bytes -= bytes;
        self.entries.truncate(at);
        let kept = from.prev();
        self.persisted = self.persisted.min(kept);
        self.issued = self.issued.min(kept);
        // A write in flight must not count for the truncated indexes. Example: member 3 is writing
        // entry 7 from leader 1 when leader 2 replaces it. When that write ends, the new entry 7 is
        // not on disk yet, and must not be acknowledged.
        for batch in self.batches.iter_mut().filter(|batch| batch.upto > kept) {
            mark(Mark::WriteOvertaken);
            mutate!(OvertakenWriteCounted => continue);
            batch.upto = kept;
        }
    }

    /// Replaces the whole log with a snapshot that ends at `last` (§7).
    pub(crate) fn restore(&mut self, last: EntryId) {
        assert!(last.index > self.committed, "a snapshot is newer than the commit index");
        // Until the snapshot is on disk, only the entries committed earlier count as durable.
        // Example: if member 3 acknowledged a snapshot up to index 90 at once and then crashed,
        // leader 1 would count it as holding entries that it has lost.
        self.persisted = self.persisted.min(self.committed);
        mutate!(SnapshotUnsaved => self.persisted = last.index);
        for batch in &mut self.batches {
            batch.upto = batch.upto.min(self.persisted);
        }
        self.base = last;
        self.entries.clear();
        self.bytes = 0;
        self.issued = last.index;
        self.snapshot_unissued = true;
        self.committed = last.index;
        self.applying = last.index;
        self.unapplied_bytes = 0;
        self.applying_bytes = 0;
    }

    /// Whether any entries, or a snapshot, still have to be issued to the disk.
    pub(crate) fn needs_batch(&self) -> bool {
        self.snapshot_unissued || self.issued < self.last().index
    }

    /// Begins the disk write numbered `seq`. Returns whether a snapshot replaces the log on disk,
    /// and the entries to write. They total at most `bytes_max`, unless a single entry is larger.
    /// Any remaining entries go into the next write.
    pub(crate) fn begin_batch(&mut self, seq: PersistSeq, bytes_max: usize) -> (bool, Vec<Entry>) {
        let entries = self.slice(self.issued.next(), self.last().index, bytes_max);
        let upto = entries.last().map_or(self.issued, |entry| entry.id.index);
        let restart = std::mem::take(&mut self.snapshot_unissued);
        self.issued = upto;
        self.batches.push_back(Batch { seq, upto });
        (restart, entries)
    }

    /// Records that every batch up to `seq` is durable, and advances `persisted`.
    pub(crate) fn batches_done(&mut self, seq: PersistSeq) {
        while self.batches.front().is_some_and(|batch| batch.seq <= seq) {
            let batch = self.batches.pop_front().expect("the queue is not empty");
            self.persisted = self.persisted.max(batch.upto);
        }
    }

    /// Raises the commit index. Never lowers it.
    pub(crate) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last().index, "only what is in the log can be committed");
        self.committed = self.committed.max(index);
    }

    /// Takes the next committed and durable entries for the state machine. Returns none while it
    /// still has `bytes_max` bytes to apply.
    pub(crate) fn take_committed(&mut self, bytes_max: usize) -> Vec<Entry> {
        // The state machine must load a received snapshot before it gets any later entry.
        if self.applied < self.base.index || self.applying_bytes >= bytes_max {
            return Vec::new();
        }
        // Apply only entries that are durable locally. Example: members 2 and 3 commit entry 7
        // while leader 1 is still writing it. If 1 applied it and crashed, its state machine could
        // be ahead of its log.
        let upto = self.committed.min(self.persisted);
        mutate!(ApplyUndurable => let upto = self.committed);
        let entries = self.slice(self.applying.next(), upto, bytes_max);
        if let Some(last) = entries.last() {
            self.applying = last.id.index;
            self.applying_bytes += entries.iter().map(Entry::size_bytes).sum::<usize>();
        }
        entries
    }

    /// Records that the state machine has applied everything up to `index`.
    pub(crate) fn applied_to(&mut self, index: Index) {
        assert!(index <= self.applying, "an entry was applied before it was handed out");
        if index <= self.applied {
            return;
        }
        let bytes = self.bytes_between(self.applied, index);
        self.applied = index;
        self.unapplied_bytes -= bytes;
        self.applying_bytes -= bytes;
    }

    /// Discards the entries up to `upto`, which must be applied.
    pub(crate) fn compact(&mut self, upto: Index) {
        assert!(upto <= self.applied, "only applied entries are discarded");
        let Some(at) = self.position(upto) else {
            return;
        };
        self.base = self.entries[at].id;
        self.bytes -= self.entries.drain(..=at).map(|entry| entry.size_bytes()).sum::<usize>();
    }

    /// The index up to which to compact so that at most `bytes_max` bytes remain. Covers only
    /// applied entries, and at most [`DISCARDED_AT_ONCE_MAX`]. `None` if there is nothing to do.
    pub(crate) fn compactable_to(&self, bytes_max: usize) -> Option<Index> {
        let mut left = self.bytes;
        let is_discarded = |entry: &&Entry| {
            let is_discarded = left > bytes_max && entry.id.index <= self.applied;
            left -= entry.size_bytes();
            is_discarded
        };
        self.entries
            .iter()
            .take(DISCARDED_AT_ONCE_MAX)
            .take_while(is_discarded)
            .last()
            .map(|entry| entry.id.index)
    }

    /// Asserts the invariants that hold after every input.
    pub(crate) fn assert_invariants(&self) {
        let last = self.last().index;
        assert!(self.base.index <= self.committed, "only committed entries are compacted");
        assert!(self.applied <= self.applying, "an entry was applied before it was handed out");
        assert!(self.applying <= self.committed, "an uncommitted entry was handed out to apply");
        assert!(self.committed <= last, "the commit index is beyond the end of the log");
        assert!(self.persisted <= self.issued, "an entry is durable before its write was issued");
        assert!(self.issued <= last, "a write was issued beyond the end of the log");
        assert!(
            self.applying_bytes <= self.unapplied_bytes,
            "more bytes are being applied than are unapplied"
        );
    }

    fn position(&self, index: Index) -> Option<usize> {
        let at = usize::try_from(index.0.checked_sub(self.base.index.0 + 1)?).ok()?;
        (at < self.entries.len()).then_some(at)
    }

    /// The total size of the in-memory entries after `from`, up to and including `upto`.
    fn bytes_between(&self, from: Index, upto: Index) -> usize {
        let first = from.max(self.base.index).next();
        let (Some(first), Some(last)) = (self.position(first), self.position(upto)) else {
            return 0;
        };
        self.entries.range(first..=last).map(Entry::size_bytes).sum()
    }
}

#[cfg(feature = "sim")]
impl Log {
    /// Encodes this state for the model checker, which uses it to recognise visited states.
    pub(crate) fn encode(&self, out: &mut StateEncoder<'_>, done: PersistSeq) {
        let Self {
            base,
            entries,
            bytes: _,
            persisted,
            issued,
            snapshot_unissued,
            batches,
            committed,
            applying,
            applied,
            unapplied_bytes,
            applying_bytes,
        } = self;
        out.entry_id(*base);
        out.list_of(entries.iter(), StateEncoder::entry);
        for index in [persisted, issued, committed, applying, applied] {
            out.number(index.0);
        }
        out.flag(*snapshot_unissued);
        out.list_of(batches.iter(), |out, Batch { seq, upto }| {
            out.batch_number(*seq, done);
            out.number(upto.0);
        });
        out.number(*unapplied_bytes as u64);
        out.number(*applying_bytes as u64);
    }
}

#[cfg(test)]
mod tests;
