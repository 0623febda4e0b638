//! Tests of the scan that visits all existing keys in the order of their last modification.

use crate::kv::KeyValueRef;
use crate::kv::read::live_scan::{LiveScan, STEP_BYTES};

use super::*;

fn owned(kv: KeyValueRef<'_>) -> KeyValue {
    let KeyValueRef { create_revision, mod_revision, version, lease, .. } = kv;
    let (key, value) = (kv.key.to_vec().into(), kv.value.to_vec().into());
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

fn scanned(node: &Node, scan: &mut LiveScan, keys_max: usize) -> Vec<(u32, KeyValue)> {
    let mut found = Vec::new();
    let store = node.machine.store();
    while !scan.step(store, keys_max, |sub, kv| found.push((sub, owned(kv)))).expect("not replaced")
    {
    }
    found
}

/// A store with changes of several keys at one revision, and with deleted keys.
fn shuffled() -> Node {
    let mut node = Node::new();
    for round in 0..4 {
        for key in 0..30 {
            node.put(&format!("{:02}", key * 7 % 30), &format!("{round}"));
        }
    }
    let puts = ["x", "03", "w", "a"].map(|key| RequestOp::Put(put(key, "together")));
    let txn = TxnRequest { success: puts.to_vec(), ..TxnRequest::default() };
    node.apply(Command::Txn(txn)).expect("a write");
    node.delete("05", "09");
    node
}

#[test]
fn live_key_scan_visits_each_key_once_in_mod_revision_order() {
    let node = shuffled();
    let everything =
        RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let mut expected = node.machine.store().range(&everything).expect("a read").kvs;
    assert_eq!(expected.len(), 29);
    expected.sort_by_key(|kv| kv.mod_revision);
    for gathered_max in [1, 3, 29, 1000] {
        for keys_max in [1, 2, usize::MAX] {
            let mut scan = LiveScan::within(node.machine.store(), gathered_max);
            let found = scanned(&node, &mut scan, keys_max);
            let places = found.iter().map(|(sub, kv)| (kv.mod_revision, *sub));
            assert!(places.is_sorted_by(|before, after| before < after));
            let mut keys: Vec<KeyValue> = found.iter().map(|(_, kv)| kv.clone()).collect();
            keys.sort_by_key(|kv| (kv.mod_revision, kv.key.clone()));
            expected.sort_by_key(|kv| (kv.mod_revision, kv.key.clone()));
            assert_eq!(keys, expected, "{gathered_max} keys per pass, {keys_max} per step");
            scan.rewind();
            assert_eq!(scanned(&node, &mut scan, keys_max), found, "after a rewind");
        }
    }
}

#[test]
fn live_key_scan_is_unaffected_by_concurrent_writes_and_compactions() {
    let mut node = shuffled();
    let mut scan = LiveScan::within(node.machine.store(), 5);
    let before = scanned(&node, &mut scan, 1);
    scan.rewind();
    let mut found = Vec::new();
    for round in 0.. {
        let store = node.machine.store();
        if scan.step(store, 2, |sub, kv| found.push((sub, owned(kv)))).expect("not replaced") {
            break;
        }
        node.put(&format!("{:02}", round % 30), "new");
        node.delete(&format!("{:02}", round * 3 % 30), "");
        node.compact(node.revision()).expect("a compaction");
        node.sweep();
    }
    assert_eq!(found, before);
}

#[test]
fn live_key_scan_ends_a_step_at_the_byte_limit() {
    let mut node = Node::new();
    let value = "v".repeat(STEP_BYTES / 4);
    for key in 0..20 {
        node.put(&format!("{key:02}"), &value);
    }
    let store = node.machine.store();
    let mut scan = LiveScan::new(store);
    let (mut visited, mut done) = (0, false);
    while !done {
        let before = visited;
        done = scan.step(store, usize::MAX, |_, _| visited += 1).expect("not replaced");
        assert!(visited - before <= 4, "{} values in one step", visited - before);
    }
    assert_eq!(visited, 20);
}
