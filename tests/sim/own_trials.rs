//! Deliberate bugs that an ordinary run cannot find, because it has no hostile host, no member of
//! another release and no second history. Each has a test of its own.

use std::panic::{AssertUnwindSafe, catch_unwind};

use libtest_mimic::Failed;

use raft_node::testpoints::{self, Mutant};

use crate::starts::scenarios;
use crate::{hostile, versions};

type Trial = fn() -> Result<(), Failed>;

const TRIALS: [(Mutant, Trial); 33] = [
    (Mutant::TimerRunsInSync, scenarios::slow_disks_elect_a_leader_that_stays),
    (Mutant::ElectionsNotBackedOff, scenarios::slow_disks_elect_a_leader_that_stays),
    (Mutant::SlowTakenForHung, scenarios::slow_disks_elect_a_leader_that_stays),
    (Mutant::ConfiguredUnasked, scenarios::a_removed_founder_forms_no_second_cluster),
    (Mutant::FirstRoundSkipped, scenarios::a_rolled_back_follower_is_reported_and_rebuilt),
    (Mutant::CallersUnheard, scenarios::an_emptied_founder_is_rebuilt),
    (Mutant::FormationIgnored, scenarios::the_policy_decides_when_a_cluster_forms),
    (Mutant::FollowingCampaigns, scenarios::a_late_initial_member_follows),
    (Mutant::ContestIgnored, scenarios::members_that_joined_the_newer_history_yield_too),
    (Mutant::StartedForgotten, scenarios::an_emptied_member_is_rebuilt_by_peers_that_never_met_it),
    (Mutant::OlderYields, scenarios::a_cluster_without_its_volumes_yields_when_one_is_back),
    (Mutant::SideNotTold, scenarios::members_that_joined_the_newer_history_yield_too),
    (Mutant::FenceForgotten, scenarios::an_emptied_majority_yields_for_good),
    (Mutant::ContradictionIgnored, scenarios::a_contradicted_member_stops_with_its_data),
    (Mutant::ProbeIgnored, scenarios::two_histories_of_one_term_are_told_apart),
    (Mutant::RollbackUnnoticed, scenarios::a_rolled_back_follower_is_reported_and_rebuilt),
    (Mutant::CloneUnnoticed, scenarios::a_clone_that_reaches_the_original_stops),
    (Mutant::RivalIgnored, scenarios::a_clone_that_reaches_only_a_peer_stops),
    (Mutant::CloneRebuilt, scenarios::an_outdated_clone_does_not_replace_the_original),
    (Mutant::EmptyStoreServed, scenarios::an_emptied_founder_is_rebuilt),
    (Mutant::UnknownSenderFollowed, hostile::a_host_that_is_no_member_moves_nothing),
    (Mutant::ClusterUnchecked, hostile::a_host_that_is_no_member_moves_nothing),
    (Mutant::TargetUnchecked, hostile::a_host_that_is_no_member_moves_nothing),
    (Mutant::SenderUnchecked, hostile::a_host_that_is_no_member_moves_nothing),
    (Mutant::DirectoryUnchecked, hostile::a_host_that_is_no_member_moves_nothing),
    (Mutant::DirectoryIdRevealed, hostile::a_host_that_is_no_member_moves_nothing),
    (Mutant::FirstClaimBelieved, hostile::a_host_under_their_ids_keeps_no_members_apart),
    (Mutant::TermUnbounded, hostile::one_forged_message_does_no_lasting_harm),
    (Mutant::IndexUnbounded, hostile::no_snapshot_uses_up_the_indexes),
    (Mutant::SuccessorUnnamed, hostile::a_transfer_that_the_leader_did_not_begin_moves_nothing),
    (
        Mutant::UnknownSkipped,
        versions::a_command_of_a_later_release_stops_apply_where_it_is_not_understood,
    ),
    (
        Mutant::HaltedLeads,
        versions::a_command_of_a_later_release_stops_apply_where_it_is_not_understood,
    ),
    (
        Mutant::HaltedTakesAll,
        versions::a_member_that_is_too_old_takes_a_bounded_log_and_goes_on_after_a_snapshot,
    ),
];

/// How the trial for `mutant` fails with it. None if there is no such trial, or if it passes.
pub fn failure(mutant: Mutant) -> Option<String> {
    let (_, trial) = TRIALS.iter().find(|(one, _)| *one == mutant)?;
    testpoints::set_mutant(Some(mutant));
    // What the members assert of themselves counts too.
    let outcome = catch_unwind(AssertUnwindSafe(trial));
    testpoints::set_mutant(None);
    match outcome {
        Ok(Ok(())) => None,
        Ok(Err(failed)) => Some(failed.message().unwrap_or("it failed").to_owned()),
        Err(_) => Some("an assertion of a member".to_owned()),
    }
}

/// The trial: each of the above sees the bug that it is for.
pub fn each_bug_with_a_trial_of_its_own_is_found_by_it() -> Result<(), Failed> {
    let mutants = TRIALS.iter().map(|(mutant, _)| *mutant);
    let survivors: Vec<Mutant> = mutants.filter(|mutant| failure(*mutant).is_none()).collect();
    if survivors.is_empty() { Ok(()) } else { Err(format!("{survivors:?} survive").into()) }
}
