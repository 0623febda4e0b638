//! Tests of watches on a member that stops or crashes.

use std::time::Duration;

use harness::steps::watches::{TIMEOUT, end, everything, open};
use harness::{Cluster, Options};
use raft_node::proto::etcdserverpb as pb;
use tonic::{Code, Streaming};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_member_closes_watches_without_waiting() {
    let mut cluster =
        Cluster::start(Options::default().env("RAFT_SHUTDOWN_GRACE_MS", "60000")).await;
    let lead = cluster.settled().await;
    let mut stream = open(cluster.client(lead.id), everything(0)).await.expect("it is served");
    let created = stream.message().await.expect("no error").expect("a response");
    assert!(created.created, "{created:?}");
    let ended = tokio::spawn(end(stream));
    let stopped = tokio::time::timeout(Duration::from_secs(30), cluster.stop(lead.id));
    stopped.await.expect("a watcher must not delay the shutdown");
    let status = ended.await.expect("the stream ends");
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unavailable, "etcdserver: server stopped")
    );
}

/// A compaction keeps the deletions at its own revision, so that a watch from that revision gets
/// them, even after a crash during the compaction (see etcd#18089, etcd#19179).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_from_compacted_revision_gets_deletion_after_crash() {
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    for round in 0..3 {
        for _ in 0..40 {
            // Write enough history that the compaction takes many steps.
            let put =
                |key: u32| pb::PutRequest { key: key.to_string().into(), ..Default::default() };
            let puts = (0..100).map(|key| pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put(key))),
            });
            let txn = pb::TxnRequest { success: puts.collect(), ..Default::default() };
            client.timely(client.kv().txn(txn)).await.expect("a write");
        }
        client.put("gone", "").await.expect("a write");
        let (revision, _) = client.delete("gone").await.expect("a deletion");
        if round > 0 {
            // Also cover a deletion that is not the latest change.
            client.put("later", "").await.expect("a write");
        }
        let compact = pb::CompactionRequest { revision, physical: false };
        client.timely(client.kv().compact(compact)).await.expect("compacted");
        cluster.kill(1);
        cluster.restart(1);
        cluster.settled().await;
        let watch = |start_revision| pb::WatchCreateRequest {
            key: "gone".into(),
            start_revision,
            ..Default::default()
        };
        let second = async |mut stream: Streaming<pb::WatchResponse>| {
            let answers = async { [stream.message().await, stream.message().await] };
            let [created, next] = tokio::time::timeout(TIMEOUT, answers).await.expect("in time");
            assert!(created.expect("served").expect("a response").created);
            next.expect("served").expect("a response")
        };
        let response = second(open(&client, watch(revision)).await.expect("it is served")).await;
        let deleted: Vec<_> = response.events.iter().map(|event| event.r#type).collect();
        assert_eq!(deleted, [1], "{response:?}");
        let response =
            second(open(&client, watch(revision - 1)).await.expect("it is served")).await;
        assert!(response.canceled && response.compact_revision == revision, "{response:?}");
    }
}
