//! Tests the upgrade from the previous release, and the downgrade to it. The previous release is
//! the last row of `.ci/releases`.

mod applicants;
mod forced;
mod logins;
mod names;
mod scenarios;

use scenarios::previous_release;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn rolling_upgrade_and_downgrade_work_with_the_previous_release() {
    scenarios::upgrade_and_downgrade_under_load(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn rolling_upgrade_with_logins_loses_no_write() {
    logins::upgrade_under_load(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn this_and_the_previous_release_apply_each_others_log_commands() {
    scenarios::commands_are_compatible(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn this_and_the_previous_release_install_each_others_snapshots() {
    scenarios::snapshots_are_compatible(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn this_and_the_previous_release_read_each_others_log_segments() {
    scenarios::log_segments_are_compatible(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn emptied_members_are_rebuilt_when_some_members_run_the_previous_release() {
    scenarios::emptied_members_are_rebuilt(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn applicant_of_the_previous_release_is_rebuilt_unless_it_is_a_copy() {
    applicants::member_is_rebuilt_and_its_copy_is_refused(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn members_of_this_and_the_previous_release_can_join_through_each_other() {
    scenarios::members_join_across_releases(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn upgraded_member_makes_a_former_peer_exit_after_force_new_cluster() {
    forced::upgraded_member_stops_old_machine(previous_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn previous_release_keeps_running_beside_a_member_with_any_printable_name() {
    names::earlier_members_show_a_name_that_they_would_refuse(previous_release()).await;
}
