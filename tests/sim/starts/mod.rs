//! Starts on empty, rolled-back and cloned data directories.
//!
//! The main simulator checks the invariants of one history after every step, so it cannot let two
//! of them arise. This smaller one runs the production replica, log, directory ids and start-up
//! decision, lets histories split, and checks what remains when they meet. It has no snapshots.
//!
//! [`world`] is the simulation, [`scenarios`] has one story for each rule, and [`random`] combines
//! the faults.

mod network;
mod process;
mod random;
pub mod scenarios;
mod world;

use libtest_mimic::{Failed, Trial};

macro_rules! trials {
    ($($module:ident::$name:ident,)*) => {
        [$((stringify!($name), $module::$name as fn() -> Result<(), Failed>),)*]
    };
}

/// The tests of this module.
pub fn trials() -> impl Iterator<Item = Trial> {
    let all = trials![
        scenarios::an_emptied_founder_is_rebuilt,
        scenarios::a_removed_founder_forms_no_second_cluster,
        scenarios::an_emptied_member_is_rebuilt_by_peers_that_never_met_it,
        scenarios::a_late_initial_member_follows,
        scenarios::bootstrap_policy_decides_when_a_cluster_forms,
        scenarios::emptied_majority_yields_permanently,
        scenarios::emptied_cluster_yields_when_one_volume_returns,
        scenarios::members_that_joined_the_newer_history_yield_too,
        scenarios::a_rolled_back_follower_is_reported_and_rebuilt,
        scenarios::a_contradicted_member_stops_with_its_data,
        scenarios::two_histories_of_one_term_are_distinguished,
        scenarios::a_clone_that_reaches_the_original_stops,
        scenarios::a_clone_that_reaches_only_a_peer_stops,
        scenarios::an_outdated_clone_does_not_replace_the_original,
        scenarios::slow_disks_elect_a_stable_leader,
        random::a_minority_of_bad_directories_loses_nothing,
        random::diverged_histories_never_both_serve_after_contact,
    ];
    all.into_iter().map(|(name, test)| Trial::test(format!("starts::{name}"), test))
}
