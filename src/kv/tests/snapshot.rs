//! Tests of exporting and loading snapshots, including damaged ones.

use super::*;
use crate::kv::{DecodeError, SnapshotCursor, SnapshotError, SnapshotLoader, Store};

fn export(store: &Store, bytes_max: usize) -> Vec<Bytes> {
    let mut cursor = SnapshotCursor::new(store);
    std::iter::from_fn(|| cursor.next_chunk(store, bytes_max).unwrap()).collect()
}

/// Loads a store from `chunks`. Also asserts that calling `discard_versions` during the load does
/// not change whether, or with which error, the load fails.
fn load(chunks: &[Bytes]) -> Result<Store, SnapshotError> {
    let [kept, discarded] = [false, true].map(|discards| {
        let mut loader = SnapshotLoader::new();
        for chunk in chunks {
            loader.chunk(chunk)?;
            if discards {
                loader.discard_versions();
            }
        }
        loader.finish()
    });
    assert_eq!(kept.as_ref().err(), discarded.as_ref().err());
    assert!(!discarded.is_ok_and(|store| store.keys() > 1));
    kept
}

/// A store with history, tombstones and keys of all lengths, part of which is compacted.
fn node() -> Node {
    let mut node = Node::new();
    for round in 0..5 {
        for number in 0..40_usize {
            node.put(&format!("{number:0width$}", width = 1 + number), &format!("{round}"));
        }
        node.delete("01", "05");
    }
    node.compact(150).unwrap();
    node
}

#[test]
fn store_restored_from_a_snapshot_equals_the_original() {
    let node = node();
    let restored = load(&export(node.machine.store(), 1000)).unwrap();
    let store = node.machine.store();
    assert_eq!(restored.hash(0), store.hash(0));
    assert_eq!(restored.revision(), store.revision());
    assert_eq!(restored.compacted_revision(), 150);
    for revision in 149..=store.revision() + 1 {
        let request = RangeRequest { revision, ..everything() };
        assert_eq!(restored.range(&request), store.range(&request));
        assert!(restored.events(revision).eq(store.events(revision)));
    }
}

#[test]
fn snapshot_of_an_empty_store_round_trips() {
    for compacted in [None, Some(0), Some(1)] {
        let mut node = Node::new();
        if let Some(revision) = compacted {
            node.compact(revision).unwrap();
        }
        let restored = load(&export(node.machine.store(), 10)).unwrap();
        assert_eq!(restored.revision(), 1);
        assert_eq!(restored.compacted_revision(), compacted.unwrap_or(-1));
        let mut machine = Machine::restore(restored, 7);
        let revision = machine.apply(at(8), Command::Put(put("a", ""))).unwrap();
        assert_eq!(revision, 2);
    }
}

/// Members of the first release reject any chunk kind or format version that is not listed here. A
/// new one must not be written until all members understand it: see
/// docs/adr/0024-the-version-of-a-cluster.md.
#[test]
fn snapshot_format_has_only_the_chunk_kinds_of_the_first_release() {
    let head = export(Node::new().machine.store(), 10)[0].clone();
    assert_eq!(&head[..2], b"\x01\x01", "the kind of the chunk, and the version of the format");
    let is_understood = |kind: &u8| {
        let mut loader = SnapshotLoader::new();
        loader.chunk(&head).unwrap();
        let read = loader.chunk(&Bytes::copy_from_slice(&[*kind]));
        !matches!(read, Err(SnapshotError::Decode(DecodeError::Kind { .. })))
    };
    let kinds: Vec<u8> = (0..=u8::MAX).filter(is_understood).collect();
    let first: Vec<u8> = (1..=3).chain(10..=12).chain(20..=22).collect();
    assert_eq!(kinds, first);
}

#[test]
fn snapshot_excludes_writes_made_during_its_export() {
    let mut node = node();
    let expected = export(node.machine.store(), 100);
    let mut cursor = SnapshotCursor::new(node.machine.store());
    let mut chunks = Vec::new();
    while let Some(chunk) = cursor.next_chunk(node.machine.store(), 100).unwrap() {
        chunks.push(chunk);
        node.put(&format!("{}", chunks.len()), "later");
        node.delete("3", "5");
        node.compact(node.revision()).unwrap();
        node.sweep();
    }
    assert_eq!(chunks, expected);
    assert_eq!(cursor.revision(), load(&chunks).unwrap().revision());
    drop(cursor);
    node.sweep();
    assert!(!node.machine.store().compaction_pending(), "the dropped cursor released its pin");
}

#[test]
fn snapshot_content_is_the_same_before_and_after_physical_compaction() {
    let (lazy, mut eager) = (node(), node());
    eager.sweep();
    assert_eq!(export(lazy.machine.store(), 500), export(eager.machine.store(), 500));
}

#[test]
fn snapshot_chunks_exceed_the_requested_size_only_slightly() {
    let node = node();
    let chunks = export(node.machine.store(), 400);
    let largest = chunks.iter().map(Bytes::len).max().unwrap();
    assert!((400..600).contains(&largest), "{largest}");
    assert!(chunks.len() > 5, "{}", chunks.len());
    let restored = load(&export(node.machine.store(), usize::MAX)).unwrap();
    assert_eq!(restored.hash(0), node.machine.store().hash(0));
}

#[test]
fn restored_store_still_equals_the_original_after_further_writes_and_compactions() {
    let node = node();
    let store = load(&export(node.machine.store(), 1000)).unwrap();
    let mut restored = Node { machine: Machine::restore(store, node.index), index: node.index };
    let mut node = node;
    for node in [&mut node, &mut restored] {
        node.put("new", "x");
        node.delete("0", "02");
        node.compact(node.revision()).unwrap();
        node.sweep();
        node.put("newer", "x");
        node.compact(node.revision()).unwrap();
        node.sweep();
    }
    assert_eq!(node.hash(), restored.hash());
    assert_eq!(node.machine.store().keys(), restored.machine.store().keys());
    for store in [node.machine.store(), restored.machine.store()] {
        let all = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
        assert_eq!(store.live_keys(), store.current_range(all).count());
    }
    let sizes = [&node, &restored].map(|node| node.machine.store().size_in_use_bytes());
    assert_eq!(sizes[0], sizes[1]);
}

#[test]
fn snapshot_export_fails_when_the_store_is_replaced() {
    let node = node();
    let mut cursor = SnapshotCursor::new(node.machine.store());
    cursor.next_chunk(node.machine.store(), 100).unwrap();
    let other = Node::new();
    let error = cursor.next_chunk(other.machine.store(), 100).unwrap_err();
    assert_eq!(error, SnapshotError::Replaced);
}

#[test]
fn snapshot_loader_rejects_missing_repeated_reordered_or_truncated_chunks() {
    let chunks = export(node().machine.store(), 300);
    assert!(load(&chunks).is_ok());
    for place in 0..chunks.len() {
        let mut lost = chunks.clone();
        lost.remove(place);
        assert!(load(&lost).is_err(), "lost {place}");
        let mut doubled = chunks.clone();
        doubled.insert(place, chunks[place].clone());
        assert!(load(&doubled).is_err(), "doubled {place}");
        let mut cut = chunks.clone();
        cut[place].truncate(chunks[place].len() - 1);
        assert!(load(&cut).is_err(), "cut {place}");
        if place > 0 {
            let mut swapped = chunks.clone();
            swapped.swap(place, place - 1);
            assert!(load(&swapped).is_err(), "swapped {place}");
        }
    }
    assert!(load(&[]).is_err());
}

#[test]
fn any_flipped_bit_in_a_snapshot_fails_the_load_or_changes_the_store_hash() {
    let mut node = Node::with(&["a", "b", "a", "some longer key that is not in the index"]);
    node.delete("b", "");
    node.compact(4).unwrap();
    node.put("c", "value");
    let chunks = export(node.machine.store(), 60);
    for (place, chunk) in chunks.iter().enumerate() {
        for bit in 0..chunk.len() * 8 {
            let mut flipped = chunk.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let mut damaged = chunks.clone();
            damaged[place] = flipped.into();
            if let Ok(store) = load(&damaged) {
                // If the damaged snapshot loads, the damage must be in the first chunk. The
                // snapshot's hash does not cover that chunk; only the file's checksum does.
                assert_eq!(place, 0);
                assert_ne!(store.hash(0), node.machine.store().hash(0));
            }
        }
    }
}
