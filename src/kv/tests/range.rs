//! Tests of range reads.

use super::*;
use crate::kv::{RangeScan, SortOrder, SortTarget};

/// Keys a to e, put in the order c, a, e, b, d (revisions 2 to 6), then a and c once more (7, 8).
fn node() -> Node {
    let mut node = Node::with(&["c", "a", "e", "b", "d"]);
    node.put("a", "z");
    node.put("c", "b");
    node
}

#[test]
fn range_request_with_an_empty_range_end_reads_a_single_key() {
    let response = node().range(&get("b")).unwrap();
    assert_eq!((keys(&response), response.count, response.more), (vec!["b"], 1, false));
    assert_eq!(node().range(&get("bb")).unwrap().count, 0);
}

#[test]
fn range_end_is_exclusive() {
    assert_eq!(keys(&node().range(&between("b", "d")).unwrap()), ["b", "c"]);
}

#[test]
fn range_end_of_a_single_nul_byte_reads_to_the_end_of_the_keyspace() {
    assert_eq!(keys(&node().range(&between("c", "\0")).unwrap()), ["c", "d", "e"]);
    assert_eq!(node().range(&everything()).unwrap().count, 5);
}

#[test]
fn range_read_returns_no_keys_when_its_end_precedes_its_start() {
    for (begin, end) in [("d", "b"), ("b", "b"), ("b\0", "b")] {
        let response = node().range(&between(begin, end)).unwrap();
        assert_eq!((response.count, response.kvs.len()), (0, 0));
    }
}

#[test]
fn read_at_a_past_revision_returns_the_current_revision_in_its_header() {
    let request = RangeRequest { revision: 3, ..everything() };
    let response = node().range(&request).unwrap();
    assert_eq!((response.revision, keys(&response)), (8, vec!["a", "c"]));
}

#[test]
fn range_at_a_zero_or_negative_revision_reads_the_current_state() {
    for revision in [0, -1, i64::MIN] {
        let request = RangeRequest { revision, ..get("a") };
        assert_eq!(&node().range(&request).unwrap().kvs[0].value[..], b"z");
    }
}

#[test]
fn range_read_at_a_future_revision_is_rejected() {
    assert_eq!(node().get_at("a", 9), Err(Error::FutureRevision));
    assert_eq!(node().get_at("a", i64::MAX), Err(Error::FutureRevision));
    assert!(node().get_at("a", 8).unwrap().is_some());
}

#[test]
fn read_at_a_past_revision_returns_the_state_that_the_key_had_then() {
    let mut node = node();
    node.delete("a", "");
    assert_eq!(node.get_at("a", 2).unwrap(), None);
    assert_eq!(&node.get_at("a", 3).unwrap().unwrap().value[..], b"a");
    assert_eq!(&node.get_at("a", 6).unwrap().unwrap().value[..], b"a");
    assert_eq!(&node.get_at("a", 8).unwrap().unwrap().value[..], b"z");
    assert_eq!(node.get_at("a", 9).unwrap(), None);
}

#[test]
fn range_response_count_includes_keys_excluded_by_the_limit_or_filters() {
    let request = RangeRequest { limit: 2, ..everything() };
    let response = node().range(&request).unwrap();
    assert_eq!((keys(&response), response.count, response.more), (vec!["a", "b"], 5, true));
    let request = RangeRequest { min_mod_revision: 7, ..everything() };
    let response = node().range(&request).unwrap();
    assert_eq!((keys(&response), response.count, response.more), (vec!["a", "c"], 5, false));
}

#[test]
fn range_sets_the_more_flag_when_the_limit_truncates_it() {
    for (limit, more) in [(4, true), (5, false), (6, false), (0, false), (-1, false)] {
        let request = RangeRequest { limit, ..everything() };
        assert_eq!(node().range(&request).unwrap().more, more, "limit {limit}");
    }
    // The limit applies after the filter, which two keys pass.
    let request = RangeRequest { limit: 2, min_mod_revision: 7, ..everything() };
    assert!(!node().range(&request).unwrap().more);
    let request = RangeRequest { limit: 1, ..request };
    assert!(node().range(&request).unwrap().more);
}

#[test]
fn count_only_range_request_counts_keys_beyond_its_limit() {
    let request = RangeRequest { count_only: true, limit: 2, ..everything() };
    let response = node().range(&request).unwrap();
    assert_eq!((response.count, response.more, response.kvs.len()), (5, false, 0));
    let request = RangeRequest { revision: 4, ..request };
    assert_eq!(node().range(&request).unwrap().count, 3);
}

#[test]
fn keys_only_range_read_returns_all_fields_except_the_value() {
    let request = RangeRequest { keys_only: true, ..get("a") };
    let kv = node().range(&request).unwrap().kvs.pop().unwrap();
    assert_eq!(kv, KeyValue { value: Bytes::new(), ..node().get("a").unwrap() });
}

#[test]
fn keys_only_range_read_can_be_sorted_by_value() {
    let request = RangeRequest {
        keys_only: true,
        sort_target: SortTarget::Value,
        sort_order: SortOrder::Descend,
        ..everything()
    };
    // Values: a=z, b=b, c=b, d=d, e=e.
    assert_eq!(keys(&node().range(&request).unwrap()), ["a", "e", "d", "b", "c"]);
}

#[test]
fn range_sorts_by_every_sort_target_in_both_directions() {
    let sorted = |sort_target, sort_order| {
        let request = RangeRequest { sort_order, sort_target, ..everything() };
        keys(&node().range(&request).unwrap()).concat()
    };
    for (target, ascending, descending) in [
        (SortTarget::Key, "abcde", "edcba"),
        (SortTarget::Version, "bdeac", "acbde"),
        (SortTarget::Create, "caebd", "dbeac"),
        (SortTarget::Mod, "ebdac", "cadbe"),
        (SortTarget::Value, "bcdea", "aedbc"),
    ] {
        assert_eq!(sorted(target, SortOrder::Ascend), ascending, "{target:?}");
        assert_eq!(sorted(target, SortOrder::Descend), descending, "{target:?}");
        assert_eq!(sorted(target, SortOrder::None), ascending, "{target:?}");
    }
}

#[test]
fn range_read_applies_its_limit_after_sorting() {
    let request = RangeRequest {
        sort_target: SortTarget::Mod,
        sort_order: SortOrder::Descend,
        limit: 2,
        ..everything()
    };
    let response = node().range(&request).unwrap();
    assert_eq!((keys(&response), response.more), (vec!["c", "a"], true));
}

#[test]
fn range_read_with_a_sort_target_but_no_sort_order_truncates_before_sorting() {
    // etcd fetches one key more than the limit (a, b and c), and sorts only those by revision.
    let request = RangeRequest { sort_target: SortTarget::Mod, limit: 2, ..everything() };
    let response = node().range(&request).unwrap();
    assert_eq!((keys(&response), response.more), (vec!["b", "a"], true));
}

#[test]
fn mod_and_create_revision_filters_are_inclusive() {
    let filtered = |request: RangeRequest| keys(&node().range(&request).unwrap()).concat();
    assert_eq!(filtered(RangeRequest { min_mod_revision: 6, ..everything() }), "acd");
    assert_eq!(filtered(RangeRequest { max_mod_revision: 6, ..everything() }), "bde");
    assert_eq!(filtered(RangeRequest { min_create_revision: 4, ..everything() }), "bde");
    assert_eq!(filtered(RangeRequest { max_create_revision: 3, ..everything() }), "ac");
    let both = RangeRequest { min_mod_revision: 5, max_mod_revision: 6, ..everything() };
    assert_eq!(filtered(both), "bd");
}

#[test]
fn large_range_read_sorted_by_descending_value_returns_the_highest_values() {
    let mut node = Node::new();
    for number in 0..5000_u32 {
        node.put(&format!("{number:04}"), &format!("{:04}", number * 7919 % 5000));
    }
    let request = RangeRequest {
        sort_target: SortTarget::Value,
        sort_order: SortOrder::Descend,
        limit: 3,
        ..everything()
    };
    let response = node.range(&request).unwrap();
    let values: Vec<_> = response.kvs.iter().map(|kv| kv.value.clone()).collect();
    assert_eq!(values, ["4999", "4998", "4997"]);
    assert_eq!((response.count, response.more), (5000, true));
}

#[test]
fn large_sorted_range_read_reports_that_more_keys_exist_beyond_its_limit() {
    // Sizes around the threshold at which a sorted, limited read drops surplus keys.
    for count in 1024..1040_u32 {
        let mut node = Node::new();
        for number in 0..count {
            node.put(&format!("{number:04}"), "");
        }
        let request = RangeRequest {
            sort_target: SortTarget::Mod,
            sort_order: SortOrder::Descend,
            limit: 3,
            ..everything()
        };
        let response = node.range(&request).unwrap();
        assert!(response.more && response.kvs.len() == 3, "with {count} keys");
    }
}

#[test]
fn range_limit_is_enforced_across_scan_steps() {
    let mut node = Node::new();
    for number in 0..10_000 {
        node.put(&format!("{number:05}"), "");
    }
    let request = RangeRequest { limit: 6000, ..everything() };
    let mut scan = RangeScan::new(request.clone(), node.machine.store()).unwrap();
    while !scan.step(node.machine.store(), 700).unwrap() {}
    let response = scan.finish();
    assert_eq!((response.kvs.len(), response.more, response.count), (6000, true, 10_000));
    assert_eq!(response, node.range(&request).unwrap());
}

#[test]
fn multi_step_range_scan_is_unaffected_by_concurrent_writes() {
    let mut node = Node::new();
    for number in 0..10_000 {
        node.put(&format!("{number:05}"), "old");
    }
    let expected = node.range(&everything()).unwrap();
    let mut scan = RangeScan::new(everything(), node.machine.store()).unwrap();
    let mut steps = 0;
    while !scan.step(node.machine.store(), 700).unwrap() {
        // Writes before and after the scan's position, which an unpinned scan would see.
        node.put("09999", "new");
        node.put(&format!("{:05}", 10_000 + steps), "new");
        node.delete(&format!("{:05}", 9_000 + steps), "");
        node.compact(node.revision()).unwrap();
        node.sweep();
        steps += 1;
    }
    assert_eq!(steps, 14);
    assert_eq!(scan.finish(), expected);
    node.sweep();
    assert!(!node.machine.store().compaction_pending(), "the finished scan released its pin");
}

#[test]
fn scan_of_a_small_key_range_finishes_in_one_step() {
    let node = node();
    let mut scan = RangeScan::new(everything(), node.machine.store()).unwrap();
    assert_eq!(scan.step(node.machine.store(), 5), Ok(true));
}

#[test]
fn range_scan_restarts_when_a_snapshot_replaces_the_store() {
    let old = Node::with(&["a", "b", "c"]);
    let new = Node::with(&["x"]);
    let mut scan = RangeScan::new(everything(), old.machine.store()).unwrap();
    assert_eq!(scan.step(old.machine.store(), 1), Ok(false));
    assert_eq!(scan.step(new.machine.store(), 9), Ok(true));
    assert_eq!(scan.finish(), new.range(&everything()).unwrap());
    let asked = RangeRequest { revision: 4, ..everything() };
    let mut scan = RangeScan::new(asked, old.machine.store()).unwrap();
    assert_eq!(scan.step(new.machine.store(), 1), Err(Error::FutureRevision));
}
