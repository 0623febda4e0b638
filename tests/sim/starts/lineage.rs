//! Tests that a member has its cluster's lineage on disk from the moment at which it has data.

use libtest_mimic::Failed;
use raft_node::start::cause::Cause;
use raft_node::storage;

use super::machine::process::{LATEST, TICK_MS};
use super::random::with_seeds;
use super::scenarios::{SEEDS, ensure};
use super::store::SOUND;
use super::world::World;

const TIMEOUT_MS: u64 = 30_000;
/// How long all surveys are delayed. Raft needs far less time to send a member its first data.
const SURVEY_DELAY_MS: u64 = 3000;

/// Delays all surveys, and runs until the first tick in which the log of host `at` has data.
fn run_until_first_data(world: &mut World, at: usize) -> Result<(), Failed> {
    // No process began before tick 0, so no survey begins before the delay has passed.
    world.first_survey_ticks = world.now + SURVEY_DELAY_MS / TICK_MS;
    for _ in 0..TIMEOUT_MS / TICK_MS {
        world.run_ms(TICK_MS);
        let process = world.hosts[at].process.as_ref();
        if process.is_some_and(|process| process.engine.view(LATEST).has_history()) {
            world.first_survey_ticks = 0;
            return Ok(());
        }
    }
    Err(format!("host {at} received no data").into())
}

fn stored_origin(world: &World, at: usize) -> u64 {
    storage::FOUNDED.read(&world.hosts[at].volume.disk()).expect(SOUND)
}

/// Checks that host `at` has stored the founding time of host 0 by the time that it has data.
fn assert_lineage_precedes_data(world: &mut World, at: usize) -> Result<(), Failed> {
    run_until_first_data(world, at)?;
    let [stored, expected] = [at, 0].map(|host| stored_origin(world, host));
    ensure(stored == expected, &format!("host {at} has the founding time {stored}, not {expected}"))
}

pub fn joining_member_stores_the_lineage_before_it_has_data() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let new = world.join(&[0], None);
        assert_lineage_precedes_data(&mut world, new)
    })
}

pub fn rebuilt_member_stores_the_lineage_before_it_has_data() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        world.wipe(2);
        world.until("a fence", |world| !world.stops.is_empty())?;
        assert_lineage_precedes_data(&mut world, 2)
    })
}

/// The late member first reaches nobody, so it is ready to form a cluster when the network heals.
pub fn late_initial_member_stores_the_lineage_before_it_has_data() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::new(seed, 3);
        world.kill(2);
        world.settle(&[0, 1])?;
        world.cut(&[0, 1], &[2]);
        world.start(2);
        world.run_ms(2000);
        world.heal();
        assert_lineage_precedes_data(&mut world, 2)
    })
}

pub fn initial_members_agree_on_the_lineage_before_they_have_data() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::new(seed, 2);
        world.kill(1);
        world.cut(&[0], &[1]);
        world.run_ms(1000);
        world.start(1);
        world.run_ms(2000);
        world.heal();
        assert_lineage_precedes_data(&mut world, 1)
    })
}

/// Only the new member can tell an old copy of host 0's volume that its cluster was already forced.
pub fn second_force_is_refused_after_a_new_member_crashed_while_joining() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        (0..3).for_each(|at| world.kill(at));
        let old_volume = world.copy(0);
        world.force(0);
        world.settle(&[0])?;
        let new = world.join(&[0], None);
        run_until_first_data(&mut world, new)?;
        world.kill(0);
        world.kill(new);
        world.start(new);
        world.run_ms(1000);
        world.put_back(0, old_volume);
        world.force(0);
        let notice = &world.hosts[0].notice;
        let is_refused = matches!(notice, Some(Cause::AlreadyForced(_)));
        ensure(is_refused, &format!("expected the second force to be refused: {notice:?}"))
    })
}
