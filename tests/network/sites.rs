//! Tests a cluster with three voters in one site and two replicas in another.

use std::time::{Duration, Instant};

use harness::steps::watches;
use harness::{Client, Cluster, Load, TIMEOUT, despite_stalls, eventually};
use raft_node::proto::mvccpb::KeyValue;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::namespaces::Namespaces;
use crate::wire::{Cut, Way};

const VOTERS: [u64; 3] = [1, 2, 3];
const REPLICAS: [u64; 2] = [4, 5];

/// The one-way delay between the sites.
const DISTANCE: Duration = Duration::from_millis(100);

/// The end marker: the test's watchers stop when they receive an event for this key.
const LAST_KEY: &str = "last";

fn link_sites(namespaces: &Namespaces, cut: Cut) {
    let way = Way { delay: DISTANCE, cut, ..Way::default() };
    for (voter, replica) in
        VOTERS.into_iter().flat_map(|voter| REPLICAS.map(|replica| (voter, replica)))
    {
        namespaces.wire.set(voter, replica, way);
        namespaces.wire.set(replica, voter, way);
    }
}

async fn two_sites(namespaces: &Namespaces) -> Cluster {
    link_sites(namespaces, Cut::Nothing);
    let mut cluster = namespaces.cluster().await;
    for id in REPLICAS {
        cluster.join_replica(id, &[]).await;
    }
    cluster
}

/// A serializable read takes no round trip, and a linearizable read takes one.
pub async fn round_trips_of_reads() {
    let namespaces = Namespaces::new(5);
    let mut cluster = two_sites(&namespaces).await;
    let replica = cluster.client(4).clone();
    replica.surely_put("key", "value").await;
    despite_stalls(async || {
        let local = median(async || replica.get_local("key").await.is_ok()).await?;
        let current = median(async || replica.get("key").await.is_ok()).await?;
        println!("a serializable read takes {local:?}, and a linearizable one {current:?}");
        let is_right = local < DISTANCE && (2 * DISTANCE..3 * DISTANCE).contains(&current);
        is_right.then_some(()).ok_or_else(|| format!("{local:?} and {current:?}"))
    })
    .await;
    for id in cluster.ids() {
        let log = cluster.member(id).log();
        assert!(
            !log.contains("is close to the election timeout"),
            "a distant replica must cause no warning about elections: {log}"
        );
    }
}

async fn median(read: impl AsyncFn() -> bool) -> Result<Duration, String> {
    let mut times = Vec::new();
    for _ in 0..15 {
        let began = Instant::now();
        read().await.then_some(()).ok_or("a read failed")?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

/// Watches from the first revision, and returns all events up to that of [`LAST_KEY`].
async fn collect(client: &Client) -> JoinHandle<Vec<KeyValue>> {
    let mut watch = watches::open(client, watches::everything(1)).await.expect("a watch");
    tokio::spawn(async move {
        let mut events = Vec::new();
        loop {
            let response = watch.message().await.expect("no error").expect("the stream goes on");
            for pair in response.events.into_iter().filter_map(|event| event.kv) {
                events.push(pair.clone());
                if pair.key == LAST_KEY {
                    return events;
                }
            }
        }
    })
}

/// A watch at a replica stays open through a failover and a partition, and gets the same events as
/// a watch at a voter.
pub async fn watch_misses_nothing() {
    let namespaces = Namespaces::new(5);
    let mut cluster = two_sites(&namespaces).await;
    let mut watchers = Vec::new();
    for id in REPLICAS {
        watchers.push(collect(cluster.client(id)).await);
    }
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(50).await;

    let old = cluster.settled().await;
    cluster.kill(old.id);
    cluster.replaced(old).await;
    traffic.acknowledged(50).await;
    cluster.restart(old.id);
    cluster.settled().await;

    link_sites(&namespaces, Cut::All);
    let replica: Client = cluster.client(4).clone();
    eventually("the replica to know that it is cut off", async || {
        let lag = cluster.status_page(4).await["lag"]["seconds"].as_f64();
        if lag > Some(3.0) { Ok(()) } else { Err(format!("{lag:?}")) }
    })
    .await;
    traffic.acknowledged(50).await;
    replica.get_local("key").await.expect("serializable reads go on");
    replica.get("key").await.expect_err("it has no leader");
    link_sites(&namespaces, Cut::Nothing);
    cluster.settled().await;
    traffic.acknowledged(50).await;

    traffic.stop().await.judge(&mut cluster).await;
    replica.surely_put(LAST_KEY, "").await;
    let history = collect(cluster.client(1)).await.await.expect("no panic");
    assert!(history.len() > 100, "{} events", history.len());
    for watcher in watchers {
        assert_eq!(timeout(TIMEOUT, watcher).await.expect("in time").expect("no panic"), history);
    }
}
