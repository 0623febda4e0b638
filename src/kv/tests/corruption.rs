//! Tests of hash checks, which compare the members' data and raise `CORRUPT` alarms.

use super::*;
use crate::kv::{
    Alarm, AlarmKind, HashCheckRequest, HashReportRequest, SnapshotCursor, SnapshotLoader, Store,
};

fn begin(node: &mut Node, members: &[u64]) -> u64 {
    node.apply(Command::HashCheck(HashCheckRequest { members: members.to_vec() })).unwrap();
    node.machine.applied()
}

fn report(node: &mut Node, check: u64, member: u64, hash: u32) -> Vec<u64> {
    node.apply(Command::HashReport(HashReportRequest { check, member, hash })).unwrap();
    corrupt(node.machine.store())
}

fn corrupt(store: &Store) -> Vec<u64> {
    let alarms = store.alarms().map(|(Alarm { member, kind }, automatic)| {
        assert!(automatic && kind == AlarmKind::Corrupt);
        member
    });
    alarms.collect()
}

#[test]
fn corruption_check_flags_the_member_whose_hash_differs_from_the_majority() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut node = Node::with(&["k"]);
        let check = begin(&mut node, &[3, 1, 2]);
        let mut named = Vec::new();
        for member in order {
            named = report(&mut node, check, member, if member == 2 { 8 } else { 7 });
        }
        assert_eq!(named, [2], "{order:?}");
    }
}

#[test]
fn corruption_alarm_names_no_member_when_no_hash_has_a_majority() {
    let mut node = Node::with(&["k"]);
    let check = begin(&mut node, &[1, 2, 3]);
    assert!(report(&mut node, check, 1, 7).is_empty());
    assert!(
        report(&mut node, check, 2, 8).is_empty(),
        "the third report may still make a majority"
    );
    assert_eq!(report(&mut node, check, 3, 9), [0]);
    let refused = node.apply(Command::Put(put("k", "v")));
    assert_eq!(refused, Err(Error::Corrupt));
}

#[test]
fn corruption_check_ignores_stale_duplicate_and_non_member_hash_reports() {
    let mut node = Node::with(&["k"]);
    let old = begin(&mut node, &[1, 2, 3]);
    assert!(report(&mut node, old, 1, 7).is_empty());
    let check = begin(&mut node, &[1, 2, 3]);
    for (of, member, hash) in [(old, 2, 8), (old, 3, 8), (check, 1, 8), (check, 4, 7)] {
        assert!(report(&mut node, of, member, hash).is_empty());
    }
    assert!(report(&mut node, check, 1, 7).is_empty(), "a member's second report is ignored");
    assert!(report(&mut node, check, 2, 8).is_empty());
    assert_eq!(report(&mut node, check, 3, 7), [3]);
}

#[test]
fn corruption_check_hash_excludes_writes_made_after_the_check_began() {
    let mut node = Node::with(&["a", "b"]);
    let expected = node.machine.store().hash(0).unwrap().hash;
    begin(&mut node, &[1]);
    node.put("c", "later");
    let revision = node.revision();
    node.apply(Command::Compact(CompactionRequest { revision })).unwrap();
    while !node.machine.compact_step(usize::MAX) {}
    let mut scan = node.machine.take_hash_check().expect("a check is under way").scan;
    assert!(node.machine.take_hash_check().is_none(), "the scan can be taken only once");
    while !scan.step(node.machine.store(), 1).unwrap() {}
    assert_eq!(scan.finish().hash, expected);
}

#[test]
fn corruption_check_in_progress_completes_after_a_snapshot_restore() {
    let mut node = Node::with(&["k"]);
    let check = begin(&mut node, &[1, 2, 3]);
    report(&mut node, check, 1, 7);
    let store = node.machine.store();
    let mut cursor = SnapshotCursor::new(store);
    let mut loader = SnapshotLoader::new();
    while let Some(chunk) = cursor.next_chunk(store, 500).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    let again = loader.finish().unwrap();
    let mut node = Node { machine: Machine::restore(again, check + 1), index: check + 1 };
    assert!(node.machine.take_hash_check().is_none());
    assert!(report(&mut node, check, 2, 8).is_empty());
    assert_eq!(report(&mut node, check, 3, 7), [2]);
}
