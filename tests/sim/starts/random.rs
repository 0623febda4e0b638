//! Clusters of random shapes, in which random sets of directories are emptied, rolled back and
//! cloned.

use harness::sweep;
use libtest_mimic::Failed;

use super::machine::process::LATEST;
use super::world::{Color, World};

/// Seeds of each test in a whole sweep. `START_SEEDS` sets another number.
pub(super) fn seeds() -> u64 {
    std::env::var("START_SEEDS").map_or(40, |seeds| seeds.parse().expect("a number of seeds"))
}

/// Runs `story` with many seeds.
pub(super) fn with_seeds(seeds: u64, story: fn(u64) -> Result<(), Failed>) -> Result<(), Failed> {
    sweep::seeds(seeds).try_for_each(|seed| {
        let named =
            |failed: Failed| format!("seed {seed}: {}", failed.message().unwrap_or_default());
        Ok(story(seed).map_err(named)?)
    })
}

/// A cluster that has grown and shrunk, and its members.
fn shaped(seed: u64) -> Result<(World, Vec<usize>), Failed> {
    let initial = [1, 1, 2, 3, 3][seed as usize % 5];
    let (mut world, mut members) =
        (World::formed(seed, initial)?, (0..initial).collect::<Vec<_>>());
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
    // Usually all hosts have the same variables. Else an initial member knows only the others.
    let knows_all = world.rng.one_in(2);
    let all: Vec<String> = world.hosts.iter().map(|host| host.listens.clone()).collect();
    for (at, host) in world.hosts.iter_mut().enumerate() {
        if knows_all || at >= initial {
            host.env.join.clone_from(&all);
        }
    }
    Ok((world, members))
}

/// Every member that is ready has the first `count` acknowledged writes.
pub(super) fn assert_nothing_lost(world: &World, count: usize) -> Result<(), Failed> {
    for at in world.ready().into_iter().filter(|at| world.hosts[*at].color == Color::Blue) {
        let lost = world.writes(0)[..count].iter().filter(|one| !world.process(at).has(**one));
        if let lost @ 1.. = lost.count() {
            return Err(format!("host {at} is ready without {lost} acknowledged writes").into());
        }
    }
    Ok(())
}

/// No member that is ready knows the address of one that is ready with another history.
pub(super) fn assert_one_history(world: &World) -> Result<(), Failed> {
    for at in world.ready() {
        let process = world.process(at);
        let addresses = process.survey.addresses(&process.engine.view(LATEST));
        let others = addresses.iter().filter_map(|address| world.reach(at, address));
        for other in others.filter(|other| {
            world.is_ready(*other) && world.hosts[*other].color == world.hosts[at].color
        }) {
            let theirs = &world.process(other).history;
            if process.history.iter().any(|(at, own)| theirs.get(at).is_some_and(|one| one != own))
            {
                return Err(format!("hosts {at} and {other} are ready with two histories").into());
            }
        }
    }
    Ok(())
}

/// All of `members` are ready, and have every write that was ever acknowledged.
pub(super) fn assert_recovers(world: &mut World, members: &[usize]) -> Result<(), Failed> {
    world.settle(members)?;
    world.run_ms(3000);
    world.settle(members)?;
    let count = world.writes(0).len();
    world.run_ms(500);
    assert_nothing_lost(world, count)?;
    assert_one_history(world)
}

/// While the good disks are a majority and in touch, the cluster heals by itself.
pub fn a_minority_of_bad_directories_loses_nothing() -> Result<(), Failed> {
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

/// Random directories are damaged while members are down or cut off. Writes may then be lost, but
/// when all members meet again, at most one history continues: the old one, if directories were
/// only emptied.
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
        assert_one_history(&world)?;
        if only_empties { assert_nothing_lost(&world, before) } else { Ok(()) }
    })
}
