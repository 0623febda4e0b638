//! Tests that a healthy cluster keeps serving when a non-member contacts it, or when old volumes
//! return but no data are lost. The simulator tests the rules (`tests/sim/starts`); these tests
//! check the binary and the manual's procedures.

use std::fs;

use harness::{Cluster, Member, Options, TIMEOUT, free_port};
use raft_node::proto::etcdserverpb as pb;

use super::histories::{assert_fenced, backup, copy, empty, move_away, roll_back, snapshot, write};
use super::lost_majority::confirmation;

/// Starts two clusters, blue and green. Blue replaces its member 3, whose address stays in blue's
/// `RAFT_PEERS`. Green's member 5 then reuses that address.
async fn freed_address_reused(token: &str) -> (Cluster, Cluster) {
    let mut blue = Cluster::start(Options::default()).await;
    let mut green = Cluster::start(Options::default().env("RAFT_CLUSTER_TOKEN", token)).await;
    blue.client(1).surely_put("color", "blue").await;
    green.client(1).surely_put("color", "green").await;
    blue.kill(3);
    blue.join(4, &[1], &[("RAFT_REPLACES", "3")]);
    blue.voters(&[1, 2, 4], 1).await;
    let freed = blue.member(3).peer_addr.clone();
    green.join(5, &[1], &[("RAFT_PEER_LISTEN", &freed), ("RAFT_PEER_ADVERTISE", &freed)]);
    green.voters(&[1, 2, 3, 5], 1).await;
    (blue, green)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_clusters_keep_serving_when_one_reuses_an_address_of_the_other() {
    let (mut blue, mut green) = freed_address_reused("green").await;
    for member in [blue.member(1), green.member(5)] {
        member.logged("to be a member of another cluster").await;
    }
    blue.settled_among(&[1, 2, 4]).await;
    // A damaged member of the blue cluster first asks the green cluster to readmit it. When green
    // refuses, the member must try its own cluster.
    let others = [green.member(1), blue.member(2)].map(|member| member.peer_addr.clone());
    blue.kill(4);
    fs::write(blue.member(4).data_dir.join("identity"), "nonsense").expect("damage it");
    blue.member(4).set("RAFT_JOIN", &others.join(","));
    blue.restart(4);
    blue.settled_among(&[1, 2, 4]).await;
    assert_eq!(blue.client(4).sure_value("color").await, Some(b"blue".to_vec()));
    assert_eq!(green.client(5).sure_value("color").await, Some(b"green".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_serves_its_data_again_once_an_earlier_releases_fence_file_is_deleted() {
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.client(1).surely_put("k", "v").await;
    cluster.kill(1);
    let fence = cluster.member(1).data_dir.join("fence");
    fs::write(&fence, include_str!("../../fixtures/fence-fb6fc0d")).expect("write the fence");
    cluster.restart(1);
    assert_fenced(cluster.member(1), "An earlier release wrote this fence").await;
    fs::remove_file(fence).expect("delete the fence");
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_keeps_serving_and_a_returning_old_member_is_fenced() {
    let mut cluster = Cluster::start(Options::default().formed_by_a_majority()).await;
    cluster.client(1).surely_put("base", "v").await;
    let file = backup(&cluster).await;
    cluster.client(3).surely_put("after the backup", "v").await;
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    for id in [1, 2] {
        empty(&mut cluster, id);
        cluster.member(id).set("RAFT_RESTORE", &file);
        cluster.restart(id);
    }
    cluster.settled_among(&[1, 2]).await;
    cluster.client(1).surely_put("new", "data").await;
    cluster.restart(3);
    assert_fenced(cluster.member(3), "the only copy of the writes after the backup").await;
    let reporters = [1, 2].map(|id| format!("member {id} at {}", cluster.member(id).peer_addr));
    let log = cluster.member(3).log();
    assert!(reporters.iter().any(|reporter| log.contains(reporter)), "{log}");
    cluster.client(1).surely_put("still", "serving").await;
    move_away(&mut cluster, 3);
    cluster.restart(3);
    cluster.settled().await;
    assert_eq!(cluster.client(3).sure_value("new").await, Some(b"data".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_clone_that_forced_a_new_cluster_exits_on_reaching_the_original_cluster() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("k", "v").await;
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    let confirmed = confirmation(&mut cluster, 1).await;
    cluster.member(1).unset("RAFT_FORCE_NEW_CLUSTER");
    let root = tempfile::tempdir().expect("a directory");
    let mut drill = Member::new(1, root.path(), Vec::new());
    let peers = [1, 2, 3].map(|id| format!("{id}={}", cluster.member(id).peer_addr));
    drill.set("RAFT_PEERS", &peers.join(","));
    drill.set("RAFT_FORCE_NEW_CLUSTER", &confirmed);
    copy(&cluster.member(1).data_dir, &drill.data_dir);
    drill.start();
    drill.logged("this member continues alone").await;
    drill.kill();
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.settled().await;
    drill.start();
    assert_fenced(&mut drill, "is a clone").await;
    cluster.settled().await;
    cluster.client(2).surely_put("still", "serving").await;

    // The copied member is usable as long as it cannot reach the original cluster.
    for id in cluster.ids() {
        cluster.kill(id);
    }
    fs::remove_file(drill.data_dir.join("fence")).expect("delete the fence");
    drill.clear_log();
    drill.start();
    drill.logged("serving").await;
    drill.terminate();
    assert_eq!(drill.exit(TIMEOUT).await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_followers_restarted_on_outdated_volumes_are_rebuilt_from_the_leader() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let followers = cluster.others(lead.id);
    let volumes: Vec<_> = followers.iter().map(|id| snapshot(&mut cluster, *id)).collect();
    write(&cluster, lead.id, "acknowledged").await;
    for id in &followers {
        cluster.kill(*id);
    }
    for (id, volume) in followers.iter().zip(volumes) {
        roll_back(&mut cluster, *id, &volume);
        cluster.restart(*id);
    }
    for id in followers {
        cluster.member(id).logged("begins again with an empty directory").await;
    }
    cluster.settled().await;
    for id in cluster.ids() {
        assert_eq!(cluster.client(id).sure_value("acknowledged 19").await, Some(b"v".to_vec()));
    }
}

/// Member 3 has the newest volume snapshot and starts first. Its data must survive, although its
/// long election timeout lets the other members campaign earlier.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restoring_all_volumes_keeps_the_writes_of_the_newest_volume() {
    let mut cluster = Cluster::start(Options::default()).await;
    let mut volumes = Vec::new();
    for id in cluster.ids() {
        write(&cluster, id, &format!("before {id}")).await;
        volumes.push((id, snapshot(&mut cluster, id)));
    }
    for id in cluster.ids() {
        cluster.kill(id);
    }
    cluster.member(3).set("RAFT_ELECTION_TIMEOUT_MIN_MS", "5000");
    cluster.member(3).set("RAFT_ELECTION_TIMEOUT_MAX_MS", "6000");
    for (id, volume) in volumes.into_iter().rev() {
        roll_back(&mut cluster, id, &volume);
        cluster.member(id).clear_log();
        cluster.restart(id);
        cluster.member(id).logged("serving").await;
    }
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("before 3 19").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_forms_although_a_member_loses_its_directory_during_the_bootstrap() {
    let mut cluster = Cluster::prepare(Options::default()).await;
    cluster.member(1).set("RAFT_LOG", "info,raft_node::transport=debug");
    for id in [1, 2] {
        cluster.restart(id);
    }
    cluster.member(1).logged("peer connected to us").await;
    cluster.kill(2);
    empty(&mut cluster, 2);
    cluster.restart(2);
    cluster.member(1).logged("a peer got a new data directory").await;
    cluster.restart(3);
    cluster.settled().await;
}

/// The volume snapshots of members 1 to 3 were taken before member 4 joined. So the restored
/// members learn of member 4 only when it contacts them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restoring_all_volumes_keeps_writes_held_only_by_the_member_that_joined_last() {
    let mut cluster = Cluster::start(Options::default()).await;
    write(&cluster, 1, "before").await;
    let mut volumes = Vec::from([1, 2, 3].map(|id| (id, snapshot(&mut cluster, id))));
    cluster.join(4, &[1], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    write(&cluster, 4, "after").await;
    volumes.insert(0, (4, snapshot(&mut cluster, 4)));
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for (id, volume) in volumes {
        roll_back(&mut cluster, id, &volume);
        cluster.member(id).clear_log();
        cluster.restart(id);
        cluster.member(id).logged("serving").await;
    }
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("after 19").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_restored_from_old_volumes_recover_newer_writes_from_a_learner() {
    let mut cluster = Cluster::start(Options::default()).await;
    let address = format!("127.0.0.1:{}", free_port());
    let client = cluster.client(1).clone();
    let request =
        pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{address}")], is_learner: true };
    client.timely(client.members().member_add(request)).await.expect("added");
    cluster.join(4, &[1], &[("RAFT_PEER_LISTEN", &address)]);
    write(&cluster, 1, "before").await;
    cluster.caught_up(4, 1).await;
    let volumes = [1, 2, 3].map(|id| (id, snapshot(&mut cluster, id)));
    write(&cluster, 1, "after").await;
    cluster.caught_up(4, 1).await;
    cluster.stop(4).await;
    for id in [1, 2, 3] {
        cluster.kill(id);
    }
    cluster.member(4).clear_log();
    cluster.restart(4);
    cluster.member(4).logged("serving").await;
    for (id, volume) in volumes {
        roll_back(&mut cluster, id, &volume);
        cluster.restart(id);
    }
    cluster.settled_among(&[1, 2, 3]).await;
    assert_eq!(cluster.client(1).sure_value("after 19").await, Some(b"v".to_vec()));
    assert!(cluster.client(4).status().await.expect("the status").is_learner);
}

/// There are two clusters with the same token and member ids: an existing one (blue) and a new one
/// (green). A green member dials blue by mistake, so blue treats it as a blue member that has lost
/// its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_forms_after_a_mistyped_address_is_corrected() {
    let mut blue = Cluster::start(Options::default()).await;
    let mut green = Cluster::prepare(Options::default()).await;
    blue.client(1).surely_put("color", "blue").await;
    let mut peers = [1, 2, 3].map(|id| format!("{id}={}", green.member(id).peer_addr));
    let correct = peers.join(",");
    peers[2] = format!("3={}", blue.member(3).peer_addr);
    green.member(1).set("RAFT_PEERS", &peers.join(","));
    green.restart(1);
    green.member(1).logged("belongs to another cluster, correct RAFT_PEERS").await;
    green.kill(1);
    green.member(1).set("RAFT_PEERS", &correct);
    empty(&mut green, 1);
    for id in green.ids() {
        green.restart(id);
    }
    green.settled().await;
    blue.settled().await;
    assert_eq!(green.client(1).sure_value("color").await, None);
    assert_eq!(blue.client(1).sure_value("color").await, Some(b"blue".to_vec()));
}

/// The initial member's `RAFT_PEERS` lists no other member, so it needs `RAFT_JOIN`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_initial_member_rejoins_after_another_member_forces_a_new_cluster() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join(2, &[1], &[]);
    cluster.voters(&[1, 2], 1).await;
    write(&cluster, 2, "kept").await;
    for id in [1, 2] {
        cluster.kill(id);
    }
    let confirmed = confirmation(&mut cluster, 2).await;
    for id in [1, 2] {
        cluster.member(id).set("RAFT_FORCE_NEW_CLUSTER", &confirmed);
    }
    cluster.restart(2);
    empty(&mut cluster, 1);
    let forced = cluster.member(2).peer_addr.clone();
    cluster.member(1).set("RAFT_JOIN", &forced);
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("kept 19").await, Some(b"v".to_vec()));
}
