//! Tests the image and the compose file with the commands that users type: `docker stop`,
//! `docker pause`, `docker network disconnect`, and their opposites. Crashes and changes of the
//! membership are steps of the game day; `tests/cluster` has their variants.
//!
//! The container names, the networks and the ports are those of `docker-compose.yml`, so there can
//! be only one such cluster on a machine. The tests run one after the other on one cluster, in a
//! project of their own, with volumes of their own, and never touch a cluster that they did not
//! start.
//!
//! Without a docker engine, a compose tool or the base images, the tests are ignored with the
//! reason; with `--include-ignored` they then fail. `NODE_IMAGE=name` tests an existing image.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a test tells what it found")]

#[path = "../common/mod.rs"]
mod common;

mod address;
mod build;
mod cluster;
mod docker;
mod exits;
mod faults;
mod game_day;
mod health;
mod lab;
mod manual;
mod procedures;
mod start;
mod tls;
mod traffic;
mod walk;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

use libtest_mimic::Failed;

use cluster::Containers;
use common::trials;

/// A test: gets the one cluster, which it settles before it does anything to it.
type Test = for<'a> fn(&'a mut Containers) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

const TESTS: [(&str, Test); 19] = [
    ("all_are_healthy_and_node1_leads_within_8_s", |c| Box::pin(start::in_time(c))),
    ("containers_have_minimal_privileges", |c| Box::pin(start::confined(c))),
    ("image_contains_raft_drill", |c| Box::pin(start::tool_of_the_image(c))),
    ("every_member_serves_node_registration", |c| Box::pin(start::node_registration(c))),
    ("every_probe_agrees_about_every_member", |c| Box::pin(health::all_probes_agree(c))),
    ("stop_of_the_leader", |c| Box::pin(faults::STOP.of_the_leader(c))),
    ("pause_of_the_leader", |c| Box::pin(faults::PAUSE.of_the_leader(c))),
    ("pause_of_a_follower", |c| Box::pin(faults::PAUSE.of_a_follower(c))),
    ("cut_of_the_leader_from_its_peers", |c| Box::pin(faults::CUT.of_the_leader(c))),
    ("cut_of_a_follower_from_its_peers", |c| Box::pin(faults::CUT.of_a_follower(c))),
    // Each of these starts a new cluster. They run last, because they use up member ids.
    ("the_readme_walk_forces_an_election_twice", |c| Box::pin(walk::twice(c))),
    ("docker_stops_restarting_a_member_that_cannot_start", |c| Box::pin(exits::docker_gives_up(c))),
    ("a_game_day_loses_no_write_and_health_is_right", |c| Box::pin(game_day::every_step(c))),
    ("a_member_moves_to_another_address", |c| Box::pin(address::changed(c))),
    ("the_readme_grows_shrinks_and_replaces", |c| Box::pin(manual::grow_shrink_replace(c))),
    ("runbooks_backup_and_recovery_work_as_written", |c| Box::pin(procedures::as_written(c))),
    ("the_manual_starts_a_cluster_with_tls", |c| Box::pin(tls::started_by_the_manual(c))),
    ("the_lab_runs_as_one_container", |c| Box::pin(lab::in_one_container(c))),
    ("image_is_built_once_and_never_pulled", |c| {
        Box::pin(async { build::once_and_without_registry(c) })
    }),
];

/// The cluster, from the first test that runs until the end.
static CONTAINERS: Mutex<Option<Containers>> = Mutex::new(None);

/// A test that failed has poisoned the lock. That does no harm: the next one settles the cluster.
fn containers() -> MutexGuard<'static, Option<Containers>> {
    CONTAINERS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn main() {
    let arguments = trials::serial_arguments();
    let obstacle = if arguments.list { None } else { docker::obstacle() };
    let trials =
        TESTS.map(|(name, test)| trials::unless(obstacle.clone(), name, move || run(test)));
    let conclusion = libtest_mimic::run(&arguments, trials.into());
    tear_down();
    conclusion.exit();
}

fn run(test: Test) -> Result<(), Failed> {
    let mut containers = containers();
    if containers.is_none() {
        *containers = Some(Containers::up()?);
    }
    let containers = containers.as_mut().expect("just started");
    // A later test may begin with new containers, whose logs tell nothing of this one.
    let told = catch_unwind(AssertUnwindSafe(|| trials::block_on(test(containers))));
    told.inspect_err(|_| containers.print_logs()).unwrap_or_else(|panic| resume_unwind(panic));
    Ok(())
}

fn tear_down() {
    if let Some(containers) = containers().take() {
        containers.down();
    }
}
