//! Tests the directories that a revert to etcd writes, by importing them again.
//! `tests/etcd/histories` starts etcd on such directories.

use crate::backup::cluster::{Cluster, Peer};
use crate::kv::{
    AuthRequest, Command, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseId,
    LeaseRevokeRequest, LogPosition, PutRequest, RequestOp, TxnRequest,
};

use super::super::tail::Tail;
use super::*;

/// Builds a cluster from `(id, port, is_learner)` tuples.
fn cluster(members: &[(u64, u16, bool)]) -> Cluster {
    let peer = |&(id, port, is_learner)| Peer {
        id,
        name: format!("m{id}"),
        address: format!("m{id}:{port}"),
        is_learner,
    };
    Cluster { id: 7, peers: members.iter().map(peer).collect(), ..Cluster::default() }
}

fn put(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: key.into(), lease, ..PutRequest::default() }
}

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
}

fn written(mut new: NewDirectory, store: &Store) -> Fixture {
    let fixture = Fixture(tempfile::tempdir().expect("a directory"));
    new.write(store, &Paths::new(fixture.0.path(), None)).expect("writes");
    fixture
}

fn commands() -> Vec<Command> {
    let txn = |success| Command::Txn(TxnRequest { success, ..TxnRequest::default() });
    let puts = ["a", "b", "c", "d", "e", "f"].map(|key| RequestOp::Put(put(key, 0)));
    let (root, password_hash) = (|| "root".to_owned(), "".into());
    vec![
        txn(puts.to_vec()),
        Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(5), ttl_s: 60 }),
        Command::Put(put("leased", 5)),
        Command::Put(put("rejected", 6)),
        Command::Auth(AuthRequest::UserAdd { name: root(), password_hash, no_password: true }),
        Command::Auth(AuthRequest::UserGrantRole { name: root(), role: root() }),
        // This deletes `a` and `c` but not `b`, so it must not be translated to one range deletion.
        txn([("a", ""), ("c", "")].map(|(a, b)| RequestOp::DeleteRange(delete(a, b))).to_vec()),
        txn(vec![RequestOp::DeleteRange(delete("d", "g")), RequestOp::Put(put("a", 0))]),
        Command::DeleteRange(delete("none", "")),
        // Compacts at a past revision that deleted keys.
        Command::Compact(CompactionRequest { revision: 4 }),
        Command::LeaseRevoke(LeaseRevokeRequest { id: LeaseId(5), expired_in: None }),
    ]
}

#[test]
fn directory_written_for_etcd_imports_as_the_same_store_for_any_commit_index() {
    for committed in 1..=commands().len() as u64 {
        let (mut machine, mut commands) = (Machine::new(), (1..).zip(commands()));
        for (index, command) in commands.by_ref().take(committed as usize) {
            let _ = machine.apply(LogPosition { term: 2, index }, command);
        }
        let at = Position { term: 2, index: committed };
        let mut new = NewDirectory::new(cluster(&[(1, 1, false)]), 1, at, machine.store());
        for (index, command) in commands {
            let at = Position { term: 3, index };
            new.tail.push_command(at, &mut machine, command.into()).expect("translates");
        }
        let (store, fixture) = (machine.store(), written(new, machine.store()));
        let imported = fixture.machine();
        let imported = imported.store();
        assert_eq!((keys(imported), imported.revision()), (keys(store), store.revision()));
        assert_eq!(imported.compacted_revision(), store.compacted_revision(), "{committed}");
        for revision in store.compacted_revision()..=store.revision() {
            let changes = |store: &Store| store.events(revision).map(|e| e.kv).collect::<Vec<_>>();
            assert_eq!(changes(imported), changes(store), "{committed}: {revision}");
        }
        assert!(imported.auth().users().eq(store.auth().users()), "{committed}");
        assert_eq!(fixture.open().expect("opens").committed(), at);
    }
}

#[test]
fn revert_translates_only_membership_changes_that_etcd_can_express() {
    let (voter, learner) = ((1, 1, false), (2, 1, true));
    let (at, next) = (Position { term: 1, index: 4 }, Position { term: 1, index: 5 });
    let (machine, before) = (Machine::new(), cluster(&[voter, learner]));
    for after in [
        &[voter, learner][..],
        &[voter],
        &[voter, (2, 1, false)],
        &[voter, (2, 9, true)],
        &[voter, learner, (3, 1, false)],
    ] {
        let mut new = NewDirectory::new(before.clone(), 1, at, machine.store());
        let after = cluster(after);
        new.tail.push_change(next, &before, &after).expect("translates");
        let opened = written(new, machine.store()).open().expect("opens");
        let peer = |member: &Member| {
            let (name, address) = (member.name.clone(), member.address().to_owned());
            Peer { id: member.id, name, address, is_learner: member.is_learner }
        };
        assert_eq!(opened.members().iter().map(peer).collect::<Vec<_>>(), after.peers);
    }
    for after in [&[voter, (3, 1, false)][..], &[voter, learner, (3, 1, true)], &[(1, 1, true)]] {
        Tail::default()
            .push_change(next, &before, &cluster(after))
            .expect_err("etcd cannot express this change");
    }
}

#[test]
fn revert_to_etcd_refuses_an_uncommitted_entry_that_sets_a_password() {
    let (mut machine, mut tail) = (Machine::new(), Tail::default());
    let (name, password_hash) = (|| "ann".to_owned(), || "hash".into());
    let requests = [
        AuthRequest::UserAdd { name: name(), password_hash: password_hash(), no_password: false },
        AuthRequest::UserChangePassword { name: name(), password_hash: password_hash() },
    ];
    for (index, request) in (1..).zip(requests) {
        let at = Position { term: 1, index };
        let pushed = tail.push_command(at, &mut machine, Command::Auth(request).into());
        assert!(pushed.is_err_and(|why| why.contains("password")), "{index}");
    }
}
