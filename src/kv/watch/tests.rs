//! Tests that the interval tree agrees with a linear search, and that watch events match the
//! applied writes.

use proptest::prelude::*;

use super::super::command::Command;
use super::super::machine::{LogPosition, Machine};
use super::super::snapshot::{SnapshotCursor, SnapshotLoader};
use super::super::types::{
    CompactionRequest, DeleteRangeRequest, EventKind, PutRequest, RequestOp, TxnRequest,
};
use super::*;

fn keys(key: &[u8], range_end: &[u8]) -> Option<KeySet> {
    KeySet::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end))
}

fn next(machine: &Machine) -> LogPosition {
    LogPosition { term: 1, index: machine.applied() + 1 }
}

fn put(machine: &mut Machine, key: &str, value: &str) {
    let put = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    };
    machine.apply(next(machine), Command::Put(put)).expect("the command is valid");
}

fn put_together(machine: &mut Machine, keys: impl Iterator<Item = String>) {
    let put = |key: String| RequestOp::Put(PutRequest { key: key.into(), ..PutRequest::default() });
    let txn = TxnRequest { success: keys.map(put).collect(), ..TxnRequest::default() };
    machine.apply(next(machine), Command::Txn(txn)).expect("the command is valid");
}

fn compact(machine: &mut Machine, revision: i64) {
    let compact = Command::Compact(CompactionRequest { revision });
    machine.apply(next(machine), compact).expect("the command is valid");
    while !machine.compact_step(10) {}
}

fn read(reader: &mut ChangeReader, machine: &Machine) -> Vec<(i64, Vec<Event>)> {
    let mut all = Vec::new();
    while let Some(read) = reader.next(machine.store(), true, |_| true).expect("history is pinned")
    {
        all.push(read);
    }
    all
}

#[test]
fn watch_interprets_key_and_range_end_as_etcd_does() {
    assert!(keys(b"a", b"").unwrap().contains(b"a"));
    assert!(!keys(b"a", b"").unwrap().contains(b"aa"));
    assert!(keys(b"a", b"c").unwrap().contains(b"b"));
    assert!(!keys(b"a", b"c").unwrap().contains(b"c"));
    assert!(keys(b"b", b"\0").unwrap().contains(b"zz"));
    assert!(!keys(b"b", b"\0").unwrap().contains(b"a"));
    assert!(keys(b"", b"\0").unwrap().contains(b"\0"), "an empty key means the lowest key");
    assert_eq!(keys(b"b", b"b"), None);
    assert_eq!(keys(b"b", b"a"), None);
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(0_u8..4, 0..4)
}

proptest! {
    #[test]
    fn interval_index_agrees_with_a_linear_scan(
        sets in prop::collection::vec((key(), key()), 1..60),
        gone in prop::collection::vec(any::<prop::sample::Index>(), 0..30),
        wanted in prop::collection::vec(key(), 1..20),
    ) {
        let mut index = KeySetIndex::default();
        let mut all: Vec<Option<KeySet>> = Vec::new();
        for (watch, (key, end)) in sets.iter().enumerate() {
            let keys = keys(key, end);
            if let Some(keys) = &keys {
                index.insert(keys, watch);
            }
            all.push(keys);
        }
        for choice in gone {
            let watch = choice.index(all.len());
            if let Some(keys) = all[watch].take() {
                assert!(index.remove(&keys, &watch) && !index.remove(&keys, &watch));
            }
        }
        let mut left = Vec::new();
        index.visit_all(|watch| left.push(*watch));
        left.sort_unstable();
        let expected: Vec<usize> = (0..all.len()).filter(|watch| all[*watch].is_some()).collect();
        prop_assert_eq!(left, expected);
        let has = |keys: &Option<KeySet>, key: &[u8]| {
            keys.as_ref().is_some_and(|keys| keys.contains(key))
        };
        let mut changed: Vec<&[u8]> = wanted.iter().map(|key| &key[..]).collect();
        changed.sort_unstable();
        let (over_limit, few) = index.divide(&changed, 3);
        for (watch, keys) in all.iter().enumerate() {
            let contained = changed.iter().filter(|key| has(keys, key)).count();
            let is_range = matches!(keys, Some(KeySet::Range(_)));
            prop_assert_eq!(over_limit.contains(&watch), is_range && contained > 3);
        }
        for key in changed {
            let mut others = (0..all.len()).filter(|watch| !over_limit.contains(watch));
            let is_wanted = others.any(|watch| has(&all[watch], key));
            prop_assert_eq!(few.contains(key), is_wanted);
        }
        for key in &wanted {
            let mut found = Vec::new();
            index.visit(key, |watch| found.push(*watch));
            found.sort_unstable();
            let expected: Vec<usize> =
                (0..all.len()).filter(|watch| has(&all[*watch], key)).collect();
            prop_assert_eq!(index.count(key), expected.len());
            prop_assert_eq!(found, expected);
        }
    }
}

#[test]
fn watch_reader_returns_previous_values_despite_a_concurrent_compaction() {
    let mut machine = Machine::new();
    put(&mut machine, "a", "0");
    let mut reader = ChangeReader::begin(machine.store());
    for value in ["1", "2", "3"] {
        put(&mut machine, "a", value);
    }
    let now = machine.store().revision();
    compact(&mut machine, now);
    let all = read(&mut reader, &machine);
    let seen: Vec<_> = all
        .iter()
        .flat_map(|(revision, events)| events.iter().map(move |event| (*revision, event)))
        .map(|(revision, event)| {
            let before = event.prev_kv.as_ref().expect("the previous value was pinned");
            assert_eq!((event.kind, event.kv.mod_revision), (EventKind::Put, revision));
            (revision, before.value.clone(), event.kv.value.clone())
        })
        .collect();
    let expected =
        [(3, "0", "1"), (4, "1", "2"), (5, "2", "3")].map(|(r, b, v)| (r, b.into(), v.into()));
    assert_eq!(seen, expected);
    assert!(read(&mut reader, &machine).is_empty());
    while !machine.compact_step(10) {}
    assert!(!machine.store().compaction_pending(), "the reader no longer pins old history");
}

#[test]
fn watch_reader_resumes_after_a_restore_unless_its_next_revision_is_compacted() {
    let restored = |upto: i64, compacted: Option<i64>| {
        let mut machine = Machine::new();
        for number in 2..=upto {
            put(&mut machine, "a", &number.to_string());
        }
        if let Some(compacted) = compacted {
            compact(&mut machine, compacted);
        }
        machine
    };
    let begin = || ChangeReader::begin(restored(4, None).store());
    let revisions = |reader: &mut ChangeReader, machine: &Machine| {
        read(reader, machine).iter().map(|(revision, _)| *revision).collect::<Vec<_>>()
    };
    assert_eq!(revisions(&mut begin(), &restored(6, None)), [5, 6]);
    assert_eq!(revisions(&mut begin(), &restored(6, Some(5))), [5, 6]);
    let later = restored(9, Some(7));
    let mut reader = begin();
    let missed = reader.next(later.store(), true, |_| true);
    assert_eq!(missed.expect_err("revisions 5 and 6 are compacted"), Compacted { revision: 7 });
    assert_eq!(reader.revision(), 9);
}

#[test]
fn past_watch_events_are_readable_until_their_revision_is_compacted() {
    let mut machine = Machine::new();
    for number in 0..6 {
        put(&mut machine, ["a", "b"][number % 2], &number.to_string());
    }
    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    machine.apply(next(&machine), Command::DeleteRange(delete)).expect("the command is valid");
    let single_key = keys(b"a", b"").unwrap();
    let store = machine.store();
    let part = store.history(&single_key, 2, true, 4, usize::MAX).expect("nothing is compacted");
    assert!(part.next > 2 && part.next < 8 && part.revision == 8, "{part:?}");
    let whole =
        store.history(&single_key, 2, true, usize::MAX, usize::MAX).expect("nothing is compacted");
    let revisions: Vec<i64> = whole.events.iter().map(|event| event.kv.mod_revision).collect();
    assert_eq!((revisions, whole.next), (vec![2, 4, 6, 8], 9));
    let bare =
        store.history(&single_key, 2, false, usize::MAX, usize::MAX).expect("nothing is compacted");
    let without = whole.events.into_iter().map(|event| Event { prev_kv: None, ..event });
    assert_eq!(bare.events, without.collect::<Vec<_>>());
    compact(&mut machine, 8);
    let store = machine.store();
    let gone = store.history(&single_key, 7, true, usize::MAX, usize::MAX);
    assert_eq!(gone.expect_err("the revision is compacted"), Compacted { revision: 8 });
    let last = store
        .history(&single_key, 8, true, usize::MAX, usize::MAX)
        .expect("revision 8 is readable");
    assert_eq!(last.events.len(), 1, "the tombstone at the compacted revision");
}

#[test]
fn watch_reads_all_events_of_a_large_revision_despite_a_concurrent_compaction() {
    let mut machine = Machine::new();
    for number in 0..10 {
        put(&mut machine, &format!("k{number}"), "v");
    }
    let (key, range_end) = ("k".into(), "l".into());
    let delete = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
    machine.apply(next(&machine), Command::DeleteRange(delete)).expect("the command is valid");
    let (wanted, main) = (keys(b"k", b"l").unwrap(), machine.store().revision());
    let whole: Vec<Event> = machine.store().events(main).collect();
    let history = machine.store().history(&wanted, main, true, 9, usize::MAX).unwrap();
    assert_eq!((history.events.len(), history.next, history.next_is_large), (0, main, true));

    let store = machine.store();
    let begin = |prev_kv| RevisionReader::begin(store, wanted.clone(), main, prev_kv).unwrap();
    let bare = begin(false).step(store, 10, usize::MAX).unwrap();
    let without = whole.iter().cloned().map(|event| Event { prev_kv: None, ..event });
    assert_eq!(bare, without.collect::<Vec<_>>());
    let (mut pinned, mut released) = (begin(true), begin(true));
    released.release();
    assert_eq!(pinned.step(machine.store(), 3, usize::MAX).unwrap(), whole[..3]);
    put(&mut machine, "a", "");
    compact(&mut machine, main + 1);
    let store = machine.store();
    let gone = released.step(store, 3, usize::MAX);
    assert_eq!(gone.expect_err("the revision is compacted"), Compacted { revision: main + 1 });
    assert_eq!(pinned.step(store, 10, 1).unwrap(), whole[3..4], "a step stops at its byte limit");
    let mut again = pinned.restarted();
    assert_eq!(again.step(store, 10, usize::MAX).unwrap(), whole);
    assert!(again.has_ended() && !pinned.has_ended());
}

/// The events of `keys` from `from` on, in steps of a few changes.
fn history_in_steps(store: &Store, keys: &KeySet, mut from: i64, searches: bool) -> Vec<Event> {
    let mut events = Vec::new();
    while from <= store.revision() {
        let sparse = store.sparse_changes(keys, from, usize::MAX).filter(|_| searches);
        let step = store.history_among(sparse.as_ref(), keys, from, true, 8, usize::MAX).unwrap();
        events.extend(step.events);
        from = step.next;
    }
    events
}

fn reloaded(store: &Store) -> Store {
    let (mut cursor, mut loader) = (SnapshotCursor::new(store), SnapshotLoader::new());
    while let Some(chunk) = cursor.next_chunk(store, 4096).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    loader.finish().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(harness::sweep::size(32) as u32))]

    #[test]
    fn key_index_search_finds_the_same_watch_events_as_a_full_history_scan(
        writes in prop::collection::vec((0..600, prop::bool::weighted(0.2)), 1000..1500),
        compacted in 1..500_i64,
        watches in prop::collection::vec((0..600, 0..30, 0..1000_i64), 20),
    ) {
        let name = |number: i32| format!("{number:03}");
        let mut machine = Machine::new();
        for (key, deletes) in writes {
            if deletes {
                let (key, range_end) = (name(key).into(), name(key + 3).into());
                let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
                machine.apply(next(&machine), Command::DeleteRange(delete)).unwrap();
            } else if key % 3 == 0 {
                put_together(&mut machine, [7, 0, 300, 2].into_iter().map(|up| name(key + up)));
            } else {
                put(&mut machine, &name(key), "value");
            }
        }
        compact(&mut machine, compacted);
        let loaded = reloaded(machine.store());
        for (key, width, later) in watches {
            let end = if width == 0 { String::new() } else { name(key + width) };
            let keys = keys(name(key).as_bytes(), end.as_bytes()).unwrap();
            for from in [compacted, compacted + later] {
                let scanned = history_in_steps(machine.store(), &keys, from, false);
                prop_assert_eq!(&history_in_steps(machine.store(), &keys, from, true), &scanned);
                prop_assert_eq!(&history_in_steps(&loaded, &keys, from, true), &scanned);
            }
        }
    }
}

#[test]
fn watch_finds_past_events_through_the_key_index_only_for_rarely_changed_keys() {
    let mut machine = Machine::new();
    (0..10_000).for_each(|number| put(&mut machine, &format!("quiet/{number:04}"), ""));
    let from = machine.store().revision() + 1;
    put(&mut machine, "quiet/5000", "again");
    (0..100).for_each(|_| put(&mut machine, "busy", ""));
    let (store, quiet) = (machine.store(), keys(b"quiet/", b"\0").unwrap());
    let only = SparseChanges(vec![Revision { main: from, sub: 0 }]);
    assert_eq!(store.sparse_changes(&quiet, from, 500), Some(only));
    assert_eq!(store.sparse_changes(&quiet, from, 100), None);
    assert_eq!(store.sparse_changes(&keys(b"busy", b"").unwrap(), from, 500), None);
}

#[test]
fn single_key_watch_skips_the_other_changes_of_large_transactions() {
    let mut machine = Machine::new();
    (0..10).for_each(|_| put_together(&mut machine, (0..100).map(|key| format!("{key:02}"))));
    let (store, single_key) = (machine.store(), keys(b"42", b"").unwrap());
    let sparse = store.sparse_changes(&single_key, 1, usize::MAX).expect("one change in a hundred");
    let step = store.history_among(Some(&sparse), &single_key, 1, false, 20, usize::MAX).unwrap();
    assert_eq!((step.events.len(), step.next), (10, store.revision() + 1));
    assert_eq!(store.sparse_changes(&keys(b"0", b"5").unwrap(), 1, usize::MAX), None);
}
