//! Tests of key counts and descending reads over ranges that span many leaves of the key index.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::kv::{RangeScan, RequestOp, ResponseOp, SnapshotCursor, SnapshotLoader, SortOrder};

const KEYS: u16 = 1500;

fn name(number: u16) -> String {
    format!("{number:05}")
}

fn numbered(count: u16) -> Node {
    let mut node = Node::new();
    for number in 0..count {
        node.put(&name(number), "");
    }
    node
}

fn steps(node: &Node, request: RangeRequest) -> (usize, RangeResponse) {
    let mut scan = RangeScan::new(request, node.machine.store()).unwrap();
    let mut steps = 1;
    while !scan.step(node.machine.store(), 512).unwrap() {
        steps += 1;
    }
    (steps, scan.finish())
}

fn restored(node: &Node) -> Node {
    let store = node.machine.store();
    let (mut cursor, mut loader) = (SnapshotCursor::new(store), SnapshotLoader::new());
    while let Some(chunk) = cursor.next_chunk(store, 1 << 16).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    Node { machine: Machine::restore(loader.finish().unwrap(), node.index), index: node.index }
}

#[test]
fn reading_a_page_takes_one_scan_step_regardless_of_order_and_revision() {
    let mut node = numbered(20_000);
    let revision = node.revision();
    for number in (0..20_000).step_by(10) {
        node.put(&name(number), "updated");
    }
    node.delete(&name(7000), "");
    for (revision, count) in [(revision, 20_000), (0, 19_999)] {
        for (sort_order, first) in [(SortOrder::None, 0), (SortOrder::Descend, 19_999)] {
            let page = RangeRequest { limit: 10, revision, sort_order, ..everything() };
            let (steps, response) = steps(&node, page);
            assert_eq!((steps, response.count, response.more), (1, count, true));
            assert_eq!(keys(&response)[0], name(first));
        }
    }
}

#[test]
fn later_pages_of_a_range_take_one_scan_step_despite_concurrent_writes() {
    let mut node = numbered(20_000);
    let revision = node.revision();
    for number in (0..20_000).step_by(40) {
        node.put(&format!("{}+", name(number)), "");
        node.delete(&name(number + 1), "");
    }
    let page = |first: u16, end: &str, revision| RangeRequest {
        limit: 100,
        revision,
        ..between(&name(first), end)
    };
    assert!(steps(&node, page(0, "a", revision)).0 > 30, "the first page reads the history");
    // Skip every other page, like a client that balances its requests across members.
    for first in (200..17_000).step_by(200) {
        let (steps, response) = steps(&node, page(first, "a", revision));
        assert_eq!((steps, response.count), (1, i64::from(20_000 - first)), "from {first}");
        node.delete(&name(first + 2), "");
    }
    // The cached count must not be used for another range end, another revision or an earlier page.
    assert_eq!(node.range(&page(16_900, &name(19_500), revision)).unwrap().count, 2600);
    assert_eq!(node.range(&page(16_900, "a", revision - 5)).unwrap().count, 3095);
    assert_eq!(node.range(&page(1, "a", revision)).unwrap().count, 19_999);
}

#[test]
fn range_scan_with_a_revision_filter_stops_fetching_keys_at_the_request_limit() {
    let node = numbered(20_000);
    for (sort_order, first) in [(SortOrder::None, 98), (SortOrder::Descend, 19_999)] {
        let page = RangeRequest { limit: 10, min_mod_revision: 100, sort_order, ..everything() };
        let (steps, response) = steps(&node, page);
        assert_eq!((steps, response.count, response.more), (1, 20_000, true));
        assert_eq!((keys(&response).len(), keys(&response)[0]), (10, name(first).as_str()));
    }
}

#[test]
fn paginated_read_skips_index_leaves_that_hold_only_deleted_keys() {
    let mut node = numbered(20_000);
    let before = node.revision();
    node.delete(&name(1), &name(19_999));
    for sort_order in [SortOrder::None, SortOrder::Descend] {
        let page = RangeRequest { limit: 10, sort_order, ..everything() };
        let (steps, response) = steps(&node, page.clone());
        assert!(steps <= 2, "{steps} steps");
        assert_eq!((response.count, response.kvs.len()), (2, 2));
        let earlier = RangeRequest { revision: before, limit: 0, ..page };
        assert_eq!(node.range(&earlier).unwrap().kvs.len(), 20_000);
    }
}

#[test]
fn key_count_in_a_txn_reflects_only_the_writes_that_precede_it() {
    let mut node = numbered(KEYS);
    let count = || RequestOp::Range(RangeRequest { count_only: true, ..everything() });
    let success = vec![
        count(),
        RequestOp::DeleteRange(delete(&name(200), &name(700))),
        count(),
        RequestOp::Put(put("01000+", "")),
        count(),
    ];
    let response = node.txn(TxnRequest { success, ..TxnRequest::default() }).unwrap();
    let counts = response.responses.iter().filter_map(|response| match response {
        ResponseOp::Range(range) => Some(range.count),
        _ => None,
    });
    assert_eq!(counts.collect::<Vec<_>>(), [1500, 1000, 1001]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Each round puts or deletes a run of keys, and advances the open scans of earlier revisions.
    /// Some rounds also compact the store or restore it from a snapshot.
    #[test]
    fn paginated_reads_match_the_reference_model_at_any_revision(
        rounds in prop::collection::vec(
            (
                (0..KEYS, 1..500_u16, 1..4_usize, 0..8_u8),
                (0..KEYS, 1..KEYS, 0..4_i64, any::<bool>(), any::<prop::sample::Index>()),
            ),
            1..12,
        ),
    ) {
        let mut node = numbered(KEYS / 2);
        let mut live: BTreeSet<u16> = (0..KEYS / 2).collect();
        let mut history = BTreeMap::from([(node.revision(), live.clone())]);
        let mut scans = Vec::new();
        for ((first, length, stride, action), (begin, width, limit, descends, age)) in rounds {
            if action < 3 {
                node.delete(&name(first), &name(first + length));
                live.retain(|number| !(first..first + length).contains(number));
            } else {
                for number in (first..first + length).step_by(stride) {
                    node.put(&name(number), "");
                    live.insert(number);
                }
            }
            history.insert(node.revision(), live.clone());
            let (&revision, then) = history.iter().nth(age.index(history.len())).unwrap();
            let mut expected: Vec<String> =
                then.range(begin..begin + width).copied().map(name).collect();
            if descends {
                expected.reverse();
            }
            let request = RangeRequest {
                revision,
                limit,
                count_only: limit == 0,
                sort_order: if descends { SortOrder::Descend } else { SortOrder::None },
                ..between(&name(begin), &name(begin + width))
            };
            let at_once = node.range(&request).unwrap();
            prop_assert_eq!(usize::try_from(at_once.count).unwrap(), expected.len());
            let limit = usize::try_from(limit).unwrap();
            prop_assert_eq!(at_once.more, limit > 0 && expected.len() > limit);
            expected.truncate(limit);
            prop_assert_eq!(keys(&at_once), expected);
            if action % 4 == 1 {
                prop_assert_eq!(&restored(&node).range(&request).unwrap(), &at_once);
            }
            scans.push((RangeScan::new(request, node.machine.store()).unwrap(), at_once));
            if action % 4 == 0 && node.compact(revision).is_ok() {
                history = history.split_off(&revision);
            }
            for (scan, _) in &mut scans {
                scan.step(node.machine.store(), 3).unwrap();
            }
            node.sweep();
        }
        for (mut scan, at_once) in scans {
            while !scan.step(node.machine.store(), 3).unwrap() {}
            prop_assert_eq!(scan.finish(), at_once);
        }
    }
}
