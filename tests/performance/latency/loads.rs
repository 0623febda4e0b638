//! Tests that a member keeps serving an ordinary client under various heavy loads.

use std::slice;
use std::time::{Duration, Instant};

use bytes::Bytes;
use harness::latency::{self, Asks, LatencyProbe};
use harness::{Client, Cluster, Member, Options, bulk, despite_stalls, silent};
use raft_node::proto::etcdserverpb as pb;
use tokio::task::JoinSet;

/// Enough writers to have 90 MB in flight, which is more than a leader admits at once.
const WRITERS: usize = 64;
const VALUE_BYTES: usize = 1_400_000;
/// How long the writers write.
const WRITTEN_FOR: Duration = Duration::from_secs(5);

/// The file descriptor limit of each member. The test opens more idle connections than this
/// (`SILENT`).
const DESCRIPTORS: u32 = 256;
const SILENT: usize = 600;
const SILENT_PEERS: usize = 300;
const SILENT_FOR: Duration = Duration::from_secs(2);

/// Many clients write large values. Heartbeats must still get through, the writers must get
/// backpressure instead of errors, and small requests must still be served.
pub async fn large_values() {
    let mut cluster = cluster_that_ships(Options::default()).await;
    despite_stalls(async || {
        let lead = cluster.settled().await;
        let client = cluster.client(cluster.others(lead.id)[0]).clone();
        let mut probes = LatencyProbe::start_all(slice::from_ref(&client)).await;
        probes.push(LatencyProbe::start(&client, Asks::GetLocal).await);
        calls_no_election(&cluster.ids(), &mut cluster).await?;
        latency::all_served(probes, "large values").await
    })
    .await;
    // Repeat the load through a single follower, which must forward all values to the leader.
    despite_stalls(async || {
        let lead = cluster.settled().await;
        let follower = cluster.others(lead.id)[0];
        calls_no_election(&[follower], &mut cluster).await
    })
    .await;
}

/// Starts a cluster with the release binary, if `SHIPPED_NODE` names it. The test binary is slower,
/// because it is built with assertions.
pub async fn cluster_that_ships(options: Options) -> Cluster {
    started_as_it_ships(Cluster::prepare(options).await).await
}

/// Starts a prepared cluster with the release binary, if `SHIPPED_NODE` names it.
pub async fn started_as_it_ships(mut cluster: Cluster) -> Cluster {
    for id in cluster.ids() {
        use_shipped_binary(cluster.member(id));
        cluster.member(id).start();
    }
    cluster.settled().await;
    cluster
}

/// Makes `member` run the release binary, if `SHIPPED_NODE` names it.
pub fn use_shipped_binary(member: &mut Member) {
    if let Some(shipped) = std::env::var_os("SHIPPED_NODE") {
        member.program = shipped.into();
    }
}

/// Runs [`large_puts`] at these members, and checks that the load causes no election.
async fn calls_no_election(ids: &[u64], cluster: &mut Cluster) -> Result<(), String> {
    let addrs = ids.iter().map(|id| cluster.member(*id).client_addr.clone()).collect();
    let before = cluster.settled().await;
    let done = latency::run_load(move || large_puts(addrs)).await?;
    println!("puts of 1.4 MB by {WRITERS} clients in {WRITTEN_FOR:?}: {done}");
    let after = cluster.settled().await;
    if after == before { Ok(()) } else { Err(format!("{after:?} followed {before:?}")) }
}

/// Returns how many values the members at `addrs` accept in the given time. None may be refused.
async fn large_puts(addrs: Vec<String>) -> Result<usize, String> {
    let over = Instant::now() + WRITTEN_FOR;
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        let addr = &addrs[number % addrs.len()];
        let client = Client::new(0, addr, addr).with_deadline(Duration::from_mins(1));
        writers.spawn(put_until(over, client, format!("large {number}")));
    }
    let outcomes = writers.join_all().await.into_iter();
    let done = outcomes.sum::<Result<usize, tonic::Status>>();
    forget_old_values(&addrs[0]).await;
    done.map_err(|status| format!("a put failed: {status}"))
}

async fn put_until(over: Instant, client: Client, key: String) -> Result<usize, tonic::Status> {
    let (key, value) = (Bytes::from(key), Bytes::from(vec![b'v'; VALUE_BYTES]));
    let mut done = 0;
    loop {
        let (key, value) = (key.clone(), value.clone());
        let request = pb::PutRequest { key, value, ..pb::PutRequest::default() };
        client.timely(client.kv().put(request)).await?;
        if Instant::now() > over {
            return Ok(done);
        }
        done += 1;
    }
}

/// Compacts the history: the values of all rounds would take gigabytes.
async fn forget_old_values(addr: &str) {
    let client = Client::new(0, addr, addr);
    let status = client.status().await.expect("the status");
    let revision = status.header.expect("every answer has a header").revision;
    let compaction = pb::CompactionRequest { revision, physical: false };
    // Ignore a failure: the next round compacts these revisions too.
    client.timely(client.kv().compact(compaction)).await.ok();
}

/// A small read is served between the parts of large responses.
pub async fn large_responses() {
    let mut cluster = cluster_that_ships(Options::single()).await;
    let client = cluster.client(1).clone();
    let addr = cluster.member(1).client_addr.clone();
    bulk::fill_large(&client, 100).await;
    bulk::fill(&client, 100_000).await;
    let local = pb::RangeRequest { serializable: true, ..bulk::everything() };
    let sorted = pb::RangeRequest {
        sort_order: pb::range_request::SortOrder::Descend.into(),
        sort_target: pb::range_request::SortTarget::Value.into(),
        ..local.clone()
    };
    let probe = LatencyProbe::start(&client, Asks::GetLocal).await;
    for request in [local, sorted] {
        let received = bulk::read_whole(&addr, &request).await;
        assert!(received > 100 << 20, "{received} bytes");
    }
    probe.stop().await.served("reads of 100 MB").expect("a small read never fails");
}

/// Writes must succeed while both of the leader's ports get more idle connections than it has file
/// descriptors.
pub async fn silent_connections() {
    let mut cluster = Cluster::prepare(Options::default().long_timeouts()).await;
    for id in cluster.ids() {
        cluster.member(id).start_with_descriptors(DESCRIPTORS);
    }
    let lead = cluster.settled().await;
    let client = cluster.client(lead.id).clone();
    let member = cluster.member(lead.id);
    let (addr, peer_addr) = (member.client_addr.clone(), member.peer_addr.clone());
    despite_stalls(async || {
        let probe = LatencyProbe::start(&client, Asks::Put).await;
        let at_clients_port = silent::connections(&addr, SILENT).await;
        let at_peers_port = silent::connections(&peer_addr, SILENT_PEERS).await;
        tokio::time::sleep(SILENT_FOR).await;
        let seen = probe.stop().await;
        drop((at_clients_port, at_peers_port));
        seen.served("900 silent connections")
    })
    .await;
}
