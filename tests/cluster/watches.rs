//! Watches at every member, through the crash of the leader and of their own member.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::watch_client::WatchClient;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::{Code, Status, Streaming};

use crate::common::{Client, Cluster, Load, Options};

/// A generous timeout: the awaited events take far less.
const PATIENCE: Duration = Duration::from_mins(1);

/// A change, by its revision: the keys that it put, with their values, or deleted.
type Change = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// A stream with one watch.
pub async fn open(
    client: &Client,
    create: pb::WatchCreateRequest,
) -> Result<Streaming<pb::WatchResponse>, Status> {
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The end of the requests does not end the stream.
    let requests = tokio_stream::iter([request]);
    let stream = WatchClient::new(client.channel()).watch(requests).await?;
    Ok(stream.into_inner())
}

/// All keys from `start_revision` on.
pub fn everything(start_revision: i64) -> pb::WatchCreateRequest {
    let (key, range_end) = (vec![0].into(), vec![0].into());
    pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

/// The status with which the member ends the stream.
pub async fn end(mut stream: Streaming<pb::WatchResponse>) -> Status {
    loop {
        let next = tokio::time::timeout(PATIENCE, stream.message()).await;
        match next.expect("the member ends the stream") {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the client is told why"),
            Err(status) => return status,
        }
    }
}

/// Watches all keys at one member, resuming after each break, until it has seen revision `last`.
fn follow(
    client: Client,
    mut last: watch::Receiver<Option<i64>>,
) -> JoinHandle<BTreeMap<i64, Change>> {
    tokio::spawn(async move {
        let mut told: BTreeMap<i64, Change> = BTreeMap::new();
        loop {
            let reached = |told: &BTreeMap<i64, Change>, last: Option<i64>| {
                let upto = told.last_key_value().map_or(1, |(revision, _)| *revision);
                last.is_some_and(|last| upto >= last)
            };
            let from = told.last_key_value().map_or(2, |(revision, _)| revision + 1);
            let Ok(mut stream) = open(&client, everything(from)).await else {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            };
            loop {
                if reached(&told, *last.borrow_and_update()) {
                    return told;
                }
                let response = tokio::select! {
                    response = stream.message() => response,
                    changed = last.changed() => {
                        changed.expect("the test says what is last before it ends");
                        continue;
                    }
                };
                let Ok(Some(response)) = response else { break };
                assert!(!response.canceled, "{response:?}");
                let mut revisions = Vec::new();
                for event in response.events {
                    let kv = event.kv.expect("an event has a key");
                    let before = told.last_key_value().map_or(1, |(revision, _)| *revision);
                    let (now, goes_on) =
                        (kv.mod_revision, revisions.last() == Some(&kv.mod_revision));
                    assert!(
                        now == before + 1 || now == before && goes_on,
                        "{now} after {before}: every revision, once, whole and in order"
                    );
                    revisions.push(now);
                    let is_put = event.r#type == 0;
                    let change = (kv.key.to_vec(), is_put.then(|| kv.value.to_vec()));
                    told.entry(now).or_default().push(change);
                }
                // Every revision has an event for this watch.
                let header = response.header.expect("a header").revision;
                let upto = told.last_key_value().map_or(1, |(revision, _)| *revision);
                assert!(header == upto || response.created && header < upto, "{header}, {upto}");
            }
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_get_every_event_once_in_order_across_failover() {
    let mut cluster = Cluster::start(Options::default()).await;
    let (said, last) = watch::channel(None);
    let watchers: Vec<_> =
        cluster.clients().iter().map(|client| follow(client.clone(), last.clone())).collect();
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(300).await;
    let lead = cluster.settled().await;
    cluster.kill(lead.id);
    traffic.acknowledged(300).await;
    cluster.restart(lead.id);
    cluster.settled().await;
    traffic.acknowledged(300).await;
    let lead = cluster.settled().await;
    cluster.stop(lead.id).await;
    traffic.acknowledged(300).await;
    cluster.restart(lead.id);
    cluster.settled().await;
    let outcome = traffic.stop().await;
    let id = cluster.ids()[0];
    cluster.client(id).surely_put("the last", "").await;
    let response = cluster.client(id).get("the last").await.expect("there is a leader");
    said.send_replace(Some(response.kvs[0].mod_revision));
    let mut all = Vec::new();
    for watcher in watchers {
        let told = tokio::time::timeout(PATIENCE, watcher).await.expect("they are told in time");
        all.push(told.expect("no watcher was told anything twice, or nothing"));
    }
    let upto = response.kvs[0].mod_revision;
    let told: Vec<BTreeMap<i64, Change>> = all
        .into_iter()
        .map(|told| told.into_iter().filter(|(at, _)| *at <= upto).collect())
        .collect();
    assert!(told.iter().all(|one| *one == told[0]), "all members tell the same");
    for (key, value, revision) in outcome.history.acked() {
        let change = told[0].get(&revision);
        let written = change.is_some_and(|change| {
            change.iter().any(|(at, put)| at == key && put.as_deref() == Some(value))
        });
        assert!(written, "the write of revision {revision} was acknowledged, and not told");
    }
    outcome.judge(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_member_closes_watches_without_waiting() {
    let mut cluster =
        Cluster::start(Options::default().env("RAFT_SHUTDOWN_GRACE_MS", "60000")).await;
    let lead = cluster.settled().await;
    let mut stream = open(cluster.client(lead.id), everything(0)).await.expect("it is served");
    let created = stream.message().await.expect("it goes on").expect("it is told");
    assert!(created.created, "{created:?}");
    let ended = tokio::spawn(end(stream));
    let stopped = tokio::time::timeout(Duration::from_secs(30), cluster.stop(lead.id));
    stopped.await.expect("no watcher holds a member that stops");
    let status = ended.await.expect("the stream ends");
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unavailable, "etcdserver: server stopped")
    );
}

/// etcd#18089, etcd#19179: a compaction keeps the deletions of its own revision for watches from
/// there, also if the member dies before it has freed the rest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_from_compacted_revision_gets_deletion_after_crash() {
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    for round in 0..3 {
        for _ in 0..40 {
            // A history that is freed in many steps.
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
            // Not the last change.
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
            let [created, next] = tokio::time::timeout(PATIENCE, answers).await.expect("in time");
            assert!(created.expect("served").expect("told").created);
            next.expect("served").expect("told")
        };
        let told = second(open(&client, watch(revision)).await.expect("it is served")).await;
        let deleted: Vec<_> = told.events.iter().map(|event| event.r#type).collect();
        assert_eq!(deleted, [1], "{told:?}");
        let told = second(open(&client, watch(revision - 1)).await.expect("it is served")).await;
        assert!(told.canceled && told.compact_revision == revision, "{told:?}");
    }
}
