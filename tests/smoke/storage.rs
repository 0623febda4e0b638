//! Tests of data directories, backups and the archive.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use harness::steps::archive::{INTERVAL, archived, restore};
use harness::steps::disks::is_voter_again;
use harness::{Cluster, Load, Options, eventually};
use raft_node::proto::etcdserverpb as pb;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_is_rebuilt_and_votes_again_after_its_data_directory_is_emptied() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(50).await;
    // Empty the directory of a follower that is down, and then that of the running leader.
    for (id, is_down) in [(cluster.others(lead.id)[0], true), (lead.id, false)] {
        if is_down {
            cluster.kill(id);
        }
        // Retry, because a running member may add a file during the removal.
        let directory = cluster.member(id).data_dir.clone();
        eventually("the data to be removed", async || {
            fs::remove_dir_all(&directory).map_err(|error| error.to_string())
        })
        .await;
        if !is_down {
            cluster.kill(id);
        }
        cluster.restart(id);
        is_voter_again(&mut cluster, id).await;
        traffic.acknowledged(50).await;
        cluster.member(id).logged("this member begins again with an empty directory").await;
    }
    traffic.stop().await.judge(&mut cluster).await;
}

/// Guards against the vulnerability of etcd's advisory GHSA-chh6-ppwq-jh92.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_is_accessible_only_to_its_owner() {
    let mut cluster = Cluster::start(Options::single()).await;
    let directory = fs::metadata(&cluster.member(1).data_dir).expect("the directory exists");
    assert_eq!(directory.permissions().mode() & 0o777, 0o700);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_a_revision_bump_raises_the_revision_and_changes_the_cluster_id() {
    const SAVED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/backup/testdata/etcd-3.5.1.db");
    let mut ids = Vec::new();
    for bump in [0, 1000, 1001] {
        let options = Options::single().env("RAFT_RESTORE", SAVED);
        let options = options.env("RAFT_RESTORE_BUMP_REVISION", bump.to_string());
        let mut cluster = Cluster::start(options).await;
        // The restored data and the bump persist, so a restart needs neither variable.
        cluster.kill(1);
        cluster.member(1).unset("RAFT_RESTORE");
        cluster.member(1).unset("RAFT_RESTORE_BUMP_REVISION");
        cluster.restart(1);
        cluster.settled().await;
        let found = cluster.client(1).get("t2").await.expect("a read");
        let header = found.header.expect("a header");
        assert_eq!((header.revision, found.kvs[0].mod_revision), (8 + bump, 7));
        let before =
            pb::RangeRequest { key: "t2".into(), revision: 7 + bump, ..Default::default() };
        let refused = cluster.client(1).range(before).await.expect_err("it is compacted");
        assert!(refused.message().contains("compacted"), "{refused:?}");
        ids.push(header.cluster_id);
    }
    assert_eq!(ids[0], 0x4bf5_5a1c_a66c_aced, "without a bump, the id that release 0.1.0 gives");
    assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2], "{ids:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_revision_can_be_restored_from_the_archive_after_a_member_crash() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = Options::single().env("RAFT_ARCHIVE_URL", folder.path().display().to_string());
    let mut cluster = Cluster::start(options.env(INTERVAL, "1h")).await;
    archived(&mut cluster, 1).await;
    for _ in 0..5 {
        cluster.client(1).put("key", "before").await.expect("a write");
    }
    cluster.kill(1);
    cluster.restart(1);
    cluster.settled().await;
    archived(&mut cluster, 6).await;
    cluster.client(1).put("key", "after").await.expect("a write");
    cluster.stop(1).await;
    for revision in 1..=7 {
        assert_eq!(restore(&mut cluster, &revision.to_string()).1, revision);
    }
}
