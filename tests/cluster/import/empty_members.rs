//! Tests of migrations in which some members have lost their volumes while others still have etcd's
//! data.

use std::fs;

use harness::steps::host::Host;
use rustix::process::Signal;

use super::Deployment;

const EXIT_DISK: i32 = 74;

/// Starts three etcd members, then kills the last two and deletes their data.
async fn with_two_emptied() -> Deployment {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    deployment.hosts[0].client().surely_put("key", "of etcd").await;
    for host in &mut deployment.hosts[1..] {
        host.stop(Signal::KILL).await;
        fs::remove_dir_all(&host.data_dir).expect("remove");
    }
    deployment
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn sole_member_with_etcd_data_can_migrate_alone_by_forcing_a_new_cluster() {
    let mut deployment = with_two_emptied().await;
    let (survivor, emptied) = deployment.hosts.split_first_mut().expect("three");
    assert!(emptied[0].refusal().await.contains("lists this member as started"));

    survivor.stop(Signal::KILL).await;
    survivor.start_migrated();
    survivor.logged("must be migrated together").await;
    emptied.iter_mut().for_each(Host::start_migrated);
    for host in emptied {
        host.logged("has to get its data from the cluster").await;
        assert!(!host.is_healthy().await);
        host.stop(Signal::TERM).await;
    }

    survivor.stop(Signal::TERM).await;
    survivor.flags.push("--force-new-cluster".to_owned());
    let refusal = survivor.refusal().await;
    let (_, value) = refusal.rsplit_once("RAFT_FORCE_NEW_CLUSTER=").expect("a confirmation");
    let value = value.split('.').next().expect("it ends a sentence");
    assert!(!survivor.own_dir().exists());
    // Start twice with the confirmation code in `RAFT_FORCE_NEW_CLUSTER`, and then once with only
    // `--force-new-cluster`.
    for is_confirmed in [true, true, false] {
        let confirmation = is_confirmed.then(|| ("RAFT_FORCE_NEW_CLUSTER", value.to_owned()));
        survivor.variables = confirmation.into_iter().collect();
        survivor.start_migrated();
        assert_eq!(survivor.client().sure_value("key").await, Some(b"of etcd".to_vec()));
        assert!(survivor.client().put("after", "").await.expect("written") > 1_000_000_000);
        survivor.stop(Signal::TERM).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn accidental_new_cluster_stops_when_a_member_with_etcd_data_returns() {
    let mut deployment = with_two_emptied().await;
    let (survivor, emptied) = deployment.hosts.split_first_mut().expect("three");
    survivor.stop(Signal::KILL).await;
    emptied.iter_mut().for_each(Host::start_migrated);
    emptied[0].client().surely_put("key", "by accident").await;
    emptied[1].client().sure_value("key").await;
    survivor.start_migrated();
    for host in emptied {
        assert_eq!(host.exit().await.code(), Some(EXIT_DISK));
        assert!(host.log().contains("there are two histories"));
    }
}

/// Kills the first member and deletes its data. Its `--initial-cluster` then lists only itself, as
/// kubeadm configures it.
async fn lose_first_volume(deployment: &mut Deployment) {
    let first = &mut deployment.hosts[0];
    first.stop(Signal::KILL).await;
    fs::remove_dir_all(&first.data_dir).expect("remove");
    first.flags = vec![format!("--initial-cluster={}", first.entry())];
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn emptied_member_stops_serving_alone_when_migrating_peers_contact_it() {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    lose_first_volume(&mut deployment).await;
    let (first, others) = deployment.hosts.split_first_mut().expect("three");
    for host in others.iter_mut() {
        host.stop(Signal::KILL).await;
    }
    // Let the emptied member form its own cluster before the other members contact it.
    first.start_migrated();
    first.healthy().await;
    others.iter_mut().for_each(Host::start_migrated);
    first.logged("has to get its data from the cluster").await;
    assert!(!first.is_healthy().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn emptied_member_without_configured_peers_rejoins_unless_it_accepted_new_writes() {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    deployment.hosts[0].client().surely_put("key", "of etcd").await;
    deployment.stop(Signal::KILL).await;
    deployment.start_migrated().await;
    lose_first_volume(&mut deployment).await;
    let first = &mut deployment.hosts[0];
    first.start_migrated();
    first.logged("begins again with an empty directory").await;
    assert_eq!(first.client().sure_value("key").await, Some(b"of etcd".to_vec()));

    // etcd must fail to start in a rebuilt member's directory. That directory has no etcd files, so
    // etcd would otherwise serve an empty store.
    first.logged("etcd can no longer start here").await;
    first.stop(Signal::TERM).await;
    first.start_etcd();
    assert!(!first.exit().await.success());

    // If the emptied member forms its own cluster and accepts writes, that cluster is assumed to be
    // intentional. The member keeps its new data, and treats its former peers as non-members.
    let (first, others) = deployment.hosts.split_first_mut().expect("three");
    for host in others.iter_mut() {
        host.stop(Signal::KILL).await;
    }
    fs::remove_dir_all(&first.data_dir).expect("remove");
    first.start_migrated();
    first.client().surely_put("key", "anew").await;
    others.iter_mut().for_each(Host::start_migrated);
    first.logged("to be a member of another cluster").await;
    assert_eq!(first.client().sure_value("key").await, Some(b"anew".to_vec()));
}
