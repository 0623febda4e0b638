//! Test helpers that run `raft-node archive`, and restore a cluster from an archive.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;

use crate::{Client, Cluster, eventually};

pub const INTERVAL: &str = "RAFT_ARCHIVE_INTERVAL_MS";

/// Runs `raft-node archive` with the variables of member 1. Returns its exit code and output.
pub fn command(cluster: &mut Cluster, arguments: &[&str]) -> (i32, String) {
    let mut command = cluster.member(1).command();
    command.current_dir(cluster.root()).arg("archive").args(arguments);
    let output = command.output().expect("the command runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("an exit code"), text)
}

/// Waits until `archive list` shows that `revision` is restorable, and returns the listing.
pub async fn archived(cluster: &mut Cluster, revision: i64) -> String {
    eventually(&format!("revision {revision} in the archive"), async || {
        let (_, text) = command(cluster, &["list"]);
        let last = text.lines().rfind(|line| line.contains("restorable")).unwrap_or_default();
        if number_after(last, " to revision ") >= Some(revision) { Ok(text) } else { Err(text) }
    })
    .await
}

fn number_after(text: &str, words: &str) -> Option<i64> {
    text.split_once(words)?.1.split_whitespace().next()?.parse().ok()
}

/// Restores to a file. Returns the file and its revision.
pub fn restore(cluster: &mut Cluster, to: &str) -> (PathBuf, i64) {
    let (code, text) = command(cluster, &["restore", "--to", to, "restored.db"]);
    assert!(code == 0 && text.contains("RAFT_RESTORE=") && !text.contains("BUMP"), "{text}");
    let revision = number_after(&text, "restored revision ").expect("a revision");
    (cluster.root().join("restored.db"), revision)
}

pub async fn keys(client: &Client, revision: i64) -> Vec<raft_node::proto::mvccpb::KeyValue> {
    let all =
        pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..<_>::default() };
    client.range(all).await.expect("a read").kvs
}

/// Writes keys, and deletes their prefix a second later. Returns a time and the revision between
/// the writes and the deletion.
pub async fn delete_a_prefix(cluster: &mut Cluster) -> (String, i64) {
    archived(cluster, 1).await;
    let mut revision = 0;
    for key in 0..20 {
        revision = cluster.client(1).put(&format!("app/{key}"), "v").await.expect("a write");
    }
    archived(cluster, revision).await;
    let before = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    LeaseClient::new(cluster.client(1).channel()).lease_grant(grant).await.expect("a lease");
    let prefix =
        pb::DeleteRangeRequest { key: "app/".into(), range_end: "app0".into(), prev_kv: false };
    cluster.client(1).kv().delete_range(prefix).await.expect("a deletion");
    archived(cluster, revision + 1).await;
    (before, revision)
}

/// Deletes all disks, and starts the members from the archive.
pub async fn restore_cluster(cluster: &mut Cluster, state: &str) {
    for id in cluster.ids() {
        let member = cluster.member(id);
        fs::remove_dir_all(&member.data_dir).expect("remove the data");
        member.set("RAFT_RESTORE", state);
        member.set("RAFT_RESTORE_BUMP_REVISION", "1000000000");
        cluster.restart(id);
    }
    cluster.settled().await;
}
