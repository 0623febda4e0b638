//! The upgrade from the previous release, 0.4.0, and the rollback. `PREVIOUS_NODE` is its binary.

mod forced;
mod scenarios;

use scenarios::release;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn rolling_upgrade_and_rollback_work_with_the_previous_release() {
    scenarios::upgrade_and_downgrade_under_load(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn commands_are_compatible_with_previous_release() {
    scenarios::commands_are_compatible(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn snapshots_are_compatible_with_previous_release() {
    scenarios::snapshots_are_compatible(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn log_segments_are_compatible_with_previous_release() {
    scenarios::log_segments_are_compatible(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn emptied_members_are_rebuilt_when_some_members_run_the_previous_release() {
    scenarios::emptied_members_are_rebuilt(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn members_join_in_both_directions_between_this_and_the_previous_release() {
    scenarios::members_join_across_releases(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn member_left_out_of_a_forced_cluster_exits_when_it_meets_an_upgraded_member() {
    forced::upgraded_member_stops_old_machine(release("PREVIOUS_NODE")).await;
}
