//! Clusters with members of two releases. The later release writes commands that the current one
//! does not understand.
//!
//! The current code runs in both roles: commands are translated before they reach the state machine
//! of a member of the later release. So that state machine has the state that the current one would
//! have if it understood them.

use bytes::Bytes;
use libtest_mimic::Failed;
use raft_node::kv::{DecodeError, Envelope};
use raft_node::node::workers::applier::Entries;
use raft_node::raft::{Index, Payload};

use crate::hosts;
use crate::member::process::CallId;
use crate::member::processes::Termination;
use crate::plan::Plan;
use crate::simulator::Simulator;

const SEEDS: u64 = 4;

/// A leader has long been elected.
const BEGIN_US: u64 = 5_000_000;
/// Time enough for an election, or for the response to a request.
const SOON_US: u64 = 10_000_000;

/// Time enough for a small log to grow beyond the part that is retained.
const AWHILE_US: u64 = 200_000_000;

/// The later release's version of a command's format.
const LATER: u8 = 200;
/// The present release's version of that format.
const PRESENT: u8 = 1;

/// Which release a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// This one.
    Present,
    /// One that understands more.
    Later,
}

/// Decodes a command of either release.
pub fn decode(data: &Bytes) -> Result<Envelope, DecodeError> {
    Envelope::decode(&with_version(data, LATER, PRESENT))
}

fn with_version(data: &Bytes, from: u8, to: u8) -> Bytes {
    let mut bytes = data.to_vec();
    if bytes[0] == from {
        bytes[0] = to;
    }
    bytes.into()
}

impl Simulator {
    /// A command as the member `at` proposes it for its clients.
    pub fn proposed(&self, at: usize, data: Bytes) -> Bytes {
        if self.speaks_later == Some(at) { with_version(&data, PRESENT, LATER) } else { data }
    }

    /// Translates what a member of the later release is about to apply.
    pub fn understand(&self, at: usize, entries: &mut Entries<CallId>) {
        if self.members[at].release == Release::Present {
            return;
        }
        for (entry, _) in entries {
            if let Payload::Command(proposal) = &mut entry.payload {
                proposal.data = with_version(&proposal.data, LATER, PRESENT);
            }
        }
    }

    /// The entry before which a member has halted.
    fn halted(&self, at: usize) -> Option<Index> {
        self.members[at].process.as_ref()?.engine.halted_before()
    }

    fn applied(&self, at: usize) -> Index {
        self.members[at].process.as_ref().map_or(Index(0), |process| process.engine.applied())
    }

    fn run_for(&mut self, us: u64) {
        self.run_until(self.now_us + us);
    }

    fn restart(&mut self, at: usize) {
        self.die(at, Termination::Killed, Some(1000));
        self.run_for(SOON_US);
    }

    fn upgrade(&mut self, at: usize) {
        self.members[at].release = Release::Later;
        self.restart(at);
    }
}

fn plan(seed: u64) -> Plan {
    Plan { decisions: Vec::new(), ..hosts::plan(seed) }
}

/// Starts a cluster with a leader, and with enough room for all unapplied entries.
fn begin(seed: u64) -> Result<(Simulator, usize, [usize; 2]), Failed> {
    let mut plan = plan(seed);
    plan.sizes.uncommitted_bytes = 16 << 20;
    let mut simulator = Simulator::new(plan, false);
    simulator.run_until(BEGIN_US);
    let leader = simulator.leader().ok_or("nobody leads")?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    Ok((simulator, leader, others))
}

fn ensure(holds: bool, seed: u64, what: &str) -> Result<(), Failed> {
    if holds { Ok(()) } else { Err(format!("seed {seed}: {what}").into()) }
}

/// The trial: one member is of the later release, and leads.
pub fn unknown_command_halts_apply_on_outdated_members() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let (mut simulator, newer, older) = begin(seed)?;
        simulator.members[newer].release = Release::Later;
        simulator.speaks_later = Some(newer);
        simulator.run_for(SOON_US);
        let stopped = older.iter().all(|at| simulator.halted(*at).is_some());
        ensure(stopped, seed, "the older ones apply what they do not understand")?;
        ensure(simulator.leader() == Some(newer), seed, "the one that understands leads no more")?;
        let (writes, applied) = (simulator.stats.writes, simulator.applied(newer));
        simulator.run_for(SOON_US);
        ensure(simulator.stats.writes > writes, seed, "nothing is written any more")?;
        ensure(simulator.applied(newer) > applied, seed, "nothing is applied any more")?;

        let before = simulator.halted(older[0]);
        simulator.restart(older[0]);
        ensure(simulator.halted(older[0]) == before, seed, "a start goes past the entry")?;
        ensure(simulator.halted(older[1]).is_some(), seed, "one goes on without a reason")?;

        // While nobody else is there, one of them leads; then it hands over.
        simulator.members[newer].paused_until_us = Some(u64::MAX);
        let writes = simulator.stats.writes;
        simulator.run_for(SOON_US);
        ensure(simulator.stats.writes == writes, seed, "what is not applied is acknowledged")?;
        ensure(simulator.leader() != Some(newer), seed, "nobody leads, not even for a while")?;
        simulator.resume(newer);
        simulator.run_for(SOON_US);
        ensure(simulator.leader() == Some(newer), seed, "one that applies nothing leads on")?;

        for at in older {
            simulator.upgrade(at);
        }
        finish(&mut simulator, seed)?;
    }
    Ok(())
}

/// The trial: the log has a command of a later release, and no member runs that release.
pub fn outdated_cluster_stays_up_and_acknowledges_nothing() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let (mut simulator, leader, _) = begin(seed)?;
        simulator.speaks_later = Some(leader);
        simulator.run_for(SOON_US);
        simulator.speaks_later = None;
        let writes = simulator.stats.writes;
        for _ in 0..3 {
            simulator.run_for(SOON_US);
            for at in 0..3 {
                ensure(simulator.halted(at).is_some(), seed, "one is down, or applies")?;
            }
        }
        ensure(simulator.stats.writes == writes, seed, "what is not applied is acknowledged")?;
        for at in 0..3 {
            simulator.restart(at);
        }
        ensure(simulator.up().count() == 3, seed, "a start fails")?;
        for at in 0..3 {
            simulator.upgrade(at);
        }
        finish(&mut simulator, seed)?;
    }
    Ok(())
}

/// Once all members understand all commands, checks that the cluster works and lost nothing.
fn finish(simulator: &mut Simulator, seed: u64) -> Result<(), Failed> {
    let writes = simulator.stats.writes;
    simulator.run_for(SOON_US);
    ensure(simulator.stats.writes > writes, seed, "the cluster does not go on")?;
    for at in 0..3 {
        ensure(simulator.halted(at).is_none(), seed, "a later release stands still too")?;
    }
    simulator.check_histories();
    Ok(())
}

/// The trial: where the log goes on without it, an old member is sent a snapshot.
pub fn outdated_member_bounds_its_log_and_resumes_after_snapshot() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut plan = plan(seed);
        plan.sizes.uncommitted_bytes = 4 << 10;
        plan.sizes.cache_bytes = 4 << 10;
        plan.sizes.snapshot_log_bytes = 4 << 10;
        let bytes_max = plan.sizes.uncommitted_bytes * plan.members;
        let mut simulator = Simulator::new(plan, false);
        simulator.run_until(BEGIN_US);
        let leader = simulator.leader().ok_or("nobody leads")?;
        let old = (leader + 1) % 3;
        for at in (0..3).filter(|at| *at != old) {
            simulator.members[at].release = Release::Later;
        }
        simulator.speaks_later = Some(leader);
        let mut first = None;
        let end_us = simulator.now_us + AWHILE_US;
        while first.is_none_or(|first| simulator.applied(old) < first) {
            ensure(simulator.now_us < end_us, seed, "no snapshot took it past the entry")?;
            simulator.run_for(20_000);
            let halted = simulator.halted(old);
            first = first.or(halted);
            let process = simulator.members[old].process.as_ref().ok_or("it is down")?;
            let held_bytes = process.engine.raft().status().unapplied_bytes;
            let bounded = halted.is_none() || held_bytes <= bytes_max;
            ensure(bounded, seed, &format!("{held_bytes} bytes that it does not apply"))?;
        }
        simulator.speaks_later = None;
        simulator.upgrade(old);
        finish(&mut simulator, seed)?;
    }
    Ok(())
}
