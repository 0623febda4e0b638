//! Tests that a member with data starts even if its `--initial-*` flags are stale or missing.

use std::fs;

use harness::free_port;
use harness::steps::host::Host;
use raft_node::proto::etcdserverpb as pb;
use rustix::process::Signal;

use super::{Deployment, entries};

/// Asserts that the three members form one cluster and still have `key`.
async fn assert_whole(deployment: &Deployment, written: &str) {
    deployment.hosts[0].client().surely_put("round", written).await;
    for host in &deployment.hosts {
        let client = host.client();
        assert_eq!(client.sure_value("key").await, Some(b"value".to_vec()));
        assert_eq!(client.sure_value("round").await, Some(written.into()));
        let list = client.members().member_list(pb::MemberListRequest::default()).await;
        assert_eq!(list.expect("list").into_inner().members.len(), 3);
    }
}

/// Removes the `--initial-*` flags, and puts the real peer address second in `--listen-peer-urls`.
fn drop_flags(host: &mut Host) {
    let spare = free_port();
    let listen = format!("--listen-peer-urls=http://127.0.0.1:{spare},http://{}", host.peer_addr);
    host.flags = vec!["--initial-advertise-peer-urls=".to_owned(), listen];
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrated_cluster_restarts_and_rebuilds_a_member_without_the_initial_cluster_flag() {
    let root = tempfile::tempdir().expect("a directory");
    let mut hosts = ["a", "b", "c"].map(|name| Host::new(root.path(), name));
    let list = format!("--initial-cluster={}", entries(&hosts));
    for host in &mut hosts {
        host.flags = vec![list.clone()];
    }
    let mut deployment = Deployment { hosts: hosts.into(), root };
    deployment.start_migrated().await;
    deployment.hosts[0].client().surely_put("key", "value").await;
    assert_whole(&deployment, "listed").await;

    deployment.stop(Signal::KILL).await;
    deployment.hosts.iter_mut().for_each(|host| host.flags.clear());
    fs::write(deployment.hosts[2].own_dir().join("wal-0000000001"), "damage").expect("write");
    deployment.start_migrated().await;
    assert_whole(&deployment, "dropped").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_works_with_a_wrong_or_missing_initial_cluster() {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    deployment.hosts[0].client().surely_put("key", "value").await;
    deployment.stop(Signal::KILL).await;
    let other_scheme = entries(&deployment.hosts).replace("http:", "https:");
    deployment.hosts[1].flags = vec![format!("--initial-cluster={}", deployment.hosts[0].entry())];
    deployment.hosts[0].flags = vec![format!("--initial-cluster={other_scheme}")];
    drop_flags(&mut deployment.hosts[2]);
    deployment.start_migrated().await;
    assert_whole(&deployment, "migrated").await;
}
