//! Assigns a dedicated test to each mutant that an ordinary run cannot detect. An ordinary run has
//! no hostile host, no member of another release and no second history.

use std::panic::{AssertUnwindSafe, catch_unwind};

use libtest_mimic::Failed;

use raft_node::testpoints::{self, Mutant};

use crate::starts::{
    declared_size, lineage, meetings, moves, operator, outsiders, pace, pods, scenarios, snapshots,
    witnesses,
};
use crate::{archive, busy, catch_up, hostile, space, versions};

type Trial = fn() -> Result<(), Failed>;

const TRIALS: &[(Mutant, Trial)] = &[
    (
        Mutant::FailedSegmentSkipped,
        archive::archive_has_no_gap_after_failovers_and_failed_bucket_requests,
    ),
    (
        Mutant::MissingSegmentListed,
        archive::restore_fails_at_a_lost_or_damaged_object_and_offers_the_nearest_point,
    ),
    (
        Mutant::LateTimeTrusted,
        archive::restore_by_time_is_refused_among_entries_that_were_timestamped_late,
    ),
    (Mutant::RollbackArchivedOver, archive::rolled_back_cluster_begins_another_history),
    (Mutant::TimerRunsInSync, scenarios::members_with_slow_disks_elect_a_stable_leader),
    (Mutant::ElectionsNotBackedOff, scenarios::members_with_slow_disks_elect_a_stable_leader),
    (Mutant::SlowTakenForHung, scenarios::members_with_slow_disks_elect_a_stable_leader),
    (Mutant::ConfiguredUnasked, scenarios::a_removed_initial_member_forms_no_second_cluster),
    (
        Mutant::DisconnectionUnsurveyed,
        pace::members_detect_faults_even_at_the_long_peer_polling_interval,
    ),
    (Mutant::PeerNewsIgnored, pace::members_detect_faults_even_at_the_long_peer_polling_interval),
    (Mutant::FirstRoundSkipped, scenarios::a_rolled_back_follower_is_reported_and_rebuilt),
    (Mutant::CallersUnheard, scenarios::an_emptied_initial_member_is_rebuilt),
    (
        Mutant::FormationIgnored,
        scenarios::cluster_forms_only_with_as_many_members_as_the_bootstrap_policy_needs,
    ),
    (Mutant::LaterPodsUnheard, pods::first_pod_waits_for_the_other_pods_after_losing_its_volume),
    (Mutant::UnknownPodJoins, pods::pods_missing_from_the_settings_do_not_join),
    (Mutant::UnlistedPodLeaves, pods::pod_keeps_its_data_when_a_new_empty_cluster_does_not_list_it),
    (
        Mutant::RemovedPodReturns,
        pods::recreated_pod_joins_with_a_new_id_after_its_member_was_removed,
    ),
    (Mutant::RunningPodRemoved, declared_size::failed_scale_down_removes_no_running_member),
    (
        Mutant::StaleSizeCounts,
        declared_size::new_member_is_not_removed_when_dns_reports_an_old_cluster_size,
    ),
    (
        Mutant::FollowingCampaigns,
        scenarios::initial_member_that_starts_late_joins_the_formed_cluster,
    ),
    (Mutant::ContestIgnored, scenarios::members_that_joined_the_newer_history_are_fenced_too),
    (Mutant::StartedForgotten, scenarios::an_emptied_member_is_rebuilt_by_peers_that_never_met_it),
    (Mutant::OlderYields, scenarios::emptied_cluster_is_fenced_when_an_old_volume_returns),
    (Mutant::SideNotTold, scenarios::members_that_joined_the_newer_history_are_fenced_too),
    (
        Mutant::FenceForgotten,
        scenarios::emptied_majority_stays_fenced_after_meeting_the_member_with_data,
    ),
    (
        Mutant::ContradictionIgnored,
        scenarios::member_is_fenced_when_the_leader_contradicts_its_committed_log,
    ),
    (Mutant::ProbeIgnored, scenarios::member_is_fenced_when_its_log_diverged_within_the_same_term),
    (Mutant::RollbackUnnoticed, scenarios::a_rolled_back_follower_is_reported_and_rebuilt),
    (Mutant::CloneUnnoticed, scenarios::cloned_member_is_fenced_when_it_contacts_the_original),
    (
        Mutant::RivalIgnored,
        scenarios::cloned_member_is_fenced_even_when_it_cannot_reach_the_original,
    ),
    (Mutant::CloneRebuilt, scenarios::an_outdated_clone_does_not_replace_the_original),
    (Mutant::EmptyStoreServed, scenarios::an_emptied_initial_member_is_rebuilt),
    (
        Mutant::JoinTokenIgnored,
        outsiders::replacement_member_rejoins_the_right_cluster_after_losing_its_disk,
    ),
    (
        Mutant::OwnClusterNotPreferred,
        outsiders::replacement_member_rejoins_the_right_cluster_after_losing_its_disk,
    ),
    (Mutant::UnlistedCompared, outsiders::staging_copy_that_contacts_production_fences_nobody),
    (
        Mutant::EmptyInitialMemberClaimed,
        outsiders::new_cluster_can_reuse_the_address_of_another_clusters_former_member,
    ),
    (Mutant::JoinerClaimed, outsiders::other_cluster_reusing_a_dead_members_address_fences_nobody),
    (
        Mutant::ConflictIgnored,
        outsiders::mistyped_addresses_that_reach_another_cluster_fence_nobody,
    ),
    (Mutant::CallerHeeded, witnesses::no_report_of_a_caller_stops_a_member_with_data),
    (Mutant::CopyHeard, moves::old_machines_of_a_move_stop_themselves_and_nobody_else),
    (Mutant::OldAddressHeard, moves::old_machines_are_refused_while_the_moved_members_are_down),
    (Mutant::OutdatedPeerHeeded, moves::peer_that_has_missed_a_move_stops_no_moved_member),
    (Mutant::DrillJoins, witnesses::restore_drill_with_a_joiners_settings_stays_out_of_the_cluster),
    (Mutant::FamilyIgnored, outsiders::old_member_serves_no_data_after_a_restore_with_a_new_token),
    (
        Mutant::DisplacedServes,
        outsiders::old_member_serves_no_data_after_a_restore_with_a_new_token,
    ),
    (Mutant::FamilyNotLearned, outsiders::emptied_initial_member_of_a_restored_cluster_is_fenced),
    (
        Mutant::DataBeforeLineage,
        lineage::second_force_is_refused_after_a_new_member_crashed_while_joining,
    ),
    (Mutant::AccidentStands, outsiders::emptied_initial_member_of_a_restored_cluster_is_fenced),
    (
        Mutant::RestoreYields,
        outsiders::restored_quorum_keeps_serving_and_fences_a_returning_old_member,
    ),
    (Mutant::MinorityDisplaces, outsiders::restored_minority_does_not_fence_the_original_cluster),
    (Mutant::ForcedCopyObeyed, outsiders::cluster_forced_from_a_cloned_volume_fences_itself),
    (Mutant::ForcedCopyGoesOn, outsiders::cluster_forced_from_a_cloned_volume_fences_itself),
    (
        Mutant::RemovedCopyObeyed,
        outsiders::cluster_forced_from_a_clone_of_a_removed_member_fences_itself,
    ),
    (
        Mutant::EmptyReporterCounts,
        outsiders::cluster_forms_even_if_a_waiting_member_is_wiped_and_restarted,
    ),
    (
        Mutant::RecreatedRefused,
        outsiders::cluster_forms_even_if_a_waiting_member_is_wiped_and_restarted,
    ),
    (Mutant::NewestLogIgnored, outsiders::member_with_the_newest_volume_snapshot_is_elected),
    (Mutant::AssemblySkipped, outsiders::member_with_the_newest_volume_snapshot_is_elected),
    (
        Mutant::LearnerLogIgnored,
        snapshots::rolled_back_voters_recover_the_newest_log_from_a_learner,
    ),
    (
        Mutant::LearnerKeepsLeading,
        snapshots::rolled_back_voters_recover_the_newest_log_from_a_learner,
    ),
    (
        Mutant::SoleVoterBelowFloor,
        snapshots::rolled_back_voters_recover_the_newest_log_from_a_learner,
    ),
    (Mutant::NewcomerIgnored, snapshots::member_that_joined_between_snapshots_is_elected),
    (Mutant::NewcomerUnheard, snapshots::member_that_joined_between_snapshots_is_elected),
    (Mutant::RebuiltWithoutQuorum, outsiders::rolled_back_followers_are_rebuilt_in_turn),
    (Mutant::RebuiltTogether, outsiders::rolled_back_followers_are_rebuilt_in_turn),
    (
        Mutant::OldVotersCounted,
        outsiders::rolled_back_member_replicates_for_a_quorum_that_its_old_log_does_not_show,
    ),
    (Mutant::ReplicatingServes, outsiders::rolled_back_followers_are_rebuilt_in_turn),
    (
        Mutant::RolledBackVotes,
        outsiders::rolled_back_member_rejects_candidates_that_lack_its_lost_entries,
    ),
    (
        Mutant::StrandedWaits,
        outsiders::interrupted_rebuild_resumes_when_the_settings_list_no_current_peer,
    ),
    (Mutant::RevertedCopyDisplaces, operator::first_failure),
    (Mutant::SuccessorUnheard, operator::first_failure),
    (Mutant::RevisionsReused, operator::first_failure),
    (Mutant::EmptyEtcdAllowed, operator::first_failure),
    (Mutant::ForeignVolumeServed, operator::first_failure),
    (Mutant::ForceNotReplicated, operator::first_failure),
    (Mutant::SuccessorUnasked, operator::first_failure),
    (Mutant::ForceCodeReusable, operator::first_failure),
    (Mutant::SiblingsBothServe, meetings::members_stop_as_the_table_in_the_manual_says),
    (Mutant::AutoBumpConstant, operator::first_failure),
    (Mutant::RestoreAdvisesRestore, operator::first_failure),
    (Mutant::IgnoredRestoreServed, operator::first_failure),
    (Mutant::RestoredMinorityStops, operator::first_failure),
    (Mutant::RivalUnreported, operator::first_failure),
    (Mutant::LiveMemberReplaced, operator::first_failure),
    (Mutant::ClaimedAddressTrusted, operator::first_failure),
    (Mutant::DamagedLogCleared, operator::first_failure),
    (Mutant::SecondRestoreUnreported, operator::first_failure),
    (Mutant::HangingCallsUnheard, operator::first_failure),
    (Mutant::FastClockFollowed, operator::first_failure),
    (Mutant::UnknownSenderFollowed, hostile::non_member_changes_no_state),
    (Mutant::ClusterUnchecked, hostile::non_member_changes_no_state),
    (Mutant::TargetUnchecked, hostile::non_member_changes_no_state),
    (Mutant::SenderUnchecked, hostile::non_member_changes_no_state),
    (Mutant::DirectoryUnchecked, hostile::non_member_changes_no_state),
    (Mutant::FirstClaimBelieved, hostile::cluster_forms_although_a_host_impersonates_its_members),
    (Mutant::TermUnbounded, hostile::one_forged_message_does_no_lasting_harm),
    (Mutant::IndexUnbounded, hostile::forged_snapshot_cannot_exhaust_indexes),
    (Mutant::SuccessorUnnamed, hostile::forged_leader_transfer_has_no_effect),
    (Mutant::UnknownSkipped, versions::unknown_command_halts_apply_on_outdated_members),
    (Mutant::HaltedLeads, versions::unknown_command_halts_apply_on_outdated_members),
    (Mutant::HaltedTakesAll, versions::outdated_member_bounds_its_log_and_resumes_after_snapshot),
    (Mutant::KeptValueUncharged, space::bursts_stay_within_the_margin),
    (Mutant::KeptValueCannotGrow, space::bursts_stay_within_the_margin),
    (Mutant::InFlightUncounted, space::bursts_stay_within_the_margin),
    (Mutant::WindowUnbounded, space::bursts_stay_within_the_margin),
    (Mutant::CancelledWriteUncharged, space::bursts_stay_within_the_margin),
    (Mutant::TimedOutWriteUncharged, space::bursts_stay_within_the_margin),
    (Mutant::TombstonesCounted, space::bursts_stay_within_the_margin),
    (Mutant::HeldHistoryCounted, space::bursts_stay_within_the_margin),
    (Mutant::HeldHistoryUnbounded, space::reader_costs_no_write),
    (Mutant::SmallMemberSilent, space::smallest_quota_decides),
    (Mutant::AlarmClearedByLargerMember, space::smallest_quota_decides),
    (
        Mutant::FounderGrows,
        scenarios::cluster_grows_only_once_its_founder_cannot_form_a_cluster_alone,
    ),
    (Mutant::DeliveryIgnored, busy::leader_keeps_its_office),
    (Mutant::WritersUnpaced, catch_up::one_snapshot),
    (Mutant::LaggardLogDropped, catch_up::silent_laggard),
    (Mutant::StuckLaggardAwaited, catch_up::stuck_laggard),
    (Mutant::ReplicaConfirmsRead, catch_up::replica_confirms_no_read),
    (Mutant::WriterWaitsForReplica, catch_up::hopeless_replicas),
    (Mutant::LogKeptForReplica, catch_up::stuck_replicas),
    (Mutant::ReplicasCatchUpTogether, catch_up::replicas_take_turns),
    (Mutant::ReplicaAwaitedAtStart, snapshots::restarting_voters_do_not_wait_for_an_absent_replica),
];

/// Runs the dedicated test with `mutant` enabled, and returns its failure message. Returns `None`
/// if there is no such test, or if it passes.
pub fn failure(mutant: Mutant) -> Option<String> {
    let (_, trial) = TRIALS.iter().find(|(listed, _)| *listed == mutant)?;
    testpoints::set_mutant(Some(mutant));
    // A failed assertion inside a member also kills the mutant.
    let outcome = catch_unwind(AssertUnwindSafe(trial));
    testpoints::set_mutant(None);
    match outcome {
        Ok(Ok(())) => None,
        Ok(Err(failed)) => Some(failed.message().unwrap_or("the test failed").to_owned()),
        Err(_) => Some("an assertion failed in a member".to_owned()),
    }
}

/// Checks that each test in `TRIALS` detects its mutant.
pub fn dedicated_trials_kill_their_mutants() -> Result<(), Failed> {
    let mutants = TRIALS.iter().map(|(mutant, _)| *mutant);
    let survivors: Vec<Mutant> = mutants.filter(|mutant| failure(*mutant).is_none()).collect();
    if survivors.is_empty() { Ok(()) } else { Err(format!("{survivors:?} survive").into()) }
}
