//! Tests of the resources that watch streams use, especially many streams on one connection and
//! streams that the client does not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::http::gauge;
use harness::{Client, Cluster, Options, TIMEOUT, within};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::watch_client::WatchClient;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::mvccpb;
use tonic::Streaming;

const MIB: u64 = 1 << 20;

/// Opens a stream with one watch, and waits until the watch is created.
async fn watch(client: &Client, key: &str, start_revision: i64) -> Streaming<pb::WatchResponse> {
    let key = key.to_owned().into();
    open(client, pb::WatchCreateRequest { key, start_revision, ..Default::default() }).await
}

async fn open(client: &Client, create: pb::WatchCreateRequest) -> Streaming<pb::WatchResponse> {
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let watches = WatchClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let stream = watches.clone().watch(tokio_stream::iter([request])).await;
    let mut stream = stream.expect("it is served").into_inner();
    let created = next(&mut stream).await;
    assert!(created.created && !created.canceled, "{created:?}");
    stream
}

async fn next(stream: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    let message = tokio::time::timeout(TIMEOUT, stream.message()).await;
    message.expect("a response in time").expect("no error").expect("the stream stays open")
}

fn revisions(response: &pb::WatchResponse) -> Vec<i64> {
    let of = |event: &mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    response.events.iter().map(of).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_a_thousand_streams_share_a_connection_without_leaks() {
    const STREAMS: usize = 1_500;
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    let addr = cluster.member(1).client_addr.clone();
    let mut peaks = Vec::new();
    for _ in 0..3 {
        let mut streams = Vec::new();
        for _ in 0..STREAMS {
            streams.push(watch(&client, "key", 0).await);
        }
        let revision = client.put("key", "").await.expect("other calls are served beside them");
        for stream in &mut streams {
            assert_eq!(revisions(&next(stream).await), [revision]);
        }
        drop(streams);
        within(TIMEOUT, "the streams are gone", async || {
            let streams = gauge(&addr, "etcd_debugging_mvcc_watch_stream_total").await;
            let watches = gauge(&addr, "etcd_debugging_mvcc_watcher_total").await;
            if streams + watches == 0 { Ok(()) } else { Err(format!("{streams}, {watches}")) }
        })
        .await;
        peaks.push(cluster.member(1).memory_peak_bytes());
    }
    // Compare only the later rounds: the first may not have had all its streams open at once.
    assert!(peaks[2] < peaks[1] + 8 * MIB, "each round takes more memory: {peaks:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_do_not_delay_events_on_same_connection() {
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).with_deadline(2 * TIMEOUT);
    for number in 0..48 {
        client.put(&format!("large{number}"), vec![b'v'; MIB as usize]).await.expect("a write");
    }
    let member = cluster.member(1);
    let writer = Client::new(1, &member.client_addr, &member.peer_addr);
    let mut events = watch(&client, "small", 0).await;
    let read = Arc::new(AtomicUsize::new(0));
    let reads = tokio::spawn({
        let (client, read) = (client.clone(), Arc::clone(&read));
        async move {
            let (key, range_end) = ("large".into(), "largf".into());
            let range = pb::RangeRequest { key, range_end, ..Default::default() };
            loop {
                client.range(range.clone()).await.expect("a large response");
                read.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    while read.load(Ordering::Relaxed) < 4 {
        let revision = writer.put("small", "").await.expect("a write");
        let before = read.load(Ordering::Relaxed);
        assert_eq!(revisions(&next(&mut events).await), [revision]);
        let meanwhile = read.load(Ordering::Relaxed) - before;
        assert!(meanwhile <= 1, "an event waited for {meanwhile} large responses");
    }
    reads.abort();
}

/// Overwrites a key `writes` times, with periodic compactions if `compacts` is set. Returns the
/// first and the last revision written.
async fn overwrite(client: &Client, writes: usize, compacts: bool) -> (i64, i64) {
    let mut range = (0, 0);
    for number in 0..writes {
        let revision = client.put("key", vec![b'v'; 64 << 10]).await.expect("a write");
        range = (if number == 0 { revision } else { range.0 }, revision);
        if compacts && number % 50 == 49 {
            let compact = pb::CompactionRequest { revision, physical: false };
            client.timely(client.kv().compact(compact)).await.expect("compacted");
        }
    }
    range
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_watchers_use_bounded_memory_and_miss_no_event_silently() {
    const WATCHERS: usize = 100;
    const WRITES: usize = 1_200;
    let mut cluster = Cluster::start(Options::single()).await;
    let member = cluster.member(1);
    let writer = Client::new(1, &member.client_addr, &member.peer_addr);
    // Measure the baseline without watchers, which covers the in-memory log and the store.
    let (first, last) = overwrite(&writer, WRITES, false).await;
    let without = cluster.member(1).memory_peak_bytes();
    let mut past = watch(&writer, "key", 1).await;
    let mut received = Vec::new();
    while received.last() != Some(&last) {
        received.extend(revisions(&next(&mut past).await));
    }
    assert_eq!(received, (first..=last).collect::<Vec<_>>());
    drop(past);
    let history = cluster.member(1).memory_peak_bytes().saturating_sub(without);
    assert!(history < 16 * MIB, "reading all history took {history} bytes");

    let client = cluster.client(1).clone();
    let mut streams = Vec::new();
    for _ in 0..WATCHERS {
        streams.push(watch(&client, "key", 0).await);
    }
    let (first, last) = overwrite(&writer, WRITES, true).await;
    let grown = cluster.member(1).memory_peak_bytes().saturating_sub(without);
    assert!(grown < 64 * MIB, "{WATCHERS} watchers that do not read took {grown} bytes");
    // Each watcher gets all events in order, or learns that the rest was compacted.
    let ends = streams.into_iter().map(|mut stream| async move {
        let mut expected = first;
        while expected <= last {
            let response = next(&mut stream).await;
            if response.canceled {
                assert!(response.compact_revision > expected, "{response:?} at {expected}");
                return;
            }
            for revision in revisions(&response) {
                assert_eq!(revision, expected, "a revision was skipped or repeated");
                expected += 1;
            }
        }
    });
    // Read concurrently, because the streams share the connection's flow-control window.
    let ends: Vec<_> = ends.map(tokio::spawn).collect();
    for end in ends {
        end.await.expect("no watcher missed anything");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_watchers_of_large_deletion_use_little_memory() {
    const WATCHERS: usize = 16;
    const KEYS: usize = 64;
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    for number in 0..KEYS {
        client.put(&format!("large{number}"), vec![b'v'; MIB as usize]).await.expect("a write");
    }
    let (key, range_end) = ("large".into(), "largf".into());
    let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
    let deleted = client.timely(client.kv().delete_range(delete)).await.expect("a deletion");
    let start_revision = deleted.header.expect("a header").revision;
    let without = cluster.member(1).memory_peak_bytes();

    let create = pb::WatchCreateRequest {
        key: "large".into(),
        range_end: "largf".into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        // Use a connection per stream, because a few such streams exhaust the flow-control window.
        let client = cluster.new_client(1);
        let stream = open(&client, create.clone()).await;
        watchers.push((client, stream));
    }
    let addr = cluster.member(1).client_addr.clone();
    within(TIMEOUT, "all responses have begun", async || {
        let events = gauge(&addr, "etcd_debugging_mvcc_events_total").await;
        if events >= WATCHERS as u64 { Ok(()) } else { Err(format!("{events} events")) }
    })
    .await;
    let response = next(&mut watchers[0].1).await;
    let before = response.events.iter().filter_map(|event| event.prev_kv.as_ref());
    let bytes: usize = before.map(|kv| kv.value.len()).sum();
    assert_eq!((response.events.len(), bytes), (KEYS, KEYS * MIB as usize));
    let grown = cluster.member(1).memory_peak_bytes().saturating_sub(without);
    assert!(grown < 48 * MIB, "{WATCHERS} watchers took {grown} bytes");
}
