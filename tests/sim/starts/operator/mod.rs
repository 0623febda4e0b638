//! A simulated operator who performs routine operations at random, and then follows the remedy in
//! each error message literally. [`manual`] has the documented procedures. The invariants are in
//! [`ledger`](super::ledger), [`splits`](super::splits) and [`mistakes`].
//!
//! `OPERATOR_SEEDS=FIRST..END` selects the seeds. A run with a single seed prints its events.

mod deeds;
mod disasters;
mod knowledge;
mod manual;
mod mistakes;
mod obey;
mod power_cuts;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::catch_unwind;

use harness::sweep;
use libtest_mimic::Failed;
use raft_node::node::survey::{Formation, RestoreOutcome, Stall};
use raft_node::start::cause::Cause;
use raft_node::start::remedy::Action;
use raft_node::testpoints::{self, Mutant};

use crate::rng::Rng;

use super::machine::env::{Deployment, Env};
use super::machine::process::LATEST;
use super::machine::volume::Volume;
use super::world::{Color, World};

pub use manual::simulated_procedures_have_as_many_steps_as_the_manual;
pub use power_cuts::start_survives_a_power_cut_at_every_operation;

/// The number of seeds in a full run.
const SEEDS: u64 = 600;
/// The number of seeds within which a mutant must be found. The search ends at the first finding.
const MUTANT_SEEDS: u64 = 3000;
/// A run fails if the recovery needs more remedies than this.
const REMEDIES_MAX: usize = 20;
/// How long the operator waits for the cluster to recover before reading the logs. This exceeds
/// every delay in the members' own detection of conflicting histories.
const TIMEOUT_MS: u64 = 6000;
/// A run fails if the logs offer no applicable remedy for more than this many rounds in a row.
const IDLE_ROUNDS_MAX: usize = 3;

/// How the cluster is first installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Installation {
    Variables,
    /// `raft-node etcd`, configured with etcd's flags.
    Flags,
    /// etcd itself, which is later migrated to `raft-node etcd` with the same flags.
    Etcd,
    Pods,
    /// Bitnami's chart, which this project's chart replaces later.
    EtcdPods,
}

struct Operator {
    world: World,
    deployment: Deployment,
    /// The hosts that are lost for good, or out of service.
    gone: BTreeSet<usize>,
    /// The hosts in `gone` that may boot again.
    away: BTreeSet<usize>,
    /// The latest snapshot of each host's volume.
    snapshots: BTreeMap<usize, Volume>,
    /// Whether the operator follows procedures without mistakes.
    is_careful: bool,
    /// Whether half of the operator's deeds are [`mistakes`].
    is_careless_with_settings: bool,
    /// The hosts' settings from before a configuration mistake that is not yet corrected.
    before_mistake: Vec<(usize, Env)>,
    /// The hosts that were mistakenly started as additional initial members.
    misstarted: Vec<usize>,
    /// The host that reported that a majority of the voters was rolled back.
    outvoted: Option<usize>,
}

fn seeds() -> Range<u64> {
    let parse = |text: String| {
        let (first, end) = text.split_once("..")?;
        Some(first.parse().ok()?..end.parse().ok()?)
    };
    let named = std::env::var("OPERATOR_SEEDS").map(|text| parse(text).expect("FIRST..END"));
    named.unwrap_or_else(|_| sweep::seeds(SEEDS))
}

fn failure(seed: u64, is_traced: bool) -> Option<String> {
    let outcome = catch_unwind(|| Operator::run(seed, is_traced)).unwrap_or(Err("a panic".into()));
    outcome.err().map(|why| format!("seed {seed}: {}", why.message().unwrap_or_default()))
}

pub fn following_the_advice_in_error_messages_recovers_one_cluster() -> Result<(), Failed> {
    let is_traced = seeds().count() == 1;
    let failures: Vec<_> = seeds().filter_map(|seed| failure(seed, is_traced)).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

/// Each mutant reverts the fix of a bug that was seen in practice. Some seed must then fail with
/// the expected text, which is usually the number of an invariant.
#[allow(clippy::print_stderr, reason = "prints the first seed that detects each mutant")]
pub fn operator_simulation_detects_the_mutants_of_known_bugs() -> Result<(), Failed> {
    let mut survivors = Vec::new();
    for (mutant, expected) in [
        (Mutant::OldAddressHeard, ": 15: "),
        (Mutant::RevertedCopyDisplaces, ": "),
        (Mutant::SuccessorUnheard, ": 2: "),
        (Mutant::RevisionsReused, ": 4: "),
        (Mutant::EmptyEtcdAllowed, ": 2: "),
        (Mutant::ForeignVolumeServed, ": "),
        (Mutant::ForceNotReplicated, ": 5: "),
        (Mutant::SuccessorUnasked, ": 6: "),
        (Mutant::ForceCodeReusable, ": 6: "),
        (Mutant::AutoBumpConstant, "goes back"),
        (Mutant::RestoreAdvisesRestore, "no end"),
        (Mutant::IgnoredRestoreServed, ": 7: "),
        (Mutant::RestoredMinorityStops, ": 1: "),
        (Mutant::RivalUnreported, ": 5: "),
        (Mutant::LiveMemberReplaced, ": 6: "),
        (Mutant::ClaimedAddressTrusted, "lands in another deployment"),
        (Mutant::DamagedLogCleared, ": 11: "),
        (Mutant::SecondRestoreUnreported, ": 12: "),
        (Mutant::HangingCallsUnheard, ": 13: "),
        (Mutant::FastClockFollowed, "goes back"),
        (Mutant::CallerHeeded, ": 14: "),
    ] {
        testpoints::set_mutant(Some(mutant));
        let found = (0..MUTANT_SEEDS)
            .filter_map(|seed| failure(seed, false))
            .find(|why| why.contains(expected));
        testpoints::set_mutant(None);
        eprintln!("{mutant:?}: {:.90}", found.as_deref().unwrap_or("survives"));
        survivors.extend(found.is_none().then_some(mutant));
    }
    if survivors.is_empty() { Ok(()) } else { Err(format!("{survivors:?} survive").into()) }
}

/// Runs seeds until one fails. The mutant runner uses this to detect mutants.
pub fn first_failure() -> Result<(), Failed> {
    (0..MUTANT_SEEDS).find_map(|seed| failure(seed, false)).map_or(Ok(()), |why| Err(why.into()))
}

impl Operator {
    fn run(seed: u64, is_traced: bool) -> Result<(), Failed> {
        use Installation::{Etcd, EtcdPods, Flags, Pods, Variables};
        let mut rng = Rng::new(seed, 1);
        let installation =
            rng.pick(&[Variables, Variables, Variables, Flags, Etcd, Pods, EtcdPods]);
        // Two of the mistakes with settings need a cluster that began with one member.
        let is_careless = seed.is_multiple_of(4);
        let sizes: &[usize] =
            if is_careless { &[1, 1, 2, 3, 3, 5] } else { &[1, 2, 3, 3, 3, 3, 3, 5] };
        let mut operator = Self::install(seed, installation, rng.pick(sizes), is_traced)?;
        operator.is_careless_with_settings = is_careless;
        if installation == Variables && rng.one_in(2) {
            // Set `RAFT_BOOTSTRAP=never` once the cluster has formed, as docs/production.md
            // advises.
            for host in &mut operator.world.hosts {
                host.env.formation = Some(Formation::Never);
            }
        }
        if installation == Variables && rng.one_in(3) {
            operator.add(true)?;
        }
        operator.take_snapshots()?;
        for _ in 0..rng.between(1, 4) {
            operator.do_something()?;
            operator.pause()?;
        }
        if !operator.away.is_empty() && rng.one_in(2) {
            operator.return_machines()?;
        }
        operator.recover(REMEDIES_MAX)
    }

    fn install(
        seed: u64,
        installation: Installation,
        size: usize,
        is_traced: bool,
    ) -> Result<Self, Failed> {
        let mut world = World::new(seed, 0);
        world.ledger.is_enabled = true;
        world.is_traced = is_traced;
        world.write_odds = 4;
        world.trace(|| format!("{size} members: {installation:?}"));
        let deployment = match installation {
            Installation::Variables => Deployment::Variables,
            Installation::Flags | Installation::Etcd => Deployment::Flags,
            Installation::Pods | Installation::EtcdPods => {
                Deployment::Pod { initial_replicas: size as u64, uid: 0 }
            }
        };
        let mut operator = Self {
            world,
            deployment,
            is_careful: false,
            is_careless_with_settings: false,
            gone: BTreeSet::new(),
            away: BTreeSet::new(),
            snapshots: BTreeMap::new(),
            before_mistake: Vec::new(),
            misstarted: Vec::new(),
            outvoted: None,
        };
        if operator.is_set_of_pods() {
            operator.world.formation = Formation::All;
            operator.scale(size);
        } else {
            operator.world.found(Color::Blue, 1, size);
        }
        for at in 0..size {
            let env = &mut operator.world.hosts[at].env;
            env.deployment = deployment;
            env.has_bitnami_claim = installation == Installation::EtcdPods;
            operator.world.run_program(
                at,
                matches!(installation, Installation::Etcd | Installation::EtcdPods),
            );
        }
        operator.world.until("the first writes", |world| world.writes(0).len() > 2)?;
        while operator.world.backups.is_empty() {
            operator.wait(500)?;
            operator.save_backup(0);
        }
        Ok(operator)
    }

    fn is_set_of_pods(&self) -> bool {
        matches!(self.deployment, Deployment::Pod { .. })
    }

    fn pause(&mut self) -> Result<(), Failed> {
        let ms = self.world.rng.pick(&[0, 300, 1500, 3000]);
        self.wait(ms)
    }

    /// Waits until `is_done` holds, for at most `ms`. A timeout is not an error.
    fn watch(&mut self, ms: u64, is_done: impl Fn(&Self) -> bool) -> Result<(), Failed> {
        (0..ms / 200).try_for_each(|_| if is_done(self) { Ok(()) } else { self.wait(200) })
    }

    fn wait(&mut self, ms: u64) -> Result<(), Failed> {
        self.world.run_ms(ms);
        self.world.ledger.violation.take().map_or(Ok(()), |why| Err(why.into()))
    }

    /// The hosts in service.
    fn hosts(&self) -> Vec<usize> {
        let is_blue = |at: &usize| self.world.hosts[*at].color == Color::Blue;
        (0..self.world.hosts.len()).filter(|at| !self.gone.contains(at)).filter(is_blue).collect()
    }

    fn retire(&mut self, at: usize) {
        self.world.trace(|| format!("operator: retires {at}"));
        self.world.kill(at);
        self.gone.insert(at);
    }

    /// The problem that the host's log or `doctor` reports, if any.
    fn notice(&self, at: usize) -> Option<Cause> {
        let host = &self.world.hosts[at];
        let Some(process) = &host.process else { return host.notice.clone() };
        let local = process.local(LATEST, self.world.now);
        let stall = process.survey.stall(&local);
        let rival = || process.survey.rivals().pop().map(Cause::Rival);
        let is_ignored =
            process.survey.restore_outcome(&local.log) == Some(RestoreOutcome::Ignored);
        let ignored = is_ignored.then_some(Cause::RestoreIgnored);
        match stall {
            Some(stall @ Stall::NoLeader { .. }) => rival().or(Some(Cause::Stalled(stall))),
            stall => stall.map(Cause::Stalled).or_else(rival).or(ignored),
        }
    }

    /// Whether all hosts in service serve under the same leader, and no host with a copied volume
    /// is stuck in startup.
    fn is_whole(&self) -> bool {
        let (world, hosts) = (&self.world, self.hosts());
        let has_copies =
            world.hosts.iter().any(|host| host.is_copy && host.is_wanted && host.process.is_none());
        !has_copies && self.serving_with(hosts[0]) == hosts
    }

    fn recover(&mut self, remedies_max: usize) -> Result<(), Failed> {
        self.world.trace(|| "operator: wants raft-node on all hosts".into());
        self.world.is_writing = true;
        self.is_careful = true;
        for at in self.hosts() {
            if self.world.hosts[at].runs_etcd {
                self.world.run_program(at, false);
            } else if self.is_down(at) {
                self.world.start(at);
            }
        }
        let (mut remedies, mut idle_rounds) = (0, 0);
        while !self.stays_whole()? {
            if self.obey_one(idle_rounds > 0)?
                || (idle_rounds > 1 && self.retire_machines_outside_the_cluster())
            {
                remedies += 1;
                idle_rounds = 0;
            } else {
                idle_rounds += 1;
                // Start the stopped hosts even though no error message advises it. The serving
                // cluster may not list them, and then no message would ever mention them.
                if self.world.leader().is_some() {
                    self.act(0, &Action::StartOthers)?;
                }
            }
            if remedies > remedies_max || idle_rounds > IDLE_ROUNDS_MAX {
                let notices: Vec<_> =
                    self.hosts().into_iter().map(|at| (at, self.notice(at))).collect();
                return Err(format!("3: no end after {remedies} remedies: {notices:?}").into());
            }
        }
        let (at, before) = (self.hosts()[0], self.world.writes(0).len());
        self.world.until("writes", |world| world.writes(0).len() > before)?;
        self.wait(200)?;
        self.world.check_end(at, before);
        self.wait(0)
    }

    /// Whether all hosts serve under one leader within `TIMEOUT_MS`, and still do after they have
    /// had time to survey each other.
    fn stays_whole(&mut self) -> Result<bool, Failed> {
        for _ in 0..TIMEOUT_MS / 200 {
            self.wait(200)?;
            if self.is_whole() {
                self.wait(1200)?;
                if self.is_whole() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
