//! Networks that are partitioned, silent, one-way or slow.

use std::time::Duration;

use harness::link::Way;
use harness::{Client, Cluster, Load, Options, eventually};

/// An isolated leader notices within an election timeout, and reports it.
async fn knows_that_it_leads_nobody(leader: &Client) {
    eventually("the cut-off leader to step down", async || {
        let status = leader.status().await.map_err(|status| status.to_string())?;
        if status.leader == 0 && !leader.serves("leader").await && !leader.serves("ready").await {
            Ok(())
        } else {
            Err(format!("it takes {} for the leader", status.leader))
        }
    })
    .await;
}

/// Repairs all links, and waits until `id` has what the leader has.
async fn rejoined(cluster: &mut Cluster, id: u64) {
    cluster.net().heal();
    let lead = cluster.settled().await;
    cluster.caught_up(id, lead.id).await;
}

/// `docker network disconnect`: nothing arrives, and no connection breaks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_behind_black_hole_steps_down_and_rejoins() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    let traffic = Load::start(cluster.clients());
    for _ in 0..2 {
        traffic.acknowledged(80).await;
        let old = cluster.settled().await;
        cluster.net().silence(old.id);
        cluster.replaced(old).await;
        knows_that_it_leads_nobody(cluster.client(old.id)).await;
        let local = cluster.client(old.id).get_local("load/0").await;
        local.expect("its own data, as of before");
        let stranded = cluster.client(old.id).get("load/0").await;
        stranded.expect_err("a linearizable read needs a majority");
        traffic.acknowledged(40).await;
        rejoined(&mut cluster, old.id).await;
    }
    traffic.stop().await.judge(&mut cluster).await;
}

/// Connections break and cannot be made again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_leader_is_replaced_and_rejoins() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(80).await;
    let old = cluster.settled().await;
    cluster.net().cut(old.id);
    cluster.replaced(old).await;
    knows_that_it_leads_nobody(cluster.client(old.id)).await;
    traffic.acknowledged(80).await;
    rejoined(&mut cluster, old.id).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// An isolated follower does not raise its term, so the leader stays when it returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_follower_rejoins_without_an_election() {
    let mut cluster = Cluster::start(Options::default().patient().linked()).await;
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

/// The leader can send but not receive: it must not remain leader in name only.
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

/// Two members cannot reach each other, but both reach the third. Whichever leads, writes continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_serves_through_a_bridge_member() {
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

/// Intercontinental latency. No member may mistake a slow peer for a dead one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_links_delay_writes_without_elections() {
    let mut cluster = Cluster::start(Options::default().patient().linked()).await;
    let lead = cluster.settled().await;
    cluster.net().slow(Duration::from_millis(40));
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(100).await;
    traffic.stop().await.judge(&mut cluster).await;
    assert_eq!(cluster.settled().await, lead, "nobody stood for election");
}
