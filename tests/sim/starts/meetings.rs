//! Holds the table "Who stops" of docs/recovery.md against the code. Each row has scenarios that
//! bring two sides into contact. The members that then stop must be those that the row names.

use std::collections::BTreeSet;

use libtest_mimic::Failed;
use raft_node::raft::NodeId;

use super::machine::env::{Addresses, Bump, Env};
use super::outsiders::{forced_copy, restore, two_clusters};
use super::scenarios::{ensure, roles, split_by_rollback};
use super::world::{Color, TOKEN, World};

/// The hosts of the two sides that have just come into contact.
struct Sides {
    first: Vec<usize>,
    second: Vec<usize>,
}

/// Begins with a formed cluster of three.
type Scenario = fn(&mut World) -> Result<Sides, Failed>;

const ALL: [usize; 3] = [0, 1, 2];

/// The beginning of each row, who stops there, and the scenarios. Their first side is who stops.
const ROWS: &[(&str, &str, &[Scenario])] = &[
    ("A member starts with an empty directory", "that member", &[emptied]),
    ("A member starts from an old snapshot", "that member", &[rolled_back]),
    ("A rollback has led to a leader", "a member that has those writes", &[contradicted]),
    ("A copy of a member's directory", "the copy", &[cloned, cloned_and_forced]),
    ("Emptied members have formed", "the new cluster", &[two_histories]),
    ("A restore was repeated", "the second restore", &[restored_twice]),
    ("A survivor was forced, and", "the members that return", &[forced]),
    ("Two survivors were forced, one", "the earlier cluster", &[forced_twice]),
    ("Two survivors were forced, and", "the later cluster", &[forced_beside_grown_force]),
    ("Most machines were restored", "the old machine", &[restored_in_place]),
    ("A restore has moved the cluster", "the old machines", &[booted_beside_restore]),
    (
        "A restored cluster runs beside",
        "nobody",
        &[serving_beside_restore, booted_beside_other_ids, restored_minority],
    ),
    ("A survivor was forced on a machine", "nobody", &[forced_elsewhere]),
    ("A machine of an earlier installation", "nobody", &[old_machine]),
    ("A mistyped or reused address", "nobody", &[unrelated]),
];

pub fn members_stop_as_the_table_in_the_manual_says() -> Result<(), Failed> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/recovery.md"))?;
    let (_, section) = page.split_once("# Who stops\n").ok_or("the page lacks the table")?;
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    let rows: Vec<Vec<&str>> = lines
        .filter(|line| line.starts_with("| ") && !line.starts_with("| what has happened"))
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
        .collect();
    ensure(rows.len() == ROWS.len(), "the table and the test differ in their rows")?;
    for (cells, (beginning, who, scenarios)) in rows.iter().zip(ROWS) {
        let is_known = cells[0].starts_with(beginning) && cells[1] == *who;
        ensure(is_known, &format!("no scenario for {cells:?}"))?;
        for (seed, scenario) in (0..).zip(*scenarios) {
            let mut world = World::formed(seed, 3)?;
            let sides = scenario(&mut world)?;
            world.run_ms(8000);
            let found = who_stopped(&world, &sides);
            ensure(found == cells[2], &format!("{cells:?}, scenario {seed}: {found}"))?;
        }
    }
    Ok(())
}

/// The cell with the reason, from the fences of the whole scenario.
fn who_stopped(world: &World, Sides { first, second }: &Sides) -> String {
    let stops = || world.stops.iter().filter(|(at, _)| first.contains(at) || second.contains(at));
    let hosts: BTreeSet<usize> = stops().map(|(at, _)| *at).collect();
    let reasons: BTreeSet<&str> = stops().map(|(_, reason)| reason.as_str()).collect();
    match Vec::from_iter(reasons)[..] {
        [] => "none".to_owned(),
        [reason] if hosts == first.iter().copied().collect() => format!("`{reason}`"),
        _ => format!("{:?}", world.stops),
    }
}

#[allow(clippy::unnecessary_wraps, reason = "ends a scenario")]
fn sides(first: &[usize], second: &[usize]) -> Result<Sides, Failed> {
    Ok(Sides { first: first.to_vec(), second: second.to_vec() })
}

fn kill_all(world: &mut World) {
    for at in ALL {
        world.kill(at);
    }
}

fn emptied(world: &mut World) -> Result<Sides, Failed> {
    world.wipe(0);
    sides(&[0], &[1, 2])
}

fn rolled_back(world: &mut World) -> Result<Sides, Failed> {
    let [leader, follower, other] = roles(world)?;
    let volume = world.copy(follower);
    world.run_ms(1000);
    world.put_back(follower, volume);
    sides(&[follower], &[leader, other])
}

fn contradicted(world: &mut World) -> Result<Sides, Failed> {
    let keeper = split_by_rollback(world, false)?;
    world.start(keeper);
    sides(&[keeper], &ALL)
}

fn cloned(world: &mut World) -> Result<Sides, Failed> {
    sides(&[world.clone_host(0)], &ALL)
}

fn cloned_and_forced(world: &mut World) -> Result<Sides, Failed> {
    let copy = forced_copy(world, 0);
    world.heal();
    sides(&[copy], &ALL)
}

fn two_histories(world: &mut World) -> Result<Sides, Failed> {
    world.kill(2);
    world.wipe(0);
    world.wipe(1);
    world.settle(&[0, 1])?;
    world.start(2);
    sides(&[0, 1], &[2])
}

fn restored_twice(world: &mut World) -> Result<Sides, Failed> {
    kill_all(world);
    for at in ALL {
        world.hosts[at].env.bump = Bump::Auto;
    }
    restore(world, &ALL, 1)?;
    kill_all(world);
    world.is_writing = false;
    world.wipe(0);
    world.wipe(1);
    world.until("the second restore", |world| world.ready() == [0, 1])?;
    world.start(2);
    sides(&[0, 1], &[2])
}

fn forced(world: &mut World) -> Result<Sides, Failed> {
    kill_all(world);
    world.force(0);
    world.start(1);
    world.start(2);
    sides(&[1, 2], &[0])
}

fn forced_elsewhere(world: &mut World) -> Result<Sides, Failed> {
    kill_all(world);
    let moved = world.clone_host(0);
    world.force(moved);
    world.start(1);
    world.start(2);
    sides(&[1, 2], &[moved])
}

fn old_machine(world: &mut World) -> Result<Sides, Failed> {
    let trial = world.earlier_trial(&ALL).ok_or("the trial has formed no cluster")?;
    sides(&ALL, &[world.boot_old_machine(&trial, 0)])
}

/// Forces host 0, and later host 1 while it is cut off. Returns the hosts of the earlier cluster.
fn force_two(world: &mut World, grows: bool) -> Result<Vec<usize>, Failed> {
    kill_all(world);
    world.force(0);
    let mut earlier = vec![0];
    world.settle(&earlier)?;
    if grows {
        world.grow(&mut earlier)?;
    }
    world.cut(&earlier, &[1]);
    world.force(1);
    world.settle(&[1])?;
    world.heal();
    Ok(earlier)
}

fn forced_twice(world: &mut World) -> Result<Sides, Failed> {
    sides(&force_two(world, false)?, &[1])
}

fn forced_beside_grown_force(world: &mut World) -> Result<Sides, Failed> {
    sides(&[1], &force_two(world, true)?)
}

fn restored_in_place(world: &mut World) -> Result<Sides, Failed> {
    world.kill(2);
    restore(world, &[0, 1], 1)?;
    world.start(2);
    sides(&[2], &[0, 1])
}

/// Restores a backup on host 2 and on new machines with the `ids`, while hosts 0 and 1 are cut off.
fn restore_elsewhere(world: &mut World, ids: &[u64]) -> Result<Sides, Failed> {
    let member = |raw: &u64| (NodeId::new(*raw).expect("positive"), format!("new{raw}:5001"));
    let new: Addresses = ids.iter().map(member).collect();
    let mut peers = new.clone();
    peers.insert(world.hosts[2].id, world.hosts[2].listens.clone());
    let mut restored = vec![2];
    for (id, address) in new {
        let env = Env::new(TOKEN, &address, peers.clone(), Vec::new());
        restored.push(world.add_host(Color::Blue, id, env));
    }
    world.hosts[2].env.peers = peers;
    world.cut(&[0, 1], &restored);
    restore(world, &restored, 1)?;
    world.heal();
    sides(&[0, 1], &restored)
}

fn boot_old_machines(world: &mut World, sides: Sides) -> Sides {
    for &at in &sides.first {
        world.kill(at);
        world.start(at);
    }
    sides
}

fn booted_beside_restore(world: &mut World) -> Result<Sides, Failed> {
    let sides = restore_elsewhere(world, &[1, 2])?;
    Ok(boot_old_machines(world, sides))
}

/// The old quorum also survives a rolling restart.
fn serving_beside_restore(world: &mut World) -> Result<Sides, Failed> {
    let sides = restore_elsewhere(world, &[1, 2])?;
    for &at in &sides.first {
        world.settle(&sides.first)?;
        world.kill(at);
        world.start(at);
    }
    Ok(sides)
}

fn booted_beside_other_ids(world: &mut World) -> Result<Sides, Failed> {
    let sides = restore_elsewhere(world, &[4, 5])?;
    Ok(boot_old_machines(world, sides))
}

fn restored_minority(world: &mut World) -> Result<Sides, Failed> {
    let sides = restore_elsewhere(world, &[])?;
    Ok(boot_old_machines(world, sides))
}

/// A member of a cluster with the same token and ids takes the address of the dead member 3.
fn unrelated(world: &mut World) -> Result<Sides, Failed> {
    let green;
    (*world, green) = two_clusters(0)?;
    world.kill(2);
    let freed = world.hosts[2].listens.clone();
    world.hosts[green[2]].listens = freed;
    Ok(boot_old_machines(world, Sides { first: vec![0, 1], second: green }))
}
