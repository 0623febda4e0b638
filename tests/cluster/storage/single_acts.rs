//! Tests that a forced new cluster, a restore and a member replacement each take effect only once
//! (ADR 56). These tests cover the peer port during a start, the `ancestry` file and `doctor`. The
//! rules are tested in `start::decision` and `tests/sim/starts`.

use std::fs;
use std::path::Path;

use harness::steps::console::doctor_says;
use harness::{Cluster, Options, TIMEOUT, eventually};

use super::histories::{backup, copy, empty, roll_back, snapshot, write};
use super::lost_majority::confirmation;

const FORCE: &str = "RAFT_FORCE_NEW_CLUSTER";

/// Kills all members, and sets `RAFT_FORCE_NEW_CLUSTER` on member 1 to its confirmation value.
async fn confirm_force(cluster: &mut Cluster) {
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    let code = confirmation(cluster, 1).await;
    cluster.member(1).set(FORCE, &code);
}

fn restore(cluster: &mut Cluster, id: u64, file: &str) {
    let member = cluster.member(id);
    member.unset(FORCE);
    member.set("RAFT_RESTORE", file);
    cluster.restart(id);
}

async fn next_revision(cluster: &Cluster) -> i64 {
    let put = async || cluster.client(1).put("next", "").await.map_err(|why| why.to_string());
    eventually("a write", put).await
}

/// Member 1's old volume lists only dead peers. So member 1 learns that it has already forced a new
/// cluster only when member 4 contacts it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forcing_a_second_new_cluster_from_an_old_volume_copy_is_refused() {
    let mut cluster = Cluster::start(Options::default()).await;
    write(&cluster, 1, "before").await;
    confirm_force(&mut cluster).await;
    let volume = tempfile::tempdir().expect("a directory");
    copy(&cluster.member(1).data_dir, &volume.path().join("copy"));
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
    doctor_says(cluster.member(1), 1, "was left behind by RAFT_FORCE_NEW_CLUSTER").await;
    cluster.join(4, &[1], &[]);
    cluster.settled_among(&[1, 4]).await;
    cluster.kill(1);
    cluster.kill(4);
    cluster.restart(4);
    doctor_says(cluster.member(4), 1, "This member reaches no quorum").await;

    roll_back(&mut cluster, 1, &volume.path().join("copy"));
    cluster.restart(1);
    assert_eq!(cluster.member(1).exit(TIMEOUT).await.code(), Some(78));
    cluster.member(1).logged("a new cluster was already forced").await;
    cluster.restart(1);
    doctor_says(cluster.member(1), 1, "claims a place in this cluster").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_member_receives_no_data_until_its_disk_accepts_the_lineage() {
    let mut cluster = Cluster::start(Options::default()).await;
    write(&cluster, 1, "before").await;
    let initial = cluster.member(1).data_dir.clone();
    // A directory at the path of the temporary file makes the write fail, even for root.
    let volume = tempfile::tempdir().expect("a directory");
    let obstacle = volume.path().join("family.tmp");
    fs::create_dir(&obstacle).expect("create a directory");
    cluster.join(4, &[1], &[("RAFT_DATA_DIR", volume.path().to_str().expect("UTF-8"))]);
    cluster.member(4).logged("cannot store the cluster's lineage").await;
    write(&cluster, 1, "meanwhile").await;
    doctor_says(cluster.member(4), 1, "family.tmp").await;
    assert!(!cluster.client(4).serves("ready").await);

    fs::remove_dir(obstacle).expect("remove the obstacle");
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.kill(4);
    let origin = |directory: &Path| fs::read(directory.join("origin")).expect("read the file");
    assert_eq!(origin(volume.path()), origin(&initial));
    assert!(volume.path().join("family").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_automatic_revision_bump_starts_above_all_earlier_revisions() {
    let mut cluster = Cluster::start(Options::default().formed_by_a_majority()).await;
    cluster.client(1).surely_put("saved", "value").await;
    let file = backup(&cluster).await;
    confirm_force(&mut cluster).await;
    cluster.restart(1);
    let mut highest = next_revision(&cluster).await;
    for _ in 0..2 {
        for id in cluster.ids() {
            if cluster.member(id).runs() {
                cluster.kill(id);
            }
            empty(&mut cluster, id);
        }
        // Start member 2 without `RAFT_RESTORE` first. Member 2 must still restore the backup when
        // it is restarted with that variable.
        restore(&mut cluster, 1, &file);
        cluster.member(2).unset("RAFT_RESTORE");
        cluster.member(2).clear_log();
        cluster.restart(2);
        cluster.member(2).logged("has to get its data from the cluster").await;
        cluster.kill(2);
        restore(&mut cluster, 2, &file);
        cluster.settled_among(&[1, 2]).await;
        restore(&mut cluster, 3, &file);
        cluster.settled().await;
        assert_eq!(cluster.client(3).sure_value("saved").await, Some(b"value".to_vec()));
        let revision = next_revision(&cluster).await;
        assert!(revision > highest, "{revision} after {highest}");
        highest = revision;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_second_cluster_after_only_one_member_is_restored() {
    let mut cluster = Cluster::start(Options::default()).await;
    write(&cluster, 1, "before").await;
    let file = backup(&cluster).await;
    cluster.kill(1);
    empty(&mut cluster, 1);
    let alone = format!("1={}", cluster.member(1).peer_addr);
    cluster.member(1).set("RAFT_PEERS", &alone);
    restore(&mut cluster, 1, &file);
    for id in [1, 2] {
        doctor_says(cluster.member(id), 1, "A second cluster serves").await;
    }
    cluster.kill(3);
    restore(&mut cluster, 3, &file);
    write(&cluster, 3, "after").await;
    doctor_says(cluster.member(3), 1, "The backup in RAFT_RESTORE was not restored").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_to_replace_a_reachable_member_does_not_remove_it() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.join(4, &[1], &[("RAFT_REPLACES", "2")]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.member(4).logged("RAFT_REPLACES has no effect: member 2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_rolled_back_volume_in_a_two_member_cluster() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    cluster.remove(3, 1).await;
    cluster.ended_as_removed(3).await;
    let volume = snapshot(&mut cluster, 2);
    cluster.lead_with(1, &[1, 2]).await;
    write(&cluster, 1, "later").await;
    cluster.kill(2);
    roll_back(&mut cluster, 2, &volume);
    cluster.restart(2);
    for id in [2, 1] {
        doctor_says(cluster.member(id), 1, "volume was rolled back").await;
    }
    cluster.join(4, &[1], &[]);
    write(&cluster, 2, "rebuilt").await;
}
