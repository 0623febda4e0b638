//! Tests that a response is the same whether its keys are read during apply or in later steps.

use super::*;
use crate::kv::{
    Answer, AnswerLost, AnswerScan, Estimate, RangeScan, SnapshotCursor, SnapshotLoader, SortOrder,
    SortTarget,
};

fn op(request: RangeRequest) -> RequestOp {
    RequestOp::Range(request)
}

fn delete_listed(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { prev_kv: true, ..delete(key, range_end) }
}

/// A transaction that reads all keys before, between and after its changes, at the current
/// revision and at a past one.
fn busy_txn() -> Command {
    let counted = RangeRequest { count_only: true, ..everything() };
    let past = RangeRequest { revision: 20, ..everything() };
    let newest = RangeRequest {
        sort_order: SortOrder::Descend,
        sort_target: SortTarget::Mod,
        limit: 3,
        ..everything()
    };
    let inner = TxnRequest {
        success: vec![op(everything()), RequestOp::Put(put("k05", "inner")), op(everything())],
        ..TxnRequest::default()
    };
    Command::Txn(TxnRequest {
        success: vec![
            op(everything()),
            RequestOp::Put(PutRequest { prev_kv: true, ..put("k00", "first") }),
            op(newest),
            RequestOp::DeleteRange(delete_listed("k10", "k20")),
            op(everything()),
            op(counted),
            RequestOp::Txn(inner),
            RequestOp::DeleteRange(delete_listed("k06", "l")),
            op(past),
            op(everything()),
        ],
        ..TxnRequest::default()
    })
}

fn thirty_keys() -> Node {
    let mut node = Node::new();
    for number in 0..30 {
        node.put(&format!("k{number:02}"), "old");
    }
    node
}

/// Applies `command`, and returns its answer before any key of it is read.
fn pending(node: &mut Node, command: &Command) -> AnswerScan {
    node.index += 1;
    match node.machine.apply_and_answer_within(at(node.index), &command.clone().into(), 1).unwrap()
    {
        Answer::Pending(scan) => *scan,
        Answer::Ready(response) => panic!("expected a pending answer, got {response:?}"),
    }
}

fn finish(mut scan: AnswerScan, node: &Node) -> Response {
    while !scan.step(node.machine.store(), 7).unwrap() {}
    scan.collect().listed()
}

#[test]
fn deferred_response_is_unaffected_by_later_writes_and_compactions() {
    let (mut late, mut prompt) = (thirty_keys(), thirty_keys());
    let expected = prompt.apply(busy_txn()).unwrap();
    let mut scan = pending(&mut late, &busy_txn());
    for number in 0.. {
        late.put("k07", &number.to_string());
        late.delete("k2", "k3");
        let revision = late.revision();
        late.compact(revision).unwrap();
        late.machine.compact_step(usize::MAX);
        if scan.step(late.machine.store(), 7).unwrap() {
            break;
        }
    }
    assert_eq!(scan.collect().listed(), expected);
}

#[test]
fn delete_returns_the_deleted_values_when_its_response_is_read_later() {
    let mut node = thirty_keys();
    let scan = pending(&mut node, &Command::DeleteRange(delete_listed("k", "l")));
    node.put("k03", "new");
    let Response::DeleteRange(response) = finish(scan, &node) else {
        panic!("expected the response to a deletion")
    };
    assert_eq!((response.deleted, response.prev_kvs.len()), (30, 30));
    assert!(response.prev_kvs.iter().all(|kv| kv.value == "old"));
}

#[test]
fn compaction_keeps_the_key_versions_that_a_pending_response_needs() {
    let mut node = thirty_keys();
    let scan = pending(&mut node, &busy_txn());
    let revision = node.revision();
    node.compact(revision).unwrap();
    node.machine.compact_step(usize::MAX);
    assert!(node.machine.store().compaction_pending(), "the unread answer pins older history");
    drop(scan);
    node.sweep();
    assert!(!node.machine.store().compaction_pending());
}

#[test]
fn command_applied_without_a_response_does_not_block_compaction() {
    let (mut with_answer, mut without_answer) = (thirty_keys(), thirty_keys());
    with_answer.apply(busy_txn()).unwrap();
    without_answer.index += 1;
    let revision = without_answer.machine.apply(at(without_answer.index), busy_txn()).unwrap();
    assert_eq!((revision, without_answer.hash()), (with_answer.revision(), with_answer.hash()));
    without_answer.compact(revision).unwrap();
    without_answer.sweep();
    assert!(!without_answer.machine.store().compaction_pending());
}

#[test]
fn apply_returns_the_same_errors_whether_or_not_it_builds_a_response() {
    let refused = [
        Command::Put(PutRequest { ignore_value: true, ..put("missing", "") }),
        Command::Put(PutRequest { lease: 7, ..put("a", "") }),
        Command::DeleteRange(delete("", "")),
        Command::Txn(TxnRequest {
            success: vec![
                RequestOp::Put(put("a", "b")),
                op(RangeRequest { revision: 99, ..everything() }),
            ],
            ..TxnRequest::default()
        }),
        Command::Compact(CompactionRequest { revision: 99 }),
    ];
    for command in refused {
        let (mut with_answer, mut without_answer) = (thirty_keys(), thirty_keys());
        let error = with_answer.apply(command.clone()).expect_err("refused");
        assert_eq!(without_answer.machine.apply(at(99), command), Err(error));
        assert_eq!(
            (with_answer.hash(), with_answer.revision()),
            (without_answer.hash(), without_answer.revision())
        );
    }
}

#[test]
fn pending_response_fails_when_a_snapshot_replaces_the_store() {
    let mut node = thirty_keys();
    let mut scan = pending(&mut node, &busy_txn());
    let mut cursor = SnapshotCursor::new(node.machine.store());
    let mut loader = SnapshotLoader::new();
    while let Some(chunk) = cursor.next_chunk(node.machine.store(), 1000).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    node.machine = Machine::restore(loader.finish().unwrap(), node.index);
    assert_eq!(scan.step(node.machine.store(), usize::MAX), Err(AnswerLost));
}

#[test]
fn size_estimate_matches_the_actual_response_size() {
    let mut node = thirty_keys();
    let reads = |request: RangeRequest| {
        Command::Txn(TxnRequest {
            success: vec![op(request), RequestOp::Put(put("x", ""))],
            ..TxnRequest::default()
        })
    };
    for command in [
        reads(everything()),
        reads(RangeRequest { limit: 5, ..everything() }),
        reads(RangeRequest { keys_only: true, ..everything() }),
        Command::DeleteRange(delete_listed("k", "l")),
    ] {
        assert!(Estimate::is_due(&command));
        let mut estimate =
            Estimate::new(&command, node.machine.store()).expect("the command reads a range");
        while !estimate.step(node.machine.store(), 7) {}
        let mut scan = pending(&mut node, &command);
        let mut rest = scan.estimate();
        while !rest.step(node.machine.store(), 7) {}
        while !scan.step(node.machine.store(), 7).unwrap() {}
        assert_eq!(rest.peak_bytes(), scan.held_bytes(), "{command:?}");
        assert_eq!(estimate.held_bytes(), scan.collect().held_bytes(), "{command:?}");
    }
}

#[test]
fn peak_memory_of_a_range_read_does_not_exceed_its_estimate() {
    let mut node = Node::new();
    for number in 0..3000 {
        node.put(&format!("{number:04}"), &"v".repeat(number * 7919 % 100));
    }
    let by_value = RangeRequest { sort_target: SortTarget::Value, ..everything() };
    for request in [
        everything(),
        RangeRequest { limit: 2000, ..everything() },
        RangeRequest { keys_only: true, ..everything() },
        RangeRequest { keys_only: true, ..by_value.clone() },
        RangeRequest { min_mod_revision: 500, ..everything() },
        RangeRequest { sort_order: SortOrder::Descend, limit: 3, ..by_value },
    ] {
        let mut scan = RangeScan::new(request.clone(), node.machine.store()).unwrap();
        assert_eq!(scan.step(node.machine.store(), 100), Ok(false));
        let mut estimate = scan.estimate();
        node.put("2999", &"later".repeat(100));
        while !estimate.step(node.machine.store(), 100) {}
        let mut peak_bytes = 0;
        while !scan.step(node.machine.store(), 100).unwrap() {
            peak_bytes = scan.held_bytes().max(peak_bytes);
        }
        peak_bytes = scan.held_bytes().max(peak_bytes);
        assert!(peak_bytes <= estimate.peak_bytes(), "{request:?}");
        // The estimate is inexact for a sorted read with a limit, which never holds all keys at
        // once.
        let is_exact = request.sort_order == SortOrder::None;
        assert!(!is_exact || peak_bytes == estimate.peak_bytes(), "{request:?}");
    }
}

#[test]
fn memory_estimate_of_a_range_excludes_keys_beyond_its_limit() {
    let mut node = Node::new();
    for number in 0..3000 {
        node.put(&format!("{number:04}"), "");
    }
    let request = RangeRequest { limit: 500, ..everything() };
    let mut scan = RangeScan::new(request, node.machine.store()).unwrap();
    assert_eq!(scan.step(node.machine.store(), 512), Ok(false), "the count is not finished");
    let mut estimate = scan.estimate();
    assert!(estimate.step(node.machine.store(), 1), "nothing is left to be measured");
    assert_eq!(estimate.peak_bytes(), scan.held_bytes());
}

#[test]
fn single_key_requests_need_no_response_size_estimate() {
    for command in [
        Command::Put(put("a", "")),
        Command::DeleteRange(delete_listed("a", "")),
        Command::DeleteRange(delete("a", "z")),
        Command::Txn(TxnRequest {
            success: vec![
                op(get("a")),
                op(RangeRequest { count_only: true, ..everything() }),
                RequestOp::Put(put("a", "")),
            ],
            ..TxnRequest::default()
        }),
    ] {
        assert!(!Estimate::is_due(&command), "{command:?}");
    }
}
