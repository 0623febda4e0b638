//! Tests upgrades from releases older than the previous release. `.ci/releases` lists them.

mod advice;
#[path = "../upgrade/forced.rs"]
mod forced;
#[path = "../upgrade/scenarios.rs"]
mod scenarios;

use harness::{Load, Options, TIMEOUT};
use scenarios::{of_the_earlier_release, release};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn rolling_upgrade_and_downgrade_work_with_release_0_1_0() {
    scenarios::upgrade_and_downgrade_under_load(release("0.1.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn this_release_and_0_1_0_apply_each_others_log_commands() {
    scenarios::commands_are_compatible(release("0.1.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn this_release_and_0_1_0_install_each_others_snapshots() {
    scenarios::snapshots_are_compatible(release("0.1.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn this_release_and_0_1_0_read_each_others_log_segments() {
    scenarios::log_segments_are_compatible(release("0.1.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the build of fb6fc0d"]
async fn rolling_upgrade_and_downgrade_work_with_commit_fb6fc0d() {
    scenarios::upgrade_and_downgrade_under_load(release("fb6fc0d")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the build of fb6fc0d"]
async fn emptied_members_are_rebuilt_when_some_members_run_commit_fb6fc0d() {
    scenarios::emptied_members_are_rebuilt(release("fb6fc0d")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.1.0"]
async fn members_of_this_release_and_of_0_1_0_can_join_through_each_other() {
    scenarios::members_join_across_releases(release("0.1.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.2.0"]
async fn rolling_upgrade_and_downgrade_work_with_release_0_2_0() {
    scenarios::upgrade_and_downgrade_under_load(release("0.2.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.2.0"]
async fn emptied_members_are_rebuilt_when_some_members_run_release_0_2_0() {
    scenarios::emptied_members_are_rebuilt(release("0.2.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.2.0"]
async fn members_of_this_release_and_of_0_2_0_can_join_through_each_other() {
    scenarios::members_join_across_releases(release("0.2.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.3.0"]
async fn rolling_upgrade_and_downgrade_work_with_release_0_3_0() {
    scenarios::upgrade_and_downgrade_under_load(release("0.3.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.3.0"]
async fn emptied_members_are_rebuilt_when_some_members_run_release_0_3_0() {
    scenarios::emptied_members_are_rebuilt(release("0.3.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.3.0"]
async fn members_of_this_release_and_of_0_3_0_can_join_through_each_other() {
    scenarios::members_join_across_releases(release("0.3.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.4.0"]
async fn rolling_upgrade_and_downgrade_work_with_release_0_4_0() {
    scenarios::upgrade_and_downgrade_under_load(release("0.4.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.4.0"]
async fn emptied_members_are_rebuilt_when_some_members_run_release_0_4_0() {
    scenarios::emptied_members_are_rebuilt(release("0.4.0")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.4.0"]
async fn members_of_this_release_and_of_0_4_0_can_join_through_each_other() {
    scenarios::members_join_across_releases(release("0.4.0")).await;
}

/// Release 0.4.0 has no file `ancestry`, so the upgraded member learns of the force from a report.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.4.0"]
async fn upgraded_member_makes_a_former_peer_exit_after_a_force_under_release_0_4_0() {
    forced::upgraded_member_stops_old_machine(release("0.4.0")).await;
}

/// A replica cannot join through a member of release 0.2.0. But once it has joined, such a member
/// can be its leader, and the replica keeps its role.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.2.0"]
async fn replica_keeps_its_role_under_a_leader_of_release_0_2_0() {
    let earlier = release("0.2.0");
    let (mut cluster, current) = of_the_earlier_release(&earlier, Options::default()).await;
    cluster.join(4, &[2, 3], &[("RAFT_ROLE", "replica")]);
    assert_eq!(cluster.member(4).exit(TIMEOUT).await.code(), Some(78));
    let log = cluster.member(4).log();
    let old = cluster.member(2).peer_addr.clone();
    assert!(log.contains(&old) && log.contains("knows no replicas"), "{log}");

    cluster.stop(1).await;
    cluster.member(1).program = current;
    cluster.restart(1);
    cluster.lead_with(2, &[1, 2, 3]).await;
    cluster.join_replica(5, &[]).await;
    let traffic = Load::start(&[1, 2, 5].map(|id| cluster.client(id).clone()));
    for leader in [3, 1, 2] {
        cluster.lead_with(leader, &[1, 2, 3]).await;
        cluster.stop(5).await;
        cluster.restart(5);
        cluster.settled_among(&[1, 2, 3, 5]).await;
        traffic.acknowledged(10).await;
    }
    traffic.stop().await.judge(&mut cluster).await;
    assert_eq!(cluster.status_page(5).await["replica"], true);
}
