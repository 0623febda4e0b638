//! Tests of compaction: making old revisions unreadable, and freeing their memory.

use super::*;
use crate::kv::{HashScan, LiveScan, RangeScan, SnapshotError};

#[test]
fn reads_fail_below_the_compacted_revision_and_succeed_at_it() {
    let mut node = Node::with(&["a", "a", "b", "a"]);
    node.compact(4).unwrap();
    for _ in 0..2 {
        assert_eq!(node.get_at("a", 3), Err(Error::Compacted));
        assert_eq!(node.get_at("a", 4).unwrap().unwrap().mod_revision, 3);
        assert_eq!(node.get_at("b", 4).unwrap().unwrap().mod_revision, 4);
        assert_eq!(node.get("a").unwrap().mod_revision, 5);
        node.sweep();
    }
}

#[test]
fn compaction_is_rejected_at_a_future_or_already_compacted_revision() {
    let mut node = Node::with(&["a", "b", "c"]);
    assert_eq!(node.compact(5), Err(Error::FutureRevision));
    node.compact(3).unwrap();
    assert_eq!(node.compact(3), Err(Error::Compacted));
    assert_eq!(node.compact(2), Err(Error::Compacted));
    node.compact(4).unwrap();
    assert_eq!(node.machine.store().compacted_revision(), 4);
    assert_eq!(node.revision(), 4, "a compaction does not raise the revision");
}

#[test]
fn new_store_accepts_a_compaction_at_revision_zero_only_once() {
    let mut node = Node::new();
    assert_eq!(node.compact(-1), Err(Error::Compacted));
    assert!(node.compact(0).is_ok());
    assert_eq!(node.compact(0), Err(Error::Compacted));
    assert!(node.compact(1).is_ok());
    assert_eq!(node.compact(2), Err(Error::FutureRevision));
    node.sweep();
    assert_eq!(node.put("a", ""), 2);
}

#[test]
fn physical_compaction_frees_the_memory_of_compacted_key_versions() {
    let mut node = Node::new();
    for round in 0..100 {
        node.put("a", &format!("{round:0100}"));
    }
    node.put("gone", "x");
    node.delete("gone", "");
    node.put("b", "");
    let full = node.machine.store().size_in_use_bytes();
    node.compact(node.revision()).unwrap();
    assert_eq!(node.machine.store().size_in_use_bytes(), full, "logical compaction frees nothing");
    assert!(node.machine.store().compaction_pending());
    let mut steps = 0;
    while !node.machine.compact_step(10) {
        steps += 1;
    }
    assert_eq!(steps, 10, "each step stays within its budget");
    assert!(!node.machine.store().compaction_pending());
    assert_eq!(node.machine.store().keys(), 2);
    assert!(node.machine.store().size_in_use_bytes() < full / 50);
    assert!(node.machine.store().size_bytes() > node.machine.store().size_in_use_bytes());
    assert_eq!(node.get("a").unwrap().version, 100);
}

#[test]
fn tombstone_at_the_compacted_revision_survives_until_the_next_compaction() {
    // etcd #19179: a watcher from the compacted revision must receive the deletion.
    let mut node = Node::with(&["a", "b"]);
    node.delete("a", "");
    node.compact(4).unwrap();
    node.sweep();
    let events: Vec<_> = node.machine.store().events(4).collect();
    assert_eq!((events.len(), events[0].kind), (1, EventKind::Delete));
    assert_eq!(events[0].prev_kv, None, "the previous value is compacted");
    node.put("b", "");
    node.compact(5).unwrap();
    node.sweep();
    assert_eq!(node.machine.store().keys(), 1);
}

#[test]
fn compaction_drops_only_events_below_its_revision() {
    let mut node = Node::with(&["a", "a", "a"]);
    node.compact(3).unwrap();
    for _ in 0..2 {
        let count = |revision| node.machine.store().events(revision).count();
        assert_eq!((count(2), count(3), count(4)), (0, 1, 1));
        let prev = node.machine.store().events(4).next().unwrap().prev_kv.unwrap();
        assert_eq!(prev.mod_revision, 3);
        node.sweep();
    }
}

#[test]
fn open_range_scan_delays_freeing_the_compacted_revision_that_it_reads() {
    let mut node = Node::with(&["a", "a", "a", "a", "a"]);
    let request = RangeRequest { revision: 4, ..get("a") };
    let mut scan = RangeScan::new(request, node.machine.store()).unwrap();
    node.compact(6).unwrap();
    node.sweep();
    assert!(node.machine.store().compaction_pending());
    assert_eq!(node.get_at("a", 4), Err(Error::Compacted), "new reads fail despite the pin");
    assert_eq!(scan.step(node.machine.store(), 1), Ok(true));
    assert_eq!(scan.finish().kvs[0].mod_revision, 4);
    node.sweep();
    assert!(!node.machine.store().compaction_pending());
}

#[test]
fn recreated_key_survives_compaction_of_its_tombstone() {
    let mut node = Node::with(&["a"]);
    node.delete("a", "");
    node.put("a", "again");
    node.delete("a", "");
    node.put("a", "and again");
    for revision in 2..=6 {
        node.compact(revision).unwrap();
        node.sweep();
        assert_eq!(node.get("a").unwrap().value, "and again");
    }
    assert_eq!(node.machine.store().keys(), 1);
}

#[test]
fn key_index_reuses_the_slots_of_keys_removed_by_compaction() {
    let mut node = Node::new();
    for round in 0..50 {
        for number in 0..100 {
            node.put(&format!("{round} {number}"), "x");
        }
        node.delete("\0", "\0");
        node.put("keep", "");
        node.compact(node.revision()).unwrap();
        node.sweep();
    }
    assert_eq!(node.machine.store().keys(), 1);
    let unused_bytes = node.machine.store().size_bytes() - node.machine.store().size_in_use_bytes();
    assert!(unused_bytes < 110 * 64 * 2, "{unused_bytes}");
}

#[test]
fn physical_compaction_does_not_change_the_store_hash() {
    let mut node = Node::with(&["a", "b", "a"]);
    node.delete("b", "");
    let hash_at = |node: &Node, revision| node.machine.store().hash(revision);
    let old = hash_at(&node, 4).unwrap();
    assert_eq!((old.revision, old.hash_revision, old.compact_revision), (5, 4, -1));
    node.put("c", "");
    assert_eq!(hash_at(&node, 4).unwrap().hash, old.hash, "a past revision keeps its hash");
    assert_ne!(hash_at(&node, 5).unwrap().hash, old.hash);
    node.compact(5).unwrap();
    let compacted = hash_at(&node, 0).unwrap();
    node.sweep();
    assert_eq!(hash_at(&node, 0).unwrap(), compacted);
    assert_eq!((compacted.hash_revision, compacted.compact_revision), (6, 5));
    assert_eq!(hash_at(&node, 4), Err(Error::Compacted));
    assert_eq!(hash_at(&node, 7), Err(Error::FutureRevision));
}

#[test]
fn store_hash_is_the_same_whether_computed_in_one_step_or_many() {
    let mut node = Node::with(&["a", "b", "c", "d", "a", "b"]);
    let expected = node.machine.store().hash(0).unwrap();
    let mut scan = HashScan::new(0, node.machine.store()).unwrap();
    while !scan.step(node.machine.store(), 1).unwrap() {
        node.put("c", "changed");
        node.delete("d", "");
        node.compact(node.revision()).unwrap();
        node.sweep();
    }
    assert_eq!(scan.finish(), expected);
}

#[test]
fn hash_scan_splits_the_long_history_of_one_key_into_several_steps() {
    let mut node = Node::with(&["a", "c"]);
    for _ in 0..50_000 {
        node.put("b", "");
    }
    let expected = node.machine.store().hash(0).unwrap();
    let (mut scan, mut steps) = (HashScan::new(0, node.machine.store()).unwrap(), 1);
    while !scan.step(node.machine.store(), usize::MAX).unwrap() {
        node.put("b", "changed");
        node.compact(node.revision()).unwrap();
        node.sweep();
        steps += 1;
    }
    assert!(steps > 2, "{steps} steps");
    assert_eq!(scan.finish(), expected);
}

#[test]
fn hash_scan_restarts_when_a_snapshot_replaces_the_store() {
    let (old, new) = (Node::with(&["a", "b", "c"]), Node::with(&["a", "x"]));
    let mut scan = HashScan::new(0, old.machine.store()).unwrap();
    assert_eq!(scan.step(old.machine.store(), 1), Ok(false));
    assert_eq!(scan.step(new.machine.store(), 9), Ok(true));
    assert_eq!(Ok(scan.finish()), new.machine.store().hash(0));
}

/// The address in memory of the current value of each key.
fn addresses(node: &Node, keys: usize) -> Vec<*const u8> {
    let store = node.machine.store();
    let address =
        |key: usize| store.current(format!("{key:06}").as_bytes()).unwrap().value().as_ptr();
    (0..keys).map(address).collect()
}

#[test]
fn reads_return_the_same_data_after_defragmentation() {
    const KEYS: usize = 2000;
    let mut node = Node::new();
    for round in 0..10 {
        for key in 0..KEYS {
            node.put(&format!("{:06}", key * 7 % KEYS), &format!("{round:0500}"));
        }
    }
    let revision = node.revision() - 1000;
    node.compact(revision).unwrap();
    let (hash, before) = (node.hash(), addresses(&node, KEYS));
    let (mut steps, mut halfway) = (0, None);
    while !node.machine.compact_step(500) {
        steps += 1;
        halfway.get_or_insert_with(|| node.hash());
    }
    assert!(steps > 4, "the work is split into steps");
    let after = addresses(&node, KEYS);
    assert!(before.iter().zip(&after).all(|(before, after)| before != after), "all values moved");
    assert_eq!((halfway, node.hash()), (Some(hash), hash));
    let last = format!("{:0500}", 9);
    for key in 0..KEYS {
        assert_eq!(node.get(&format!("{key:06}")).unwrap().value, last);
    }
    node.compact(node.revision()).unwrap();
    node.sweep();
    assert_eq!(addresses(&node, KEYS), after, "a small compaction triggers no defragmentation");
}

#[test]
fn long_history_of_one_key_is_defragmented_in_steps() {
    let mut node = Node::new();
    for _ in 0..30_000 {
        node.put("a", &"x".repeat(300));
    }
    node.compact(node.revision() - 10_000).unwrap();
    let (hash, mut steps) = (node.hash(), 1);
    while !node.machine.compact_step(usize::MAX) {
        steps += 1;
    }
    assert!(steps > 4, "{steps} steps");
    assert_eq!(node.hash(), hash);
}

#[test]
fn records_of_deleted_keys_are_eventually_freed() {
    let mut node = Node::new();
    for key in 0..20_000 {
        node.put(&format!("{key:06}"), &"x".repeat(200));
    }
    node.delete("000001", "\0");
    node.compact(node.revision()).unwrap();
    node.compact(node.revision()).unwrap_err();
    node.put("000000", "y");
    node.compact(node.revision()).unwrap();
    node.sweep();
    assert_eq!(node.machine.store().keys(), 1);
    let bytes = node.machine.store().size_bytes();
    assert!(bytes < 200_000, "{bytes} bytes for one key");
    for key in 0..20_000 {
        node.put(&format!("{key:06}"), "z");
    }
    assert_eq!(node.machine.store().keys(), 20_000);
    assert_eq!(node.get("019999").unwrap().value, "z");
}

#[test]
fn memory_accounting_reserves_room_for_the_future_tombstone_of_each_key() {
    let memory_bytes = |node: &Node| {
        let store = node.machine.store();
        let sizes = store.sizes();
        sizes.used + sizes.extra_memory - store.index.size_bytes().1
    };
    let mut node = Node::new();
    node.put(&"k".repeat(1000), "");
    // The key is counted three times: in its version, in the tree, and for its future tombstone.
    let expected = 3 * 1024 + 2 * 108;
    assert_eq!((node.machine.store().size_bytes(), memory_bytes(&node)), (1128, expected));
    node.delete("k", "l");
    assert_eq!(memory_bytes(&node), expected);
    let revision = node.put("a", "a");
    node.compact(revision).unwrap();
    node.sweep();
    assert_eq!(memory_bytes(&node), memory_bytes(&Node::with(&["a"])));
}

#[test]
fn unblocking_compaction_aborts_only_the_scan_of_the_oldest_revision() {
    let mut node = Node::with(&["a", "a"]);
    let mut old = LiveScan::new(node.machine.store());
    node.put("a", "");
    let mut newer = LiveScan::new(node.machine.store());
    assert!(!node.machine.revoke_oldest_pins(), "nothing is compacted");
    let revision = node.put("a", "");
    node.compact(revision).unwrap();
    assert!(!node.machine.revoke_oldest_pins(), "compaction has not reached the pin yet");
    assert!(node.machine.compact_step(100));
    assert!(node.machine.revoke_oldest_pins());
    let store = node.machine.store();
    assert_eq!(old.step(store, 1, |_, _| ()), Err(SnapshotError::HistoryFreed));
    assert!(newer.step(store, 1, |_, _| ()).is_ok());
}
