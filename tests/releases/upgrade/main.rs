//! The upgrade from the previous release, 0.4.0, and the rollback. `PREVIOUS_NODE` is its binary.

mod forced;
mod scenarios;

use scenarios::release;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn rolling_upgrade_from_and_back_to_previous_release() {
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
async fn emptied_members_are_rebuilt_from_and_by_previous_release() {
    scenarios::emptied_members_are_rebuilt(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn members_join_and_are_joined_by_previous_release() {
    scenarios::members_join_across_releases(release("PREVIOUS_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release"]
async fn force_of_previous_release_is_known_to_all_upgraded_members() {
    forced::upgraded_member_stops_old_machine(release("PREVIOUS_NODE")).await;
}
