//! Tests of snapshots as `etcdctl snapshot save` receives them, and clusters that are restored from
//! them.

use harness::steps::inspections::inspected;
use harness::{Client, Cluster, Options, TIMEOUT, eventually};
use raft_node::proto::etcdserverpb as pb;
use sha2::{Digest, Sha256};

const BLOB_BYTES: usize = 32 << 10;
const CONFIGURATION: i32 = 78;
async fn messages(client: &Client) -> Vec<pb::SnapshotResponse> {
    let call = client.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut stream = call.expect("a stream").into_inner();
    let mut messages = Vec::new();
    while let Some(message) = stream.message().await.expect("a message") {
        messages.push(message);
    }
    messages
}

async fn saved(client: &Client) -> Vec<u8> {
    messages(client).await.into_iter().flat_map(|message| message.blob).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_rpc_streams_the_backup_in_chunks_followed_by_its_hash() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    for key in 0..20 {
        client.put(&format!("key/{key}"), "v".repeat(5000)).await.expect("a write");
    }
    let mut blobs = messages(&client).await;
    for message in &blobs {
        assert_eq!((message.version.as_str(), &message.header), ("3.6.0", &None));
    }
    let hash = blobs.pop().expect("a hash");
    let total: usize = blobs.iter().map(|message| message.blob.len()).sum();
    let (mut sent, mut sum) = (0, Sha256::new());
    for message in &blobs {
        sent += message.blob.len();
        sum.update(&message.blob);
        assert_eq!(message.remaining_bytes, (total - sent) as u64);
    }
    assert!(blobs.iter().rev().skip(1).all(|message| message.blob.len() == BLOB_BYTES));
    assert!(total > 20 * 5000 && total.is_multiple_of(4096), "{total} bytes");
    assert_eq!((hash.blob[..] == sum.finalize()[..], hash.remaining_bytes), (true, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_restores_saved_snapshot() {
    let old = Cluster::start(Options::single()).await;
    for value in ["one", "two"] {
        old.client(1).put("kept", value).await.expect("a write");
    }
    let file = old.root().join("saved.db");
    std::fs::write(&file, saved(old.client(1)).await).expect("a file");
    let path = file.to_str().expect("text");
    let mut cluster = Cluster::start(Options::default().env("RAFT_RESTORE", path)).await;
    for id in 1..=3 {
        let range = pb::RangeRequest { key: "kept".into(), ..Default::default() };
        let found = cluster.client(id).kv().range(range).await.expect("a read").into_inner();
        let [kv] = &found.kvs[..] else { panic!("{found:?}") };
        assert_eq!((&kv.value[..], kv.version), (&b"two"[..], 2), "member {id}");
    }
    let written = cluster.client(2).put("kept", "three").await.expect("a write");
    let before = old.client(1).put("kept", "other").await.expect("a write");
    assert!(written > before, "a restore must not use a revision again");
    // Only the first start needs the snapshot file.
    std::fs::remove_file(&file).expect("it is there");
    cluster.kill(1);
    cluster.member(1).unset("RAFT_RESTORE");
    cluster.restart(1);
    let lead = cluster.settled().await;
    cluster.caught_up(1, lead.id).await;
    let value = cluster.client(1).value("kept").await.expect("a read");
    assert_eq!(value.as_deref(), Some(&b"three"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_restored_from_a_different_snapshot_serves_only_the_data_of_the_majority() {
    let old = Cluster::start(Options::single()).await;
    let file = |name: &str| old.root().join(name);
    for name in ["first.db", "second.db"] {
        old.client(1).put("key", name).await.expect("a write");
        std::fs::write(file(name), saved(old.client(1)).await).expect("a file");
    }
    let first = file("first.db").display().to_string();
    let options = Options::default().env("RAFT_RESTORE", first).formed_by_a_majority();
    let mut cluster = Cluster::prepare(options.env("RAFT_RESTORE_BUMP_REVISION", "0")).await;
    cluster.member(3).set("RAFT_RESTORE", &file("second.db").display().to_string());
    for id in 1..=3 {
        cluster.member(id).start();
    }
    cluster.settled_among(&[1, 2]).await;
    cluster.member(3).logged("did not begin with the backup in RAFT_RESTORE").await;
    assert!(cluster.client(3).value("key").await.is_err());
    cluster.kill(3);
    cluster.member(3).unset("RAFT_RESTORE");
    cluster.restart(3);
    // Member 3 refuses reads until the others have rebuilt it, so its first answer must be right.
    let first_answer = eventually("member 3 to answer a read", async || {
        cluster.client(3).value("key").await.map_err(|status| status.to_string())
    })
    .await;
    assert_eq!(first_answer.as_deref(), Some(&b"first.db"[..]));
    let value = cluster.client(1).value("key").await.expect("a read");
    assert_eq!(value.as_deref(), Some(&b"first.db"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_from_an_unusable_snapshot_fails_at_startup_and_gives_the_reason() {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let file = cluster.root().join("saved.db");
    let of_etcd = include_bytes!("../../../src/backup/testdata/etcd-3.5.1.db").to_vec();
    let mut damaged = of_etcd.clone();
    damaged[5000] ^= 1;
    let without_hash = of_etcd[..of_etcd.len() - 32].to_vec();
    for (content, reason) in [
        (None, "the file cannot be read"),
        (Some(&b"short"[..]), "no SHA-256 at its end"),
        (Some(&damaged), "the file is damaged"),
        (Some(&without_hash), "set RAFT_RESTORE_SKIP_HASH_CHECK=true"),
    ] {
        if let Some(content) = content {
            std::fs::write(&file, content).expect("a file");
        }
        let member = cluster.member(1);
        member.set("RAFT_RESTORE", &file.display().to_string());
        member.start();
        let status = member.exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(CONFIGURATION), "{status}");
        let log = member.log();
        assert!(log.contains(reason) && log.contains("unset the variable"), "{log}");
    }
    cluster.member(1).set("RAFT_RESTORE_SKIP_HASH_CHECK", "true");
    std::fs::write(&file, damaged).expect("a file");
    cluster.member(1).start();
    let status = cluster.member(1).exit(TIMEOUT).await;
    assert_eq!(status.code(), Some(CONFIGURATION), "a wrong hash is never skipped");
    std::fs::write(&file, without_hash).expect("a file");
    assert_eq!(inspected(&file.display().to_string()).1["has_hash"], false);
    cluster.member(1).start();
    cluster.settled().await;
    let value = cluster.client(1).value("t2").await.expect("a read");
    assert_eq!(value.as_deref(), Some(&b"v2"[..]), "the intact snapshot must be restored");
}
