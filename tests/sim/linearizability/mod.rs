//! Tests of the checkers: histories that are linearizable and histories that are not, written by
//! hand and generated, and the bugs of the production store that the checkers must find.

use libtest_mimic::Trial;

#[allow(dead_code, unused_imports, reason = "only its checks are compared")]
#[path = "../../../src/bin/raft-drill/drills/probe/ledger.rs"]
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
