//! Under any load, a leader whose entries reach the disks of a quorum never resigns.
//!
//! Each seed draws the number of voters, the time of a sync, the rate of the leader's links, and
//! the rate and sizes of the writes. A minority of the followers leaves and returns at random, and
//! then often needs a snapshot.

use std::collections::VecDeque;

use libtest_mimic::{Failed, Trial};
use raft_node::kv::{Command, PutRequest};
use raft_node::node::{Effect, Engine, Event};
use raft_node::raft::{
    Body, Configuration, EntryId, Message, Notice, Payload, PersistSeq, Role, SnapshotMeta,
};

use crate::catch_up::{SECOND, engine, id};
use crate::rng::Rng;

const SEEDS: u64 = 40;
const RUN_TICKS: u64 = 60 * SECOND;
const SNAPSHOT_BYTES: u64 = 600_000;

/// Maximum number of messages that wait for one link. More are dropped, as in the transport.
const QUEUE_MAX: usize = 128;

pub fn trials() -> Vec<Trial> {
    vec![Trial::test("busy_leader_keeps_its_office", leader_keeps_its_office)]
}

#[derive(Debug)]
struct Load {
    voters: u64,
    sync_ticks: u64,
    link_bytes_per_tick: u64,
    ticks_per_write: u64,
    value_bytes_max: u64,
}

struct Member {
    engine: Engine<u32>,
    /// The unfinished writes, each with the tick at which it is durable.
    syncs: VecDeque<(u64, PersistSeq)>,
    /// The leader's entries and snapshots for this member, each with its bytes still to come.
    link: VecDeque<(u64, Message)>,
    has_received_bytes: bool,
    returns_at: Option<u64>,
}

struct World {
    load: Load,
    rng: Rng,
    config: Configuration,
    /// The leader is first.
    members: Vec<Member>,
    network: VecDeque<Message>,
    now: u64,
    has_resigned: bool,
}

pub fn leader_keeps_its_office() -> Result<(), Failed> {
    (0..SEEDS).try_for_each(|seed| {
        let mut world = World::new(seed);
        while world.now < RUN_TICKS && !world.has_resigned {
            world.tick();
        }
        let (leader, load) = (&world.members[0].engine, &world.load);
        if world.has_resigned || leader.seen().role != Role::Leader {
            return Err(format!("seed {seed}: no leader at tick {} of {load:?}", world.now).into());
        }
        let has_served = leader.applied().0 > 1;
        has_served.then_some(()).ok_or_else(|| format!("seed {seed}: nothing has committed").into())
    })
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 0);
        let load = Load {
            voters: rng.pick(&[3, 5]),
            sync_ticks: rng.pick(&[0, 2, 5, 20]),
            link_bytes_per_tick: rng.pick(&[400, 1250, 1_000_000]),
            ticks_per_write: rng.pick(&[1, 3, 100]),
            value_bytes_max: rng.pick(&[100, 20_000, 900_000]),
        };
        let config = Configuration::of_voters((1..=load.voters).map(id));
        let member = |raw| Member {
            engine: engine(raw, &config),
            syncs: VecDeque::new(),
            link: VecDeque::new(),
            has_received_bytes: false,
            returns_at: None,
        };
        let members = (1..=load.voters).map(member).collect();
        Self { load, rng, config, members, network: VecDeque::new(), now: 0, has_resigned: false }
    }

    fn tick(&mut self) {
        self.now += 1;
        if self.now > 3 * SECOND {
            self.write();
            self.leave_and_return();
        }
        for at in 0..self.members.len() {
            if self.members[at].returns_at.is_none() {
                self.transmit(at);
                let (now, member) = (self.now, &mut self.members[at]);
                while let Some((_, seq)) = member.syncs.pop_front_if(|(due, _)| *due <= now) {
                    member.engine.handle(Event::Persisted { seq });
                }
                self.give(at, Event::Tick);
            }
        }
        while let Some(message) = self.network.pop_front() {
            let at = message.to.get() as usize - 1;
            if self.members[at].returns_at.is_none() {
                self.give(at, Event::Message(message));
            }
        }
    }

    fn write(&mut self) {
        if self.rng.one_in(self.load.ticks_per_write) {
            let value = vec![0; self.rng.between(1, self.load.value_bytes_max) as usize].into();
            let put = PutRequest { key: "key".into(), value, ..PutRequest::default() };
            self.give(0, Event::Propose { data: Command::Put(put).encode(), reply: 0 });
        }
    }

    fn leave_and_return(&mut self) {
        for at in 1..=self.members.len() / 2 {
            let (peer, member) = (id(at as u64 + 1), &mut self.members[at]);
            if member.returns_at.take_if(|tick| *tick <= self.now).is_some() {
                self.give(0, Event::PeerReached { peer, address: format!("node{peer}:5001") });
            } else if member.returns_at.is_none() && self.rng.one_in(15 * SECOND) {
                member.returns_at = Some(self.now + self.rng.between(1, 20 * SECOND));
                for (_, message) in std::mem::take(&mut member.link) {
                    self.report_snapshot(&message, false);
                }
                self.give(0, Event::PeerLost(peer));
            }
        }
    }

    /// Moves one tick's worth of bytes to member `at`.
    fn transmit(&mut self, at: usize) {
        let mut room = self.load.link_bytes_per_tick;
        while let Some((left, _)) = self.members[at].link.front_mut() {
            let moved = room.min(*left);
            (room, *left) = (room - moved, *left - moved);
            let member = &mut self.members[at];
            member.has_received_bytes |= moved > 0;
            let Some((_, message)) = member.link.pop_front_if(|(left, _)| *left == 0) else {
                return;
            };
            self.report_snapshot(&message, true);
            self.network.push_back(message);
        }
    }

    fn report_snapshot(&mut self, message: &Message, ok: bool) {
        if let Body::InstallSnapshot { meta } = &message.body {
            let sent = Event::SnapshotSent { to: message.to, upto: meta.last.index, ok };
            self.members[0].engine.handle(sent);
        }
    }

    fn send(&mut self, message: Message) {
        let bytes = match &message.body {
            Body::Append { entries, .. } => entries.iter().map(|it| size(&it.payload)).sum(),
            Body::InstallSnapshot { .. } => SNAPSHOT_BYTES,
            _ => return self.network.push_back(message),
        };
        let receiver = &mut self.members[message.to.get() as usize - 1];
        if receiver.returns_at.is_none() && receiver.link.len() < QUEUE_MAX {
            receiver.link.push_back((bytes, message));
        } else {
            self.report_snapshot(&message, false);
        }
    }

    fn give(&mut self, at: usize, event: Event<u32>) {
        self.members[at].engine.handle(event);
        loop {
            let effects = self.members[at].engine.flush();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                self.perform(at, effect);
            }
        }
    }

    fn perform(&mut self, at: usize, effect: Effect<u32>) {
        let applied = |index| Event::Applied { index, data_bytes: 0, leases: Vec::new() };
        let member = &mut self.members[at];
        match effect {
            Effect::Send(message) => self.send(message),
            Effect::Persist(batch) => {
                member.syncs.push_back((self.now + self.load.sync_ticks, batch.seq));
            }
            Effect::Restore(meta) => member.engine.handle(applied(meta.last.index)),
            Effect::Apply(entries) => {
                for (entry, _) in entries {
                    member.engine.handle(applied(entry.id.index));
                }
            }
            Effect::SendSnapshot { to } => {
                let (index, term) = (member.engine.applied(), member.engine.seen().term);
                let (last, config) = (EntryId { index, term }, self.config.clone());
                let body = Body::InstallSnapshot { meta: Box::new(SnapshotMeta { last, config }) };
                self.send(Message { from: id(1), to, term, body });
            }
            Effect::MeasureDelivery(voters) => {
                for voter in voters {
                    let receiver = &mut self.members[voter.get() as usize - 1];
                    if std::mem::take(&mut receiver.has_received_bytes) {
                        self.members[at].engine.handle(Event::Delivered);
                    }
                }
            }
            Effect::Notice(Notice::Resigned) => self.has_resigned = true,
            _ => {}
        }
    }
}

fn size(payload: &Payload) -> u64 {
    if let Payload::Command(proposal) = payload { proposal.data.len() as u64 } else { 0 }
}
