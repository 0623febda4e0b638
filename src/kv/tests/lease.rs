//! Tests of leases and the keys attached to them.

use super::*;
use crate::kv::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseId, LeaseRevokeRequest,
    LeaseState, SnapshotCursor, SnapshotLoader, Store,
};

fn grant(node: &mut Node, id: i64, ttl_s: i64) -> Result<Response, Error> {
    node.apply(Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(id), ttl_s }))
}

fn revoke(node: &mut Node, id: i64, expired_in: Option<u64>) -> Result<Response, Error> {
    node.apply(Command::LeaseRevoke(LeaseRevokeRequest { id: LeaseId(id), expired_in }))
}

fn checkpoint(node: &mut Node, term: u64, id: i64, remaining_s: i64) -> Result<Response, Error> {
    let leases = vec![LeaseCheckpoint { id: LeaseId(id), remaining_s }];
    node.apply(Command::LeaseCheckpoint(LeaseCheckpointRequest { term, leases }))
}

fn put_under(node: &mut Node, key: &str, lease: i64) {
    node.apply(Command::Put(PutRequest { lease, ..put(key, key) })).expect("the lease exists");
}

fn attached(node: &Node, id: i64) -> Vec<Bytes> {
    node.machine.store().lease_keys_above(LeaseId(id), b"").collect()
}

fn reloaded(store: &Store) -> Store {
    let mut cursor = SnapshotCursor::new(store);
    let mut loader = SnapshotLoader::new();
    while let Some(chunk) = cursor.next_chunk(store, 30).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    loader.finish().unwrap()
}

#[test]
fn lease_revocation_deletes_the_attached_keys_in_key_order_at_one_revision() {
    let mut node = Node::new();
    grant(&mut node, 7, 10).unwrap();
    for key in ["c", "a", "b"] {
        put_under(&mut node, key, 7);
    }
    node.put("other", "x");
    assert_eq!(attached(&node, 7), ["a", "b", "c"]);
    let revision = node.revision() + 1;
    let Ok(Response::LeaseRevoke(response)) = revoke(&mut node, 7, None) else { panic!() };
    assert_eq!(response.revision, revision);
    let events: Vec<_> = node.machine.store().events(revision).collect();
    assert!(events.iter().all(|event| event.kind == EventKind::Delete));
    assert!(events.iter().map(|event| &event.kv.key[..]).eq([b"a", b"b", b"c"]));
    assert_eq!(keys(&node.range(&everything()).unwrap()), ["other"]);
    assert_eq!(revoke(&mut node, 7, None), Err(Error::LeaseNotFound));
    grant(&mut node, 7, 10).expect("the id of a revoked lease can be reused");
    assert!(attached(&node, 7).is_empty());
}

#[test]
fn revoking_a_lease_without_keys_does_not_raise_the_store_revision() {
    let mut node = Node::with(&["a"]);
    grant(&mut node, 1, 10).unwrap();
    let revision = node.revision();
    let Ok(Response::LeaseRevoke(response)) = revoke(&mut node, 1, None) else { panic!() };
    assert_eq!((response.revision, node.revision()), (revision, revision));
}

#[test]
fn lease_grant_returns_the_same_responses_and_errors_as_etcd() {
    let mut node = Node::new();
    let Ok(Response::LeaseGrant(granted)) = grant(&mut node, -5, 100) else { panic!() };
    assert_eq!((granted.id, granted.ttl_s, granted.revision), (LeaseId(-5), 100, 1));
    assert_eq!(grant(&mut node, -5, 100), Err(Error::LeaseExists));
    assert_eq!(grant(&mut node, 0, 100), Err(Error::LeaseNotFound));
    assert_eq!(grant(&mut node, 1, 9_000_000_001), Err(Error::TtlTooLarge));
    grant(&mut node, 1, 9_000_000_000).unwrap();
    // The granted TTL is at least one second, even if the command requests less.
    let Ok(Response::LeaseGrant(granted)) = grant(&mut node, 2, i64::MIN) else { panic!() };
    assert_eq!(granted.ttl_s, 1);
    let ids: Vec<_> = node.machine.store().leases().map(|lease| lease.id.0).collect();
    assert_eq!(ids, [-5, 1, 2]);
}

#[test]
fn put_replaces_the_lease_of_a_key_unless_ignore_lease_is_set() {
    let mut node = Node::new();
    grant(&mut node, 1, 10).unwrap();
    grant(&mut node, 2, 10).unwrap();
    put_under(&mut node, "a", 1);
    put_under(&mut node, "b", 1);
    put_under(&mut node, "c", 1);
    put_under(&mut node, "b", 2);
    node.put("a", "x");
    let kept = PutRequest { ignore_lease: true, ..put("c", "kept") };
    node.apply(Command::Put(kept)).unwrap();
    assert_eq!(node.get("c").unwrap().lease, 1);
    assert_eq!((attached(&node, 1), attached(&node, 2)), (vec!["c".into()], vec!["b".into()]));
    node.delete("c", "");
    assert!(attached(&node, 1).is_empty());
    revoke(&mut node, 1, None).unwrap();
    assert_eq!(keys(&node.range(&everything()).unwrap()), ["a", "b"]);
    let found = CompareTarget::Lease(2);
    let txn = TxnRequest {
        compare: vec![compare("b", CompareResult::Equal, found)],
        success: vec![RequestOp::Put(PutRequest { lease: 1, ..put("d", "") })],
        failure: vec![],
    };
    assert_eq!(node.txn(txn), Err(Error::LeaseNotFound), "a missing lease fails the whole txn");
}

#[test]
fn lease_expiries_and_checkpoints_from_another_term_are_rejected() {
    let mut node = Node::new();
    grant(&mut node, 1, 100).unwrap();
    put_under(&mut node, "a", 1);
    // These tests apply every command in term 1.
    for term in [0, 2] {
        assert_eq!(revoke(&mut node, 1, Some(term)), Err(Error::LeaderChanged));
        assert_eq!(checkpoint(&mut node, term, 1, 50), Err(Error::LeaderChanged));
    }
    let untouched = LeaseState { id: LeaseId(1), ttl_s: 100, remaining_s: 0 };
    assert_eq!(node.machine.store().lease(LeaseId(1)), Some(untouched));
    checkpoint(&mut node, 1, 1, 50).unwrap();
    let shorter = LeaseState { remaining_s: 50, ..untouched };
    assert_eq!(node.machine.store().lease(LeaseId(1)), Some(shorter));
    checkpoint(&mut node, 1, 1, i64::MAX).unwrap();
    assert_eq!(node.machine.store().lease(LeaseId(1)).unwrap().remaining_s, 100);
    checkpoint(&mut node, 1, 8, 5).expect("a checkpoint ignores a missing lease");
    revoke(&mut node, 1, Some(1)).unwrap();
    assert_eq!(node.get("a"), None);
}

#[test]
fn snapshot_contains_the_leases_that_existed_when_its_export_began() {
    let mut node = Node::new();
    for id in [3, -4, i64::MAX, i64::MIN] {
        grant(&mut node, id, 100).unwrap();
    }
    put_under(&mut node, "a", 3);
    put_under(&mut node, "b", 3);
    put_under(&mut node, "a", -4);
    put_under(&mut node, "gone", 3);
    node.delete("gone", "");
    checkpoint(&mut node, 1, 3, 7).unwrap();
    let restored = reloaded(node.machine.store());
    assert!(restored.leases().eq(node.machine.store().leases()));
    assert_eq!(restored.size_in_use_bytes(), node.machine.store().size_in_use_bytes());
    let mut restored = Node { machine: Machine::restore(restored, node.index), index: node.index };
    for node in [&mut node, &mut restored] {
        assert_eq!((attached(node, 3), attached(node, -4)), (vec!["b".into()], vec!["a".into()]));
        revoke(node, 3, None).unwrap();
    }
    assert_eq!(node.hash(), restored.hash());
    // Later changes are not in the snapshot.
    let mut cursor = SnapshotCursor::new(node.machine.store());
    let mut loader = SnapshotLoader::new();
    revoke(&mut node, -4, None).unwrap();
    grant(&mut node, 9, 9).unwrap();
    while let Some(chunk) = cursor.next_chunk(node.machine.store(), 30).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    let ids = [i64::MIN, -4, i64::MAX].map(LeaseId);
    assert!(loader.finish().unwrap().leases().map(|lease| lease.id).eq(ids));
}

#[test]
fn lease_counts_towards_the_store_size_until_it_is_revoked() {
    let mut node = Node::new();
    let empty = node.machine.store().size_bytes();
    grant(&mut node, 1, 10).unwrap();
    let with_lease = node.machine.store().size_bytes();
    assert!(with_lease > empty);
    put_under(&mut node, "a", 1);
    put_under(&mut node, "a", 1);
    revoke(&mut node, 1, None).unwrap();
    node.compact(node.revision()).unwrap();
    node.put("b", "");
    node.compact(node.revision()).unwrap();
    node.sweep();
    node.delete("b", "");
    let unleased = Node::with(&["b"]).machine.store().size_in_use_bytes();
    assert!(node.machine.store().size_in_use_bytes() <= 2 * unleased);
}
