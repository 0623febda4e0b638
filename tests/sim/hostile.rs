//! Tests clusters that have a hostile non-member on their network. This host knows the cluster id
//! and what any observer can find out: terms, the leader, the lengths of logs. It cannot read the
//! members' messages. No certificates authenticate the connections.
//!
//! The host sends thousands of messages of every kind, under its own id and under members' ids,
//! including messages that no member would send. They must have no effect, even during a failover
//! or before the members have first connected.
//!
//! In further tests the host knows a member's directory id, and impersonates that member:
//!
//! - One forged message may disrupt the cluster only briefly. This guarantee excludes messages that
//!   misreport a log, a disk, a request or the membership (ADR 11).
//! - Forged leadership transfers must have no effect, however many there are, because only the
//!   leader can start a transfer.
//! - No snapshot may advance the log so far that the indexes run out.

use std::collections::BTreeMap;

use libtest_mimic::Failed;
use raft_node::node::Event;
use raft_node::raft::peer_claim::ClaimCheck;
use raft_node::raft::{
    Body, Change, Configuration, DirectoryId, Entry, EntryId, Index, Message, NodeId, Payload,
    Proposal, Refusal, RequestId, SnapshotMeta, Term,
};
use raft_node::transport::testing::{self, Decoder};

use crate::hosts;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::simulator::{CLUSTER, Simulator};

const SEEDS: u64 = 6;

/// The warm-up time, which is ample for the first election.
const BEGIN_US: u64 = 5_000_000;
/// How long the hostile host sends messages.
const ATTACK_US: u64 = 30_000_000;
/// The mean interval between the hostile host's messages.
const EVERY_US: u64 = 5000;
/// The time within which a cluster must recover from a single disruption.
const RECOVERY_US: u64 = 10_000_000;

/// No single message may raise a member's term above this limit.
const TERM_MAX: Term = Term(1 << 40);

/// The highest valid index.
const INDEX_MAX: Index = Index(1 << 62);

/// The hostile host's own id.
fn non_member_id() -> NodeId {
    NodeId::new(99).expect("ids start at 1")
}

/// An id that neither a member nor the hostile host has.
fn unused_id() -> NodeId {
    NodeId::new(98).expect("ids start at 1")
}

/// Three members that are about to start.
fn fresh(seed: u64) -> Simulator {
    let mut simulator = Simulator::new(Plan { decisions: Vec::new(), ..hosts::plan(seed) }, false);
    simulator.network.certified = false;
    simulator
}

/// Three members, of which one leads.
fn simulator(seed: u64) -> Simulator {
    let mut simulator = fresh(seed);
    simulator.run_until(BEGIN_US);
    simulator
}

/// A hostile non-member's messages neither cause an election nor prevent a failover.
pub fn non_member_changes_no_state() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut simulator = simulator(seed);
        let mut host = Host::new(Rng::new(seed, 77));
        let before = (simulator.leader(), simulator.checker.elections);
        host.harass(&mut simulator)?;
        if (simulator.leader(), simulator.checker.elections) != before {
            return Err(format!("seed {seed}: a non-member caused an election").into());
        }
        let old = simulator.leader().ok_or("there is no leader")?;
        simulator.members[old].paused_until_us = Some(u64::MAX);
        host.harass(&mut simulator)?;
        if simulator.leader().is_none_or(|leader| leader == old) {
            return Err(format!("seed {seed}: a non-member prevented the failover").into());
        }
        simulator.resume(old);
        simulator.run_until(simulator.now_us + RECOVERY_US);
        check_healthy(&simulator, seed)?;
        simulator.check_histories();
    }
    Ok(())
}

/// The cluster forms even if a hostile host impersonates members before they first connect.
pub fn cluster_forms_although_a_host_impersonates_its_members() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut simulator = fresh(seed);
        Host::new(Rng::new(seed, 80)).harass(&mut simulator)?;
        check_healthy(&simulator, seed)?;
        simulator.check_histories();
    }
    Ok(())
}

/// The cluster recovers from one forged message by a host that knows a member's directory id.
pub fn one_forged_message_does_no_lasting_harm() -> Result<(), Failed> {
    for seed in 0..10 * SEEDS {
        let mut simulator = simulator(seed % SEEDS);
        let mut rng = Rng::new(seed, 78);
        let from = Simulator::id(rng.below(3) as usize);
        let at = (Simulator::place(from) + 1 + rng.below(2) as usize) % 3;
        let forged = loop {
            let forged = forge(&simulator, &mut rng, from, at);
            let lies = matches!(
                forged.body,
                Body::Append { .. }
                    | Body::InstallSnapshot { .. }
                    | Body::Appended { .. }
                    | Body::HeartbeatReply { .. }
                    | Body::Refused { .. }
                    | Body::ReadIndexReply { .. }
                    | Body::Propose { .. }
                    | Body::Change { .. }
            );
            if !lies {
                break forged;
            }
        };
        impersonate(&mut simulator, at, forged);
        simulator.run_until(simulator.now_us + RECOVERY_US);
        check_healthy(&simulator, seed)?;
        simulator.check_histories();
    }
    Ok(())
}

/// A forged snapshot must not use up the log indexes. A hostile host impersonates the leader, and
/// sends a snapshot at the highest valid index.
pub fn forged_snapshot_cannot_exhaust_indexes() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut simulator = simulator(seed);
        let leader = simulator.leader().ok_or("there is no leader")?;
        let process = simulator.members[leader].process.as_ref().expect("the member is running");
        let (term, config) = (process.engine.raft().term(), process.engine.raft().membership());
        let meta =
            SnapshotMeta { last: EntryId { term, index: INDEX_MAX }, config: config.clone() };
        let at = (leader + 1) % 3;
        let (from, to) = (Simulator::id(leader), Simulator::id(at));
        let body = Body::InstallSnapshot { meta: Box::new(meta) };
        impersonate(&mut simulator, at, Message { from, to, term, body });
        simulator.run_until(simulator.now_us + RECOVERY_US);
        check_healthy(&simulator, seed)?;
        simulator.check_histories();
    }
    Ok(())
}

/// Forged leadership transfers must have no effect. A hostile host impersonates followers, and
/// sends `TimeoutNow` and vote requests that claim a transfer.
pub fn forged_leader_transfer_has_no_effect() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut simulator = simulator(seed);
        let mut rng = Rng::new(seed, 79);
        let leader = simulator.leader().ok_or("there is no leader")?;
        let before = (Some(leader), simulator.checker.elections);
        let process = simulator.members[leader].process.as_ref().expect("the member is running");
        let term = process.engine.raft().term();
        let last = EntryId { term, index: Index(1 << 20) };
        for _ in 0..100 {
            let follower = (leader + 1 + rng.below(2) as usize) % 3;
            let at = (follower + 1 + rng.below(2) as usize) % 3;
            let (term, body) = if rng.one_in(3) {
                (term, Body::TimeoutNow)
            } else {
                (term.next(), Body::RequestVote { last, pre_vote: false, transfer: true })
            };
            let (from, to) = (Simulator::id(follower), Simulator::id(at));
            impersonate(&mut simulator, at, Message { from, to, term, body });
            simulator.run_until(simulator.now_us + 1 + rng.below(2 * EVERY_US));
        }
        if (simulator.leader(), simulator.checker.elections) != before {
            return Err(format!("seed {seed}: a forged transfer deposed the leader").into());
        }
        check_healthy(&simulator, seed)?;
        simulator.check_histories();
    }
    Ok(())
}

/// Checks that one member leads, in a term far from the limit, and that the others follow it.
fn check_healthy(simulator: &Simulator, seed: u64) -> Result<(), Failed> {
    let leader = simulator.leader().ok_or_else(|| format!("seed {seed}: there is no leader"))?;
    let id = Simulator::id(leader);
    for (at, process) in simulator.up() {
        let raft = process.engine.raft();
        if raft.leader() != Some(id) || raft.term() > TERM_MAX {
            let (term, leader) = (raft.term(), raft.leader());
            return Err(
                format!("seed {seed}: member {at} has term {term}, leader {leader:?}").into()
            );
        }
    }
    Ok(())
}

/// The hostile host.
struct Host {
    rng: Rng,
    /// The directory ids that members have revealed to the hostile host.
    revealed: BTreeMap<NodeId, DirectoryId>,
}

impl Host {
    fn new(rng: Rng) -> Self {
        Self { rng, revealed: BTreeMap::new() }
    }

    /// Sends forged messages to random members for `ATTACK_US`.
    fn harass(&mut self, simulator: &mut Simulator) -> Result<(), Failed> {
        let until_us = simulator.now_us + ATTACK_US;
        while simulator.now_us < until_us {
            let at = self.rng.below(3) as usize;
            let other = Simulator::id((at + 1 + self.rng.below(2) as usize) % 3);
            let from = if self.rng.one_in(2) { non_member_id() } else { other };
            let member = &simulator.members[at];
            if member.process.is_some() && member.paused_until_us.is_none() {
                let message = forge(simulator, &mut self.rng, from, at);
                self.send_flawed(&message)?;
                self.call(simulator, at, message);
            }
            simulator.run_until(simulator.now_us + 1 + self.rng.below(2 * EVERY_US));
        }
        Ok(())
    }

    /// Connects to a member to deliver `message`. The production code decides whether the member
    /// accepts the connection, and whether it reveals its directory id.
    fn call(&mut self, simulator: &mut Simulator, at: usize, message: Message) {
        let Ok(message) = testing::carry(CLUSTER, message, |_| {}) else { return };
        let from = message.from;
        let directory = self.directory(from);
        let process = simulator.process(at);
        let check = process.check_sender(from, directory, false).expect("the disk has no faults");
        if check == ClaimCheck::Current {
            self.revealed.insert(Simulator::id(at), process.directories.own());
        }
        match check {
            // The transport refuses an unknown caller. The core must withstand it all the same,
            // because a certificate of the members' CA passes that check.
            ClaimCheck::Current | ClaimCheck::Unknown => {
                simulator.give(at, Event::Message(message));
            }
            ClaimCheck::Unproven => simulator.exchange_tokens(at, Simulator::place(from)),
            ClaimCheck::Other | ClaimCheck::Unrecorded => {}
        }
    }

    /// The directory id that the host presents for `id`: the real one if known, otherwise a guess.
    fn directory(&mut self, id: NodeId) -> Option<DirectoryId> {
        let random = self.rng.next();
        let guesses = [None, Some(DirectoryId::new(0, random)), Some(DirectoryId::new(9, random))];
        let guess = self.rng.pick(&guesses);
        self.revealed.get(&id).copied().or(guess)
    }

    /// Checks that the decoder rejects a damaged or misaddressed frame.
    fn send_flawed(&mut self, message: &Message) -> Result<(), Failed> {
        let (flaw, place) = (self.rng.below(6), self.rng.next() as usize);
        let decoder = Decoder { cluster: CLUSTER, me: message.to, peer: message.from };
        let carry_to = |decoder: Decoder, cluster| {
            testing::carry_to(&decoder, cluster, message.clone(), |_| {})
        };
        let read = match flaw {
            0 => testing::carry(CLUSTER, message.clone(), |bytes| {
                let bit = place % (8 * bytes.len());
                bytes[bit / 8] ^= 1 << (bit % 8);
            }),
            1 => testing::carry(CLUSTER, message.clone(), |bytes| {
                bytes.truncate(place % bytes.len());
            }),
            2 => carry_to(decoder, CLUSTER + 1),
            3 => carry_to(Decoder { me: unused_id(), ..decoder }, CLUSTER),
            4 => carry_to(Decoder { peer: unused_id(), ..decoder }, CLUSTER),
            _ => testing::change_lane(&decoder).map(|()| message.clone()),
        };
        match read {
            Err(_) => Ok(()),
            Ok(read) => Err(format!("with flaw {flaw}, a frame was read as {read:?}").into()),
        }
    }
}

/// Sends a message in the name of a member whose directory id the host knows.
fn impersonate(simulator: &mut Simulator, at: usize, message: Message) {
    if let Ok(message) = testing::carry(CLUSTER, message, |_| {}) {
        simulator.give(at, Event::Message(message));
    }
}

/// Forges a message to member `at`, with a mix of plausible and extreme terms and indexes.
fn forge(simulator: &Simulator, rng: &mut Rng, from: NodeId, at: usize) -> Message {
    let process = simulator.members[at].process.as_ref().expect("the member is running");
    let raft = process.engine.raft();
    let current_term = raft.term().0;
    let term = rng.pick(&[
        current_term,
        current_term + 1,
        current_term + 1,
        current_term + (1 << 33),
        1 << 62,
        0,
    ]);
    let last = raft.last_index();
    let index = rng.pick(&[last, last.next(), Index(0), INDEX_MAX]);
    let to = Simulator::id(at);
    let body = forge_body(rng, (from, to), current_term, last, index);
    Message { from, to, term: Term(term), body }
}

fn forge_body(
    rng: &mut Rng,
    (from, to): (NodeId, NodeId),
    current_term: u64,
    last: Index,
    index: Index,
) -> Body {
    let (yes, pre_vote) = (rng.one_in(2), rng.one_in(2));
    let id = RequestId { origin: from, sequence: rng.next() >> 1 };
    let asked = RequestId { origin: to, ..id };
    let config = Configuration::of_voters([from]);
    let place = |index: Index| EntryId { term: Term(current_term.min(index.0)), index };
    match rng.below(18) {
        0 | 1 => Body::RequestVote { last: place(index), pre_vote, transfer: yes },
        2 => Body::Vote { granted: yes, pre_vote },
        3 => {
            let id = EntryId { term: Term(current_term), index: last.next() };
            let entries = vec![Entry { id, payload: Payload::Config(Box::new(config)) }];
            Body::Append { prev: place(last), entries, commit: index }
        }
        4 => Body::Appended { last: index },
        5 => Body::Rejected { prev: index, hint: EntryId::default() },
        6 => Body::Heartbeat {
            commit: index,
            round: rng.below(9),
            successor: yes.then_some(from),
            leader_log: raft_node::raft::LogExtent { committed: index, last: index },
        },
        7 => Body::HeartbeatReply { round: rng.next() },
        8 => Body::InstallSnapshot {
            meta: Box::new(SnapshotMeta { last: place(index.next()), config }),
        },
        9 => Body::TimeoutNow,
        10 => Body::Propose { proposals: vec![Proposal { id, data: b"poison".as_slice().into() }] },
        11 => Body::ReadIndex { id },
        12 => Body::Members { ids: vec![non_member_id()] },
        13 => Body::Removed { pre_vote },
        14 => Body::Refused { ids: vec![asked], why: Refusal::NotLeader },
        15 => Body::ReadIndexReply { id: asked, index },
        16 => Body::Change { id, changes: vec![Change::Remove(to)] },
        _ => Body::AskMembers,
    }
}
