//! Simulation of whole members: the production code from the decoder of the transport to the disk,
//! on one thread, in simulated time, from a seed.
//!
//! Reading order: [`plan`] and [`faults`] derive a run from a seed; [`simulator`] executes it;
//! [`checks`] has the invariants; [`run`] is the course of a run, from the faults to the checks at
//! its end. [`sweep`] runs many seeds, [`shrink`] shortens a failing one, and [`cli`] has the
//! commands. [`starts`] is a simulation of its own, in which histories may split.
//!
//! Without arguments it is a test binary like any other; `cargo test --test sim -- sweep --help`
//! shows the long forms.

use std::process::ExitCode;

use libtest_mimic::Arguments;

mod changes;
mod checks;
mod cli;
mod clients;
mod configurations;
mod faults;
mod hostile;
mod hosts;
mod leases;
mod locks;
mod log;
mod nemesis;
mod network;
mod own_trials;
mod plan;
mod process;
mod processes;
mod queue;
mod rejoining;
mod rng;
mod run;
mod service;
mod shrink;
mod simulator;
mod starts;
mod stats;
mod sweep;
mod transfers;
mod trials;
mod users;
mod versions;
mod watches;
mod workers;

#[path = "../checkers/mod.rs"]
mod checkers;

/// Faster than the system's allocator, in which a search would spend much of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    run::silence_panics();
    let first = std::env::args().nth(1).unwrap_or_default();
    if cli::COMMANDS.contains(&first.as_str()) {
        return cli::run();
    }
    libtest_mimic::run(&Arguments::from_args(), trials::all()).exit_code()
}
