//! Tests both checkers with random histories of the production store. They must accept each
//! history, and reject it once one response is altered.

use harness::checkers::{Verdict, register, revisions};
use harness::sweep;
use raft_node::testpoints;

use crate::components::{self, store};

const SEEDS: u64 = 120;

fn store_histories_are_accepted_by_both_checkers() {
    for seed in sweep::seeds(SEEDS) {
        store::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

/// At least 90 % of the histories must get a verdict. With too many unanswered writes the checker
/// may give up, but it must never report a violation.
fn unanswered_writes_are_inferred_from_effects_without_log() {
    let mut decided = 0;
    for seed in sweep::seeds(SEEDS) {
        let told = store::tell(seed).expect("the copies agree");
        match revisions::check(&told.history, None) {
            Verdict::Linearizable => decided += 1,
            Verdict::Undecided(_) => {}
            Verdict::Violation(what) => panic!("seed {seed}: {what}"),
        }
    }
    let seeds = sweep::size(SEEDS);
    assert!(decided >= seeds * 9 / 10, "only {decided} of {seeds} were decided");
}

fn history_with_one_altered_response_is_rejected() {
    let mut registers = 0;
    for seed in sweep::seeds(SEEDS) {
        let mut told = store::tell(seed).expect("the copies agree");
        assert!(store::spoil(&mut told, seed), "there is always something to alter");
        let verdict = revisions::check(&told.history, Some(&told.log));
        assert!(matches!(verdict, Verdict::Violation(_)), "seed {seed}: {verdict:?}");
        registers += u64::from(register::check(&told.history) != Verdict::Linearizable);
    }
    let is_seen = registers > 0 || !sweep::is_whole();
    assert!(is_seen, "the register checker detected none of the altered responses");
}

fn every_store_mutant_is_killed() {
    for mutant in components::STORE {
        assert!(components::killed(*mutant, 300).is_some(), "{mutant:?} survived");
    }
}

fn only_changes_that_lose_quorum_are_refused() {
    for seed in sweep::seeds(300) {
        components::quorum::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    for mutant in components::QUORUM {
        assert!(components::killed(*mutant, 300).is_some(), "{mutant:?} survived");
    }
}

fn undecodable_data_is_neither_proposed_nor_adopted() {
    for seed in sweep::seeds(200) {
        components::poison::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    for mutant in components::POISON {
        assert!(components::killed(*mutant, 100).is_some(), "{mutant:?} survived");
    }
}

fn peer_is_identified_by_its_first_directory_id() {
    for seed in sweep::seeds(100) {
        components::callers::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    for mutant in components::CALLERS {
        assert!(components::killed(*mutant, 100).is_some(), "{mutant:?} survived");
    }
}

fn rebuilt_member_does_not_confuse_old_proposals_with_new() {
    for seed in sweep::seeds(100) {
        components::rebuild::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    for mutant in components::REBUILD {
        assert!(components::killed(*mutant, 100).is_some(), "{mutant:?} survived");
    }
}

fn users_have_exactly_the_permissions_of_their_roles() {
    for seed in sweep::seeds(100) {
        components::users::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    for mutant in components::USERS {
        assert!(components::killed(*mutant, 100).is_some(), "{mutant:?} survived");
    }
}

fn every_log_and_snapshot_mutant_is_killed() {
    for mutant in components::DISK {
        assert!(components::killed(*mutant, 3000).is_some(), "{mutant:?} survived");
    }
}

fn components_reach_their_coverage_marks() {
    use raft_node::testpoints::Mark;
    testpoints::take_hits();
    for seed in 0..300 {
        store::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        components::disk::check(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    let hits = testpoints::take_hits();
    let missed: Vec<&Mark> =
        components::MARKS.iter().filter(|mark| !hits.contains_key(mark)).collect();
    assert!(missed.is_empty(), "coverage marks not reached: {missed:?}; reached: {hits:?}");
}

trials![
    store_histories_are_accepted_by_both_checkers,
    unanswered_writes_are_inferred_from_effects_without_log,
    history_with_one_altered_response_is_rejected,
    every_store_mutant_is_killed => sweep::of_mutants,
    only_changes_that_lose_quorum_are_refused,
    undecodable_data_is_neither_proposed_nor_adopted,
    peer_is_identified_by_its_first_directory_id,
    rebuilt_member_does_not_confuse_old_proposals_with_new,
    users_have_exactly_the_permissions_of_their_roles,
    every_log_and_snapshot_mutant_is_killed => sweep::of_mutants,
    components_reach_their_coverage_marks => sweep::whole_only,
];
