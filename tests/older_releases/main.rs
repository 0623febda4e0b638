//! Upgrades from the releases before the previous one. `EARLIER_NODE` names the binary of 0.1.0,
//! and `FB6FC0D_NODE` that of a later build with the same number.

mod advice;
#[path = "../upgrade/scenarios.rs"]
mod scenarios;

use scenarios::release;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn rolling_upgrade_from_and_back_to_earlier_release() {
    scenarios::upgrade_and_downgrade_under_load(release("EARLIER_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn commands_are_compatible_with_earlier_release() {
    scenarios::commands_are_compatible(release("EARLIER_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn snapshots_are_compatible_with_earlier_release() {
    scenarios::snapshots_are_compatible(release("EARLIER_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn log_segments_are_compatible_with_earlier_release() {
    scenarios::log_segments_are_compatible(release("EARLIER_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the build of fb6fc0d"]
async fn rolling_upgrade_from_and_back_to_earlier_release_fb6fc0d() {
    scenarios::upgrade_and_downgrade_under_load(release("FB6FC0D_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the build of fb6fc0d"]
async fn emptied_members_are_rebuilt_from_and_by_earlier_release() {
    scenarios::emptied_members_are_rebuilt(release("FB6FC0D_NODE")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn members_join_and_are_joined_by_earlier_release() {
    scenarios::members_join_across_releases(release("EARLIER_NODE")).await;
}
