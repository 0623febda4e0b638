//! Tests how members report their contact with each peer, in `/status` and in `/metrics`.

use std::time::Duration;

use harness::{Cluster, Options, despite_stalls, eventually, http, in_time};
use serde_json::Value;

/// Maximum time until every other member reports an unresponsive one.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The number of contacts between idle members that the test waits for.
const CONTACTS: u32 = 6;

async fn status(addr: &str) -> Value {
    serde_json::from_str(&http::get(addr, "/status").await.body).expect("JSON")
}

/// The entry for `peer` in the `/status` of the member at `addr`.
async fn contact(addr: &str, peer: u64) -> Value {
    let mut status = status(addr).await;
    let peers = status["peers"].as_array_mut().expect("a list");
    let found = peers.iter().position(|view| view["id"] == peer);
    peers.swap_remove(found.unwrap_or_else(|| panic!("{peer} is not in {peers:?}")))
}

/// Checks that every member at `addresses` reports the reachability of `peer` as `reached`, in both
/// `/status` and `/metrics`.
async fn all_show(addresses: &[String], peer: u64, reached: bool) -> Result<(), String> {
    let end = format!("Remote=\"{peer}\"}} {}", u8::from(reached));
    for addr in addresses {
        let contact = contact(addr, peer).await;
        let metrics = http::get(addr, "/metrics").await.body;
        let mut active =
            metrics.lines().filter(|line| line.starts_with("etcd_network_active_peers{"));
        if contact["reached"] != reached || !active.any(|line| line.ends_with(&end)) {
            return Err(format!("{addr}: {contact} in the status, and {metrics}"));
        }
    }
    Ok(())
}

pub async fn peers_report_frozen_or_dead_member_within_a_second() {
    let mut cluster = Cluster::start(Options::default()).await;
    despite_stalls(async || {
        let lead = cluster.settled().await;
        let away = cluster.others(lead.id)[0];
        let others = cluster.others(away).into_iter();
        let others: Vec<String> = others.map(|id| cluster.member(id).client_addr.clone()).collect();
        for dies in [false, true] {
            eventually("the member to be reachable", async || all_show(&others, away, true).await)
                .await;
            if dies {
                cluster.kill(away);
            } else {
                cluster.member(away).freeze();
            }
            let look = async || all_show(&others, away, false).await;
            let shown = in_time(DELAY_MAX, "the member to be reported unreachable", look).await;
            if dies {
                cluster.restart(away);
            } else {
                cluster.member(away).thaw();
            }
            shown?;
        }
        Ok(())
    })
    .await;
}

pub async fn followers_stay_in_contact_while_idle() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let [follower, other] = cluster.others(lead.id)[..] else { panic!("three members") };
    let addr = cluster.member(follower).client_addr.clone();
    despite_stalls(async || {
        eventually("one follower to reach the other", async || {
            let contact = contact(&addr, other).await;
            if contact["reached"] == true { Ok(()) } else { Err(contact.to_string()) }
        })
        .await;
        let (mut contacts, mut last_seconds) = (0, f64::MAX);
        while contacts < CONTACTS {
            let contact = contact(&addr, other).await;
            if contact["reached"] != true {
                return Err(format!("not reached after {contacts} contacts: {contact}"));
            }
            let seconds = contact["last_contact_seconds"].as_f64().expect("a time of last contact");
            contacts += u32::from(seconds < last_seconds);
            last_seconds = seconds;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    })
    .await;
}

pub async fn leader_reports_match_index_of_dead_follower() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let [dead, alive] = cluster.others(lead.id)[..] else { panic!("three members") };
    let [leader, follower] = [lead.id, alive].map(|id| cluster.member(id).client_addr.clone());
    cluster.client(lead.id).surely_put("k", "v").await;
    let matched = eventually("the follower to have the leader's log", async || {
        let last = status(&leader).await["last_index"].as_u64();
        let matched = contact(&leader, dead).await["match_index"].as_u64();
        if matched >= last { Ok(matched) } else { Err(format!("{matched:?} of {last:?}")) }
    })
    .await;
    cluster.kill(dead);
    cluster.client(lead.id).surely_put("k", "later value").await;
    eventually("the live follower to be ahead of the dead one", async || {
        let [gone, there] = [contact(&leader, dead).await, contact(&leader, alive).await];
        let [dead_index, later] = [&gone, &there].map(|contact| contact["match_index"].as_u64());
        assert!(dead_index >= matched, "the match index fell below {matched:?}: {gone}");
        let is_seen = later > dead_index && gone["reached"] == false;
        if is_seen { Ok(()) } else { Err(format!("{gone} {there}")) }
    })
    .await;
    assert_eq!(
        contact(&follower, lead.id).await["match_index"],
        Value::Null,
        "only a leader reports match indices"
    );
}
