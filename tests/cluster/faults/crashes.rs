//! Tests of SIGKILL and SIGSTOP under load, sent to a follower, to the leader or to all members.

use harness::{Cluster, Load, Options};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashed_follower_loses_no_write_and_rejoins() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    for _ in 0..3 {
        traffic.acknowledged(100).await;
        let lead = cluster.settled().await;
        let follower = cluster.others(lead.id)[1];
        cluster.kill(follower);
        traffic.acknowledged(100).await;
        cluster.restart(follower);
        let lead = cluster.settled().await;
        cluster.caught_up(follower, lead.id).await;
    }
    traffic.stop().await.judge(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_after_all_members_are_killed() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    for _ in 0..3 {
        traffic.acknowledged(150).await;
        for id in cluster.ids() {
            cluster.kill(id);
        }
        for id in cluster.ids() {
            cluster.restart(id);
        }
        cluster.settled().await;
    }
    traffic.acknowledged(100).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// Acknowledged writes must survive although two of the three members are down at times, with logs
/// of different lengths.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_crashes_lose_no_write() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    for round in 0..4 {
        traffic.acknowledged(60).await;
        let (first, second) = (round % 3 + 1, (round + 1) % 3 + 1);
        cluster.kill(first);
        traffic.acknowledged(20).await;
        cluster.kill(second);
        cluster.restart(first);
        traffic.acknowledged(20).await;
        cluster.restart(second);
    }
    cluster.settled().await;
    traffic.acknowledged(50).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// A thawed leader does not know yet that it was replaced, and must not serve reads from its store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_leader_serves_no_stale_read_when_it_resumes_after_a_freeze() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    for _ in 0..3 {
        traffic.acknowledged(100).await;
        let old = cluster.settled().await;
        cluster.client(old.id).surely_put("frozen", "old").await;
        cluster.member(old.id).freeze();
        let new = cluster.replaced(old).await;
        cluster.client(new.id).surely_put("frozen", "new").await;
        // This read is sent while the old leader is frozen, and is answered after the thaw.
        let client = cluster.client(old.id).clone();
        let early = tokio::spawn(async move { client.value("frozen").await });
        traffic.acknowledged(50).await;
        cluster.member(old.id).thaw();
        let late = cluster.client(old.id).value("frozen").await;
        // An error is acceptable; a stale value is not.
        for value in [early.await.expect("no panic"), late].into_iter().flatten() {
            assert_eq!(value.as_deref(), Some(b"new".as_slice()));
        }
        cluster.settled().await;
    }
    traffic.stop().await.judge(&mut cluster).await;
}
