//! Deterministic simulation of whole members. It runs the production code, from the transport's
//! decoder down to the disk, on one thread and in simulated time. A seed determines each run.
//!
//! Reading order: [`plan`] and [`faults`] derive a run from a seed; [`simulator`] executes it;
//! [`checks`] has the invariants; [`run`] has the phases of a run, from the faults to the final
//! checks. [`workloads`] has the clients, and [`member`] connects the production code. [`runner`]
//! runs many seeds, and shrinks a failing run. [`starts`] (in which histories may split),
//! [`archive`] and [`space`] are separate simulations.
//!
//! Three more suites that depend on no clock share this binary: [`model`], [`linearizability`] and
//! [`crashes`].
//!
//! A sweep runs many seeds. Without arguments this binary runs a sample of each sweep, and with
//! `--include-ignored` the whole sweeps. For longer runs, see `just sim sweep --help`.

use std::process::ExitCode;

use libtest_mimic::Arguments;

use crate::runner::{cli, trials};

/// Defines `trials()`, which lists the given tests. This binary uses a custom harness, which
/// ignores `#[test]`. A test that is missing from the list causes a dead code warning.
macro_rules! trials {
    ($($test:ident $(=> $tier:path)?),+ $(,)?) => {
        pub fn trials() -> Vec<libtest_mimic::Trial> {
            let module = module_path!().trim_start_matches("sim::");
            let name = |test| format!("{module}::{test}");
            vec![$({
                let trial = libtest_mimic::Trial::test(name(stringify!($test)), || {
                    $test();
                    Ok(())
                });
                $(let trial = $tier(trial);)?
                trial
            }),+]
        }
    };
}

mod archive;
mod busy;
mod catch_up;
mod checks;
mod configurations;
mod crashes;
mod faults;
mod hostile;
mod hosts;
mod linearizability;
mod log;
mod member;
mod model;
mod nemesis;
mod network;
mod plan;
mod queue;
mod rng;
mod run;
mod runner;
mod simulator;
mod sites;
mod space;
mod starts;
mod versions;
mod workloads;

#[allow(dead_code, reason = "shared with the suite `verification`")]
mod components;

/// Uses mimalloc, because the model checker would spend much of its time in the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    run::silence_panics();
    let first = std::env::args().nth(1).unwrap_or_default();
    if cli::COMMANDS.contains(&first.as_str()) {
        harness::sweep::make_whole();
        return cli::run();
    }
    if let Some(command) = model::command::from_arguments() {
        return command.run();
    }
    let mut all = trials::all();
    all.extend(archive::trials());
    all.extend(busy::trials());
    all.extend(catch_up::trials());
    all.extend(crashes::trials());
    all.extend(space::trials());
    all.extend(model::trials::all());
    all.extend(linearizability::trials());
    libtest_mimic::run(&Arguments::from_args(), all).exit_code()
}
