//! Tests the rollback of all members to volume snapshots. The newest snapshot belongs to a member
//! that plain Raft would not elect, such as a learner.

use libtest_mimic::Failed;
use raft_node::node::Event;
use raft_node::raft::{Change, NodeId, Role, TargetRole};

use crate::member::process::CallId;

use super::machine::process::LATEST;
use super::machine::volume::Volume;
use super::random::{assert_recovers, with_seeds};
use super::scenarios::{SEEDS, ensure};
use super::world::World;

/// Adds a learner that is never promoted, and waits until it has caught up.
fn add_learner(world: &mut World, members: &[usize]) -> Result<usize, Failed> {
    add(world, members, |id, address| vec![Change::Add { id, address, role: TargetRole::Learner }])
}

fn add(
    world: &mut World,
    members: &[usize],
    changes: fn(NodeId, String) -> Vec<Change>,
) -> Result<usize, Failed> {
    let learner = world.join(members, None);
    let (id, address) = (world.hosts[learner].id, world.hosts[learner].listens.clone());
    world.kill(learner);
    world.until("the learner", |world| {
        let change = Event::Change { changes: changes(id, address.clone()), reply: CallId(0) };
        world.process_mut(members[0]).engine.handle(change);
        world.process(members[0]).engine.view(LATEST).committed_config.learners.contains(&id)
    })?;
    world.start(learner);
    world.run_ms(2000);
    Ok(learner)
}

fn copies(world: &World, hosts: &[usize]) -> Vec<(usize, Volume)> {
    hosts.iter().map(|at| (*at, world.copy(*at))).collect()
}

/// Takes a volume snapshot of host `newest`, and then rolls back that host and the `older` ones.
/// `newest` starts `lead_ms` before the others.
fn roll_back(world: &mut World, older: Vec<(usize, Volume)>, newest: usize, lead_ms: u64) {
    world.run_ms(500);
    let volume = world.copy(newest);
    let kept = world.process(newest).commands.clone();
    world.run_ms(300);
    for (at, _) in &older {
        world.kill(*at);
    }
    world.keep_writes(newest, &kept);
    world.put_back(newest, volume);
    world.run_ms(lead_ms);
    for (at, volume) in older {
        world.put_back(at, volume);
    }
}

fn assert_whole(world: &mut World, voters: &[usize]) -> Result<(), Failed> {
    assert_recovers(world, voters)?;
    ensure(world.stops.is_empty(), &format!("{:?} were stopped", world.stops))?;
    ensure(world.leader().is_some_and(|leader| voters.contains(&leader)), "no voter leads")
}

pub fn rolled_back_voters_recover_the_newest_log_from_a_learner() -> Result<(), Failed> {
    with_seeds(2 * SEEDS, |seed| {
        let voters: Vec<usize> = (0..[1, 3][seed as usize % 2]).collect();
        let mut world = World::formed(seed, voters.len())?;
        let learner = add_learner(&mut world, &voters)?;
        let older = copies(&world, &voters);
        let lead_ms = world.rng.below(1000);
        roll_back(&mut world, older, learner, lead_ms);
        assert_whole(&mut world, &voters)
    })
}

/// All members restart with intact disks. The learner must not mistake that for a rollback of the
/// voters, and so must not campaign.
pub fn learner_that_is_not_ahead_never_campaigns() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, voters) = (World::formed(seed, 3)?, [0, 1, 2]);
        let learner = add_learner(&mut world, &voters)?;
        for at in [learner, 0, 1, 2] {
            world.kill(at);
            world.start(at);
        }
        world.run_ms(200);
        for _ in 0..300 {
            world.run_ms(10);
            ensure(
                world.process(learner).engine.seen().role == Role::Follower,
                "the learner campaigns",
            )?;
        }
        assert_whole(&mut world, &voters)
    })
}

pub fn dead_learner_does_not_block_a_restart() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 1)?;
        let learner = add_learner(&mut world, &[0])?;
        world.kill(learner);
        world.kill(0);
        world.start(0);
        assert_whole(&mut world, &[0])
    })
}

/// A member joins after the other members' volume snapshots were taken, so it has the newest log
/// when all are rolled back. It joins as a voter for even seeds, and as a learner for odd seeds.
pub fn member_that_joined_between_snapshots_is_elected() -> Result<(), Failed> {
    with_seeds(2 * SEEDS, |seed| {
        let (mut world, mut voters) = (World::formed(seed, 3)?, vec![0, 1, 2]);
        let older = copies(&world, &voters);
        let joined = match seed % 2 {
            0 => world.grow(&mut voters)?,
            _ => add_learner(&mut world, &voters)?,
        };
        let lead_ms = world.rng.below(1000);
        roll_back(&mut world, older, joined, lead_ms);
        assert_whole(&mut world, &voters)
    })
}

pub fn rolled_back_voters_recover_committed_entries_from_a_replica() -> Result<(), Failed> {
    with_seeds(2 * SEEDS, |seed| {
        let voters: Vec<usize> = (0..[1, 3][seed as usize % 2]).collect();
        let mut world = World::formed(seed, voters.len())?;
        let replica = add(&mut world, &voters, Change::add_replica)?;
        ensure(world.rebuilds(replica) == 0, "the new replica was mistaken for an emptied one")?;
        let older = copies(&world, &voters);
        let lead_ms = world.rng.below(1000);
        roll_back(&mut world, older, replica, lead_ms);
        assert_whole(&mut world, &voters)
    })
}

/// Restarting voters wait 3 s for an absent learner, but must not wait for a replica. So the test
/// expects a leader within 2.5 s.
pub fn restarting_voters_do_not_wait_for_an_absent_replica() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, voters) = (World::formed(seed, 3)?, [0, 1, 2]);
        let replica = add(&mut world, &voters, Change::add_replica)?;
        world.kill(replica);
        for at in voters {
            world.kill(at);
            world.start(at);
        }
        world.run_ms(2500);
        ensure(world.leader().is_some(), "the voters waited for the absent replica")
    })
}

/// The voters keep serving, and the replica keeps its role after the rebuild.
pub fn emptied_or_rolled_back_replica_is_rebuilt_without_affecting_voters() -> Result<(), Failed> {
    with_seeds(2 * SEEDS, |seed| {
        let (mut world, voters) = (World::formed(seed, 3)?, [0, 1, 2]);
        let replica = add(&mut world, &voters, Change::add_replica)?;
        let older = world.copy(replica);
        world.run_ms(1000);
        if seed % 2 == 0 {
            world.wipe(replica);
        } else {
            world.put_back(replica, older);
        }
        world.until("the rebuild", |world| {
            let runs = world.hosts[replica].process.is_some();
            runs && world.rebuilds(replica) == 1 && !world.process(replica).engine.lacks_data()
        })?;
        let config = world.process(replica).engine.view(LATEST).config;
        ensure(
            config.is_replica(world.hosts[replica].id),
            "the rebuilt member is no longer a replica",
        )?;
        ensure(voters.iter().all(|at| world.rebuilds(*at) == 0), "a voter was rebuilt")?;
        assert_recovers(&mut world, &voters)
    })
}
