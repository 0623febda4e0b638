//! Model checking of the production `RaftNode`, in all states of small clusters.
//!
//! The tests run each search up to a state limit, and check that a search detects each mutant of
//! the Raft core. `just model check|mutants|list` runs longer searches from the command line.

mod bounds;
pub mod command;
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
#[path = "../../../src/os/sync.rs"]
mod sync;
mod system_state;
pub mod trials;
