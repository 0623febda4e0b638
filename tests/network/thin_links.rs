//! Tests snapshot and log transfers on a 1 Mbit/s link with a 200 ms round trip, using default
//! settings.

use std::time::Duration;

use harness::steps::console::doctor_says;
use harness::{Cluster, despite_stalls, within};
use tokio::task::JoinHandle;
use tonic::Status;

use crate::namespaces::Namespaces;
use crate::wire::Way;

const NEW: u64 = 4;

const TRANSFER_MAX: Duration = Duration::from_mins(5);

/// Starts a cluster, stores the given number of 500 kB values, and keeps writing in a background
/// task, which ends with the error of the first failed write. The leader retains 4 MiB of its log.
async fn busy_cluster(namespaces: &Namespaces, values: usize) -> (Cluster, JoinHandle<Status>) {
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
            if let Err(status) = client.put("small", vec![7; 500]).await {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    (cluster, writer)
}

/// Waits until the new member is ready, and stops `writer`. Returns an error if a write or a
/// transfer failed, or if the number of snapshot transfers differs from `snapshots`. A host stall
/// can cause each of these errors, because it causes an election.
async fn catches_up(
    cluster: &mut Cluster,
    writer: JoinHandle<Status>,
    snapshots: usize,
) -> Result<(), String> {
    within(TRANSFER_MAX, "the new member to be ready", async || {
        cluster.member(NEW).assert_runs();
        let is_over = writer.is_finished() || cluster.client(NEW).serves("ready").await;
        is_over.then_some(()).ok_or_else(String::new)
    })
    .await;
    writer.abort();
    let logs = [1, 2, 3].map(|id| cluster.member(id).log()).concat();
    match writer.await {
        Ok(status) => return Err(format!("a write failed: {status}\n{logs}")),
        Err(error) => assert!(error.is_cancelled(), "{error}"),
    }
    if logs.contains("snapshot not sent") || logs.matches("sending a snapshot").count() != snapshots
    {
        return Err(format!("expected {snapshots} snapshot transfers and no failed one\n{logs}"));
    }
    Ok(())
}

/// A new member with the given role catches up from one snapshot, while the voters take writes.
pub async fn snapshot(role: &str) {
    despite_stalls(async || snapshot_arrives(role).await).await;
}

async fn snapshot_arrives(role: &str) -> Result<(), String> {
    let namespaces = Namespaces::new(4);
    let (mut cluster, writer) = busy_cluster(&namespaces, 12).await;
    cluster.join(NEW, &[1], &[("RAFT_ROLE", role)]);
    let leader = cluster.settled_among(&[1, 2, 3]).await.id;
    for id in [NEW, leader] {
        doctor_says(cluster.member(id), 1, "of a snapshot of at most").await;
    }
    catches_up(&mut cluster, writer, 1).await
}

/// A replica catches up from the log and forwards a large write, although each such message takes
/// longer than the ping timeout.
pub async fn log() {
    despite_stalls(log_arrives).await;
}

async fn log_arrives() -> Result<(), String> {
    let namespaces = Namespaces::new(4);
    let (mut cluster, writer) = busy_cluster(&namespaces, 5).await;
    cluster.join(NEW, &[1], &[("RAFT_ROLE", "replica")]);
    catches_up(&mut cluster, writer, 0).await?;
    // Ignore the result: the request may time out before the committed entry returns to the
    // replica.
    drop(cluster.client(NEW).put("forwarded", vec![7; 500_000]).await);
    within(TRANSFER_MAX, "the forwarded write", async || {
        let value = cluster.client(1).sure_value("forwarded").await;
        value.map(drop).ok_or_else(String::new)
    })
    .await;
    Ok(())
}
