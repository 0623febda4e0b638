//! Tests that an empty member joins only its own cluster, and reports what it is waiting for. The
//! tests of `start::decision` and `tests/sim/starts` cover the detailed rules.

use std::fs;
use std::process::Command;

use harness::steps::console::doctor_says;
use harness::{Cluster, Options, eventually, free_port, http};
use raft_node::proto::etcdserverpb as pb;
use tonic::Code;

use super::histories::{assert_fenced, empty, move_away};

async fn cluster_with_token(token: &str) -> Cluster {
    let cluster = Cluster::start(Options::growing().env("RAFT_CLUSTER_TOKEN", token)).await;
    cluster.client(1).surely_put("color", token).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_sends_no_join_request_to_a_cluster_with_a_different_cluster_token() {
    let (mut blue, mut green) =
        tokio::join!(cluster_with_token("blue"), cluster_with_token("green"));
    // Add member 2 to the green cluster, configured with the default cluster token, which is
    // allowed. Member 2 must still count as green, so a blue node must not join through it.
    green.join(2, &[1], &[("RAFT_CLUSTER_TOKEN", "raft")]);
    green.voters(&[1, 2], 1).await;
    let mistyped = green.member(2).peer_addr.clone();
    blue.join(4, &[], &[("RAFT_JOIN", &mistyped), ("RAFT_REPLACES", "1")]);
    doctor_says(blue.member(4), 1, "a cluster with another RAFT_CLUSTER_TOKEN").await;

    blue.kill(4);
    let both = format!("{mistyped},{}", blue.member(1).peer_addr);
    blue.member(4).set("RAFT_JOIN", &both);
    blue.member(4).unset("RAFT_REPLACES");
    blue.restart(4);
    blue.voters(&[1, 4], 1).await;
    assert_eq!(blue.client(4).sure_value("color").await, Some(b"blue".to_vec()));
    green.voters(&[1, 2], 1).await;

    // With green's token, a join through the same member succeeds.
    green.join(3, &[2], &[]);
    green.voters(&[1, 2, 3], 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_member_answers_probes_while_it_waits_for_a_quorum() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("k", "v").await;
    for id in [2, 3] {
        cluster.caught_up(id, 1).await;
    }
    cluster.kill(2);
    cluster.kill(3);
    empty(&mut cluster, 3);
    let probes = format!("127.0.0.1:{}", free_port());
    cluster.member(3).set("RAFT_METRICS_LISTEN", &probes);
    cluster.restart(3);
    doctor_says(cluster.member(3), 1, "and waits for its cluster to rebuild it").await;
    let addr = cluster.member(3).client_addr.clone();
    for (path, status) in [("/livez", 200), ("/readyz", 503), ("/health", 503), ("/metrics", 200)] {
        for port in [&addr, &probes] {
            assert_eq!(http::get(port, path).await.status, status, "{path} at {port}");
        }
    }
    assert_eq!(http::get(&addr, "/").await.status, 200);
    let client = cluster.new_client(3);
    let stale = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    for refusal in [
        client.kv().range(stale).await.map(drop),
        client.put("k", "w").await.map(drop),
        client.members().member_list(pb::MemberListRequest::default()).await.map(drop),
    ] {
        assert_eq!(refusal.expect_err("it has no data").code(), Code::Unavailable);
    }
    let alive = cluster.member(3).command().args(["health", ""]).output().expect("it runs");
    assert!(alive.status.success(), "{alive:?}");
    doctor_says(cluster.member(1), 1, "node3 runs without its data, and asks to be rebuilt").await;

    cluster.restart(2);
    cluster.settled().await;
    assert_eq!(cluster.client(3).sure_value("k").await, Some(b"v".to_vec()));
    doctor_says(cluster.member(3), 0, "sees nothing that needs attention").await;
}

/// Waits until all members have the same `origin` file, which shows that they share a history. The
/// file holds the time at which the history began. A new directory starts with its own time, and
/// later adopts the earliest time that a peer reports.
async fn founding_times_agree(cluster: &mut Cluster) {
    eventually("one founding time", async || {
        let origins = [1, 2, 3].map(|id| fs::read(cluster.member(id).data_dir.join("origin")).ok());
        let agree = origins.iter().all(|origin| origin.is_some() && *origin == origins[0]);
        if agree { Ok(()) } else { Err(format!("{origins:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_an_old_disk_refuses_to_serve_after_all_disks_were_replaced() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("early", "v").await;
    founding_times_agree(&mut cluster).await;
    for id in cluster.ids() {
        cluster.caught_up(id, cluster.others(id)[0]).await;
        cluster.kill(id);
        move_away(&mut cluster, id);
        cluster.restart(id);
        cluster.member(id).logged("begins again with an empty directory").await;
        cluster.settled().await;
        founding_times_agree(&mut cluster).await;
    }
    cluster.kill(1);
    empty(&mut cluster, 1);
    fs::rename(cluster.root().join("kept 1"), &cluster.member(1).data_dir).expect("put it back");
    cluster.restart(1);
    assert_fenced(cluster.member(1), "The other side has the newer data").await;
    assert!(!cluster.member(1).log().contains("for good"), "the live cluster must go on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_answers_probes_but_no_grpc_while_it_reads_its_directory() {
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.kill(1);
    // Simulate a hung disk with a named pipe, which blocks the member when it opens the file.
    let pipe = cluster.member(1).data_dir.join("restarts");
    fs::remove_file(&pipe).expect("every start reads this file");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    cluster.restart(1);
    doctor_says(cluster.member(1), 1, "node1 reads its data directory").await;
    assert_eq!(http::get(&cluster.member(1).client_addr, "/livez").await.status, 200);
    cluster.new_client(1).status().await.expect_err("gRPC is not served yet");
}
