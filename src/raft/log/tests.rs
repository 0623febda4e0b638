//! Tests of the in-memory log and its persisted, committed and applied indexes. The randomised
//! tests in `testing` cover combinations of these cases.

use super::*;
use crate::raft::types::Payload;

fn id(index: u64, term: u64) -> EntryId {
    EntryId { term: Term(term), index: Index(index) }
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { id: id(index, term), payload: Payload::Noop }
}

/// A durable log with the given terms, from index 1.
fn log(terms: &[u64]) -> Log {
    let entries = terms.iter().zip(1..).map(|(term, index)| entry(index, *term));
    Log::new(EntryId::default(), entries.collect(), Index(0), Index(0))
}

fn begin(log: &mut Log, seq: u64) -> Vec<EntryId> {
    log.begin_batch(PersistSeq(seq), usize::MAX).1.iter().map(|entry| entry.id).collect()
}

#[test]
fn conflict_hint_for_a_rejected_append_skips_whole_terms() {
    let log = log(&[1, 1, 4, 4, 5, 5, 6]);
    // Each row: an entry of another log, and the last entry that the two logs could share.
    let table = [
        (id(7, 6), id(7, 6)),
        (id(9, 9), id(7, 6)),
        (id(5, 6), id(5, 5)),
        (id(7, 5), id(6, 5)),
        (id(7, 3), id(2, 1)),
        (id(3, 4), id(3, 4)),
        (id(3, 1), id(2, 1)),
        (id(1, 1), id(1, 1)),
        (id(4, 0), id(0, 0)),
        (id(0, 0), id(0, 0)),
    ];
    for (limit, want) in table {
        assert_eq!(log.highest_possible(limit), want, "given {limit}");
    }
}

#[test]
fn log_counts_incoming_entries_as_already_stored_until_the_first_conflict() {
    let log = log(&[1, 1, 2]);
    assert_eq!(log.count_held(&[entry(2, 1), entry(3, 2), entry(4, 2)]), 2);
    assert_eq!(log.count_held(&[entry(2, 1), entry(3, 3)]), 1);
    assert_eq!(log.count_held(&[entry(2, 2), entry(3, 2)]), 0);
}

#[test]
fn log_returns_a_zero_conflict_hint_when_only_compacted_entries_could_match() {
    let log = Log::new(id(5, 3), vec![entry(6, 4)], Index(5), Index(5));
    assert_eq!(log.highest_possible(id(6, 4)), id(6, 4));
    assert_eq!(log.highest_possible(id(6, 3)), id(5, 3));
    assert_eq!(log.highest_possible(id(6, 2)), EntryId::default());
    assert_eq!(log.highest_possible(id(4, 3)), EntryId::default());
    assert_eq!(log.term_at(Index(5)), Some(Term(3)));
    assert_eq!(log.term_at(Index(4)), None);
    assert_eq!(log.term_at(Index(7)), None);
}

#[test]
fn log_slice_obeys_its_byte_limit_except_for_the_first_entry() {
    let log = log(&[1; 6]);
    let size = entry(1, 1).size_bytes();
    assert_eq!(log.slice(Index(2), Index(6), 0).len(), 1);
    assert_eq!(log.slice(Index(2), Index(6), 3 * size).len(), 3);
    assert_eq!(log.slice(Index(2), Index(3), usize::MAX).len(), 2);
    assert!(log.slice(Index(7), Index(9), usize::MAX).is_empty());
    assert!(log.slice(Index(0), Index(9), usize::MAX).is_empty());
}

#[test]
fn entries_truncated_during_a_disk_write_do_not_count_as_durable() {
    let mut log = log(&[]);
    (1..=3).for_each(|index| log.append(entry(index, 1)));
    assert_eq!(begin(&mut log, 1), [id(1, 1), id(2, 1), id(3, 1)]);
    log.truncate(Index(2));
    log.append(entry(2, 2));
    log.append(entry(3, 2));
    assert_eq!(begin(&mut log, 2), [id(2, 2), id(3, 2)]);
    log.batches_done(PersistSeq(1));
    assert_eq!(log.persisted(), Index(1));
    log.batches_done(PersistSeq(2));
    assert_eq!(log.persisted(), Index(3));
}

#[test]
fn entries_beyond_the_size_limit_go_into_the_next_disk_batch() {
    let mut log = log(&[1]);
    (2..=6).for_each(|index| log.append(entry(index, 1)));
    let two = 2 * entry(2, 1).size_bytes();
    let (_, first) = log.begin_batch(PersistSeq(1), two);
    assert_eq!(first, [entry(2, 1), entry(3, 1)]);
    assert!(log.needs_batch());
    let (_, second) = log.begin_batch(PersistSeq(2), 1);
    assert_eq!(second, [entry(4, 1)], "an entry above the limit gets a batch of its own");
    log.batches_done(PersistSeq(1));
    assert_eq!(log.persisted(), Index(3));
    assert_eq!(begin(&mut log, 3), [id(5, 1), id(6, 1)]);
    assert!(!log.needs_batch());
    log.batches_done(PersistSeq(3));
    assert_eq!(log.persisted(), Index(6));
}

#[test]
fn log_counts_a_received_snapshot_as_durable_only_after_its_disk_write() {
    let mut log = log(&[1, 1]);
    (3..=9).for_each(|index| log.append(entry(index, 1)));
    begin(&mut log, 1);
    log.restore(id(7, 2));
    log.append(entry(8, 2));
    assert_eq!(log.persisted(), Index(0), "uncommitted entries no longer count as durable");
    let (restart, entries) = log.begin_batch(PersistSeq(2), usize::MAX);
    assert!(restart);
    assert_eq!(entries, [entry(8, 2)]);
    log.batches_done(PersistSeq(1));
    assert_eq!(log.persisted(), Index(0));
    log.batches_done(PersistSeq(2));
    assert_eq!(log.persisted(), Index(8));
    log.commit_to(Index(8));
    assert!(log.take_committed(1000).is_empty(), "the snapshot is not in the state machine yet");
    log.applied_to(Index(7));
    assert_eq!(log.take_committed(1000), [entry(8, 2)]);
}

#[test]
fn log_releases_committed_entries_for_apply_only_once_they_are_durable() {
    let mut log = log(&[1, 1, 1, 1]);
    let size = entry(1, 1).size_bytes();
    log.append(entry(5, 1));
    log.commit_to(Index(5));
    assert_eq!(log.take_committed(2 * size), [entry(1, 1), entry(2, 1)]);
    assert!(log.take_committed(2 * size).is_empty(), "the limit of bytes being applied is reached");
    log.applied_to(Index(1));
    assert_eq!(log.take_committed(2 * size), [entry(3, 1), entry(4, 1)]);
    log.applied_to(Index(4));
    assert!(log.take_committed(2 * size).is_empty(), "entry 5 is not durable");
    begin(&mut log, 1);
    log.batches_done(PersistSeq(1));
    assert_eq!(log.take_committed(2 * size), [entry(5, 1)]);
    log.applied_to(Index(5));
    assert_eq!(log.unapplied_bytes(), 0);
}

#[test]
fn log_compaction_discards_applied_entries() {
    let mut log = log(&[1, 1, 2, 2]);
    log.commit_to(Index(3));
    log.take_committed(1000);
    log.applied_to(Index(3));
    log.compact(Index(2));
    assert_eq!(log.base(), id(2, 1));
    assert_eq!(log.last(), id(4, 2));
    log.compact(Index(1));
    assert_eq!(log.base(), id(2, 1), "compacting to an earlier index changes nothing");
    log.compact(Index(3));
    assert_eq!(log.base(), id(3, 2));
    log.assert_invariants();
}

#[test]
#[should_panic(expected = "a committed entry never changes")]
fn committed_entries_cannot_be_truncated() {
    let mut log = log(&[1, 1]);
    log.commit_to(Index(2));
    log.truncate(Index(2));
}

#[test]
fn restored_commit_index_is_clamped_to_the_end_of_the_log() {
    let log = Log::new(EntryId::default(), vec![entry(1, 1)], Index(7), Index(0));
    assert_eq!(log.committed(), Index(1));
}
