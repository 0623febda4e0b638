//! An operator who does ordinary things at random, and then obeys each remedy literally. The
//! invariants are in [`ledger`](super::ledger).
//!
//! `OPERATOR_SEEDS=FIRST..END` names the seeds. With a single one, the run is printed.

mod deeds;
mod obey;

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::catch_unwind;

use harness::sweep;
use libtest_mimic::Failed;
use raft_node::node::survey::Formation;
use raft_node::start::cause::Cause;
use raft_node::testpoints::{self, Mutant};

use super::env::{Deployment, Env};
use super::process::LATEST;
use super::store;
use super::world::{Color, World};

/// The seeds of a whole sweep.
const SEEDS: u64 = 600;
/// How many remedies may be needed.
const REMEDIES_MAX: usize = 20;
/// How long the operator watches before reading the logs. Longer than any wait of the survey.
const PATIENCE_MS: u64 = 6000;
/// How often the logs may offer nothing to do.
const IDLE_ROUNDS_MAX: usize = 3;
const BACKUP: u64 = 1;

struct Operator {
    world: World,
    deployment: Deployment,
    /// The hosts that are lost for good, or out of service.
    gone: BTreeSet<usize>,
    /// The settings before a mistake that no message has pointed out yet.
    before_mistake: Vec<(usize, Env)>,
    /// The hosts that were added by such a mistake.
    misstarted: Vec<usize>,
    /// The host that has said that most voters were rolled back.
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

fn failure(seed: u64, is_told: bool) -> Option<String> {
    let outcome = catch_unwind(|| Operator::run(seed, is_told)).unwrap_or(Err("a panic".into()));
    outcome.err().map(|why| format!("seed {seed}: {}", why.message().unwrap_or_default()))
}

pub fn obeying_the_remedies_ends_with_one_cluster() -> Result<(), Failed> {
    let is_told = seeds().count() == 1;
    let failures: Vec<_> = seeds().filter_map(|seed| failure(seed, is_told)).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

/// Each mutant undoes the mend of a fault that people have met.
pub fn random_seeds_find_the_known_faults() -> Result<(), Failed> {
    for (mutant, expected) in [
        (Mutant::RevertedCopyDisplaces, ": 1: "),
        (Mutant::SuccessorUnheard, ": 2: "),
        (Mutant::RevisionsReused, ": 4: "),
        (Mutant::EmptyEtcdAllowed, ": 2: "),
        (Mutant::ForeignVolumeServed, ": "),
    ] {
        testpoints::set_mutant(Some(mutant));
        let found =
            seeds().filter_map(|seed| failure(seed, false)).find(|why| why.contains(expected));
        testpoints::set_mutant(None);
        found.ok_or(format!("{mutant:?} survives"))?;
    }
    Ok(())
}

/// For the search for mutants.
pub fn first_failure() -> Result<(), Failed> {
    (0..SEEDS).find_map(|seed| failure(seed, false)).map_or(Ok(()), |why| Err(why.into()))
}

impl Operator {
    fn run(seed: u64, is_told: bool) -> Result<(), Failed> {
        let mut operator = Self::install(seed, is_told)?;
        for _ in 0..operator.world.rng.between(1, 4) {
            operator.do_something()?;
            let pause_ms = operator.world.rng.pick(&[0, 300, 1500, 3000]);
            operator.wait(pause_ms)?;
        }
        operator.recover()
    }

    fn install(seed: u64, is_told: bool) -> Result<Self, Failed> {
        let mut world = World::new(seed, 0);
        (world.ledger.is_kept, world.is_told, world.write_odds) = (true, is_told, 4);
        let size = world.rng.pick(&[1, 2, 3, 3, 3, 3, 3, 5]);
        let pods = Deployment::Pod { initial_replicas: size as u64, uid: 0 };
        let deployment = [Deployment::Variables, Deployment::Flags, pods][seed as usize % 3];
        let mut operator = Self {
            world,
            deployment,
            gone: BTreeSet::new(),
            before_mistake: Vec::new(),
            misstarted: Vec::new(),
            outvoted: None,
        };
        operator.world.tell(|| format!("{size} members with {deployment:?}"));
        if deployment == pods {
            operator.world.formation = Formation::All;
            operator.scale(size);
        } else {
            let begins_with_etcd = deployment == Deployment::Flags && operator.world.rng.one_in(2);
            for at in operator.world.found(Color::Blue, 1, size) {
                operator.world.hosts[at].env.deployment = deployment;
                operator.world.run_program(at, begins_with_etcd);
            }
        }
        operator.world.until("the first writes", |world| world.writes(0).len() > 2)?;
        operator.wait(500)?;
        let host = &operator.world.hosts[0];
        let of_etcd = || store::save(&host.files.etcd.data().expect("etcd runs").machine());
        let backup = host.process.as_ref().map_or_else(of_etcd, |one| store::save(&one.machine));
        operator.world.backups.insert(BACKUP, backup);
        if deployment == Deployment::Variables && operator.world.rng.one_in(2) {
            operator.add(true)?;
        }
        Ok(operator)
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
        self.world.tell(|| format!("operator: retires {at}"));
        self.world.kill(at);
        self.gone.insert(at);
    }

    /// The last thing in the log of a host that does not serve.
    fn notice(&self, at: usize) -> Option<Cause> {
        let host = &self.world.hosts[at];
        let Some(process) = &host.process else { return host.notice.clone() };
        process.survey.stall(&process.local(LATEST, self.world.now)).map(Cause::Stalled)
    }

    /// Whether all hosts in service have one leader.
    fn is_whole(&self) -> bool {
        let (world, hosts) = (&self.world, self.hosts());
        let cluster = |at: &usize| {
            let process = world.hosts[*at].process.as_ref().filter(|one| one.serves())?;
            Some((
                process.settings.cluster_id,
                process.engine.seen().leader,
                process.commands.first(),
            ))
        };
        let has_copies =
            world.hosts.iter().any(|host| host.is_copy && host.is_wanted && host.process.is_none());
        !has_copies
            && hosts.iter().all(|at| cluster(at).is_some() && cluster(at) == cluster(&hosts[0]))
    }

    fn recover(&mut self) -> Result<(), Failed> {
        self.world.tell(|| "operator: wants raft-node on all hosts".into());
        self.world.is_writing = true;
        for at in self.hosts() {
            if self.world.hosts[at].runs_etcd {
                self.world.run_program(at, false);
            } else if self.world.hosts[at].notice != Some(Cause::Removed) {
                self.world.start(at);
            }
        }
        let (mut remedies, mut idle_rounds) = (0, 0);
        while !self.stays_whole()? {
            if self.obey_one()? {
                (remedies, idle_rounds) = (remedies + 1, 0);
            } else {
                idle_rounds += 1;
            }
            if remedies > REMEDIES_MAX || idle_rounds > IDLE_ROUNDS_MAX {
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

    /// Whether the cluster becomes whole in time, and stays so while all members survey each other.
    fn stays_whole(&mut self) -> Result<bool, Failed> {
        for _ in 0..PATIENCE_MS / 200 {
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
