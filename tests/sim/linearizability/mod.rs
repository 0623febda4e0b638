//! Tests of the checkers: histories that are linearizable and histories that are not, written by
//! hand and generated, and the bugs of the production store that the checkers must find.

use libtest_mimic::Trial;

/// Defines `trials()` from the tests of a file. This binary has a harness of its own, which does
/// not see the attribute `test`. A test that the list lacks is dead code, and so a warning.
macro_rules! trials {
    ($($test:ident),+ $(,)?) => {
        pub fn trials() -> Vec<libtest_mimic::Trial> {
            let module = module_path!().trim_start_matches("sim::");
            let name = |test| format!("{module}::{test}");
            vec![$(libtest_mimic::Trial::test(name(stringify!($test)), || {
                $test();
                Ok(())
            })),+]
        }
    };
}

#[allow(dead_code, unused_imports, reason = "only its checks are compared")]
#[path = "../../../src/bin/raft-drill/probe/ledger.rs"]
mod ledger;

mod drill;
mod examples;
mod generated;
mod users;

pub fn trials() -> impl Iterator<Item = Trial> {
    [drill::trials(), examples::trials(), generated::trials(), users::trials()]
        .into_iter()
        .flatten()
}
