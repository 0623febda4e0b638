//! Simulates members that start on empty, rolled-back and cloned data directories.
//!
//! The main simulator checks after every step that there is a single history, so it cannot test
//! diverged histories. This smaller simulator runs the production startup, survey, engine and log
//! on each [`machine`]. It lets histories diverge, and checks the outcome when their members meet.
//!
//! [`world`] is the simulation. [`scenarios`], [`outsiders`] and [`snapshots`] have one scenario
//! for each rule, and [`meetings`] for each row of the manual's table. [`witnesses`] tries
//! forged reports and old machines, and [`moves`] the machines that members have left. [`random`]
//! combines faults in one cluster, and [`two_clusters`] in two. [`pods`] covers the lifecycle of a
//! `StatefulSet`.
//!
//! The simulated [`operator`] mixes all of these at random, with [`etcd`] on the same volumes, and
//! then follows the remedies in the members' error messages. It follows the numbered steps for a
//! lost majority, volume snapshots, a restore, a replacement and new addresses, and also skips,
//! repeats and abandons steps.
//!
//! - **Production code:** the parser of the variables; the start's decisions, driver, remedies and
//!   files; backups; the survey's rules, the engine, Raft, the log, snapshots and the store.
//! - **Models:** the file system, the clock, the network, and the loops of `app` that call the
//!   start, the survey and the engine; the answers to a start's questions, and the rules by which a
//!   cluster admits a node; etcd, its file formats, the translation of its flags, and the files
//!   that `--revert` writes.
//! - **Absent:** TLS, logins, memory limits, the archive, a pod's secret and layout check, and the
//!   cards of `doctor`.

mod answers;
pub mod declared_size;
mod etcd;
mod ledger;
pub mod lineage;
mod machine;
pub mod meetings;
pub mod moves;
mod network;
pub mod operator;
pub mod outsiders;
pub mod pace;
pub mod pods;
mod random;
pub mod scenarios;
pub mod snapshots;
mod splits;
mod store;
mod two_clusters;
pub mod witnesses;
mod world;

use libtest_mimic::{Failed, Trial};

macro_rules! trials {
    ($($module:ident::$name:ident,)*) => {
        [$((stringify!($name), $module::$name as fn() -> Result<(), Failed>),)*]
    };
}

type NamedTest = (&'static str, fn() -> Result<(), Failed>);

/// The tests that also run in a short sweep.
const SHORT: &[NamedTest] = &trials![
    scenarios::an_emptied_initial_member_is_rebuilt,
    scenarios::cluster_grows_only_once_its_founder_cannot_form_a_cluster_alone,
    scenarios::a_removed_initial_member_forms_no_second_cluster,
    scenarios::an_emptied_member_is_rebuilt_by_peers_that_never_met_it,
    scenarios::initial_member_that_starts_late_joins_the_formed_cluster,
    scenarios::cluster_forms_only_with_as_many_members_as_the_bootstrap_policy_needs,
    scenarios::emptied_majority_stays_fenced_after_meeting_the_member_with_data,
    scenarios::emptied_cluster_is_fenced_when_an_old_volume_returns,
    scenarios::members_that_joined_the_newer_history_are_fenced_too,
    scenarios::a_rolled_back_follower_is_reported_and_rebuilt,
    scenarios::member_is_fenced_when_the_leader_contradicts_its_committed_log,
    scenarios::member_is_fenced_when_its_log_diverged_within_the_same_term,
    scenarios::cloned_member_is_fenced_when_it_contacts_the_original,
    scenarios::cloned_member_is_fenced_even_when_it_cannot_reach_the_original,
    scenarios::an_outdated_clone_does_not_replace_the_original,
    scenarios::restore_clears_a_fenced_directory_only_if_its_log_has_no_write,
    scenarios::member_that_gets_raft_join_late_forms_no_cluster_of_one,
    scenarios::members_with_slow_disks_elect_a_stable_leader,
    outsiders::other_cluster_reusing_a_removed_members_address_fences_nobody,
    outsiders::replacement_member_rejoins_the_right_cluster_after_losing_its_disk,
    outsiders::staging_copy_that_contacts_production_fences_nobody,
    outsiders::new_cluster_can_reuse_the_address_of_another_clusters_former_member,
    outsiders::other_cluster_reusing_a_dead_members_address_fences_nobody,
    outsiders::mistyped_addresses_that_reach_another_cluster_fence_nobody,
    outsiders::restored_quorum_keeps_serving_and_fences_a_returning_old_member,
    outsiders::old_member_serves_no_data_after_a_restore_with_a_new_token,
    outsiders::restored_minority_does_not_fence_the_original_cluster,
    outsiders::emptied_initial_member_of_a_restored_cluster_is_fenced,
    outsiders::cluster_forced_from_a_cloned_volume_fences_itself,
    outsiders::cluster_forced_from_a_clone_of_a_removed_member_fences_itself,
    outsiders::forced_cluster_fences_the_other_members_of_the_old_cluster,
    outsiders::rolled_back_followers_are_rebuilt_in_turn,
    outsiders::rolled_back_member_replicates_for_a_quorum_that_its_old_log_does_not_show,
    outsiders::rolled_back_member_rejects_candidates_that_lack_its_lost_entries,
    outsiders::member_with_the_newest_volume_snapshot_is_elected,
    outsiders::cluster_forms_even_if_a_waiting_member_is_wiped_and_restarted,
    outsiders::interrupted_rebuild_resumes_when_the_settings_list_no_current_peer,
    outsiders::member_with_a_new_address_is_not_reported_as_a_non_member,
    snapshots::rolled_back_voters_recover_the_newest_log_from_a_learner,
    snapshots::learner_that_is_not_ahead_never_campaigns,
    snapshots::member_that_joined_between_snapshots_is_elected,
    snapshots::dead_learner_does_not_block_a_restart,
    snapshots::rolled_back_voters_recover_committed_entries_from_a_replica,
    snapshots::restarting_voters_do_not_wait_for_an_absent_replica,
    snapshots::emptied_or_rolled_back_replica_is_rebuilt_without_affecting_voters,
    lineage::joining_member_stores_the_lineage_before_it_has_data,
    lineage::rebuilt_member_stores_the_lineage_before_it_has_data,
    lineage::late_initial_member_stores_the_lineage_before_it_has_data,
    lineage::initial_members_agree_on_the_lineage_before_they_have_data,
    lineage::second_force_is_refused_after_a_new_member_crashed_while_joining,
    pace::members_of_a_stable_cluster_poll_each_peer_twice_in_ten_seconds,
    pace::members_detect_faults_even_at_the_long_peer_polling_interval,
    pods::first_pod_waits_for_the_other_pods_after_losing_its_volume,
    pods::stateful_set_that_lost_all_volumes_forms_a_new_cluster,
    pods::pod_keeps_its_data_when_a_new_empty_cluster_does_not_list_it,
    pods::pods_missing_from_the_settings_do_not_join,
    pods::recreated_pod_joins_with_a_new_id_after_its_member_was_removed,
    pods::pods_with_empty_volumes_never_displace_the_existing_data,
    declared_size::number_of_voters_converges_to_the_statefulset_size,
    declared_size::new_member_is_not_removed_when_dns_reports_an_old_cluster_size,
    declared_size::failed_scale_down_removes_no_running_member,
    declared_size::removed_pod_rejoins_when_the_scale_down_is_undone,
    random::damage_to_a_minority_of_data_directories_loses_no_write,
    random::diverged_histories_never_both_serve_after_contact,
    witnesses::no_report_of_a_caller_stops_a_member_with_data,
    witnesses::no_directory_at_an_unlisted_address_stops_a_member_with_data,
    witnesses::clusters_that_only_get_calls_from_their_rival_go_on_and_report_it,
    witnesses::restore_drill_with_a_joiners_settings_stays_out_of_the_cluster,
    moves::old_machines_of_a_move_stop_themselves_and_nobody_else,
    moves::old_machines_are_refused_while_the_moved_members_are_down,
    moves::member_at_an_unlisted_address_is_heard_while_its_old_machine_is_off,
    moves::peer_that_has_missed_a_move_stops_no_moved_member,
    meetings::members_stop_as_the_table_in_the_manual_says,
    operator::simulated_procedures_have_as_many_steps_as_the_manual,
    operator::start_survives_a_power_cut_at_every_operation,
    operator::following_the_advice_in_error_messages_recovers_one_cluster,
];

/// The tests of this module.
pub fn trials() -> impl Iterator<Item = Trial> {
    let long = trials![
        two_clusters::clusters_that_share_an_address_pool_neither_diverge_nor_stop,
        operator::operator_simulation_detects_the_mutants_of_known_bugs,
    ];
    let trial = |(name, test)| Trial::test(format!("starts::{name}"), test);
    SHORT
        .iter()
        .copied()
        .map(trial)
        .chain(long.into_iter().map(trial).map(harness::sweep::whole_only))
}
