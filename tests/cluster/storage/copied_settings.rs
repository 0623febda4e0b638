//! Tests that only the process at a member's address takes that member's place (ADR 61), and that
//! `doctor` reports settings which were copied or left set. The rules are tested in `node::survey`
//! and `tests/sim/starts`.

use std::fs;

use harness::link::Net;
use harness::steps::console::doctor_says;
use harness::steps::disks::is_voter_again;
use harness::{Cluster, Options, TIMEOUT, free_port};
use tempfile::TempDir;

use super::histories::{backup, copy, empty, write};

const NOT_REACHED: &str = "has not reached this process";
const HEALTHY: &str = "sees nothing that needs attention";

/// Options for a cluster whose members trust every caller that has their secret. The secret's file
/// and the directories of copies go into the returned folder.
fn with_secret() -> (Options, TempDir) {
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("secret");
    fs::write(&file, "0123456789abcdef0123456789abcdef").expect("write the secret");
    (Options::default().env("RAFT_PEER_SECRET_FILE", file.display().to_string()), folder)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_drill_with_copied_settings_is_refused_while_the_member_restarts() {
    let (options, folder) = with_secret();
    let mut cluster = Cluster::start(options).await;
    write(&cluster, 1, "before").await;
    let mut drill = cluster.member(1).with_copied_settings(folder.path());
    drill.set("RAFT_RESTORE", &backup(&cluster).await);
    drill.set("RAFT_RESTORE_BUMP_REVISION", "auto");
    drill.start();
    drill.logged("another process answers there").await;
    drill.logged("Rehearse a restore").await;

    cluster.stop(1).await;
    // The report needs five seconds of refusals, by which time member 1 has long been silent.
    doctor_says(cluster.member(2), 1, "node1 has an applicant that calls from 127.0.0.1").await;
    drill.logged("Connection refused").await;
    cluster.restart(1);
    cluster.settled().await;
    assert!(!drill.log().contains("accepted for a rebuild"), "{}", drill.log());

    cluster.kill(1);
    empty(&mut cluster, 1);
    cluster.restart(1);
    is_voter_again(&mut cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_drill_joins_no_cluster_that_began_without_its_backup() {
    let mut cluster = Cluster::start(Options::single()).await;
    write(&cluster, 1, "before").await;
    let file = backup(&cluster).await;
    cluster.join(2, &[1], &[("RAFT_RESTORE", &file)]);
    assert_eq!(cluster.member(2).exit(TIMEOUT).await.code(), Some(78));
    cluster.member(2).logged("did not begin with the backup in RAFT_RESTORE").await;

    cluster.kill(1);
    empty(&mut cluster, 1);
    cluster.member(1).set("RAFT_RESTORE", &file);
    cluster.restart(1);
    cluster.settled_among(&[1]).await;
    cluster.allow_growth().await;
    cluster.restart(2);
    cluster.voters(&[1, 2], 1).await;
}

/// The old machine has member 1's settings and its directory from a first installation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_of_an_earlier_installation_stops_nobody_and_takes_no_place() {
    let (options, folder) = with_secret();
    let mut cluster = Cluster::start(options).await;
    write(&cluster, 1, "trial").await;
    let mut old = cluster.member(1).with_copied_settings(folder.path());
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    copy(&cluster.member(1).data_dir, &old.data_dir);
    cluster.ids().into_iter().for_each(|id| empty(&mut cluster, id));
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.settled().await;
    write(&cluster, 2, "production").await;

    old.start();
    for id in [2, 3] {
        cluster.member(id).logged("has not found that process at a member's address").await;
    }
    doctor_says(cluster.member(1), 1, "node3 hears from such a process at 127.0.0.1").await;
    cluster.kill(2);
    empty(&mut cluster, 2);
    cluster.restart(2);
    is_voter_again(&mut cluster, 2).await;
    cluster.stop(3).await;
    write(&cluster, 2, "later").await;
}

/// Member 3 no longer listens at its listed address, as if a firewall blocked its peer port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilt_member_forms_a_quorum_with_a_peer_that_can_only_dial() {
    let mut cluster = Cluster::start(Options::default()).await;
    write(&cluster, 3, "before").await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    cluster.stop(3).await;
    let listed = cluster.member(3).peer_addr.clone();
    cluster.member(3).set("RAFT_PEER_LISTEN", &format!("127.0.0.1:{}", free_port()));
    cluster.restart(3);
    cluster.settled().await;
    cluster.kill(2);
    empty(&mut cluster, 2);
    cluster.restart(2);
    is_voter_again(&mut cluster, 2).await;
    doctor_says(cluster.member(1), 1, &format!("node2 cannot dial node3 at {listed}")).await;
    cluster.stop(1).await;
    write(&cluster, 2, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_member_that_has_not_started_yet_is_not_accepted() {
    let (options, folder) = with_secret();
    let mut cluster = Cluster::prepare(options.formed_by_a_majority()).await;
    let mut copied = cluster.member(3).with_copied_settings(folder.path());
    copied.start();
    cluster.restart(1);
    cluster.restart(2);
    cluster.settled_among(&[1, 2]).await;
    copied.logged("check that this member's RAFT_PEER_LISTEN covers").await;
    cluster.restart(3);
    cluster.settled().await;
    assert!(!cluster.member(3).log().contains("accept it again"), "member 3 needed a rebuild");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_joined_voter_or_replica_is_refused() {
    let (options, folder) = with_secret();
    let mut cluster = Cluster::start(options).await;
    cluster.join(4, &[1], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.join_replica(5, &[]).await;
    for id in [4, 5] {
        cluster.kill(id);
        let mut copied = cluster.member(id).with_copied_settings(folder.path());
        copied.start();
        copied.logged(NOT_REACHED).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacement_is_refused_until_it_answers_at_its_address() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.kill(3);
    cluster.settled_among(&[1, 2]).await;
    let elsewhere = format!("127.0.0.1:{}", free_port());
    cluster.join(4, &[1], &[("RAFT_REPLACES", "3"), ("RAFT_PEER_ADVERTISE", &elsewhere)]);
    cluster.member(4).logged(NOT_REACHED).await;
    cluster.kill(4);
    cluster.member(4).unset("RAFT_PEER_ADVERTISE");
    cluster.restart(4);
    cluster.voters(&[1, 2, 4], 1).await;
}

/// Member 1 does not listen at its listed address. Its peers reach it through a proxy at that
/// address, or by `RAFT_PEER_OVERRIDES`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_member_is_rebuilt_behind_a_proxy_or_an_override() {
    for has_proxy in [true, false] {
        let mut cluster = Cluster::prepare(Options::default()).await;
        let real = [1, 2, 3].map(|id| (id, cluster.member(id).peer_addr.clone()));
        let proxies = Net::between(&real).await;
        let unused = format!("127.0.0.1:{}", free_port());
        let listed = if has_proxy { proxies.addr(2, 1) } else { &unused };
        let peers = format!("1={listed},2={},3={}", real[1].1, real[2].1);
        for id in cluster.ids() {
            cluster.member(id).set("RAFT_PEERS", &peers);
            if !has_proxy && id != 1 {
                cluster.member(id).set("RAFT_PEER_OVERRIDES", &format!("1={}", real[0].1));
            }
            cluster.restart(id);
        }
        cluster.settled().await;
        write(&cluster, 1, "before").await;
        cluster.kill(1);
        empty(&mut cluster, 1);
        cluster.restart(1);
        cluster.member(1).logged("accepted for a rebuild").await;
        cluster.settled().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_compares_raft_restore_with_the_backup_that_the_cluster_began_with() {
    let mut cluster = Cluster::start(Options::single()).await;
    write(&cluster, 1, "before").await;
    let file = backup(&cluster).await;
    cluster.kill(1);
    empty(&mut cluster, 1);
    cluster.member(1).set("RAFT_RESTORE", &file);
    cluster.member(1).set("RAFT_RESTORE_BUMP_REVISION", "auto");
    cluster.restart(1);
    write(&cluster, 1, "after").await;
    let restart = async |cluster: &mut Cluster| {
        cluster.kill(1);
        cluster.restart(1);
        cluster.settled().await;
    };
    restart(&mut cluster).await;
    doctor_says(cluster.member(1), 0, HEALTHY).await;

    assert_eq!(backup(&cluster).await, file, "a newer backup replaces the file");
    restart(&mut cluster).await;
    doctor_says(cluster.member(1), 1, "The backup in RAFT_RESTORE was not restored").await;

    fs::remove_file(file).expect("remove the backup");
    restart(&mut cluster).await;
    doctor_says(cluster.member(1), 1, "It is not known whether the backup").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_member_that_could_form_a_cluster_alone_refuses_growth_or_is_reported() {
    let mut cluster = Cluster::start(Options::single()).await;
    doctor_says(cluster.member(1), 0, HEALTHY).await;
    cluster.join_replica(3, &[]).await;
    doctor_says(cluster.member(3), 1, "WARNING").await;
    for (by, call, body) in
        [(1, "add", r#"{"peerURLs":["http://127.0.0.1:1"]}"#), (3, "promote", r#"{"ID":3}"#)]
    {
        let path = format!("/v3/cluster/member/{call}");
        let refusal = harness::http::post(&cluster.member(by).client_addr, &path, body).await;
        assert!(refusal.body.contains("RAFT_BOOTSTRAP=never"), "{}", refusal.body);
    }
    cluster.join(2, &[3, 1], &[]);
    let new = cluster.member(2).peer_addr.clone();
    doctor_says(cluster.member(2), 1, &format!("RAFT_BOOTSTRAP=never and RAFT_JOIN={new}")).await;
    cluster.remove(3, 1).await;
    cluster.voters(&[1], 1).await;

    for (bootstrap, code, text) in
        [("never", 0, HEALTHY), ("all", 1, "node1 is the only initial member in its own")]
    {
        cluster.stop(1).await;
        cluster.member(1).set("RAFT_BOOTSTRAP", bootstrap);
        cluster.member(1).set("RAFT_JOIN", &new);
        cluster.restart(1);
        cluster.voters(&[1, 2], 1).await;
        doctor_says(cluster.member(2), code, text).await;
    }
}
