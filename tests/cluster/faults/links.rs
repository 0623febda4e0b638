//! Tests of networks that are partitioned, silent, one-way or slow.

use std::time::Duration;

use harness::link::Way;
use harness::{Client, Cluster, Load, Options, eventually};

/// Waits until the partitioned `leader` has stepped down and reports that there is no leader.
async fn wait_until_stepped_down(leader: &Client) {
    eventually("the cut-off leader to step down", async || {
        let status = leader.status().await.map_err(|status| status.to_string())?;
        if status.leader == 0 && !leader.serves("leader").await && !leader.serves("ready").await {
            Ok(())
        } else {
            Err(format!("it still reports {} as the leader", status.leader))
        }
    })
    .await;
}

/// Repairs all links, and waits until member `id` has caught up with the leader.
async fn rejoined(cluster: &mut Cluster, id: u64) {
    cluster.net().heal();
    let lead = cluster.settled().await;
    cluster.caught_up(id, lead.id).await;
}

/// Packets are dropped but no connection is reset, as with `docker network disconnect`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_steps_down_and_later_rejoins_when_its_packets_are_dropped() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    let traffic = Load::start(cluster.clients());
    for _ in 0..2 {
        traffic.acknowledged(80).await;
        let old = cluster.settled().await;
        cluster.net().silence(old.id);
        cluster.replaced(old).await;
        wait_until_stepped_down(cluster.client(old.id)).await;
        let local = cluster.client(old.id).get_local("load/0").await;
        local.expect("a serializable read needs no majority");
        let stranded = cluster.client(old.id).get("load/0").await;
        stranded.expect_err("a linearizable read needs a majority");
        traffic.acknowledged(40).await;
        rejoined(&mut cluster, old.id).await;
    }
    traffic.stop().await.judge(&mut cluster).await;
}

/// This partition resets the leader's connections and prevents new ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_leader_is_replaced_and_rejoins() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(80).await;
    let old = cluster.settled().await;
    cluster.net().cut(old.id);
    cluster.replaced(old).await;
    wait_until_stepped_down(cluster.client(old.id)).await;
    traffic.acknowledged(80).await;
    rejoined(&mut cluster, old.id).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// An isolated follower does not raise its term, so its return does not depose the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_follower_rejoins_without_an_election() {
    let mut cluster = Cluster::start(Options::default().long_timeouts().linked()).await;
    let traffic = Load::start(cluster.clients());
    let lead = cluster.settled().await;
    let follower = cluster.others(lead.id)[0];
    for silent in [false, true] {
        if silent {
            cluster.net().silence(follower);
        } else {
            cluster.net().cut(follower);
        }
        let alone = cluster.client(follower).clone();
        eventually("the follower to miss its leader", async || {
            let status = alone.status().await.map_err(|status| status.to_string())?;
            if status.leader == 0 { Ok(()) } else { Err(format!("{status:?}")) }
        })
        .await;
        traffic.acknowledged(100).await;
        cluster.net().heal();
        assert_eq!(cluster.settled().await, lead, "its return caused no election");
        cluster.caught_up(follower, lead.id).await;
    }
    traffic.stop().await.judge(&mut cluster).await;
}

/// A leader that can send but not receive commits nothing, so it must step down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_cannot_receive_steps_down() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(80).await;
    let old = cluster.settled().await;
    for other in cluster.others(old.id) {
        cluster.net().set_way(other, old.id, Way::Silent);
    }
    cluster.replaced(old).await;
    traffic.acknowledged(80).await;
    rejoined(&mut cluster, old.id).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// Writes continue while two members cannot reach each other but both reach the third.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_serves_when_two_members_reach_only_the_third() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(80).await;
    let lead = cluster.settled().await;
    let (cut_off, bridge) = (cluster.others(lead.id)[0], cluster.others(lead.id)[1]);
    cluster.net().set_way(lead.id, cut_off, Way::Silent);
    cluster.net().set_way(cut_off, lead.id, Way::Silent);
    traffic.acknowledged(200).await;
    eventually("the bridge to know a leader", async || cluster.lead_by(bridge).await).await;
    cluster.net().heal();
    cluster.settled().await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// With intercontinental latency, no member may treat a slow peer as dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_network_links_delay_writes_but_cause_no_election() {
    let mut cluster = Cluster::start(Options::default().long_timeouts().linked()).await;
    let lead = cluster.settled().await;
    cluster.net().slow(Duration::from_millis(40));
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(100).await;
    traffic.stop().await.judge(&mut cluster).await;
    assert_eq!(cluster.settled().await, lead, "there must be no election");
}
