//! Tests of large responses: the memory and the time that they cost a member.

use std::time::Duration;

use harness::bulk::{ask, everything, fill, fill_large, op, put};
use harness::{Cluster, Options, TIMEOUT, http, within};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request;
use raft_node::proto::etcdserverpb::response_op::Response;
use tonic::Code;

const MIB: u64 = 1 << 20;

/// A transaction of 1.5 kB that writes one key and reads the whole store 127 times.
fn greedy() -> pb::TxnRequest {
    let mut success = vec![put("greedy".to_owned(), Vec::new())];
    success.resize(128, op(Request::RequestRange(everything())));
    pb::TxnRequest { success, ..pb::TxnRequest::default() }
}

/// Only the member that received a transaction builds its response. The other members skip that
/// work, and so does a replay of the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_txn_response_uses_no_memory_on_other_members() {
    const KEYS: usize = 10_000;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let client = cluster.client(1).with_deadline(Duration::from_mins(1));
    fill(&client, KEYS).await;
    let ids = cluster.ids();
    let before: Vec<u64> = ids.iter().map(|id| cluster.member(*id).memory_peak_bytes()).collect();
    let answer = client.timely(client.kv().txn(greedy())).await.expect("a transaction");
    assert_eq!(answer.responses.len(), 128);
    for outcome in &answer.responses[1..] {
        let Some(Response::ResponseRange(range)) = &outcome.response else { panic!("no range") };
        assert_eq!(range.kvs.len(), KEYS + 1, "each read sees the write before it");
    }
    drop(answer);
    for (id, before) in ids.iter().zip(&before).skip(1) {
        cluster.caught_up(*id, 1).await;
        // Saturate, because the reported peak may fall: the kernel counts pages in batches.
        let grown = cluster.member(*id).memory_peak_bytes().saturating_sub(*before);
        assert!(grown < 64 * MIB, "member {id} grew by {grown} bytes for member 1's response");
    }
    for id in &ids {
        cluster.kill(*id);
    }
    for id in &ids {
        cluster.restart(*id);
    }
    cluster.settled().await;
    for (id, before) in ids.iter().zip(before) {
        let peak = cluster.member(*id).memory_peak_bytes();
        assert!(
            peak < before + 64 * MIB,
            "member {id} took {peak} bytes to start, {before} before"
        );
    }
    assert!(cluster.client(2).value("greedy").await.expect("a read").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_with_oversized_response_is_refused_without_effect() {
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).with_deadline(Duration::from_mins(1));
    fill(&client, 50_000).await;
    let before = cluster.member(1).memory_peak_bytes();
    let status = client.timely(client.kv().txn(greedy())).await.expect_err("too large");
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(status.message(), "etcdserver: response is too large");
    let only_reads = pb::TxnRequest { success: greedy().success.split_off(1), ..greedy() };
    let status = client.timely(client.kv().txn(only_reads)).await.expect_err("too large");
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(client.value("greedy").await.expect("a read"), None);
    // The response is built only up to the size limit.
    let grown = cluster.member(1).memory_peak_bytes().saturating_sub(before);
    assert!(grown < 320 * MIB, "the member took {grown} bytes more");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_use_bounded_memory() {
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    let addr = cluster.member(1).client_addr.clone();
    client.put("small", "value").await.expect("a write");
    fill_large(&client, 100).await;
    let before = cluster.member(1).memory_peak_bytes();
    let request = pb::RangeRequest { serializable: true, ..everything() };
    let mut held = tokio::task::JoinSet::new();
    for _ in 0..60 {
        let (addr, request) = (addr.clone(), request.clone());
        held.spawn(async move {
            // Hold the response without reading it. The member may also refuse the request.
            let body = ask(&addr, &request).await;
            std::future::pending::<()>().await;
            drop(body);
        });
    }
    // Overwrite the keys, so that the unread responses hold on to old values.
    fill_large(&client, 100).await;
    for _ in 0..50 {
        client.get_local("small").await.expect("a small read passes");
        assert_eq!(http::get(&addr, "/livez").await.status, 200);
    }
    let compaction = pb::CompactionRequest {
        revision: client.status().await.expect("the status").header.expect("a header").revision,
        physical: false,
    };
    client.timely(client.kv().compact(compaction)).await.expect("a compaction");
    let grown = cluster.member(1).memory_peak_bytes().saturating_sub(before);
    assert!(grown < 700 * MIB, "the member took {grown} bytes more");
    held.abort_all();
    within(4 * TIMEOUT, "a large read after the stalled clients have left", async || match client
        .timely(client.kv().range(request.clone()))
        .await
    {
        Ok(answer) if answer.kvs.len() == 101 => Ok(()),
        other => Err(format!("{:?}", other.map(|answer| answer.count))),
    })
    .await;
}
