//! Tests how a lagging follower catches up by snapshot while clients write at full speed and the
//! leader's log cache is small.
//!
//! The cluster has three voters with instant disks, and only the link to member 3 is slow. In the
//! tests with the replicas 4 and 5, the links to the replicas are slow instead.

use std::collections::{BTreeMap, VecDeque};

use libtest_mimic::{Failed, Trial};
use raft_node::kv::{Command, PutRequest};
use raft_node::node::{Effect, Engine, EngineConfig, Event, LessorConfig};
use raft_node::raft::{
    self, Attributes, Body, Configuration, DirectoryId, EntryId, HardState, Index, LogCacheLimits,
    Message, NodeId, Notice, Restored, SnapshotMeta,
};

/// One second, in ticks of 10 ms.
pub const SECOND: u64 = 100;
const LOG_BYTES_MAX: usize = 256 << 10;
const VALUE_BYTES: usize = 1000;

/// The tests of this file.
pub fn trials() -> Vec<Trial> {
    vec![
        Trial::test("laggard_catches_up_with_one_snapshot", one_snapshot),
        Trial::test("quick_snapshot_slows_no_writer", quick_snapshot),
        Trial::test("second_snapshot_is_reported_and_gets_more_time", second_snapshot),
        Trial::test("leader_keeps_its_log_for_a_briefly_silent_laggard", silent_laggard),
        Trial::test("unfinished_local_snapshot_does_not_delay_a_transfer", unfinished_snapshot),
        Trial::test("write_throttling_ends_if_the_laggard_is_stuck", stuck_laggard),
        Trial::test("write_throttling_ends_if_the_laggard_dies", dead_laggard),
        Trial::test("write_throttling_ends_if_the_laggard_cannot_catch_up", hopeless_laggard),
        Trial::test("replicas_catch_up_in_turns_and_slow_no_writer", replicas_take_turns),
        Trial::test("snapshots_to_replicas_that_cannot_catch_up_back_off", hopeless_replicas),
        Trial::test("leader_keeps_no_extra_log_for_stuck_replicas", stuck_replicas),
        Trial::test("replica_does_not_count_towards_a_read_quorum", replica_confirms_no_read),
    ]
}

/// Which messages reach the slow members.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Everything,
    /// Only messages without entries arrive. The member answers heartbeats but acknowledges no
    /// entry, as if its disk hung.
    NoEntries,
    Nothing,
}

struct World {
    members: Vec<Engine<u32>>,
    network: VecDeque<Message>,
    now: u64,
    link: Link,
    transfer_ticks: u64,
    config: Configuration,
    slow: Vec<NodeId>,
    sending: BTreeMap<NodeId, (u64, SnapshotMeta)>,
    reads_ready: usize,
    snapshots_sent: usize,
    warnings: usize,
    /// Whether the clients of members 1 and 2 have a write in flight. Each client starts at most
    /// one write per tick.
    is_writing: [bool; 2],
    written: [u64; 2],
}

pub fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("ids start at 1")
}

fn voters() -> Configuration {
    Configuration::of_voters([1, 2, 3].map(id))
}

/// Member 1 is the first to campaign, and the others never do.
pub fn engine(member: u64, members: &Configuration) -> Engine<u32> {
    let election_ticks_min = if member == 1 { 30 } else { 100_000 };
    let config = EngineConfig {
        raft: raft::Config {
            id: id(member),
            directory_id: DirectoryId::default(),
            heartbeat_ticks: 5,
            election_ticks_min,
            election_ticks_max: election_ticks_min + 5,
            leader_lost_delay_ticks_max: 2,
            append_bytes_max: 16 << 10,
            inflight_messages_max: 64,
            inflight_bytes_max: 64 << 10,
            uncommitted_bytes_max: 1 << 20,
            reads_pending_max: 8,
            ready_bytes_max: 16 << 10,
            addresses: [1, 2, 3].map(|raw| (id(raw), format!("node{raw}:5001"))).into(),
            address_overrides: [].into(),
            seed: member,
        },
        first_sequence: 1,
        request_ticks: 700,
        queue_ticks: 120,
        disk_stall_ticks: 120,
        proposals_max: 8,
        proposal_bytes_max: 1 << 20,
        reads_max: 8,
        log_cache_limits: LogCacheLimits {
            bytes_max: LOG_BYTES_MAX / 8,
            lagging_bytes_max: LOG_BYTES_MAX,
        },
        lessor: LessorConfig { tick_us: 10_000, extension_ticks: 60, checkpoint_interval_s: 300 },
        snapshot_log_bytes_min: u64::MAX,
    };
    let restored = Restored {
        hard_state: HardState::default(),
        base: SnapshotMeta { last: EntryId::default(), config: members.clone() },
        entries: Vec::new(),
        applied: Index(0),
        rejoined_in: None,
    };
    Engine::new(config, restored, Index(0), 0)
}

impl World {
    /// A cluster in which member 3 reconnects after the leader has dropped the entries that it
    /// needs. Unthrottled writers fill the log cache in 1.2 s.
    fn with_transfers_of(transfer_ticks: u64) -> Self {
        Self::returning(voters(), vec![id(3)], transfer_ticks)
    }

    /// Like `with_transfers_of`, but the members that reconnect are two replicas.
    fn with_replicas(transfer_ticks: u64) -> Self {
        let replicas = [id(4), id(5)];
        let attributes = replicas.map(|id| (id, Attributes::default().of_replica())).into();
        let config = Configuration { learners: replicas.into(), attributes, ..voters() };
        Self::returning(config, replicas.into(), transfer_ticks)
    }

    fn returning(config: Configuration, slow: Vec<NodeId>, transfer_ticks: u64) -> Self {
        let mut world = Self {
            members: config.members().iter().map(|id| engine(id.get(), &config)).collect(),
            config,
            slow,
            reads_ready: 0,
            network: VecDeque::new(),
            now: 0,
            link: Link::Nothing,
            transfer_ticks,
            sending: BTreeMap::new(),
            snapshots_sent: 0,
            warnings: 0,
            is_writing: [false; 2],
            written: [0; 2],
        };
        world.pass(2 * SECOND);
        world.link = Link::Everything;
        world
    }

    /// Runs for `ticks` ticks, and returns the number of writes that each client completed.
    fn pass(&mut self, ticks: u64) -> [u64; 2] {
        self.written = [0; 2];
        for _ in 0..ticks {
            self.tick();
        }
        self.written
    }

    fn tick(&mut self) {
        self.now += 1;
        for (member, is_writing) in self.members.iter_mut().zip(&mut self.is_writing) {
            if !std::mem::replace(is_writing, true) {
                let (key, value) = ("key".into(), vec![0; VALUE_BYTES].into());
                let data =
                    Command::Put(PutRequest { key, value, ..PutRequest::default() }).encode();
                member.handle(Event::Propose { data, reply: 0 });
            }
        }
        for to in self.slow.clone() {
            if self.sending.get(&to).is_none_or(|(at, _)| *at > self.now) {
                continue;
            }
            let (_, meta) = self.sending.remove(&to).expect("the transfer exists");
            let (upto, term, ok) = (meta.last.index, meta.last.term, self.link != Link::Nothing);
            let body = Body::InstallSnapshot { meta: Box::new(meta) };
            self.network.push_back(Message { from: id(1), to, term, body });
            self.members[0].handle(Event::SnapshotSent { to, upto, ok });
            self.snapshots_sent += 1;
        }
        for at in 0..self.members.len() {
            self.members[at].handle(Event::Tick);
            self.perform(at);
        }
        while let Some(message) = self.network.pop_front() {
            let is_lost = match self.link {
                Link::Everything => false,
                Link::NoEntries => {
                    matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty())
                }
                Link::Nothing => true,
            };
            if !is_lost || !self.slow.contains(&message.to) {
                let at = message.to.get() as usize - 1;
                self.members[at].handle(Event::Message(message));
                self.perform(at);
            }
        }
        let has_replicas = !self.config.learners.is_empty();
        let bytes_max = if has_replicas { LOG_BYTES_MAX / 8 } else { LOG_BYTES_MAX };
        let leader = self.members[0].raft();
        let entries = leader.applied_index().next().0 - leader.first_index().0;
        assert!(entries as usize * VALUE_BYTES <= bytes_max, "{entries} entries in memory");
        assert!(self.sending.len() <= 1, "two snapshots are sent at once");
    }

    fn perform(&mut self, at: usize) {
        let applied = |index| Event::Applied { index, data_bytes: 0, leases: Vec::new() };
        loop {
            let member = &mut self.members[at];
            let effects = member.flush();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                match effect {
                    Effect::Send(message) => self.network.push_back(message),
                    Effect::Persist(batch) => member.handle(Event::Persisted { seq: batch.seq }),
                    Effect::Restore(meta) => member.handle(applied(meta.last.index)),
                    Effect::Apply(entries) => {
                        for (entry, reply) in entries {
                            member.handle(applied(entry.id.index));
                            if reply.is_some() {
                                self.is_writing[at] = false;
                                self.written[at] += 1;
                            }
                        }
                    }
                    Effect::SendSnapshot { to } if !self.sending.contains_key(&to) => {
                        let last = EntryId { index: member.applied(), term: member.seen().term };
                        let meta = SnapshotMeta { last, config: self.config.clone() };
                        self.sending.insert(to, (self.now + self.transfer_ticks, meta));
                    }
                    Effect::ReadReady(reads) => self.reads_ready += reads.len(),
                    Effect::Notice(Notice::SnapshotRepeated { .. }) => self.warnings += 1,
                    Effect::Fail(_, why) => panic!("a write failed at tick {}: {why}", self.now),
                    _ => {}
                }
            }
        }
    }

    fn pass_until_sent(&mut self, snapshots: usize) {
        let deadline = self.now + 300 * SECOND;
        while self.snapshots_sent < snapshots {
            assert!(self.now < deadline, "only {} snapshots were sent", self.snapshots_sent);
            self.tick();
        }
    }

    /// Checks that both clients complete a write in every tick of the next second.
    fn expect_full_speed(&mut self) -> Result<(), Failed> {
        let written = self.pass(SECOND);
        let is_full = written == [SECOND; 2];
        let failure = || format!("writes are throttled: {written:?} per client in a second").into();
        is_full.then_some(()).ok_or_else(failure)
    }

    fn expect_caught_up(&mut self, snapshots: usize) -> Result<(), Failed> {
        self.pass(SECOND);
        let behind = self.members[0].applied().0 - self.members[2].applied().0;
        let found = (behind, self.snapshots_sent, self.warnings);
        if found != (0, snapshots, snapshots - 1) {
            return Err(format!("entries behind, snapshots and warnings: {found:?}").into());
        }
        self.expect_full_speed()
    }
}

/// A lagging follower must catch up with one snapshot. Meanwhile, the clients of members 1 and 2
/// must be throttled equally.
pub fn one_snapshot() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(10 * SECOND);
    world.pass(2 * SECOND);
    let [local, forwarded] = world.pass(7 * SECOND);
    world.pass_until_sent(1);
    world.expect_caught_up(1)?;
    let is_fair = local >= 25 && local.abs_diff(forwarded) <= 1;
    let failure = || format!("too few or unequal writes: {local} local, {forwarded} forwarded");
    is_fair.then_some(()).ok_or_else(|| failure().into())
}

fn quick_snapshot() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(SECOND / 4);
    world.expect_full_speed()?;
    world.expect_caught_up(1)
}

fn second_snapshot() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(40 * SECOND);
    world.pass_until_sent(2);
    world.expect_caught_up(2)
}

/// The leader must keep its log for a follower that is silent for longer than an election timeout,
/// as when that follower loads its snapshot.
pub fn silent_laggard() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(SECOND / 10);
    world.pass_until_sent(1);
    world.pass(SECOND);
    world.link = Link::Nothing;
    world.pass(2 * SECOND);
    // The follower had caught up in between, so its next snapshot does not count as a repeat.
    world.link = Link::Everything;
    world.transfer_ticks = SECOND;
    world.snapshots_sent = 0;
    while world.sending.is_empty() {
        world.tick();
    }
    world.link = Link::Nothing;
    world.pass(3 * SECOND / 4);
    world.link = Link::Everything;
    world.pass_until_sent(1);
    world.expect_caught_up(1)
}

/// A follower must catch up even if the leader never finishes writing its own snapshot file.
fn unfinished_snapshot() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(SECOND / 10);
    world.link = Link::Nothing;
    world.members[0].handle(Event::SaveSnapshot);
    world.pass(SECOND / 2);
    world.link = Link::Everything;
    world.pass_until_sent(1);
    world.expect_caught_up(1)
}

/// Writes must return to full speed if a follower installs its snapshot, but then acknowledges no
/// entry.
pub fn stuck_laggard() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(2 * SECOND);
    world.link = Link::NoEntries;
    world.pass_until_sent(1);
    world.pass(4 * SECOND);
    world.expect_full_speed()
}

fn dead_laggard() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(10 * SECOND);
    world.pass(2 * SECOND);
    world.link = Link::Nothing;
    world.pass(SECOND / 2);
    world.expect_full_speed()
}

/// The leader must stop throttling writes if snapshot transfers are so slow that the follower
/// cannot catch up anyway.
fn hopeless_laggard() -> Result<(), Failed> {
    let mut world = World::with_transfers_of(60 * SECOND);
    world.pass_until_sent(2);
    world.pass(SECOND);
    (0..5).try_for_each(|_| world.expect_full_speed())
}

/// Two replicas get their snapshots one after the other, and each needs only one. The log cache
/// holds the entries that are written during one transfer, but not during two.
pub fn replicas_take_turns() -> Result<(), Failed> {
    let mut world = World::with_replicas(SECOND / 10);
    (0..3).try_for_each(|_| world.expect_full_speed())?;
    let applied: Vec<Index> = world.members.iter().map(Engine::applied).collect();
    let is_done = applied.iter().all(|index| *index == applied[0]) && world.snapshots_sent == 2;
    is_done.then_some(()).ok_or_else(|| format!("{applied:?}, {}", world.snapshots_sent).into())
}

/// Slow snapshot transfers to replicas must not throttle writes, as they would for a voter. The
/// replicas catch up once the writers pause.
pub fn hopeless_replicas() -> Result<(), Failed> {
    let mut world = World::with_replicas(2 * SECOND);
    (0..120).try_for_each(|_| world.expect_full_speed())?;
    if world.snapshots_sent > 20 {
        return Err(format!("{} snapshots in two minutes", world.snapshots_sent).into());
    }
    world.is_writing = [true; 2];
    world.pass(60 * SECOND);
    let is_done = world.members.iter().all(|member| member.applied() == world.members[0].applied());
    is_done.then_some(()).ok_or_else(|| "a replica is still behind".into())
}

/// The replicas answer heartbeats but acknowledge no entries. The leader would keep extra log for
/// such voters, but must not for replicas. `tick` checks the size of the log.
pub fn stuck_replicas() -> Result<(), Failed> {
    let mut world = World::with_replicas(SECOND / 10);
    world.pass(2 * SECOND);
    world.link = Link::NoEntries;
    (0..5).try_for_each(|_| world.expect_full_speed())
}

/// A leader that reaches only replicas must not confirm a read, since it may have been deposed. If
/// it also reaches a voter, it confirms the read at once.
pub fn replica_confirms_no_read() -> Result<(), Failed> {
    let mut world = World::with_replicas(SECOND / 10);
    world.pass(2 * SECOND);
    world.is_writing = [true; 2];
    let answered = [vec![id(3)], vec![id(2), id(3)]].map(|unreachable| {
        world.slow = unreachable;
        world.link = Link::Nothing;
        world.reads_ready = 0;
        world.members[3].handle(Event::Read { reply: 0 });
        world.pass(SECOND / 10);
        world.reads_ready
    });
    (answered == [1, 0])
        .then_some(())
        .ok_or_else(|| format!("confirmed reads: expected [1, 0], got {answered:?}").into())
}
