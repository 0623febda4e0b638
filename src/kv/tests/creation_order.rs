//! Tests that a [`CreationOrder`] equals a range that is sorted by creation, and counts its work.

use proptest::collection::vec;
use proptest::prelude::*;

use super::{Node, put};
use crate::kv::{
    CatchUp, CreatedKey, CreationOrder, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
    prefix_end,
};

/// Brings `order` up to date, and returns the number of keys and changes that it has read.
fn work(order: &mut CreationOrder, node: &Node) -> usize {
    let is_done = |_: &usize| order.step(node.machine.store(), 1, usize::MAX) == CatchUp::Done;
    (1..1_000_000).find(is_done).expect("the order catches up")
}

/// A store with `waiters` keys under `q/`, and their order.
fn queue(waiters: usize) -> (Node, CreationOrder) {
    let (mut node, mut order) = (Node::new(), CreationOrder::new("q/".into()));
    for waiter in 0..waiters {
        node.put(&format!("q/{waiter}"), "");
    }
    assert_eq!(work(&mut order, &node), waiters);
    (node, order)
}

fn sorted_range(node: &Node) -> Vec<CreatedKey> {
    let request = RangeRequest {
        key: "q/".into(),
        range_end: "q0".into(),
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    };
    let kvs = node.machine.store().range(&request).unwrap().kvs;
    kvs.into_iter().map(|kv| CreatedKey { created: kv.create_revision, key: kv.key }).collect()
}

#[test]
fn joining_and_leaving_cost_one_change_however_long_the_queue_is() {
    let (mut node, mut order) = queue(2000);
    node.put("q/new", "");
    assert_eq!(work(&mut order, &node), 1);
    node.delete("q/0", "");
    assert_eq!(work(&mut order, &node), 1);
    assert_eq!(order.first().unwrap().key, "q/1");
}

#[test]
fn order_reads_the_changes_or_scans_again_whichever_is_shorter() {
    for (other_writes, expected_work) in [(150, 150), (5000, 200)] {
        let (mut node, mut order) = queue(200);
        for _ in 0..other_writes {
            node.put("other", "");
        }
        assert_eq!(work(&mut order, &node), expected_work);
    }
}

#[test]
fn order_scans_again_only_if_a_change_that_it_has_not_read_is_compacted() {
    for (revisions_kept, expected_work) in [(1, 1), (0, 201)] {
        let (mut node, mut order) = queue(200);
        let revision = node.put("q/new", "");
        node.compact(revision - revisions_kept).unwrap();
        assert_eq!(work(&mut order, &node), expected_work);
    }
}

#[test]
fn order_stops_at_its_memory_limit() {
    let (node, whole) = queue(100);
    let bytes = whole.size_bytes();
    for (bytes_max, expected) in [(bytes, CatchUp::Done), (bytes / 2, CatchUp::TooLarge)] {
        let mut order = CreationOrder::new("q/".into());
        assert_eq!(order.step(node.machine.store(), usize::MAX, bytes_max), expected);
        assert!(order.size_bytes() <= bytes_max + bytes / 50);
    }
}

#[test]
fn prefix_end_sorts_after_all_keys_with_the_prefix() {
    assert_eq!(prefix_end(b"a/"), "a0");
    assert_eq!(prefix_end(b"a\xff\xff"), "b");
    assert_eq!(prefix_end(b"\xff"), "\0");
}

fn key() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["p", "q", "q/", "q/1", "q/2", "q/3", "q/4/5", "q0"])
        .prop_map(str::to_owned)
}

proptest! {
    /// Commands and compactions come between the steps, also in the middle of a scan.
    #[test]
    fn order_equals_a_sorted_range_whenever_it_is_done(
        script in vec((0..8_u8, key(), key(), 0..4_usize), 0..80),
    ) {
        let (mut node, mut order) = (Node::new(), CreationOrder::new("q/".into()));
        for (action, one, other, work_max) in script {
            match action {
                0..3 => _ = node.put(&one, ""),
                3 | 4 => _ = node.delete(&one, ""),
                5 => _ = node.delete(&one, &other),
                6 => {
                    let success = [&one, &other].map(|key| RequestOp::Put(put(key, ""))).into();
                    // The transaction is refused if the keys are equal.
                    _ = node.txn(TxnRequest { success, ..TxnRequest::default() });
                }
                _ => {
                    // The compaction is refused if nothing was written since the last one.
                    _ = node.compact(node.machine.store().revision());
                    node.machine.compact_step(usize::MAX);
                }
            }
            if order.step(node.machine.store(), work_max, usize::MAX) == CatchUp::Done {
                let expected = sorted_range(&node);
                let end = CreatedKey { created: i64::MAX, key: "".into() };
                let backwards = std::iter::successors(order.before(&end), |own| order.before(own));
                prop_assert!(backwards.eq(expected.iter().rev()), "{order:?} for {expected:?}");
            }
        }
    }
}
