//! Tests that only an answer is evidence: a member with data stops only on the answer to its own
//! call, at an address of its own configuration or settings.

use std::time::Duration;

use libtest_mimic::Failed;
use raft_node::node::survey::{Report, ReportSource};
use raft_node::raft::{EntryId, Index, NodeId, Term};
use raft_node::start::cause::Cause;

use crate::rng::Rng;

use super::machine::env::{Bump, Env};
use super::machine::process::LATEST;
use super::outsiders::{forced_copy, restore};
use super::random::{assert_recovers, seeds, shaped, with_seeds};
use super::scenarios::{SEEDS, ensure, grown};
use super::world::{Color, World};

/// Longer than a member's wait for the disproof of a suspicion.
const EXPOSURE_MS: u64 = 7000;

impl World {
    /// Runs a trial of the cluster of these `hosts`: a day earlier, on other machines, and with the
    /// same token and host names. `None` if their settings form no cluster.
    pub(super) fn earlier_trial(&mut self, hosts: &[usize]) -> Option<Self> {
        let mut trial = Self::new(self.rng.next(), 0);
        trial.grows_unguarded = self.grows_unguarded;
        trial.beginning -= Duration::from_hours(24);
        // The numbers of the trial's writes must be unique, because they identify its history.
        trial.count = self.count + 10_000;
        for host in hosts.iter().map(|at| &self.hosts[*at]) {
            let formation = host.env.formation.filter(|_| host.env.peers.is_empty());
            let env = Env { formation, force: None, restore: None, ..host.env.clone() };
            trial.add_host(Color::Blue, host.id, env);
        }
        trial.run_ms(4000);
        (!trial.writes(0).is_empty()).then_some(trial)
    }

    /// Boots the machine `at` of the `trial` in this world. It calls this world's members by their
    /// names, but no name leads to it any more. Returns its host.
    pub(super) fn boot_old_machine(&mut self, trial: &Self, at: usize) -> usize {
        let old = self.add_host(Color::Green, trial.hosts[at].id, trial.hosts[at].env.clone());
        self.count = self.count.max(trial.count);
        let host = &mut self.hosts[old];
        host.listens = format!("old{old}:5001");
        host.volume = trial.copy(at);
        host.is_copy = true;
        old
    }
}

/// An earlier trial of the cluster of `members`, which may also have grown, shrunk, or been forced
/// or restored. Returns the trial and the hosts that are left in it.
fn eventful_trial(world: &mut World, members: &[usize]) -> Result<(World, Vec<usize>), Failed> {
    let all = Vec::from_iter(0..world.hosts.len());
    let mut trial = world.earlier_trial(&all).ok_or("the trial has formed no cluster")?;
    let mut hosts = all;
    trial.settle(&hosts)?;
    let chosen = trial.rng.pick(members);
    match trial.rng.below(5) {
        0 => drop(trial.grow(&mut hosts)?),
        1 => trial.shrink(&mut hosts, chosen)?,
        2 => {
            hosts.drain(..).for_each(|at| trial.kill(at));
            trial.force(chosen);
            trial.until("the force", |trial| trial.is_ready(chosen))?;
            hosts.push(chosen);
        }
        3 => {
            for at in &hosts {
                trial.kill(*at);
            }
            hosts.retain(|at| !trial.hosts[*at].env.peers.is_empty());
            restore(&mut trial, &hosts, 1)?;
        }
        _ => {}
    }
    Ok((trial, hosts))
}

fn reports(world: &World, hosts: &[usize]) -> Vec<Report> {
    let processes = hosts.iter().map(|at| world.process(*at));
    processes.map(|process| process.survey.report(&process.local(LATEST, world.now))).collect()
}

/// A call to the member `target`. Its fields come from several `real` reports, or are the values
/// that would harm that member most.
fn forge(rng: &mut Rng, real: &[Report], target: NodeId) -> Report {
    let far = EntryId { term: Term(1 << 20), index: Index(1 << 30) };
    let mut forged = real[rng.below(real.len() as u64) as usize].clone();
    for _ in 0..rng.below(6) {
        let other = real[rng.below(real.len() as u64) as usize].clone();
        match rng.below(14) {
            0 => (forged.id, forged.address) = (other.id, other.address),
            1 => forged.id = NodeId::new(99).expect("positive"),
            2 => forged.cluster_id = other.cluster_id,
            3 => forged.family = other.family,
            4 => forged.ancestry = other.ancestry,
            5 => forged.directory = other.directory,
            6 => forged.directories = other.directories,
            7 => forged.members = other.members,
            8 => forged.founded_ms = rng.pick(&[0, 1, other.founded_ms, u64::MAX]),
            9 => forged.superseded_by = Some(1),
            10 => (forged.leads, forged.last, forged.committed) = (true, far, far),
            11 => forged.committed = EntryId { term: far.term, index: Index(2) },
            12 => forged.acknowledged = [(target, far)].into(),
            _ => drop(forged.removed.insert(target)),
        }
    }
    Report { targets: [target].into(), process: rng.next(), ..forged }
}

/// The forged calls go on while all members restart, because a starting member is most gullible.
pub fn no_report_of_a_caller_stops_a_member_with_data() -> Result<(), Failed> {
    with_seeds(seeds(), |seed| {
        let (mut world, members) = shaped(seed)?;
        let (trial, old) = eventful_trial(&mut world, &members)?;
        let copy = forced_copy(&mut world, members[0]);
        let real = [reports(&world, &members), reports(&world, &[copy]), reports(&trial, &old)];
        let real = real.concat();
        world.kill(copy);
        let lineages = |world: &World| {
            let reports = reports(world, &members).into_iter();
            Vec::from_iter(reports.map(|own| (own.founded_ms, own.family, own.ancestry)))
        };
        let before = lineages(&world);
        for restarts in [false, true] {
            for at in members.iter().filter(|_| restarts) {
                world.kill(*at);
                world.start(*at);
            }
            let (mut rounds, written) = (0, world.writes(0).len());
            world.until("writes beside the forged calls", |world| {
                for at in &members {
                    let forged = forge(&mut world.rng, &real, world.hosts[*at].id);
                    let Some(process) = &mut world.hosts[*at].process else { continue };
                    let local = process.local(LATEST, world.now);
                    let from = ReportSource::Called { origin: "forger:5001" };
                    process.survey.on_report(&local, from, &forged);
                }
                rounds += 1;
                let serves = world.writes(0).len() > written + 3 && world.ready() == members;
                !world.stops.is_empty() || (rounds > EXPOSURE_MS / 100 && serves)
            })?;
            ensure(world.stops.is_empty(), &format!("{:?} were stopped", world.stops))?;
        }
        ensure(lineages(&world) == before, "a caller has changed a member's lineage")
    })
}

/// Meanwhile the members restart, or one loses its disk and must be rebuilt.
pub fn no_directory_at_an_unlisted_address_stops_a_member_with_data() -> Result<(), Failed> {
    with_seeds(seeds(), |seed| {
        let (mut world, members) = shaped(seed)?;
        let (trial, old) = eventful_trial(&mut world, &members)?;
        let chosen = world.rng.pick(&members);
        let copy = world.rng.one_in(3).then(|| forced_copy(&mut world, chosen));
        world.heal();
        let count = world.rng.between(1, old.len() as u64) as usize;
        for at in old.iter().rev().take(count) {
            world.boot_old_machine(&trial, *at);
        }
        let mut with_data = members.clone();
        match world.rng.below(3) {
            0 => {
                for at in &members {
                    world.kill(*at);
                    world.start(*at);
                }
            }
            1 => {
                // An emptied member asks the members in its settings, as the manual advises.
                let peers = members.iter().map(|at| world.hosts[*at].listens.clone()).collect();
                world.hosts[chosen].env.join = peers;
                world.wipe(chosen);
                with_data.retain(|at| *at != chosen);
            }
            _ => {}
        }
        world.run_ms(EXPOSURE_MS);
        let is_harmless = world.stops.iter().all(|(at, _)| !with_data.contains(at));
        ensure(is_harmless, &format!("{:?} were stopped", world.stops))?;
        // A forced copy goes on if its original is gone, and lacks the later writes.
        if let Some(copy) = copy {
            world.kill(copy);
        }
        assert_recovers(&mut world, &members)
    })
}

/// The cluster that should yield has no address of the other one. For even seeds, member 1 is
/// forced on another machine. For odd seeds, an emptied sole initial member begins anew.
pub fn clusters_that_only_get_calls_from_their_rival_go_on_and_report_it() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, members) = grown(seed)?;
        for at in members {
            world.kill(at);
        }
        let alone = if seed % 2 == 0 { world.clone_host(0) } else { 0 };
        if alone == 0 {
            world.wipe(alone);
        } else {
            world.force(alone);
        }
        world.settle(&[alone])?;
        world.start(1);
        world.start(2);
        world.run_ms(EXPOSURE_MS);
        ensure(world.stops.is_empty(), &format!("{:?} were stopped", world.stops))?;
        for (at, rival) in [(alone, 1), (1, alone), (2, alone)] {
            let found = world.process(at).survey.rivals();
            let is_reported = found.contains(&world.hosts[rival].listens);
            ensure(is_reported, &format!("host {at} reports {found:?}, not host {rival}"))?;
        }
        Ok(())
    })
}

/// The nearest ordinary case is a new member that names the backup with which the cluster began.
pub fn restore_drill_with_a_joiners_settings_stays_out_of_the_cluster() -> Result<(), Failed> {
    for (restored, bump, joins) in [
        (None, Bump::Auto, false),
        (Some(2), Bump::Auto, false),
        (Some(1), Bump::Auto, true),
        (Some(1), Bump::None, true),
    ] {
        let mut world = World::formed(0, 3)?;
        if let Some(backup) = restored {
            (0..3).for_each(|at| world.kill(at));
            world.hosts.iter_mut().for_each(|host| host.env.bump = bump);
            restore(&mut world, &[0, 1, 2], backup)?;
        }
        let new = world.join(&[0, 1], None);
        (world.hosts[new].env.restore, world.hosts[new].env.bump) = (Some(1), bump);
        world.run_ms(5000);
        let is_member = world.members_at(0).contains_key(&world.hosts[new].id);
        let is_refused = matches!(world.hosts[new].notice, Some(Cause::OtherOrigin { .. }));
        let is_right = is_member == joins && is_refused != joins;
        ensure(is_right, &format!("{restored:?}, {bump:?}: {:?}", world.hosts[new].notice))?;
    }
    Ok(())
}
