//! Tests of request outcomes, on three engines without sockets and disks. The simulator covers
//! faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::kv::{Command, PutRequest};
use crate::raft::{
    self, Configuration, DirectoryId, EntryId, HardState, Index, LogCacheLimits, Message, NodeId,
    Payload, Restored, Role, SnapshotMeta, Term,
};

use super::error::RequestError;
use super::{Effect, Engine, EngineConfig, Event, LeaseTime, LessorConfig};

mod leases;
mod membership;
mod proposals;
mod snapshots;
mod stalls;

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Heard {
    Applied(Index),
    ReadReady,
    LeaseTimes(Vec<Option<LeaseTime>>),
    Moved,
    Changed,
    Failed(RequestError),
}

/// A test cluster of three members. Writing and applying entries succeed at once.
struct Cluster {
    members: BTreeMap<NodeId, Engine<u32>>,
    network: VecDeque<Message>,
    down: BTreeSet<NodeId>,
    /// Members whose writes never complete.
    hung: BTreeSet<NodeId>,
    /// The last batch that each member in `hung` has begun to write.
    unwritten: BTreeMap<NodeId, raft::PersistSeq>,
    /// Members whose links drop every append that has entries, and deliver all else.
    loses_entries: BTreeSet<NodeId>,
    /// Members to which a snapshot is on its way. It never arrives.
    snapshots_begun: BTreeSet<NodeId>,
    /// Whether the bytes of those snapshots reach their receivers.
    is_delivering: bool,
    /// Members whose state machine has halted.
    halted: BTreeSet<NodeId>,
    applied: BTreeMap<NodeId, Vec<Bytes>>,
    /// Committed entries that halted members have not applied.
    withheld: Vec<Bytes>,
    heard: BTreeMap<u32, Heard>,
    /// Members that have reported their removal.
    removed: BTreeSet<NodeId>,
    /// The peer table that any member reported last.
    reached: Option<BTreeMap<NodeId, String>>,
}

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("positive")
}

fn config(member: NodeId) -> EngineConfig {
    EngineConfig {
        raft: raft::Config {
            id: member,
            directory_id: DirectoryId::default(),
            heartbeat_ticks: 10,
            election_ticks_min: 30,
            election_ticks_max: 60,
            leader_lost_delay_ticks_max: 4,
            append_bytes_max: 1 << 20,
            inflight_messages_max: 64,
            inflight_bytes_max: 4 << 20,
            uncommitted_bytes_max: 8 << 20,
            reads_pending_max: 1024,
            ready_bytes_max: 4 << 20,
            addresses: [1, 2, 3].map(|raw| (id(raw), format!("node{raw}:5001"))).into(),
            address_overrides: BTreeMap::new(),
            seed: 7,
        },
        first_sequence: 1,
        request_ticks: 1000,
        queue_ticks: 120,
        disk_stall_ticks: 120,
        proposals_max: 8,
        proposal_bytes_max: 1 << 20,
        reads_max: 8,
        log_cache_limits: LogCacheLimits { bytes_max: 1 << 20, lagging_bytes_max: 1 << 20 },
        lessor: LessorConfig { tick_us: 10_000, extension_ticks: 60, checkpoint_interval_s: 300 },
        snapshot_log_bytes_min: 1 << 20,
    }
}

impl Cluster {
    fn new() -> Self {
        Self::with(config)
    }

    fn with(config: impl Fn(NodeId) -> EngineConfig) -> Self {
        let members = [1, 2, 3].map(id);
        let restored = || Restored {
            hard_state: HardState::default(),
            base: SnapshotMeta {
                last: raft::EntryId::default(),
                config: Configuration::of_voters(members),
            },
            entries: Vec::new(),
            applied: Index(0),
            rejoined_in: None,
        };
        Self {
            members: members
                .map(|member| (member, Engine::new(config(member), restored(), Index(0), 0)))
                .into(),
            network: VecDeque::new(),
            down: BTreeSet::new(),
            hung: BTreeSet::new(),
            unwritten: BTreeMap::new(),
            loses_entries: BTreeSet::new(),
            is_delivering: false,
            snapshots_begun: BTreeSet::new(),
            halted: BTreeSet::new(),
            applied: BTreeMap::new(),
            withheld: Vec::new(),
            heard: BTreeMap::new(),
            removed: BTreeSet::new(),
            reached: None,
        }
    }

    /// The ids in the last peer table of a member.
    fn reached_ids(&self) -> Vec<u64> {
        self.reached.iter().flatten().map(|(peer, _)| peer.get()).collect()
    }

    fn give(&mut self, to: u64, event: Event<u32>) {
        self.members.get_mut(&id(to)).expect("a member").handle(event);
    }

    /// Executes the effects of `member` and reports their completion, until there are none.
    fn perform(&mut self, member: NodeId) {
        loop {
            let engine = self.members.get_mut(&member).expect("a member");
            let effects = engine.flush();
            if effects.is_empty() {
                return;
            }
            let mut reports = Vec::new();
            for effect in effects {
                match effect {
                    Effect::Send(message) => self.network.push_back(message),
                    Effect::Persist(batch) if self.hung.contains(&member) => {
                        self.unwritten.insert(member, batch.seq);
                    }
                    Effect::Persist(batch) => reports.push(Event::Persisted { seq: batch.seq }),
                    Effect::Apply(entries) if self.halted.contains(&member) => {
                        self.withheld.extend(entries.into_iter().filter_map(|(entry, _)| {
                            let Payload::Command(proposal) = entry.payload else { return None };
                            Some(proposal.data)
                        }));
                    }
                    Effect::Apply(entries) => {
                        for (entry, reply) in entries {
                            if let Payload::Command(proposal) = entry.payload {
                                self.applied.entry(member).or_default().push(proposal.data);
                            }
                            if let Some(reply) = reply {
                                self.hear(reply, Heard::Applied(entry.id.index));
                            }
                            let leases = Vec::new();
                            let index = entry.id.index;
                            reports.push(Event::Applied { index, data_bytes: 0, leases });
                        }
                    }
                    Effect::ReadReady(replies) => {
                        for reply in replies {
                            self.hear(reply, Heard::ReadReady);
                        }
                    }
                    Effect::LeaseTimes(reply, times) => {
                        self.hear(reply, Heard::LeaseTimes(times));
                    }
                    Effect::TransferDone(reply) => self.hear(reply, Heard::Moved),
                    Effect::ChangeDone(reply) => self.hear(reply, Heard::Changed),
                    Effect::Removed => self.removed.extend([member]),
                    Effect::Fail(reply, why) => {
                        self.hear(reply.into_inner(), Heard::Failed(why));
                    }
                    Effect::Peers(table) => {
                        let reached = table.peers.clone().into_iter();
                        reports.extend(
                            reached
                                .filter(|(peer, _)| !self.down.contains(peer))
                                .map(|(peer, address)| Event::PeerReached { peer, address }),
                        );
                        self.reached = Some(table.peers);
                    }
                    Effect::SoftState(_) | Effect::Notice(_) => {}
                    Effect::SendSnapshot { to } => self.snapshots_begun.extend([to]),
                    Effect::MeasureDelivery(_) => {
                        reports.extend(self.is_delivering.then_some(Event::Delivered));
                    }
                    Effect::Restore(_) | Effect::RemoveReceived(_) | Effect::SaveSnapshot => {
                        unreachable!("nothing here is large enough for a snapshot")
                    }
                }
            }
            for report in reports {
                self.members.get_mut(&member).expect("a member").handle(report);
            }
        }
    }

    fn hear(&mut self, reply: u32, what: Heard) {
        let before = self.heard.insert(reply, what);
        assert_eq!(before, None, "reply {reply} was answered twice");
    }

    /// Delivers messages until none is in flight.
    fn settle(&mut self) {
        let everyone: Vec<NodeId> = self.members.keys().copied().collect();
        loop {
            for member in &everyone {
                if !self.down.contains(member) {
                    self.perform(*member);
                }
            }
            if self.network.is_empty() {
                return;
            }
            for message in std::mem::take(&mut self.network) {
                let is_lost = match &message.body {
                    raft::Body::Append { entries, .. } => {
                        !entries.is_empty()
                            && [message.from, message.to]
                                .iter()
                                .any(|end| self.loses_entries.contains(end))
                    }
                    _ => false,
                };
                let reached = self.members.contains_key(&message.to)
                    && !is_lost
                    && !self.down.contains(&message.to)
                    && !self.down.contains(&message.from);
                if reached {
                    self.give(message.to.get(), Event::Message(message));
                }
            }
        }
    }

    fn tick(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for member in [1, 2, 3] {
                if !self.down.contains(&id(member)) {
                    self.give(member, Event::Tick);
                }
            }
            self.settle();
        }
    }

    /// Ticks until all running members agree on a running leader.
    fn elect(&mut self) -> u64 {
        for _ in 0..2000 {
            self.tick(1);
            let up = || self.members.iter().filter(|(member, _)| !self.down.contains(member));
            let leader = up().find(|(_, engine)| engine.seen().role == Role::Leader);
            if let Some((leader, _)) = leader
                && up().all(|(_, engine)| engine.seen().leader == Some(*leader))
            {
                return leader.get();
            }
        }
        panic!("nobody was elected");
    }

    fn propose(&mut self, at: u64, reply: u32) {
        self.give(at, Event::Propose { data: data(reply), reply });
    }
}

fn data(reply: u32) -> Bytes {
    put(&reply.to_be_bytes(), 0)
}

/// A put with `bytes` of padding.
fn put(key: &[u8], bytes: usize) -> Bytes {
    let (key, value) = (Bytes::copy_from_slice(key), vec![0; bytes].into());
    Command::Put(PutRequest { key, value, ..PutRequest::default() }).encode()
}

fn follower_of(leader: u64) -> u64 {
    leader % 3 + 1
}

#[test]
fn command_is_answered_by_the_member_that_received_it() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    cluster.propose(follower_of(leader), 2);
    cluster.tick(11);
    assert!(matches!(cluster.heard[&1], Heard::Applied(_)), "{:?}", cluster.heard);
    assert!(matches!(cluster.heard[&2], Heard::Applied(_)), "{:?}", cluster.heard);
    for member in [1, 2, 3] {
        assert_eq!(cluster.applied[&id(member)], [data(1), data(2)]);
    }
}

#[test]
fn follower_read_waits_for_the_leaders_commit_index() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    let reader = follower_of(leader);
    cluster.down.insert(id(reader));
    cluster.propose(leader, 1);
    cluster.settle();
    assert!(matches!(cluster.heard[&1], Heard::Applied(_)), "{:?}", cluster.heard);
    cluster.down.clear();
    cluster.give(reader, Event::Read { reply: 2 });
    cluster.settle();
    assert!(!cluster.heard.contains_key(&2), "the follower lacks the write");
    cluster.tick(30);
    assert_eq!(cluster.heard[&2], Heard::ReadReady);
    assert_eq!(cluster.applied[&id(reader)], [data(1)], "the read began after the write");
}

#[test]
fn command_is_resubmitted_once_when_the_leader_dies_before_receiving_it() {
    let mut cluster = Cluster::new();
    let old = cluster.elect();
    let asked = follower_of(old);
    // The proposal leaves for the leader, which dies before it arrives.
    cluster.propose(asked, 1);
    cluster.perform(id(asked));
    cluster.down.insert(id(old));
    cluster.settle();
    cluster.give(asked, Event::PeerLost(id(old)));
    cluster.elect();
    cluster.tick(20);
    assert!(matches!(cluster.heard[&1], Heard::Applied(_)), "{:?}", cluster.heard);
    assert_eq!(cluster.applied[&id(asked)], [data(1)]);
}

#[test]
fn command_replicated_before_its_leader_crashes_is_applied_once() {
    let mut cluster = Cluster::new();
    let old = cluster.elect();
    let asked = follower_of(old);
    // The entry reaches a quorum, but the leader dies before it can tell that it is committed.
    cluster.propose(asked, 1);
    cluster.perform(id(asked));
    for _ in 0..2 {
        for message in std::mem::take(&mut cluster.network) {
            cluster.give(message.to.get(), Event::Message(message));
        }
        for member in [1, 2, 3] {
            cluster.perform(id(member));
        }
    }
    cluster.down.insert(id(old));
    cluster.settle();
    for member in [1, 2, 3] {
        cluster.give(member, Event::PeerLost(id(old)));
    }
    cluster.elect();
    cluster.tick(20);
    assert!(matches!(cluster.heard[&1], Heard::Applied(_)), "{:?}", cluster.heard);
    assert_eq!(cluster.applied[&id(asked)], [data(1)]);
}

#[test]
fn follower_forwards_a_command_only_once_when_it_arrives_during_a_term_change() {
    let mut cluster = Cluster::new();
    let says = |from: u64, term: u64, body| {
        Event::Message(Message { from: id(from), to: id(1), term: Term(term), body })
    };
    cluster.give(
        1,
        says(
            2,
            1,
            raft::Body::Heartbeat {
                commit: Index(0),
                round: 1,
                successor: None,
                leader_log: raft::LogExtent::default(),
            },
        ),
    );
    cluster.perform(id(1));
    // A heartbeat of a later term and a client's command arrive in the same loop iteration.
    cluster.give(
        1,
        says(
            3,
            2,
            raft::Body::Heartbeat {
                commit: Index(0),
                round: 1,
                successor: None,
                leader_log: raft::LogExtent::default(),
            },
        ),
    );
    cluster.propose(1, 1);
    cluster.perform(id(1));
    // Applying the first entry of term 2 must not resubmit the proposal, which was submitted in
    // that same term.
    let noop_id = EntryId { term: Term(2), index: Index(1) };
    let noop = raft::Entry { id: noop_id, payload: Payload::Noop };
    let (prev, entries, commit) = (EntryId::default(), vec![noop], Index(1));
    cluster.give(1, says(3, 2, raft::Body::Append { prev, entries, commit }));
    cluster.perform(id(1));
    let passed_on = |message: &&Message| matches!(message.body, raft::Body::Propose { .. });
    assert_eq!(cluster.network.iter().filter(passed_on).count(), 1);
}

#[test]
fn requests_fail_at_once_after_a_grace_period_without_a_leader() {
    let mut cluster = Cluster::new();
    cluster.down.extend([id(2), id(3)]);
    cluster.propose(1, 1);
    cluster.give(1, Event::Read { reply: 2 });
    cluster.tick(119);
    assert!(cluster.heard.is_empty(), "a leader may yet appear: {:?}", cluster.heard);
    cluster.tick(1);
    assert_eq!(cluster.heard[&1], Heard::Failed(RequestError::NoLeader));
    assert_eq!(cluster.heard[&2], Heard::Failed(RequestError::NoLeader));
    cluster.propose(1, 3);
    cluster.settle();
    assert_eq!(cluster.heard[&3], Heard::Failed(RequestError::NoLeader));
}

#[test]
fn requests_are_refused_when_too_many_are_pending() {
    let mut cluster = Cluster::new();
    for reply in 0..10 {
        cluster.propose(1, reply);
        cluster.give(1, Event::Read { reply: 100 + reply });
    }
    cluster.settle();
    let refused = |reply: &u32| {
        cluster.heard.get(reply) == Some(&Heard::Failed(RequestError::TooManyRequests))
    };
    assert_eq!((0..10).filter(refused).count(), 2);
    assert_eq!((100..110).filter(refused).count(), 2);
}

#[test]
fn no_request_fails_when_a_leader_transfers_leadership_at_shutdown() {
    let mut cluster = Cluster::new();
    let old = cluster.elect();
    cluster.give(old, Event::Stop);
    cluster.propose(old, 1);
    cluster.give(old, Event::Read { reply: 2 });
    cluster.settle();
    cluster.tick(12);
    assert!(cluster.members[&id(old)].stopped());
    assert!(matches!(cluster.heard[&1], Heard::Applied(_)), "{:?}", cluster.heard);
    assert_eq!(cluster.heard[&2], Heard::ReadReady);
}

#[test]
fn leadership_moves_to_the_named_member() {
    let mut cluster = Cluster::new();
    let old = cluster.elect();
    let next = follower_of(old);
    cluster.give(old, Event::Transfer { to: Some(id(next)), reply: 1 });
    cluster.give(next, Event::Transfer { to: None, reply: 2 });
    cluster.give(old, Event::Transfer { to: Some(id(9)), reply: 3 });
    cluster.settle();
    cluster.tick(1);
    assert_eq!(cluster.heard[&1], Heard::Moved);
    assert_eq!(cluster.heard[&2], Heard::Failed(RequestError::NotLeader));
    assert_eq!(cluster.heard[&3], Heard::Failed(RequestError::BadTransferee));
    assert_eq!(cluster.members[&id(next)].seen().role, Role::Leader);
}

#[test]
fn leader_gives_up_leadership_and_refuses_requests_when_apply_halts() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    let before = cluster.members[&id(leader)].applied().next();
    cluster.give(leader, Event::Read { reply: 2 });
    cluster.halted.insert(id(leader));
    cluster.give(leader, Event::ApplyHalted { before });
    cluster.settle();
    assert_eq!(cluster.heard[&2], Heard::Failed(RequestError::ApplyHalted), "a pending read fails");
    cluster.tick(200);
    let halted = &cluster.members[&id(leader)];
    assert_eq!(halted.halted_before(), Some(before));
    let next = halted.seen().leader.expect("a leader is known").get();
    assert_ne!(next, leader);
    cluster.propose(leader, 3);
    cluster.give(leader, Event::Read { reply: 4 });
    cluster.settle();
    for reply in [3, 4] {
        assert_eq!(cluster.heard[&reply], Heard::Failed(RequestError::ApplyHalted));
    }
    cluster.down.insert(id(6 - leader - next));
    cluster.propose(next, 5);
    cluster.settle();
    assert!(matches!(cluster.heard[&5], Heard::Applied(_)), "a halted member counts for a quorum");
}

/// Retries must back off, because each attempt fills up a nearly full disk.
#[test]
fn failed_snapshot_write_is_retried_with_backoff() {
    let base = SnapshotMeta { last: EntryId::default(), config: Configuration::of_voters([id(1)]) };
    let restored = Restored {
        hard_state: HardState::default(),
        base: base.clone(),
        entries: Vec::new(),
        applied: Index(0),
        rejoined_in: None,
    };
    let mut engine: Engine<u32> = Engine::new(config(id(1)), restored, Index(0), 2 << 20);
    let longest = u64::from(config(id(1)).raft.election_ticks_max) << 6;
    let (mut asked_at, mut now) = (Vec::new(), 0);
    engine.handle(Event::Shrunk { data_bytes: 0 });
    while asked_at.len() < 10 {
        for effect in engine.flush() {
            if matches!(effect, Effect::SaveSnapshot) {
                asked_at.push(now);
                engine.handle(Event::SnapshotFailed);
            }
        }
        engine.handle(Event::Tick);
        now += 1;
    }
    let rests: Vec<u64> = asked_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(rests[0] <= 70, "the first retry comes soon: {rests:?}");
    assert!(rests.windows(2).all(|pair| pair[0] <= pair[1] + 8), "{rests:?}");
    assert!(rests[8].abs_diff(longest) <= 8, "{rests:?}");
    // After a successful snapshot, the retries stop.
    while !engine.flush().iter().any(|effect| matches!(effect, Effect::SaveSnapshot)) {
        engine.handle(Event::Tick);
    }
    engine.handle(Event::SnapshotSaved { meta: base });
    for _ in 0..2 * longest {
        engine.handle(Event::Tick);
        assert!(!engine.flush().iter().any(|effect| matches!(effect, Effect::SaveSnapshot)));
    }
}

#[test]
fn deleting_the_data_of_the_latest_snapshot_makes_a_new_one_due_only_on_a_full_disk() {
    const MIB: u64 = 1 << 20;
    for (is_disk_short, data_bytes, expected) in
        [(true, MIB, true), (true, 90 * MIB, false), (false, MIB, false)]
    {
        let config_of_one = Configuration::of_voters([id(1)]);
        let restored = Restored {
            hard_state: HardState::default(),
            base: SnapshotMeta { last: EntryId::default(), config: config_of_one },
            entries: Vec::new(),
            applied: Index(0),
            rejoined_in: None,
        };
        let mut engine: Engine<u32> =
            Engine::new(config(id(1)), restored, Index(0), 0).with_sizes(100 * MIB, data_bytes);
        engine.handle(Event::DiskSpaceShort(is_disk_short));
        (0..8).for_each(|_| engine.handle(Event::Tick));
        let is_saved = engine.flush().iter().any(|effect| matches!(effect, Effect::SaveSnapshot));
        assert_eq!((is_saved, engine.due_snapshot().is_some()), (expected, expected));
    }
}
