//! Floods and heavy loads beside ordinary clients.
//!
//! The tests assert that the ordinary clients see no error, that there is no election, and that
//! memory and descriptors are bounded. They run one at a time, since each takes the whole machine.
//! Latency depends on the machine, so no test asserts it: `just latency` measures it ([`table`]).

#![allow(clippy::print_stdout, reason = "a test prints what it measured")]

#[path = "../common/mod.rs"]
mod common;

mod attacks;
mod floods;
mod frames;
mod loads;
mod table;

use std::process::ExitCode;

use clap::Parser;
use libtest_mimic::Trial;

use common::trials::{block_on, serial_arguments};

const TESTS: [(&str, fn()); 3] = [
    ("large_values_are_accepted_without_election", || block_on(loads::large_values())),
    ("small_reads_are_served_beside_large_responses", || block_on(loads::large_responses())),
    ("writes_are_served_beside_silent_connections", || block_on(loads::silent_connections())),
];

fn main() -> ExitCode {
    common::silent::take_descriptors();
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
