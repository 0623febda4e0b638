//! Tests the upgrade from the previous release, 0.4.0, and the downgrade to it. `PREVIOUS_NODE`
//! names the binary of that release.

mod forced;
mod scenarios;

use scenarios::release;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn rolling_upgrade_and_downgrade_work_with_the_previous_release() {
    scenarios::upgrade_and_downgrade_under_load(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn this_and_the_previous_release_apply_each_others_log_commands() {
    scenarios::commands_are_compatible(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn this_and_the_previous_release_install_each_others_snapshots() {
    scenarios::snapshots_are_compatible(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn this_and_the_previous_release_read_each_others_log_segments() {
    scenarios::log_segments_are_compatible(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn emptied_members_are_rebuilt_when_some_members_run_the_previous_release() {
    scenarios::emptied_members_are_rebuilt(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn members_of_this_and_the_previous_release_can_join_through_each_other() {
    scenarios::members_join_across_releases(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn upgraded_member_makes_a_former_peer_exit_after_force_new_cluster() {
    forced::upgraded_member_stops_old_machine(release("PREVIOUS_NODE")).await;
}
