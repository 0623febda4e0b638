//! Two clusters that share a pool of addresses, with random joins, removals, restores, forced
//! clusters and rollbacks. Each step leaves the data whole, or is an operator's decision. So after
//! each, both clusters must serve one history with all their writes, and nobody may have stopped
//! but those that the step names.

use libtest_mimic::Failed;
use raft_node::storage::FenceReason;

use super::outsiders::{
    empty_a_replacement, forced_copy, restore, roll_back_all, serves_data, two_clusters,
};
use super::random::{assert_one_history, seeds, with_seeds};
use super::scenarios::ensure;
use super::world::World;

const STEPS: u64 = 6;

#[derive(Clone, Copy, Debug)]
enum Step {
    Join,
    Remove,
    /// A member's machine goes away, and a joiner of the other cluster gets its address.
    Inherit,
    Mistype,
    Wipe,
    /// A member that has replaced another loses its disk, with its first-start settings still set.
    WipeReplacement,
    RollBackSome,
    RollBackAll,
    ForceCopy,
    Force,
    Restore,
}

use Step::{
    Force, ForceCopy, Inherit, Join, Mistype, Remove, Restore, RollBackAll, RollBackSome, Wipe,
    WipeReplacement,
};

const ALL: [Step; 11] = [
    Join,
    Remove,
    Inherit,
    Mistype,
    Wipe,
    WipeReplacement,
    RollBackSome,
    RollBackAll,
    ForceCopy,
    Force,
    Restore,
];

pub fn neighbouring_clusters_neither_split_nor_stop() -> Result<(), Failed> {
    with_seeds(seeds() / 2, |seed| {
        let (mut world, green) = two_clusters(seed)?;
        world.first_survey_ticks = world.rng.below(20);
        let (mut clusters, mut steps) = ([vec![0, 1, 2], green], Vec::new());
        for number in 1..=STEPS {
            if world.rng.one_in(2) {
                clusters.reverse();
            }
            let step = world.rng.pick(&ALL);
            steps.push((world.hosts[clusters[0][0]].color, step));
            world.stops.clear();
            take(&mut world, &mut clusters, step, number)
                .and_then(|touched| check(&mut world, &clusters, &touched))
                .map_err(|why| format!("after {steps:?}: {}", why.message().unwrap_or_default()))?;
        }
        Ok(())
    })
}

/// An address that a machine of either cluster had, and that none has now.
fn freed_address(world: &mut World) -> Option<String> {
    let is_taken =
        |address: &String| world.hosts.iter().any(|one| one.is_wanted && one.listens == *address);
    let freed: Vec<usize> =
        (0..world.hosts.len()).filter(|at| !is_taken(&world.hosts[*at].listens)).collect();
    (!freed.is_empty()).then(|| world.hosts[world.rng.pick(&freed)].listens.clone())
}

/// Takes a step in the first of the clusters. Returns the hosts that may stop because of it.
fn take(
    world: &mut World,
    [own, other]: &mut [Vec<usize>; 2],
    step: Step,
    number: u64,
) -> Result<Vec<usize>, Failed> {
    let one = world.rng.pick(own);
    // As the manual asks: an emptied member can reach a present one.
    let present: Vec<String> = own.iter().map(|at| world.hosts[*at].listens.clone()).collect();
    for at in own.iter() {
        world.hosts[*at].env.join.clone_from(&present);
    }
    match step {
        Join if own.len() < 5 => {
            let reused = freed_address(world);
            own.push(world.join(own, reused));
        }
        Remove if own.len() > 3 => world.shrink(own, one)?,
        Inherit | Join | Remove => {
            world.kill(one);
            other.push(world.join(other, Some(world.hosts[one].listens.clone())));
            world.settle(other)?;
            world.run_ms(2000);
            world.shrink(own, one)?;
            if own.len() < 3 {
                world.grow(own)?;
            }
        }
        Mistype => {
            let mistyped = world.hosts[world.rng.pick(other)].listens.clone();
            world.hosts[one].env.join.push(mistyped);
            world.kill(one);
            world.start(one);
        }
        Wipe => {
            world.wipe(one);
            return Ok(vec![one]);
        }
        WipeReplacement => return Ok(vec![empty_a_replacement(world, [own, other], one)?]),
        RollBackSome => return Ok(roll_back_some(world, own, one)),
        RollBackAll => {
            let delay_ms = world.rng.below(1000);
            roll_back_all(world, own, delay_ms);
        }
        ForceCopy => {
            let copy = forced_copy(world, one);
            world.heal();
            world.until("the copy to stop", |world| world.fence(copy).is_some())?;
            return Ok(vec![copy]);
        }
        Force => return force(world, own, one),
        Restore => return restore_initial_members(world, own, number),
    }
    Ok(Vec::new())
}

/// Any subset without `keeper`.
fn roll_back_some(world: &mut World, members: &[usize], keeper: usize) -> Vec<usize> {
    let mut some = members.to_vec();
    some.retain(|at| *at != keeper && !world.rng.one_in(3));
    let volumes: Vec<_> = some.iter().map(|at| (*at, world.copy(*at))).collect();
    world.run_ms(1000);
    world.is_writing = false;
    world.run_ms(200);
    world.is_writing = true;
    for (at, volume) in volumes {
        world.put_back(at, volume);
    }
    some
}

/// Boots the `old` machines beside a cluster that has taken the place of theirs.
fn boot_old(world: &mut World, old: &[usize]) -> Result<(), Failed> {
    for at in old {
        world.start(*at);
    }
    world.run_ms(3000);
    let serving: Vec<_> = old.iter().filter(|at| serves_data(world, **at)).collect();
    ensure(serving.is_empty(), &format!("the old machines {serving:?} serve"))
}

fn force(world: &mut World, members: &[usize], forced: usize) -> Result<Vec<usize>, Failed> {
    let kept = world.process(forced).commands.clone();
    for at in members {
        world.kill(*at);
    }
    world.keep_writes(forced, &kept);
    world.force(forced);
    world.settle(&[forced])?;
    let left: Vec<usize> = members.iter().copied().filter(|at| *at != forced).collect();
    boot_old(world, &left)?;
    for at in &left {
        world.wipe(*at);
    }
    Ok(left)
}

/// Restores two founders. The old machines return, and are then emptied or retired.
fn restore_initial_members(
    world: &mut World,
    members: &mut Vec<usize>,
    backup: u64,
) -> Result<Vec<usize>, Failed> {
    let (initial_members, joined): (Vec<usize>, Vec<usize>) =
        members.iter().partition(|at| !world.hosts[**at].env.peers.is_empty());
    let [first, second, third] = initial_members[..] else { return Ok(Vec::new()) };
    for at in members.iter() {
        world.kill(*at);
    }
    restore(world, &[first, second], backup)?;
    let old = [&joined[..], &[third]].concat();
    boot_old(world, &old)?;
    for at in joined {
        world.kill(at);
    }
    world.hosts[third].env.restore = Some(backup);
    world.wipe(third);
    *members = initial_members;
    Ok(old)
}

fn check(world: &mut World, clusters: &[Vec<usize>; 2], touched: &[usize]) -> Result<(), Failed> {
    for members in clusters {
        world.settle(members)?;
    }
    let counts = clusters.each_ref().map(|members| world.writes(members[0]).len());
    world.run_ms(2500);
    for (members, count) in clusters.iter().zip(counts) {
        world.settle(members)?;
        for at in members.iter().filter(|at| world.is_ready(**at)) {
            let is_whole =
                world.writes(*at)[..count].iter().all(|one| world.process(*at).has(*one));
            ensure(is_whole, &format!("host {at} lacks acknowledged writes"))?;
        }
    }
    let is_wrong = |(at, why): &&(usize, FenceReason)| {
        !touched.contains(at) || matches!(why, FenceReason::Superseded | FenceReason::Contradicted)
    };
    let wrong: Vec<_> = world.stops.iter().filter(is_wrong).collect();
    ensure(wrong.is_empty(), &format!("wrong stops: {wrong:?}"))?;
    assert_one_history(world)
}
