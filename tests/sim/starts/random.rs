//! Tests clusters of random sizes, in which random data directories are emptied, rolled back and
//! cloned.

use harness::sweep;
use libtest_mimic::Failed;

use super::machine::process::{LATEST, Process};
use super::world::{Color, World};

/// The number of seeds per test in a full run. `START_SEEDS` overrides it.
pub(super) fn seeds() -> u64 {
    std::env::var("START_SEEDS").map_or(40, |seeds| seeds.parse().expect("a number of seeds"))
}

/// Runs `scenario` once per seed, and names the seed in a failure.
pub(super) fn with_seeds(
    seeds: u64,
    scenario: fn(u64) -> Result<(), Failed>,
) -> Result<(), Failed> {
    sweep::seeds(seeds).try_for_each(|seed| {
        let named =
            |failed: Failed| format!("seed {seed}: {}", failed.message().unwrap_or_default());
        Ok(scenario(seed).map_err(named)?)
    })
}

/// Forms a cluster, and grows and shrinks it at random. Returns the world and the member hosts.
pub(super) fn shaped(seed: u64) -> Result<(World, Vec<usize>), Failed> {
    let initial = [1, 1, 2, 3, 3][seed as usize % 5];
    let mut world = World::formed(seed, initial)?;
    let mut members: Vec<_> = (0..initial).collect();
    world.first_survey_ticks = world.rng.below(30);
    let size = world.rng.between(3, 5) as usize;
    let removals = world.rng.below(2) as usize;
    while members.len() < size + removals {
        world.grow(&mut members)?;
    }
    for _ in 0..removals {
        let gone = world.rng.pick(&members);
        world.shrink(&mut members, gone)?;
    }
    // In half of the runs, every host lists all hosts in `RAFT_JOIN`. In the other half, the
    // initial members list only each other.
    let knows_all = world.rng.one_in(2);
    let all: Vec<String> = world.hosts.iter().map(|host| host.listens.clone()).collect();
    for (at, host) in world.hosts.iter_mut().enumerate() {
        if knows_all || at >= initial {
            host.env.join.clone_from(&all);
        }
    }
    Ok((world, members))
}

/// Checks that every ready member of the main cluster (`Color::Blue`) has the first `count`
/// acknowledged writes.
pub(super) fn assert_nothing_lost(world: &World, count: usize) -> Result<(), Failed> {
    for at in world.ready().into_iter().filter(|at| world.hosts[*at].color == Color::Blue) {
        let lost = world.writes(0)[..count].iter().filter(|write| !world.process(at).has(**write));
        if let lost @ 1.. = lost.count() {
            return Err(format!("host {at} is ready without {lost} acknowledged writes").into());
        }
    }
    Ok(())
}

/// Checks that no ready member has applied entries that conflict with those of a ready peer that it
/// is in contact with.
pub(super) fn assert_one_history(world: &World) -> Result<(), Failed> {
    for at in world.ready() {
        let process = world.process(at);
        let addresses = process.survey.addresses(&process.engine.view(LATEST));
        let others = addresses.iter().filter_map(|address| world.reach(at, address));
        for other in others.filter(|other| {
            world.is_ready(*other) && world.hosts[*other].color == world.hosts[at].color
        }) {
            let other_history = &world.process(other).history;
            if process.history.iter().any(|(index, entry)| {
                other_history.get(index).is_some_and(|other_entry| other_entry != entry)
            }) {
                return Err(format!("hosts {at} and {other} are ready with two histories").into());
            }
        }
    }
    Ok(())
}

/// Checks that all `members` become ready, with every write that was ever acknowledged.
pub(super) fn assert_recovers(world: &mut World, members: &[usize]) -> Result<(), Failed> {
    world.settle(members)?;
    world.run_ms(3000);
    world.settle(members)?;
    let count = world.writes(0).len();
    world.run_ms(500);
    assert_nothing_lost(world, count)?;
    assert_one_history(world)
}

/// The cluster recovers by itself as long as the members with intact disks form a connected
/// majority.
pub fn damage_to_a_minority_of_data_directories_loses_no_write() -> Result<(), Failed> {
    with_seeds(seeds(), |seed| {
        let (mut world, members) = shaped(seed)?;
        for _ in 0..2 {
            let copies: Vec<_> = members.iter().map(|at| (*at, world.copy(*at))).collect();
            world.run_ms(500);
            let skipped = world.rng.below(members.len() as u64) as usize;
            for (at, copy) in copies.into_iter().cycle().skip(skipped).take((members.len() - 1) / 2)
            {
                match world.rng.below(3) {
                    0 => world.wipe(at),
                    1 => world.put_back(at, copy),
                    _ => drop(world.clone_host(at)),
                }
            }
            assert_recovers(&mut world, &members)?;
            if world.ready() != members {
                return Err(format!("{:?} are ready, not {members:?}", world.ready()).into());
            }
        }
        Ok(())
    })
}

/// Random directories are damaged while members are down or partitioned, so writes may be lost.
/// When all members meet again, at most one history may continue. If directories were only emptied,
/// it must be the original history. A member without an address of the other history only reports
/// that history.
pub fn diverged_histories_never_both_serve_after_contact() -> Result<(), Failed> {
    with_seeds(2 * seeds(), |seed| {
        let (mut world, members) = shaped(seed)?;
        let copies: Vec<_> = members.iter().map(|at| (*at, world.copy(*at))).collect();
        if world.rng.one_in(2) {
            let down = world.rng.pick(&members);
            world.kill(down);
        }
        world.run_ms(1000);
        let only_empties = world.rng.one_in(2);
        let (before, survivor) = (world.writes(0).len(), world.rng.pick(&members));
        let (mut bad, mut good) = (Vec::new(), Vec::new());
        for (at, copy) in copies {
            match world.rng.below(if only_empties { 2 } else { 4 }) {
                _ if only_empties && at == survivor => good.push(at),
                0 => good.push(at),
                1 => world.wipe(at),
                2 => world.put_back(at, copy),
                _ => {
                    bad.push(world.clone_host(at));
                    good.push(at);
                }
            }
            if !good.contains(&at) {
                bad.push(at);
            }
        }
        if !only_empties && !good.is_empty() {
            bad.extend(good.pop());
        }
        world.cut(&bad, &good);
        world.run_ms(4000);
        world.heal();
        for at in members {
            world.start(at);
        }
        world.run_ms(8000);
        let lacks_address = |at: usize| {
            let Process { survey, engine, .. } = world.process(at);
            let known = survey.addresses(&engine.view(LATEST));
            survey.claimants().iter().any(|claimant| !known.contains(claimant))
        };
        if world.ready().into_iter().any(lacks_address) {
            return Ok(());
        }
        assert_one_history(&world)?;
        if only_empties { assert_nothing_lost(&world, before) } else { Ok(()) }
    })
}
