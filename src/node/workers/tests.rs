//! Tests of a snapshot transfer from one applier to another.

use crate::kv::{Command, LogPosition, Machine, PutRequest, StoreHash};
use crate::node::replay::replay;
use crate::os::sync::RwLockExt;
use crate::raft::{Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta, Term};
use crate::storage::testing::SimDisk;
use crate::storage::{Disk, Identity, Options};

use super::applier::Applier;
use super::received::Receiving;
use super::sending::Sending;
use super::staging::Staging;

const VALUE_BYTES: usize = 10_000;
/// The memory limit for the old store and a decoded snapshot together: enough for 19 puts.
const LIMIT_BYTES: u64 = 20 * VALUE_BYTES as u64;

fn put(applier: &mut Applier<SimDisk>) {
    let index = applier.applied.index.0 + 1;
    let (key, value) = (format!("key{}", index % 7).into(), vec![index as u8; VALUE_BYTES].into());
    let command = Command::Put(PutRequest { key, value, ..PutRequest::default() });
    let mut machine = applier.machine.write_locked();
    machine.apply(LogPosition { term: 1, index }, command).expect("a plain put");
    machine.compact_step(1);
    applier.applied = EntryId { index: Index(index), term: Term(1) };
}

fn member(puts: usize) -> (Applier<SimDisk>, SimDisk) {
    let (disk, node_id) = (SimDisk::new(1), NodeId::new(1).expect("not zero"));
    let (identity, first) =
        (Identity { cluster_id: 7, node_id }, Configuration::of_voters([node_id]));
    let found = replay(&disk, Options::default(), identity, &first, 0).expect("an empty disk");
    let machine = Machine::new();
    let staging = Staging::beside(&machine, Some(LIMIT_BYTES));
    let mut applier = Applier { staging, ..Applier::for_tests(machine, found.snapshots) };
    (0..puts).for_each(|_| put(&mut applier));
    (applier, disk)
}

fn hash(applier: &Applier<SimDisk>) -> StoreHash {
    applier.machine.read_locked().store().hash(0).expect("the current revision can be hashed")
}

/// Sends `follower` a snapshot of a leader with `puts` writes, while that leader keeps writing.
fn transfer(puts: usize, follower: &Applier<SimDisk>) -> (SnapshotMeta, StoreHash) {
    let (mut leader, _) = member(puts);
    let (meta, mut sending) = Sending::begin(&leader);
    let sent = hash(&leader);
    let store = &follower.snapshots;
    let mut file =
        Receiving::begin_staged(store, &meta, &follower.staging).expect("the disk has space");
    while let Some(piece) = sending.next_piece(7000).expect("not replaced") {
        assert!(piece.len() <= 7000);
        file.write(&piece).expect("valid");
        put(&mut leader);
    }
    file.finish().expect("the snapshot is complete");
    store.claim(&meta).and_then(|info| store.adopt_received(info)).expect("the disk works");
    (meta, sent)
}

#[test]
fn received_snapshot_stays_decoded_only_when_it_fits_the_memory_limit() {
    for (old, new, is_staged) in [(0, 30, true), (1, 30, true), (5, 10, true), (5, 16, false)] {
        let (mut follower, _) = member(old);
        let (meta, sent) = transfer(new, &follower);
        assert_eq!(follower.staging.is_occupied(), is_staged, "{new} beside {old}");
        follower
            .restore(&meta, || panic!("the file must not be loaded beside the old state"))
            .expect("the snapshot is restored");
        assert_eq!(hash(&follower), sent, "{new} beside {old}");
    }
}

#[test]
fn follower_restores_the_right_data_from_each_of_two_pending_snapshots() {
    let (mut follower, _) = member(0);
    for (meta, sent) in [transfer(3, &follower), transfer(6, &follower)] {
        follower.restore(&meta, || true).expect("the disk works");
        assert_eq!(hash(&follower), sent);
    }
}

#[test]
fn applier_frees_an_uninstalled_snapshot_when_it_applies_a_log_entry() {
    let (mut follower, _) = member(0);
    transfer(3, &follower);
    let entry = Entry { id: EntryId { index: Index(1), term: Term(1) }, payload: Payload::Noop };
    follower.apply_slice(&mut vec![(entry, None::<()>)].into_iter());
    assert!(!follower.staging.is_occupied());
}

#[test]
fn store_stays_locked_after_a_snapshot_fails_to_load() {
    let (mut follower, disk) = member(5);
    let (meta, _) = transfer(16, &follower);
    let name = disk.list().expect("names").into_iter().find(|name| name.starts_with("snapshot-"));
    disk.rot(&name.expect("it was written"), |content| content[VALUE_BYTES] ^= 1);
    follower.restore(&meta, || true).expect_err("the file is damaged");
    assert!(follower.machine.try_read().is_err());
}
