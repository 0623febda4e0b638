//! Heavy loads on a member, each beside an ordinary client. These tests use only loopback. They are
//! here because they compare latencies, and no other test runs at the same time.

use std::slice;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node::proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use crate::common::etcd::Etcd;
use crate::common::latency::{self, Asks, LatencyProbe, ROUNDS, Rounds};
use crate::common::{Client, Cluster, Options, bulk, despite_stalls, silent};

/// 90 MB on their way, more than a leader takes in at once.
const WRITERS: usize = 64;
const VALUE_BYTES: usize = 1_400_000;
/// How long the writers write in each round.
const WRITTEN_FOR: Duration = Duration::from_secs(5);

/// What each member may open, and more silent connections than that.
const DESCRIPTORS: u32 = 256;
const SILENT: usize = 600;
const SILENT_PEERS: usize = 300;
const SILENT_FOR: Duration = Duration::from_secs(2);

/// All of the values go through the log of each member, while that member's heartbeats must too:
/// the writers are slowed, and not refused.
pub async fn large_values() {
    let mut cluster = cluster_that_ships(Options::default()).await;
    despite_stalls(async || calls_no_election(&mut cluster).await.map(drop)).await;
    // One member has to take all of them, and to forward them.
    despite_stalls(async || {
        let lead = cluster.settled().await;
        let follower = cluster.others(lead.id)[0];
        calls_no_election_at(&[follower], &mut cluster).await.map(drop)
    })
    .await;
}

/// The log has one order, so a small write or a linearizable read waits for the large writes before
/// it. Those are one of each member, and not all 64. A serializable read waits for none.
pub async fn small_requests_beside_large_values() {
    let mut cluster = cluster_that_ships(Options::default()).await;
    despite_stalls(async || {
        let lead = cluster.settled().await;
        let client = cluster.client(cluster.others(lead.id)[0]).clone();
        let probes = LatencyProbe::start_all(slice::from_ref(&client)).await;
        let local = LatencyProbe::start(&client, Asks::GetLocal).await;
        // Not in turns with the load: the members write snapshots after it.
        let mut rounds = Rounds::default();
        for _ in 0..ROUNDS {
            rounds.calm().await;
        }
        let one = LatencyProbe::watch(&client, Asks::PutOf(VALUE_BYTES), latency::CALM).await.p99();
        for _ in 0..ROUNDS {
            rounds.trouble(calls_no_election(&mut cluster)).await?;
        }
        for probe in probes {
            let seen = probe.stop().await;
            // Only printed.
            rounds.judge("large values", &seen).ok();
            let beside = ("large values", rounds.p99(&seen)?);
            latency::at_most_doubles(&seen.who, beside, ("three large values alone", 3 * one))?;
        }
        rounds.judge("large values", &local.stop().await)
    })
    .await;
}

/// In the same time, in turns, with the timing that each has by default.
///
/// The writes do not give way to serializable reads, so they take all of a host that runs three
/// members. A client that reads beside them is still served at least as fast as by etcd.
pub async fn large_values_beside_etcd() {
    let Some(etcd) = Etcd::cluster(3).await else { return };
    let theirs: Vec<String> = etcd.iter().map(|member| member.client_addr.clone()).collect();
    let mut cluster = cluster_that_ships(Options::default()).await;
    despite_stalls(async || {
        let (mut done, mut done_by_etcd) = (0, 0);
        let (mut beside, mut beside_etcd) = (Rounds::default(), Rounds::default());
        let reader = LatencyProbe::start(cluster.client(1), Asks::GetLocal).await;
        let reader_of_etcd =
            LatencyProbe::start(&Client::new(1, &theirs[0], &theirs[0]), Asks::GetLocal).await;
        for _ in 0..ROUNDS {
            let addrs = theirs.clone();
            let puts = latency::run_load(move || large_puts(addrs));
            done_by_etcd += beside_etcd.trouble(puts).await.unwrap_or_default();
            done += beside.trouble(calls_no_election(&mut cluster)).await?;
        }
        let told = format!("puts of 1.4 MB by 64 clients: {done}, by etcd {done_by_etcd}");
        println!("{told}");
        if done < done_by_etcd {
            return Err(told);
        }
        let served = beside.p99(&reader.stop().await)?;
        let served_by_etcd = beside_etcd.p99(&reader_of_etcd.stop().await)?;
        let told = format!("p99 of a read beside them: {served:?}, by etcd {served_by_etcd:?}");
        println!("{told}");
        if served <= served_by_etcd { Ok(()) } else { Err(told) }
    })
    .await;
}

/// Members of the binary that ships, if `SHIPPED_NODE` names it: the one under test is built for
/// assertions, not for speed.
pub async fn cluster_that_ships(options: Options) -> Cluster {
    started_as_it_ships(Cluster::prepare(options).await).await
}

/// The same, for a cluster that is yet to be started.
pub async fn started_as_it_ships(mut cluster: Cluster) -> Cluster {
    for id in cluster.ids() {
        if let Some(shipped) = std::env::var_os("SHIPPED_NODE") {
            cluster.member(id).program = shipped.into();
        }
        cluster.member(id).start();
    }
    cluster.settled().await;
    cluster
}

/// [`large_puts`] at all members. Their load calls no election.
async fn calls_no_election(cluster: &mut Cluster) -> Result<usize, String> {
    calls_no_election_at(&cluster.ids(), cluster).await
}

/// The same at these members.
async fn calls_no_election_at(ids: &[u64], cluster: &mut Cluster) -> Result<usize, String> {
    let addrs = ids.iter().map(|id| cluster.member(*id).client_addr.clone()).collect();
    let before = cluster.settled().await;
    let done = latency::run_load(move || large_puts(addrs)).await?;
    let after = cluster.settled().await;
    if after == before { Ok(done) } else { Err(format!("{after:?} followed {before:?}")) }
}

/// How many values the members at `addrs` have taken when the time is over. None may be refused.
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

/// Those of all rounds would take gigabytes.
async fn forget_old_values(addr: &str) {
    let client = Client::new(0, addr, addr);
    let status = client.status().await.expect("the status");
    let revision = status.header.expect("every answer has a header").revision;
    let compaction = pb::CompactionRequest { revision, physical: false };
    // If it fails, that of the next round does it.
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
    latency::stays_low(&client, Asks::GetLocal, "reads of 100 MB", async || {
        let (addr, requests) = (addr.clone(), [local.clone(), sorted.clone()]);
        latency::run_load(async move || {
            // As long as the calm time, so that both percentiles are of as many requests.
            let over = Instant::now() + latency::CALM;
            for request in requests.iter().cycle().take_while(|_| Instant::now() < over) {
                let received = bulk::read_whole(&addr, request).await;
                assert!(received > 100 << 20, "{received} bytes");
            }
        })
        .await;
    })
    .await;
}

/// More connections than the leader has descriptors, at both of its ports.
pub async fn silent_connections() {
    silent::take_descriptors();
    let mut cluster = Cluster::prepare(Options::default().patient()).await;
    for id in cluster.ids() {
        cluster.member(id).start_with_descriptors(DESCRIPTORS);
    }
    let lead = cluster.settled().await;
    let client = cluster.client(lead.id).clone();
    let member = cluster.member(lead.id);
    let (addr, peer_addr) = (member.client_addr.clone(), member.peer_addr.clone());
    latency::stays_low(&client, Asks::Put, "900 silent connections", async || {
        let at_clients_port = silent::connections(&addr, SILENT).await;
        let at_peers_port = silent::connections(&peer_addr, SILENT_PEERS).await;
        tokio::time::sleep(SILENT_FOR).await;
        drop((at_clients_port, at_peers_port));
    })
    .await;
}
