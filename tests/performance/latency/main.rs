//! Checks that ordinary clients are served during floods and heavy loads.
//!
//! The tests assert that the ordinary clients see no error, that there is no election, and that
//! memory and descriptors are bounded. They run one at a time, since each takes the whole machine.
//! Latency depends on the machine, so no test asserts it: `just latency` measures it ([`table`]).

#![allow(clippy::print_stdout, reason = "a test prints what it measured")]

mod attacks;
mod floods;
mod frames;
mod full_store;
mod loads;
mod small_requests;
mod table;

use std::process::ExitCode;

use clap::Parser;
use full_store::{LARGE_VALUES, LONG_KEYS, TINY_KEYS, stays_within_limit};
use harness::trials::{block_on, serial_arguments};
use libtest_mimic::Trial;

const TESTS: [(&str, fn()); 8] = [
    ("full_store_of_large_values_fits_the_memory_limit", || {
        block_on(stays_within_limit(LARGE_VALUES));
    }),
    ("full_store_of_tiny_keys_fits_the_memory_limit", || block_on(stays_within_limit(TINY_KEYS))),
    ("full_store_of_long_keys_fits_the_memory_limit", || block_on(stays_within_limit(LONG_KEYS))),
    ("full_store_of_leases_fits_the_memory_limit", || block_on(small_requests::leases_only())),
    ("ignore_value_puts_and_tombstones_fit_the_memory_limit", || {
        block_on(small_requests::kept_values_and_tombstones());
    }),
    ("large_values_are_accepted_without_election", || block_on(loads::large_values())),
    ("small_reads_are_served_beside_large_responses", || block_on(loads::large_responses())),
    ("writes_are_served_beside_silent_connections", || block_on(loads::silent_connections())),
];

fn main() -> ExitCode {
    harness::silent::take_descriptors();
    if std::env::args().nth(1).as_deref() == Some("table") {
        block_on(table::print(&table::Arguments::parse_from(std::env::args().skip(1))));
        return ExitCode::SUCCESS;
    }
    let trials = TESTS.map(|(name, test)| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    });
    let trials = trials.into_iter().chain(floods::trials()).collect();
    libtest_mimic::run(&serial_arguments(), trials).exit_code()
}
