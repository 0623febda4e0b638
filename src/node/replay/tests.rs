//! Replay of unusual logs.

use std::sync::RwLock;

use bytes::Bytes;

use crate::kv::{Command, CompactionRequest, HashCheckRequest, PutRequest, SnapshotCursor};
use crate::node::workers::persister::{Job, Persister};
use crate::node::workers::snapshotter::{self, Saving};
use crate::raft::{DirectoryId, HardState, NodeId, Persist, PersistSeq, Proposal, RequestId, Term};
use crate::storage::testing::SimDisk;

use super::*;

/// The id of the test cluster's only member.
fn node_id() -> NodeId {
    NodeId::new(1).expect("not zero")
}

/// Replays the data directory on `disk`.
fn open(disk: &SimDisk) -> Replayed<SimDisk> {
    let identity = Identity { cluster_id: 7, node_id: node_id() };
    let first = Configuration::of_voters([node_id()]);
    replay(&disk.for_process(), Options::default(), identity, &first, 0)
        .unwrap_or_else(|error| panic!("the directory opens: {error}"))
}

fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

fn batch(seq: u64, term: u64, commit: u64, entries: &[EntryId]) -> Persist {
    let noop = |id: &EntryId| Entry { id: *id, payload: Payload::Noop };
    Persist {
        seq: PersistSeq(seq),
        hard_state: HardState { term: Term(term), vote: None, commit: Index(commit) },
        snapshot: None,
        entries: entries.iter().map(noop).collect(),
        messages_after: Vec::new(),
    }
}

/// The leader of term 1 wrote entries 1 to 3 but never replicated them. It then receives the next
/// leader's snapshot, which ends at index 2.
#[test]
fn log_replay_does_not_apply_an_old_entry_that_a_received_snapshot_discarded() {
    let disk = SimDisk::new(1);
    let found = open(&disk);
    let mut log = Persister::new(found.wal, found.snapshots.clone());
    log.take(Job::Write(batch(1, 1, 0, &[id(1, 1), id(2, 1), id(3, 1)])))
        .expect("the disk has space");
    log.take(Job::Write(batch(2, 2, 0, &[]))).expect("the disk has space");

    let meta = SnapshotMeta { last: id(2, 2), config: found.config };
    let cursor = SnapshotCursor::new(found.machine.store());
    let machine = RwLock::new(found.machine);
    let job = snapshotter::Job { meta: meta.clone(), cursor };
    let mut saving = Saving::begin(job, &found.snapshots).expect("the disk has space");
    while saving.write(&machine).expect("the disk has space") {}
    saving.finish().expect("the disk has space");
    let restart = Persist { snapshot: Some(meta), ..batch(3, 2, 2, &[id(3, 2)]) };
    log.take(Job::Write(restart)).expect("the disk has space");
    log.sync().expect("the disk works");
    drop((log, found.snapshots));

    let found = open(&disk);
    assert_eq!(found.applied, id(2, 2));
    assert_eq!(found.wal.last(), id(3, 2));
    let kept: Vec<EntryId> = found.restored.entries.iter().map(|entry| entry.id).collect();
    assert_eq!(kept, [id(3, 2)], "the old leader's entries are discarded");
    assert_eq!(found.restored.base.last, id(2, 2));
}

#[test]
fn log_replay_at_startup_frees_compacted_key_versions() {
    let (key, value) = ("key".into(), vec![0; 10_000].into());
    let put = Command::Put(PutRequest { key, value, ..PutRequest::default() });
    for compacts in [false, true] {
        let mut commands = vec![put.clone(); 10];
        commands.push(Command::HashCheck(HashCheckRequest { members: vec![1] }));
        commands.extend(compacts.then_some(Command::Compact(CompactionRequest { revision: 11 })));
        let entry = |(command, sequence): (&Command, u64)| {
            let request = RequestId { origin: node_id(), sequence };
            let payload = Payload::Command(Proposal { id: request, data: command.encode() });
            Entry { id: id(sequence, 1), payload }
        };
        let entries: Vec<_> = commands.iter().zip(1..).map(entry).collect();
        let disk = SimDisk::new(1);
        let mut found = open(&disk);
        let hard_state = batch(1, 1, entries.len() as u64, &[]).hard_state;
        found.wal.append(hard_state, None, &entries).expect("the disk has space");
        found.wal.sync().expect("the disk works");
        drop(found);

        let machine = open(&disk).machine;
        assert_eq!(machine.store().size_in_use_bytes() / 10_000, if compacts { 1 } else { 10 });
        assert_eq!(machine.take_hash_check().is_some(), !compacts);
    }
}

/// A member of a restored cluster that loses its volume loads the backup again, and must still
/// count as empty.
#[test]
fn has_data_is_false_when_the_disk_holds_only_a_restored_backup() {
    let disk = SimDisk::new(1);
    let mut found = open(&disk);
    let backup = RwLock::new(Machine::new());
    let mut cursor = SnapshotCursor::new(backup.read().expect("no panic").store());
    let begun = found.begin_with(|write| {
        while let Some(chunk) =
            snapshot_stream::next_chunk(&backup, &mut cursor).expect("the snapshot is complete")
        {
            write(&chunk)?;
        }
        Ok::<_, storage::Error>(())
    });
    begun.expect("the disk works");
    drop(found);
    assert!(!storage::has_data(&disk));
    assert_eq!(open(&disk).applied, id(1, 1));
}

#[test]
fn log_replay_stops_applying_at_an_unknown_command_but_keeps_the_later_entries() {
    let disk = SimDisk::new(1);
    let found = open(&disk);
    let mut log = Persister::new(found.wal, found.snapshots.clone());
    let command = |index: u64, data: Bytes| {
        let proposal = Proposal { id: RequestId { origin: node_id(), sequence: index }, data };
        Entry { id: id(index, 1), payload: Payload::Command(proposal) }
    };
    let put = Command::Put(PutRequest { key: "a".into(), ..PutRequest::default() }).encode();
    let entries =
        vec![command(1, put.clone()), command(2, Bytes::from_static(&[9, 9, 9])), command(3, put)];
    log.take(Job::Write(Persist { entries, ..batch(1, 1, 0, &[]) })).expect("the disk has space");
    log.take(Job::Write(batch(2, 2, 3, &[]))).expect("the disk has space");
    log.sync().expect("the disk works");
    drop((log, found.snapshots));

    for start in 1..3 {
        let found = open(&disk);
        assert_eq!(found.applied, id(1, 1), "start {start}");
        assert_eq!(found.machine.store().revision(), 2);
        let kept: Vec<EntryId> = found.restored.entries.iter().map(|entry| entry.id).collect();
        assert_eq!(kept, [id(2, 1), id(3, 1)], "the unapplied entries are kept for the applier");
        assert_eq!(found.restored.hard_state.commit, Index(3));
    }
}

/// Forcing a cluster of one must keep even entries that seem uncommitted, because the lost leader
/// may have acknowledged them.
#[test]
fn forcing_a_single_member_cluster_keeps_uncommitted_log_entries() {
    let disk = SimDisk::new(1);
    let ids = [1, 2, 3].map(|raw| NodeId::new(raw).expect("not zero"));
    let identity = Identity { cluster_id: 7, node_id: ids[0] };
    let open = || {
        let first = Configuration::of_voters(ids);
        replay(&disk.for_process(), Options::default(), identity, &first, 1 << 20)
            .unwrap_or_else(|error| panic!("the directory opens: {error}"))
    };
    let found = open();
    let mut log = Persister::new(found.wal, found.snapshots.clone());
    let put = Command::Put(PutRequest { key: "a".into(), ..PutRequest::default() }).encode();
    let command = |index: u64| {
        let proposal =
            Proposal { id: RequestId { origin: ids[0], sequence: index }, data: put.clone() };
        Entry { id: id(index, 1), payload: Payload::Command(proposal) }
    };
    let entries = (1..=3).map(command).collect();
    log.take(Job::Write(Persist { entries, ..batch(1, 1, 1, &[]) })).expect("the disk has space");
    log.take(Job::Write(batch(2, 5, 1, &[]))).expect("the disk has space");
    log.sync().expect("the disk works");
    drop((log, found.snapshots));

    let mut found = open();
    assert_eq!(found.machine.store().revision(), 2, "only the first put is known to be committed");
    found
        .continue_alone(ids[0], DirectoryId(7), std::time::Duration::ZERO)
        .expect("the disk works");
    drop(found);
    let found = open();
    assert_eq!(found.machine.store().revision(), 1_000_000_004);
    assert_eq!((found.applied, found.restored.hard_state.term), (id(4, 6), Term(6)));
    assert_eq!(found.config.voters, [ids[0]].into());
    assert_eq!(found.config.learners, [ids[1], ids[2]].into(), "the lost voters become learners");
    assert_eq!(found.restored.membership(), &found.config);
}
