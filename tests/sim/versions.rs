//! Tests clusters with members of two releases. The later release writes commands that the current
//! one does not understand.
//!
//! The current code plays both releases. A later command is a current command with an unknown
//! format version. For a member of the later release, the simulator restores the known version
//! before the command reaches the state machine.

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

/// The warm-up time, which is ample for the first election.
const BEGIN_US: u64 = 5_000_000;
/// Time enough for an election, or for the response to a request.
const SOON_US: u64 = 10_000_000;

/// Time enough for a leader with a small log cache to drop the entries that a halted member needs.
const AWHILE_US: u64 = 200_000_000;

/// The command format version of the later release.
const LATER: u8 = 200;
/// The command format version of the current release.
const PRESENT: u8 = 1;

/// Which release a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The current release.
    Present,
    /// A later release, which understands additional commands.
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
    /// Converts a client's command to the format version that member `at` proposes.
    pub fn proposed(&self, at: usize, data: Bytes) -> Bytes {
        if self.speaks_later == Some(at) { with_version(&data, PRESENT, LATER) } else { data }
    }

    /// If `at` runs the later release, converts its entries to the format that the store can apply.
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

    /// The index of the entry at which a member stopped applying, if it did.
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
    let leader = simulator.leader().ok_or("there is no leader")?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    Ok((simulator, leader, others))
}

fn ensure(holds: bool, seed: u64, what: &str) -> Result<(), Failed> {
    if holds { Ok(()) } else { Err(format!("seed {seed}: {what}").into()) }
}

/// Only the leader runs the later release. The followers stop applying at its first command.
pub fn unknown_command_halts_apply_on_outdated_members() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let (mut simulator, newer, older) = begin(seed)?;
        simulator.members[newer].release = Release::Later;
        simulator.speaks_later = Some(newer);
        simulator.run_for(SOON_US);
        let stopped = older.iter().all(|at| simulator.halted(*at).is_some());
        ensure(stopped, seed, "an outdated member did not halt at the unknown command")?;
        ensure(simulator.leader() == Some(newer), seed, "the upgraded member lost leadership")?;
        let (writes, applied) = (simulator.stats.writes, simulator.applied(newer));
        simulator.run_for(SOON_US);
        ensure(simulator.stats.writes > writes, seed, "nothing is written any more")?;
        ensure(simulator.applied(newer) > applied, seed, "nothing is applied any more")?;

        let before = simulator.halted(older[0]);
        simulator.restart(older[0]);
        ensure(simulator.halted(older[0]) == before, seed, "a restart skipped the unknown entry")?;
        ensure(simulator.halted(older[1]).is_some(), seed, "an outdated member resumed applying")?;

        // While the upgraded member is paused, an outdated member leads. It transfers leadership
        // back when the upgraded member resumes.
        simulator.members[newer].paused_until_us = Some(u64::MAX);
        let writes = simulator.stats.writes;
        simulator.run_for(SOON_US);
        ensure(simulator.stats.writes == writes, seed, "an unapplied write was acknowledged")?;
        ensure(simulator.leader() != Some(newer), seed, "no outdated member became leader")?;
        simulator.resume(newer);
        simulator.run_for(SOON_US);
        ensure(simulator.leader() == Some(newer), seed, "a halted member kept leadership")?;

        for at in older {
            simulator.upgrade(at);
        }
        finish(&mut simulator, seed)?;
    }
    Ok(())
}

/// If no member understands a command in the log, all must stay up but acknowledge no write.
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
                ensure(simulator.halted(at).is_some(), seed, "a member is down or did not halt")?;
            }
        }
        ensure(simulator.stats.writes == writes, seed, "an unapplied write was acknowledged")?;
        for at in 0..3 {
            simulator.restart(at);
        }
        ensure(simulator.up().count() == 3, seed, "a halted member failed to restart")?;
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
    ensure(simulator.stats.writes > writes, seed, "no write succeeds after the upgrade")?;
    for at in 0..3 {
        ensure(simulator.halted(at).is_none(), seed, "an upgraded member is still halted")?;
    }
    simulator.check_histories();
    Ok(())
}

/// When the leader has compacted its log past a halted member, a snapshot lets that member resume.
pub fn outdated_member_bounds_its_log_and_resumes_after_snapshot() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut plan = plan(seed);
        plan.sizes.uncommitted_bytes = 4 << 10;
        plan.sizes.cache_bytes = 4 << 10;
        plan.sizes.snapshot_log_bytes = 4 << 10;
        let bytes_max = plan.sizes.uncommitted_bytes * plan.members;
        let mut simulator = Simulator::new(plan, false);
        simulator.run_until(BEGIN_US);
        let leader = simulator.leader().ok_or("there is no leader")?;
        let old = (leader + 1) % 3;
        for at in (0..3).filter(|at| *at != old) {
            simulator.members[at].release = Release::Later;
        }
        simulator.speaks_later = Some(leader);
        let mut first = None;
        let end_us = simulator.now_us + AWHILE_US;
        while first.is_none_or(|first| simulator.applied(old) < first) {
            ensure(
                simulator.now_us < end_us,
                seed,
                "no snapshot moved the member past the unknown entry",
            )?;
            simulator.run_for(20_000);
            let halted = simulator.halted(old);
            first = first.or(halted);
            let process = simulator.members[old].process.as_ref().ok_or("the member is down")?;
            let held_bytes = process.engine.raft().status().unapplied_bytes;
            let bounded = halted.is_none() || held_bytes <= bytes_max;
            ensure(
                bounded,
                seed,
                &format!("the halted member holds {held_bytes} unapplied bytes"),
            )?;
        }
        simulator.speaks_later = None;
        simulator.upgrade(old);
        finish(&mut simulator, seed)?;
    }
    Ok(())
}
