//! Tests clusters on slow links with the default timeouts. Every operation must still succeed as
//! long as leadership is stable.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use harness::latency::{self, Asks, LatencyProbe};
use harness::{Client, Cluster, Load, Options, despite_stalls, http, within};

use crate::namespaces::Namespaces;

/// The one-way delay to another continent.
const CONTINENT: Duration = Duration::from_millis(40);
/// The one-way network delay of a long intercontinental link.
const OCEAN: Duration = Duration::from_millis(100);

/// How long `of_one_member` keeps one member's links slow.
const FAR_FOR: Duration = Duration::from_secs(3);

/// A round trip of 80 ms: a follower's read takes longer than the shortest election timeout.
pub async fn of_a_continent() {
    serves_with(CONTINENT).await;
}

/// A round trip of 200 ms, which is between the minimum and the maximum election timeout.
pub async fn of_an_ocean() {
    serves_with(OCEAN).await;
}

/// Tests that the majority keeps serving while one follower has slow links.
pub async fn of_one_member() {
    despite_stalls(others_are_served).await;
}

async fn others_are_served() -> Result<(), String> {
    let namespaces = Namespaces::new(3);
    let mut cluster = namespaces.cluster().await;
    let lead = cluster.settled().await;
    let far = cluster.others(lead.id)[0];
    let near: Vec<Client> =
        cluster.others(far).into_iter().map(|id| cluster.client(id).clone()).collect();
    let clients = LatencyProbe::start_all(&near).await;
    namespaces.wire.change_to(far, |way| way.delay = CONTINENT);
    namespaces.wire.change_from(far, |way| way.delay = CONTINENT);
    tokio::time::sleep(FAR_FOR).await;
    cluster.with_logs(latency::all_served(clients, "a member on slow links").await)
}

/// With `delay`, every member serves writes and reads, a restarted and a joining member become
/// ready, and the log and the metrics report the latency.
async fn serves_with(delay: Duration) {
    let namespaces = Namespaces::new(4);
    let mut cluster = Cluster::start(namespaces.options(Options::default())).await;
    cluster.settled().await;
    namespaces.wire.delay(delay);
    for asks in [Asks::Put, Asks::Get] {
        despite_stalls(async || answers(&cluster, asks, delay).await).await;
    }
    let traffic = Load::start(cluster.clients());
    let lead = cluster.settled().await;
    let follower = cluster.others(lead.id)[0];
    let start = Instant::now();
    cluster.kill(follower);
    cluster.restart(follower);
    cluster.settled().await;
    println!("{delay:?}: a member that started again is ready after {:?}", start.elapsed());
    let start = Instant::now();
    cluster.join(4, &[1, 2, 3], &[]);
    cluster.voters(&[1, 2, 3, 4], lead.id).await;
    println!("{delay:?}: a member that joined votes after {:?}", start.elapsed());
    assert_latency_is_reported(&mut cluster, lead.id).await;
    namespaces.wire.heal();
    cluster.settled().await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// Checks that every member serves requests of the kind `asks` without errors.
async fn answers(cluster: &Cluster, asks: Asks, delay: Duration) -> Result<(), String> {
    let clients = cluster.clients().iter();
    let watched = clients.map(|client| LatencyProbe::watch(client, asks, Duration::from_secs(2)));
    let trouble = format!("links of {delay:?}");
    join_all(watched).await.iter().try_for_each(|seen| seen.served(&trouble))
}

async fn assert_latency_is_reported(cluster: &mut Cluster, id: u64) {
    within(Duration::from_secs(10), "the log to say how slow the links are", async || {
        let log = cluster.member(id).log();
        let says = ["is close to the election timeout", "RAFT_ELECTION_TIMEOUT_MIN_MS"];
        if says.iter().all(|words| log.contains(words)) { Ok(()) } else { Err(String::new()) }
    })
    .await;
    let addr = cluster.member(id).client_addr.clone();
    let metrics = http::get(&addr, "/metrics").await.body;
    assert!(metrics.contains("etcd_network_peer_round_trip_time_seconds_count{To="), "{metrics}");
}
