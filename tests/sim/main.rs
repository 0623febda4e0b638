//! Simulation of whole members: the production code from the decoder of the transport to the disk,
//! on one thread, in simulated time, from a seed.
//!
//! Reading order: [`plan`] and [`faults`] derive a run from a seed; [`simulator`] executes it;
//! [`checks`] has the invariants; [`run`] is the course of a run, from the faults to the checks at
//! its end. [`workloads`] has the clients, and [`member`] connects the production code. [`runner`]
//! runs many seeds, and shortens a failing one. [`starts`] is a simulation of its own, in which
//! histories may split, and so are [`archive`] and [`space`].
//!
//! Three more suites that depend on no clock share this binary: [`model`], [`linearizability`] and
//! [`crashes`].
//!
//! Without arguments it is a test binary that runs a sample of each sweep, and with
//! `--include-ignored` the whole sweeps. `just sim sweep --help` shows the longer forms.

use std::process::ExitCode;

use libtest_mimic::Arguments;

use crate::runner::{cli, trials};

/// Defines `trials()` from the tests of a file. This binary has a harness of its own, which does
/// not see the attribute `test`. A test that the list lacks is dead code, and so a warning.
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

/// Faster than the system's allocator, in which a search would spend much of its time.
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
    all.extend(catch_up::trials());
    all.extend(crashes::trials());
    all.extend(space::trials());
    all.extend(model::trials::all());
    all.extend(linearizability::trials());
    libtest_mimic::run(&Arguments::from_args(), all).exit_code()
}
