//! Tests of ignored and unreadable snapshots, and of the log that is kept in memory.

use crate::node::replay::replay;
use crate::node::workers::persister::{Job, Persister};
use crate::raft::Body;
use crate::storage::testing::SimDisk;
use crate::storage::{self, Identity, Options, SnapshotStore};

use super::*;

const SNAPSHOT_BYTES: usize = 100_000;

/// Member 1 with its disk.
struct Follower {
    engine: Engine<u32>,
    persister: Persister<SimDisk>,
    snapshots: SnapshotStore<SimDisk>,
}

impl Follower {
    /// Stores a snapshot, as the transport does before it passes the message on.
    fn store(&self, meta: &SnapshotMeta) -> Result<(), storage::Error> {
        let mut writer = self.snapshots.create(meta)?;
        writer.write(&vec![1; SNAPSHOT_BYTES])?;
        writer.finish_received().map(drop)
    }

    /// Handles a message, and executes the resulting writes.
    fn hear(&mut self, from: u64, term: u64, body: Body) {
        self.engine.handle(message(from, term, body));
        loop {
            let effects = self.engine.flush();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                let job = match effect {
                    Effect::Persist(batch) => Job::Write(batch),
                    Effect::RemoveReceived(last) => Job::RemoveReceived(last),
                    _ => continue,
                };
                self.persister.take(job).expect("the disk is sound");
            }
            self.persister.take_held().expect("the disk is sound");
            if let Some(seq) = self.persister.sync().expect("the disk is sound") {
                self.engine.handle(Event::Persisted { seq });
            }
        }
    }
}

/// A message to member 1.
fn message(from: u64, term: u64, body: Body) -> Event<u32> {
    Event::Message(Message { from: id(from), to: id(1), term: Term(term), body })
}

/// The follower's disk has space for only one snapshot. So a stale snapshot from a deposed leader
/// must be deleted before the next can be stored.
#[test]
fn follower_deletes_a_deposed_leaders_snapshot_to_make_room_for_the_next_snapshot() {
    let (disk, identity) = (SimDisk::new(1), Identity { cluster_id: 7, node_id: id(1) });
    let options = Options {
        segment_bytes: 8192,
        urgent_segment_bytes: 8192,
        recycled_max: 0,
        ..Options::default()
    };
    let members = Configuration::of_voters([1, 2, 3].map(id));
    let found = replay(&disk.for_process(), options, identity, &members, 1 << 20);
    let found = found.expect("an empty disk");
    let mut follower = Follower {
        engine: Engine::new(config(id(1)), found.restored, Index(0), 0),
        persister: Persister::new(found.wal, found.snapshots.clone()),
        snapshots: found.snapshots,
    };
    disk.set_capacity(Some(disk.used_bytes() + SNAPSHOT_BYTES as u64 * 3 / 2));
    let snapshot = |index, term| {
        let last = EntryId { index: Index(index), term: Term(term) };
        SnapshotMeta { last, config: members.clone() }
    };
    let (old, new) = (snapshot(50, 1), snapshot(60, 2));
    let heartbeat = || Body::Heartbeat {
        commit: Index(0),
        round: 1,
        successor: None,
        leader_log: raft::LogExtent::default(),
    };
    follower.hear(2, 1, heartbeat());
    follower.store(&old).expect("room for one");
    follower.hear(3, 2, heartbeat());
    follower.hear(2, 1, Body::InstallSnapshot { meta: Box::new(old) });
    follower.store(&new).expect("the ignored snapshot's space is free again");
    follower.hear(3, 2, Body::InstallSnapshot { meta: Box::new(new.clone()) });
    let latest = follower.snapshots.latest().expect("a snapshot is installed");
    assert_eq!(latest.meta, new);
}

/// Executes the disk and apply effects of `engine`. Returns the other effects.
fn settle(engine: &mut Engine<u32>) -> Vec<Effect<u32>> {
    let mut others = Vec::new();
    loop {
        let effects = engine.flush();
        if effects.is_empty() {
            return others;
        }
        for effect in effects {
            match effect {
                Effect::Persist(batch) => engine.handle(Event::Persisted { seq: batch.seq }),
                Effect::Apply(entries) => {
                    let (last, _) = entries.last().expect("no batch is empty");
                    let (index, leases) = (last.id.index, Vec::new());
                    engine.handle(Event::Applied { index, data_bytes: 0, leases });
                }
                other => others.push(other),
            }
        }
    }
}

#[test]
fn leader_sends_a_snapshot_even_if_its_snapshot_file_is_unreadable() {
    let config_of_two =
        Configuration { learners: [id(2)].into(), ..Configuration::of_voters([id(1)]) };
    let last = EntryId { index: Index(100), term: Term(1) };
    let base = SnapshotMeta { last, config: config_of_two };
    let restored = Restored {
        hard_state: HardState { term: last.term, vote: None, commit: last.index },
        base,
        entries: Vec::new(),
        applied: last.index,
        rejoined_in: None,
    };
    let mut leader: Engine<u32> = Engine::new(config(id(1)), restored, last.index, 0);
    let probed = |effect: &Effect<u32>| match effect {
        Effect::Send(Message { body: Body::Append { prev, .. }, .. }) => Some(prev.index),
        _ => None,
    };
    let mut probe = None;
    while leader.seen().role != Role::Leader {
        leader.handle(Event::Tick);
        probe = settle(&mut leader).iter().find_map(probed);
    }
    let term = leader.seen().term.0;
    let prev = probe.expect("the leader probes the learner's log");
    let sends = |effects: &[Effect<u32>]| {
        effects.iter().any(|effect| matches!(effect, Effect::SendSnapshot { .. }))
    };
    leader.handle(message(2, term, Body::Rejected { prev, hint: EntryId::default() }));
    assert!(sends(&settle(&mut leader)), "an empty learner gets a snapshot");

    leader.handle(Event::SnapshotUnreadable { upto: last.index });
    leader.handle(Event::SnapshotSent { to: id(2), upto: last.index, ok: false });
    leader.handle(message(2, term, Body::HeartbeatReply { round: 0 }));
    let effects = settle(&mut leader);
    let saves = effects.iter().filter(|effect| matches!(effect, Effect::SaveSnapshot)).count();
    assert_eq!((saves, sends(&effects)), (1, true), "{effects:?}");
}

#[test]
fn a_long_log_is_kept_in_memory_only_while_a_follower_is_absent() {
    const ENTRIES: u32 = 40;
    let mut cluster = Cluster::with(|member| {
        let mut config = config(member);
        config.raft.ready_bytes_max = 1;
        config
    });
    let leader = cluster.elect();
    let absent = id(follower_of(leader));
    let kept = |cluster: &Cluster, member| {
        let raft = cluster.members[&id(member)].raft();
        raft.last_index().next().0 - raft.first_index().0
    };
    cluster.down.insert(absent);
    for reply in 0..ENTRIES {
        cluster.give(leader, Event::ProposeAll(vec![(put(b"key", 10_000), reply)]));
        cluster.tick(5);
    }
    assert!(kept(&cluster, leader) >= ENTRIES.into());
    assert_eq!(kept(&cluster, follower_of(absent.get())), 3);
    cluster.down.clear();
    cluster.tick(40);
    assert_eq!(cluster.applied[&absent].len(), ENTRIES as usize, "it needs no snapshot");
    assert_eq!(kept(&cluster, leader), 3);
}
