//! The cluster of `docker-compose.yml`, for the suites `image` and `compose`.
//!
//! The container names, the networks and the ports are those of `docker-compose.yml`, so there can
//! be only one such cluster on a machine. The tests run one after the other on one cluster, in a
//! project of their own, with volumes of their own, and never touch a cluster that they did not
//! start.
//!
//! Without a docker engine, Compose v2 or the base images, the tests are ignored with the
//! reason; with `--include-ignored` they then fail. `NODE_IMAGE=name` tests an existing image.

pub mod containers;
pub mod docker;
pub mod health;
pub mod traffic;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

use containers::Containers;
use libtest_mimic::Failed;

use crate::trials;

/// A test function. It receives the cluster that all tests share, and must first undo the faults of
/// earlier tests (see `Containers::settled`).
pub type Test = for<'a> fn(&'a mut Containers) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

/// The cluster that all tests share. The first test creates it, and it lives until the suite ends.
static CONTAINERS: Mutex<Option<Containers>> = Mutex::new(None);

/// Locks the shared cluster. A lock that a failed test poisoned is harmless, because each test
/// first heals the cluster.
fn containers() -> MutexGuard<'static, Option<Containers>> {
    CONTAINERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The `main` of a suite with these tests.
pub fn run_suite(tests: &[(&str, Test)]) -> ! {
    let arguments = trials::serial_arguments();
    let obstacle = if arguments.list { None } else { docker::obstacle() };
    let trial = |&(name, test)| trials::unless(obstacle.clone(), name, move || run(test));
    let conclusion = libtest_mimic::run(&arguments, tests.iter().map(trial).collect());
    tear_down();
    conclusion.exit()
}

fn run(test: Test) -> Result<(), Failed> {
    let mut containers = containers();
    if containers.is_none() {
        *containers = Some(Containers::up()?);
    }
    let containers = containers.as_mut().expect("just started");
    // Print the logs as soon as a test fails, because a later test may replace the containers.
    let outcome = catch_unwind(AssertUnwindSafe(|| trials::block_on(test(containers))));
    outcome.inspect_err(|_| containers.print_logs()).unwrap_or_else(|panic| resume_unwind(panic));
    Ok(())
}

fn tear_down() {
    if let Some(containers) = containers().take() {
        containers.down();
    }
}
