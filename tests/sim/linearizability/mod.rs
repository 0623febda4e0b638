//! Tests of the linearizability checkers. They must classify hand-written and generated histories
//! correctly, and detect the mutants of the production store.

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
