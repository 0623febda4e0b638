//! Tests that every member returns memory to the operating system when its data shrinks, even if no
//! further requests arrive.

#![allow(clippy::print_stdout, reason = "the test prints how long the release of memory took")]

use std::time::{Duration, Instant};

use harness::http::gauge;
use harness::{Client, Cluster, Options, despite_stalls, in_time};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request;

const KEYS: u64 = 8_000;

const WRITES: u64 = 80_000;

const VALUE_BYTES: usize = 1 << 10;

const OPS_PER_TXN: u64 = 100;

/// A member's fixed memory overhead, including buffers and the log kept for other members.
const CONSTANT_BYTES: u64 = 64 << 20;

/// Maximum time from the response to a compaction until all members have released the memory.
const GIVEN_BACK_WITHIN: Duration = Duration::from_secs(10);

/// Writes keys in an irregular order, so that the surviving versions are scattered in memory.
async fn overwrite(client: &Client) -> i64 {
    let mut revision = 0;
    for batch in 0..WRITES / OPS_PER_TXN {
        let success = (0..OPS_PER_TXN).map(|at| {
            // The keys of a batch are distinct, because the stride is coprime to the number of
            // keys.
            let key = ((batch * OPS_PER_TXN + at) * 4_409 + batch / 3) % KEYS;
            let value = vec![b'v'; VALUE_BYTES + (key % 128) as usize];
            let put = pb::PutRequest {
                key: format!("memory/{key:08}").into(),
                value: value.into(),
                ..pb::PutRequest::default()
            };
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        });
        let txn = pb::TxnRequest { success: success.collect(), ..pb::TxnRequest::default() };
        let mut service = client.kv();
        let done = client.timely(service.txn(txn)).await.expect("the transaction is done");
        revision = done.header.expect("every answer has a header").revision;
    }
    revision
}

pub async fn memory_and_gauges_shrink_after_compaction() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    despite_stalls(async || gives_back(&mut cluster).await).await;
}

async fn gives_back(cluster: &mut Cluster) -> Result<(), String> {
    let lead = cluster.settled().await;
    let revision = overwrite(cluster.client(lead.id)).await;
    for id in cluster.ids() {
        cluster.caught_up(id, lead.id).await;
    }
    let compact = pb::CompactionRequest { revision, physical: false };
    let client = cluster.client(lead.id);
    client.timely(client.kv().compact(compact)).await.expect("compacted");
    let compacted = Instant::now();
    for id in cluster.ids() {
        let addr = cluster.member(id).client_addr.clone();
        let member = cluster.member(id);
        let what = format!("member {id} to give back what compaction freed");
        let left = GIVEN_BACK_WITHIN.saturating_sub(compacted.elapsed());
        in_time(left, &what, async || {
            let live = gauge(&addr, "etcd_mvcc_db_total_size_in_bytes").await;
            let resident = member.memory_bytes();
            let most = live + live / 2 + CONSTANT_BYTES;
            let data = KEYS * (VALUE_BYTES as u64 + 256);
            if live > 2 * data || resident > most {
                return Err(format!("{live} bytes live, {resident} of at most {most} resident"));
            }
            Ok(())
        })
        .await?;
        println!("member {id} has given the memory back after {:?}", compacted.elapsed());
    }
    Ok(())
}
