//! Tests of snapshot transfers to members that need log entries which their peers have already
//! discarded.

use std::fs;
use std::path::PathBuf;

use harness::steps::snapshots::{FAR_BEHIND_BYTES, churn, got_a_snapshot};
use harness::{Cluster, Load, Options, eventually};
use raft_node::proto::etcdserverpb::CompactionRequest;

use crate::storage::lost_disks::flip;

/// The bytes to write so that members take a snapshot or two and discard the older log.
const SNAPSHOTS_BYTES: usize = 40 << 20;

/// The fixed space that a member reserves on its disk for the case that the disk fills up.
const RESERVE_BYTES: u64 = 16 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_far_behind_gets_a_snapshot() {
    // Keep the short default timeouts, so that the killed follower soon counts as unreachable.
    // Until then, the leader retains extra log entries for it.
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let straggler = cluster.others(lead.id)[0];
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(50).await;
    cluster.kill(straggler);
    churn(cluster.client(lead.id), FAR_BEHIND_BYTES).await;
    cluster.member(straggler).clear_log();
    cluster.restart(straggler);
    let lead = cluster.settled().await;
    cluster.caught_up(straggler, lead.id).await;
    got_a_snapshot(&mut cluster, straggler);
    traffic.acknowledged(50).await;
    traffic.stop().await.judge(&mut cluster).await;
    // Data from a snapshot is as durable as data from the log.
    cluster.kill(straggler);
    cluster.restart(straggler);
    cluster.settled().await;
    harness::load::same_data(&cluster, &cluster.ids()).await;
}

/// The member must discard its old data to load the snapshot: together they exceed its quota.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_frees_its_store_before_loading_a_snapshot_if_both_would_exceed_the_quota() {
    let options = Options::default().long_timeouts().env("RAFT_QUOTA_BYTES", "16777216");
    let mut cluster = Cluster::start(options.env("RAFT_LOG_CACHE_BYTES", "1048576")).await;
    let lead = cluster.settled().await;
    let straggler = cluster.others(lead.id)[0];
    churn(cluster.client(lead.id), 8 << 20).await;
    cluster.caught_up(straggler, lead.id).await;
    cluster.kill(straggler);
    let client = cluster.client(lead.id);
    for _ in 0..2 {
        client.surely_put("last", "value").await;
        let revision = client.get("last").await.expect("a read").kvs[0].mod_revision;
        let compact = CompactionRequest { revision, physical: true };
        client.timely(client.kv().compact(compact)).await.expect("a compaction");
        churn(client, 10 << 20).await;
    }
    cluster.restart(straggler);
    cluster.member(straggler).logged("in place of the old data").await;
    cluster.settled().await;
    harness::load::same_data(&cluster, &cluster.ids()).await;
}

/// The leader's log no longer has the entries that a new machine needs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_joins_gets_a_snapshot() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    churn(cluster.client(lead.id), FAR_BEHIND_BYTES).await;
    let traffic = Load::start(cluster.clients());
    cluster.join(4, &[lead.id], &[]);
    cluster.voters(&[1, 2, 3, 4], lead.id).await;
    assert_eq!(cluster.settled().await, lead, "the join must cause no election");
    cluster.caught_up(4, lead.id).await;
    got_a_snapshot(&mut cluster, 4);
    traffic.acknowledged(50).await;
    traffic.stop().await.judge(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_member_is_rebuilt_although_its_leader_has_a_damaged_snapshot() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    // Cause exactly one snapshot. It is due after 16 MiB of log, if the store is smaller than that.
    let client = cluster.client(lead.id);
    churn(client, 12 << 20).await;
    let revision = client.put("last", "value").await.expect("a write");
    let compact = CompactionRequest { revision, physical: true };
    client.timely(client.kv().compact(compact)).await.expect("a compaction");
    churn(client, 5 << 20).await;
    let emptied = cluster.others(lead.id)[0];
    cluster.kill(emptied);
    fs::remove_dir_all(&cluster.member(emptied).data_dir).expect("remove the data");
    let data_dir = cluster.member(lead.id).data_dir.clone();
    let snapshot = eventually("the leader to have written its snapshot", async || {
        let files = fs::read_dir(&data_dir).expect("a directory").filter_map(Result::ok);
        let mut found: Vec<PathBuf> = files.map(|file| file.path()).collect();
        found.retain(|path| path.display().to_string().contains("/snapshot-"));
        match &found[..] {
            [only] if only.extension().is_none() => Ok(only.clone()),
            _ => Err(format!("{found:?}")),
        }
    })
    .await;
    flip(&snapshot, fs::metadata(&snapshot).expect("a file").len() / 2);
    cluster.restart(emptied);
    cluster.settled().await;
    cluster.caught_up(emptied, lead.id).await;
    got_a_snapshot(&mut cluster, emptied);
    harness::load::same_data(&cluster, &cluster.ids()).await;
}

/// Every member restarts from a snapshot plus a log, after more writes than one segment holds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_restarts_from_its_snapshots() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let traffic = Load::start(cluster.clients());
    churn(cluster.client(lead.id), SNAPSHOTS_BYTES).await;
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        let bytes = directory_bytes(&cluster.member(id).data_dir);
        let bytes_max = 4 * SNAPSHOTS_BYTES as u64 + RESERVE_BYTES;
        assert!(bytes < bytes_max, "member {id} keeps {bytes} bytes");
        cluster.restart(id);
    }
    cluster.settled().await;
    traffic.acknowledged(50).await;
    traffic.stop().await.judge(&mut cluster).await;
    cluster.client(1).status().await.expect("the status");
}

fn directory_bytes(path: &std::path::Path) -> u64 {
    std::fs::read_dir(path)
        .expect("the data directory")
        .map(|entry| entry.expect("an entry"))
        .map(|entry| {
            let metadata = entry.metadata().expect("metadata");
            if metadata.is_dir() { directory_bytes(&entry.path()) } else { metadata.len() }
        })
        .sum()
}
