//! Two clusters that share a pool of addresses, with random joins, removals, restores, forced
//! clusters and rollbacks. A step loses data only by an operator's decision. After each step, each
//! cluster must serve one history with all its remaining writes. Only the hosts that the step
//! affects may have been fenced.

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
    /// A member that joined with `RAFT_REPLACES` loses its disk, and restarts with the same
    /// settings.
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

pub fn clusters_that_share_an_address_pool_neither_diverge_nor_stop() -> Result<(), Failed> {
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

/// Picks an address that a host of either cluster once used, and that is now free.
fn freed_address(world: &mut World) -> Option<String> {
    let is_taken = |address: &String| {
        world.hosts.iter().any(|host| host.is_wanted && host.listens == *address)
    };
    let freed: Vec<usize> =
        (0..world.hosts.len()).filter(|at| !is_taken(&world.hosts[*at].listens)).collect();
    (!freed.is_empty()).then(|| world.hosts[world.rng.pick(&freed)].listens.clone())
}

/// Performs `step` on the first cluster. Returns the hosts that the step may cause to be fenced.
fn take(
    world: &mut World,
    [members, other]: &mut [Vec<usize>; 2],
    step: Step,
    number: u64,
) -> Result<Vec<usize>, Failed> {
    let chosen = world.rng.pick(members);
    // List the current members in `RAFT_JOIN`, as the manual advises, so that an emptied member can
    // reach one.
    let present: Vec<String> = members.iter().map(|at| world.hosts[*at].listens.clone()).collect();
    for at in members.iter() {
        world.hosts[*at].env.join.clone_from(&present);
    }
    match step {
        Join if members.len() < 5 => {
            let reused = freed_address(world);
            members.push(world.join(members, reused));
        }
        Remove if members.len() > 3 => world.shrink(members, chosen)?,
        Inherit | Join | Remove => {
            world.kill(chosen);
            other.push(world.join(other, Some(world.hosts[chosen].listens.clone())));
            world.settle(other)?;
            world.run_ms(2000);
            world.shrink(members, chosen)?;
            if members.len() < 3 {
                world.grow(members)?;
            }
        }
        Mistype => {
            let mistyped = world.hosts[world.rng.pick(other)].listens.clone();
            world.hosts[chosen].env.join.push(mistyped);
            world.kill(chosen);
            world.start(chosen);
        }
        Wipe => {
            world.wipe(chosen);
            return Ok(vec![chosen]);
        }
        WipeReplacement => return Ok(vec![empty_a_replacement(world, [members, other], chosen)?]),
        RollBackSome => return Ok(roll_back_some(world, members, chosen)),
        RollBackAll => {
            let delay_ms = world.rng.below(1000);
            roll_back_all(world, members, delay_ms);
        }
        ForceCopy => {
            let copy = forced_copy(world, chosen);
            world.heal();
            world.until("the copy to stop", |world| world.fence(copy).is_some())?;
            return Ok(vec![copy]);
        }
        Force => return force(world, members, chosen),
        Restore => return restore_initial_members(world, members, number),
    }
    Ok(Vec::new())
}

/// Rolls back the volumes of a random subset of `members`, and returns that subset. The host
/// `keeper` is never chosen.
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

/// Starts the `old` hosts after their cluster was replaced, and checks that they serve no data.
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

/// Restores two initial members from a backup. The other hosts then start with their old data, and
/// are finally emptied or shut down.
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
                world.writes(*at)[..count].iter().all(|write| world.process(*at).has(*write));
            ensure(is_whole, &format!("host {at} lacks acknowledged writes"))?;
        }
    }
    let is_wrong = |(at, why): &&(usize, FenceReason)| {
        !touched.contains(at) || matches!(why, FenceReason::Superseded | FenceReason::Contradicted)
    };
    let wrong: Vec<_> = world.stops.iter().filter(is_wrong).collect();
    ensure(wrong.is_empty(), &format!("hosts were fenced unexpectedly: {wrong:?}"))?;
    assert_one_history(world)
}
