//! Rebuilds a member's Raft log from the records of its write-ahead log. No I/O.
//!
//! The write-ahead log is append-only, so it still contains entries that Raft has discarded. Two
//! kinds of record discard entries:
//! - An entry replaces all earlier entries with the same or a higher index.
//! - A snapshot that does not match the log came from the leader. It replaces all entries, even
//!   those beyond its index.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Position;
use super::messages::{Entry, EtcdRecord, HardState, Owner, SnapshotMark};

const GAP: &str = "entries are missing between the snapshot and the end of the log";

/// A member's Raft log, starting at its snapshot or at its applied index, whichever is lower.
#[derive(Debug)]
pub(super) struct Log {
    pub(super) owner: Owner,
    pub(super) state: HardState,
    /// The membership changes in the log that the snapshot already covers.
    pub(super) earlier_changes: Vec<Entry>,
    snapshot: Position,
    applied: u64,
    /// The log index just before the first of `entries`. It is the snapshot's index or the applied
    /// index, whichever is lower.
    base: u64,
    /// The term of the entry at `base`, if it is known.
    base_term: Option<u64>,
    /// The entries after `base`. An applied entry keeps its data only if it concerns the members or
    /// the v2 store.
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

    /// The log index from which entries are needed. The caller must start reading records at this
    /// index or earlier.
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
        // Copy the data, since a slice would keep the whole segment in memory.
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

    /// Whether etcd would start from the snapshot. That requires a record of the snapshot in the
    /// log, and a commit index that covers it. A crash can leave a snapshot file without either.
    pub(super) fn confirms_snapshot(&self) -> bool {
        let Position { term, index } = self.snapshot;
        self.marks.get(&index) == Some(&term) && index <= self.state.commit
    }

    /// Checks that the log is complete. Call this after the last record has been added.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.owner.member_id == 0 || self.owner.cluster_id == 0 {
            return Err("the log records no member id or no cluster id");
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

    /// The position of the last entry, or of the snapshot if there are no entries.
    pub(super) fn last(&self) -> Position {
        self.entries.last().map_or(self.snapshot, Entry::position)
    }

    /// The highest index that is known to be committed. etcd does not sync its commit index, so the
    /// applied index is used if it is higher.
    pub(super) fn committed(&self) -> u64 {
        self.state.commit.max(self.applied)
    }

    /// The position of the last committed entry, or of the snapshot if no committed entry follows
    /// it.
    pub(super) fn last_committed(&self) -> Position {
        let known = self.after_snapshot().iter().rfind(|entry| entry.index <= self.committed());
        known.map_or(self.snapshot, Entry::position)
    }

    pub(super) fn after_snapshot(&self) -> &[Entry] {
        self.after(self.snapshot.index)
    }

    /// The entries that have not been applied to the database, whether committed or not.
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
        log.check().expect("the log is complete");
        log.unapplied().iter().map(|entry| (entry.term, entry.index)).collect()
    }

    #[test]
    fn received_snapshot_in_etcds_wal_discards_later_entries_of_any_term() {
        for stale_term in [1, 3] {
            let log = read((2, 4), 4, &[entries(stale_term, 1..=6), mark(2, 4), commit(4)]);
            assert_eq!((unapplied(&log), log.last()), (vec![], Position { term: 2, index: 4 }));
        }
    }

    #[test]
    fn local_snapshot_in_etcds_wal_does_not_discard_later_entries() {
        for applied in [3, 4] {
            let log = read((2, 4), applied, &[entries(2, 1..=5), commit(4), mark(2, 4)]);
            assert_eq!(unapplied(&log), [(2, 4), (2, 5)][applied as usize - 3..]);
        }
    }

    #[test]
    fn overwrite_in_etcds_wal_discards_later_entries_even_if_a_snapshot_covers_it() {
        let records = [entries(1, 1..=6), entries(2, 3..=4), commit(4), mark(2, 4)];
        assert_eq!(unapplied(&read((2, 4), 4, &records)), []);
    }

    #[test]
    fn import_uses_a_snapshot_only_if_etcds_wal_records_it_as_committed() {
        let records = [entries(1, 1..=6), commit(2), mark(2, 4), commit(4)];
        let confirms = |count| read((2, 4), 4, &records[..count]).confirms_snapshot();
        assert_eq!([2, 3, 4].map(confirms), [false, false, true]);
        assert_eq!(unapplied(&read((0, 0), 5, &records[..3])), [(1, 6)]);
        read((0, 0), 4, &records).check().expect_err("the snapshot's file is needed");
    }

    #[test]
    fn import_reports_missing_entries_if_a_received_snapshot_lacks_its_database() {
        let log = read((2, 4), 2, &[entries(1, 1..=6), mark(2, 4), commit(4)]);
        assert_eq!(log.check(), Err(GAP));
    }
}
