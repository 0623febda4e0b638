//! Tests a list by `RangeStream` that is still being read while the cluster changes.

use std::sync::Arc;

use harness::{Client, Cluster, Options};
use raft_node::proto::etcdserverpb as pb;
use tonic::Streaming;

use super::{ApiServer, COMPACT_KEY, PAGE, PREFIX, compacted, merged, objects, revision};

/// The objects of a list that is far larger than what the connection buffers.
const LARGE_OBJECTS: usize = 200;
const LARGE_OBJECT_BYTES: usize = 100 << 10;

/// Starts a list without a limit on a new connection, and reads its first message. Returns the
/// number of keys in that message, and the rest of the stream.
async fn begin_list(member: &Client) -> (usize, Streaming<pb::RangeStreamResponse>) {
    let member = member.reconnected();
    let mut stream = member.timely(member.kv().range_stream(objects(0))).await.expect("a stream");
    let first = stream.message().await.expect("no error").and_then(|first| first.range_response);
    (first.expect("a first message").kvs.len(), stream)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streamed_list_outlasts_a_change_of_leader_and_ends_when_its_revision_is_compacted() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let leader = cluster.settled().await.id;
    let others = cluster.others(leader);
    let member = cluster.client(others[0]).clone();
    let key = |number: usize| format!("{PREFIX}ns/{number:03}");
    for number in 0..LARGE_OBJECTS {
        member.surely_put(&key(number), vec![b'v'; LARGE_OBJECT_BYTES]).await;
    }
    let listed_at = revision(member.get(COMPACT_KEY).await.expect("a read").header.as_ref());
    let (first_keys, survivor) = begin_list(&member).await;
    let (_, victim) = begin_list(&member).await;

    cluster.kill(leader);
    cluster.settled_among(&others).await;
    member.surely_put(&key(LARGE_OBJECTS - 1), "later").await;
    let compact = async |revision| {
        let request = pb::CompactionRequest { revision, physical: true };
        member.timely(member.kv().compact(request)).await.expect("compacted");
    };
    compact(listed_at).await;
    let rest = merged(survivor).await.expect("the revision is the oldest that is kept");
    assert_eq!((revision(rest.header.as_ref()), rest.more), (listed_at, false));
    assert_eq!(first_keys + rest.kvs.len(), LARGE_OBJECTS);
    assert!(rest.kvs.iter().all(|kv| kv.value.len() == LARGE_OBJECT_BYTES));

    // Kubernetes lists anew after exactly this error, in mid-stream and at a continued page.
    compact(listed_at + 1).await;
    let end = merged(victim).await.map(drop).expect_err("the revision is gone");
    assert!(compacted(&end), "{end:?}");
    let server = ApiServer { member, lease: 0, streams: true, shared: Arc::default() };
    let continued = pb::RangeRequest { revision: listed_at, ..objects(PAGE) };
    let end = server.page(continued).await.map(drop).expect_err("the revision is gone");
    assert!(compacted(&end), "{end:?}");
}
