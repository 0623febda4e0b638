//! Rebuilds a member's Raft log from the records of its write-ahead log. No I/O.
//!
//! The records are only appended, so they include entries that Raft has discarded. An entry
//! replaces all earlier ones from its index on. A snapshot that does not match the log came from
//! the leader, and replaces all entries, also those beyond its index.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Position;
use super::messages::{Entry, EtcdRecord, HardState, Owner, SnapshotMark};

const GAP: &str = "entries are missing between the snapshot and the end of the log";

/// The log after a snapshot, for a database that has the entries up to some index.
#[derive(Debug)]
pub(super) struct Log {
    pub(super) owner: Owner,
    pub(super) state: HardState,
    /// The changes of members that precede the snapshot, as far as they were read.
    pub(super) earlier_changes: Vec<Entry>,
    snapshot: Position,
    applied: u64,
    /// The index before `entries`: the lower of `snapshot` and `applied`.
    base: u64,
    /// The term at `base`, if a record has it.
    base_term: Option<u64>,
    /// Up to `applied`, only entries about members and the v2 store keep their data.
    entries: Vec<Entry>,
    /// The terms of the recorded snapshots, by index.
    marks: BTreeMap<u64, u64>,
}

impl Log {
    pub(super) fn new(snapshot: Position, applied: u64) -> Self {
        Self {
            owner: Owner::default(),
            state: HardState::default(),
            earlier_changes: Vec::new(),
            snapshot,
            applied,
            base: snapshot.index.min(applied),
            base_term: None,
            entries: Vec::new(),
            marks: BTreeMap::new(),
        }
    }

    /// The records must begin at this index or earlier.
    pub(super) fn base(&self) -> u64 {
        self.base
    }

    /// Adds the next record.
    pub(super) fn push(&mut self, record: EtcdRecord) -> Result<(), &'static str> {
        match record.kind {
            EtcdRecord::OWNER => self.owner = record.content()?,
            EtcdRecord::HARD_STATE => self.state = record.content()?,
            EtcdRecord::SNAPSHOT => self.mark(record.content()?),
            EtcdRecord::ENTRY => self.append(record.content()?)?,
            _ => return Err("a record is of an unknown kind"),
        }
        Ok(())
    }

    fn mark(&mut self, SnapshotMark { index, term, .. }: SnapshotMark) {
        if (Position { term, index }) == self.snapshot && self.term_at(index) != Some(term) {
            self.entries.clear();
            self.base_term = (index == self.base).then_some(term);
        }
        self.marks.insert(index, term);
    }

    fn append(&mut self, mut entry: Entry) -> Result<(), &'static str> {
        let kept = entry.index.saturating_sub(self.base).saturating_sub(1);
        if kept > self.entries.len() as u64 {
            return Err(GAP);
        }
        self.entries.truncate(kept as usize);
        let is_needed = entry.index > self.applied
            || entry.is_change()
            || entry.published().is_some()
            || entry.v2_write().is_some();
        // Copied, since a slice would keep its segment in memory.
        entry.data = if is_needed { Bytes::copy_from_slice(&entry.data) } else { Bytes::new() };
        if entry.is_change() && entry.index <= self.snapshot.index {
            self.earlier_changes.push(entry.clone());
        }
        if entry.index > self.base {
            self.entries.push(entry);
        } else {
            self.base_term = (entry.index == self.base).then_some(entry.term);
        }
        Ok(())
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        match index.checked_sub(self.base)? {
            0 => self.base_term,
            after => self.entries.get(usize::try_from(after - 1).ok()?).map(|entry| entry.term),
        }
    }

    /// Whether etcd would start from the snapshot. A crash can leave the file of a snapshot that
    /// has not taken effect: the log lacks its record, or the commit index that follows.
    pub(super) fn confirms_snapshot(&self) -> bool {
        let Position { term, index } = self.snapshot;
        self.marks.get(&index) == Some(&term) && index <= self.state.commit
    }

    /// Checks the log after its last record.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.owner.member_id == 0 || self.owner.cluster_id == 0 {
            return Err("it names no member");
        }
        let end = self.base + self.entries.len() as u64;
        if end < self.snapshot.index || end.max(self.applied) < self.state.commit {
            return Err(GAP);
        }
        let later = |index| self.snapshot.index < index && index <= self.state.commit;
        if self.marks.iter().any(|(&at, &term)| later(at) && self.term_at(at) != Some(term)) {
            return Err("the file of a snapshot that the member received is missing or damaged");
        }
        Ok(())
    }

    /// The last entry, or the snapshot.
    pub(super) fn last(&self) -> Position {
        self.entries.last().map_or(self.snapshot, Entry::position)
    }

    /// The highest index that is known to be committed. etcd does not sync its commit index.
    pub(super) fn committed(&self) -> u64 {
        self.state.commit.max(self.applied)
    }

    /// The last entry up to [`committed`](Self::committed), or the snapshot.
    pub(super) fn last_committed(&self) -> Position {
        let known = self.after_snapshot().iter().rfind(|entry| entry.index <= self.committed());
        known.map_or(self.snapshot, Entry::position)
    }

    /// The entries that the snapshot lacks.
    pub(super) fn after_snapshot(&self) -> &[Entry] {
        self.after(self.snapshot.index)
    }

    /// The entries that the database lacks, committed or not.
    pub(super) fn unapplied(&self) -> &[Entry] {
        self.after(self.applied)
    }

    fn after(&self, index: u64) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.index <= index)..]
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn record(kind: i64, content: &impl Message) -> Vec<EtcdRecord> {
        vec![EtcdRecord { kind, crc: 0, data: content.encode_to_vec().into() }]
    }

    fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Vec<EtcdRecord> {
        let entry = |index| record(EtcdRecord::ENTRY, &Entry { term, index, ..Entry::default() });
        indexes.flat_map(entry).collect()
    }

    fn mark(term: u64, index: u64) -> Vec<EtcdRecord> {
        record(EtcdRecord::SNAPSHOT, &SnapshotMark { index, term, members: None })
    }

    fn commit(commit: u64) -> Vec<EtcdRecord> {
        record(EtcdRecord::HARD_STATE, &HardState { term: 9, vote: 0, commit })
    }

    fn read((term, index): (u64, u64), applied: u64, records: &[Vec<EtcdRecord>]) -> Log {
        let mut log = Log::new(Position { term, index }, applied);
        log.owner = Owner { member_id: 1, cluster_id: 1 };
        records.concat().into_iter().try_for_each(|record| log.push(record)).expect("no gap");
        log
    }

    fn unapplied(log: &Log) -> Vec<(u64, u64)> {
        log.check().expect("it is whole");
        log.unapplied().iter().map(|entry| (entry.term, entry.index)).collect()
    }

    #[test]
    fn received_snapshot_voids_later_entries_of_any_term() {
        for stale_term in [1, 3] {
            let log = read((2, 4), 4, &[entries(stale_term, 1..=6), mark(2, 4), commit(4)]);
            assert_eq!((unapplied(&log), log.last()), (vec![], Position { term: 2, index: 4 }));
        }
    }

    #[test]
    fn own_snapshot_keeps_later_entries() {
        for applied in [3, 4] {
            let log = read((2, 4), applied, &[entries(2, 1..=5), commit(4), mark(2, 4)]);
            assert_eq!(unapplied(&log), [(2, 4), (2, 5)][applied as usize - 3..]);
        }
    }

    #[test]
    fn entry_below_the_snapshot_voids_entries_beyond_it() {
        let records = [entries(1, 1..=6), entries(2, 3..=4), commit(4), mark(2, 4)];
        assert_eq!(unapplied(&read((2, 4), 4, &records)), []);
    }

    #[test]
    fn snapshot_takes_effect_with_its_record_and_commit_index() {
        let records = [entries(1, 1..=6), commit(2), mark(2, 4), commit(4)];
        let confirms = |count| read((2, 4), 4, &records[..count]).confirms_snapshot();
        assert_eq!([2, 3, 4].map(confirms), [false, false, true]);
        assert_eq!(unapplied(&read((0, 0), 5, &records[..3])), [(1, 6)]);
        read((0, 0), 4, &records).check().expect_err("the snapshot's file is needed");
    }

    #[test]
    fn received_snapshot_needs_its_database() {
        let log = read((2, 4), 2, &[entries(1, 1..=6), mark(2, 4), commit(4)]);
        assert_eq!(log.check(), Err(GAP));
    }
}
