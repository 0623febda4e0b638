//! Model checking of the production `RaftNode`, in all states of small clusters.
//!
//! A plain `cargo test` runs each search with a limit, and each mutant of the core until it is
//! found. `cargo test --test model -- check|mutants|list` are the long forms.

mod bounds;
mod command;
mod counterexample;
mod fingerprint;
mod ghost;
mod intern;
mod lost_disks;
mod mutants;
mod reachability;
mod search;
mod server;
mod setup;
mod specs;
mod steps;
#[allow(dead_code, reason = "the search uses only mutexes")]
#[path = "../../src/sync.rs"]
mod sync;
mod system_state;
mod trials;

use std::process::ExitCode;

/// Faster than the system's allocator, in which a search would spend much of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match command::from_arguments() {
        Some(command) => command.run(),
        None => trials::run(),
    }
}
