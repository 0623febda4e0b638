//! Tests snapshot and log transfers on a 1 Mbit/s link with a 200 ms round trip, using default
//! settings.

use std::time::Duration;

use harness::steps::console::doctor_says;
use harness::{Cluster, within};
use tokio::task::JoinHandle;

use crate::namespaces::Namespaces;
use crate::wire::Way;

const NEW: u64 = 4;

const TRANSFER_MAX: Duration = Duration::from_mins(5);

/// Starts a cluster, stores the given number of 500 kB values, and keeps writing in a background
/// task. The leader retains 4 MiB of its log.
async fn busy_cluster(namespaces: &Namespaces, values: usize) -> (Cluster, JoinHandle<()>) {
    let way =
        Way { delay: Duration::from_millis(100), bytes_per_s: Some(125_000), ..Way::default() };
    namespaces.use_small_packets(NEW);
    namespaces.wire.change_to(NEW, |old| *old = way);
    namespaces.wire.change_from(NEW, |old| *old = way);
    let cluster = namespaces.cluster().await;
    let client = cluster.client(1).clone();
    for number in 0..values {
        client.surely_put(&format!("large/{number}"), vec![7; 500_000]).await;
    }
    let writer = tokio::spawn(async move {
        loop {
            client.put("small", vec![7; 500]).await.expect("the voters take writes");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    (cluster, writer)
}

/// Waits until the new member is ready. Returns how many snapshot transfers were started.
async fn arrives(cluster: &mut Cluster) -> usize {
    within(TRANSFER_MAX, "the new member to be ready", async || {
        cluster.member(NEW).assert_runs();
        cluster.client(NEW).serves("ready").await.then_some(()).ok_or_else(String::new)
    })
    .await;
    let logs = [1, 2, 3].map(|id| cluster.member(id).log()).concat();
    assert!(!logs.contains("snapshot not sent"), "{logs}");
    logs.matches("sending a snapshot").count()
}

pub async fn snapshot(role: &str) {
    let namespaces = Namespaces::new(4);
    let (mut cluster, writer) = busy_cluster(&namespaces, 12).await;
    cluster.join(NEW, &[1], &[("RAFT_ROLE", role)]);
    let leader = cluster.settled_among(&[1, 2, 3]).await.id;
    for id in [NEW, leader] {
        doctor_says(cluster.member(id), 1, "of a snapshot of at most").await;
    }
    assert_eq!(arrives(&mut cluster).await, 1);
    assert!(!writer.is_finished(), "a write has failed");
    writer.abort();
}

/// A replica catches up from the log and forwards a large write, although each such message takes
/// longer than the ping timeout.
pub async fn log() {
    let namespaces = Namespaces::new(4);
    let (mut cluster, writer) = busy_cluster(&namespaces, 5).await;
    cluster.join(NEW, &[1], &[("RAFT_ROLE", "replica")]);
    assert_eq!(arrives(&mut cluster).await, 0);
    writer.abort();
    // Ignore the result: the request may time out before the committed entry returns to the
    // replica.
    drop(cluster.client(NEW).put("forwarded", vec![7; 500_000]).await);
    within(TRANSFER_MAX, "the forwarded write", async || {
        let value = cluster.client(1).sure_value("forwarded").await;
        value.map(drop).ok_or_else(String::new)
    })
    .await;
}
