//! Tests a network in which the leader can dial its followers, but they cannot dial it. Its
//! heartbeats still arrive, so the followers must keep serving requests and renewing leases.

use std::time::Duration;

use harness::latency::{self, LatencyProbe};
use harness::{Client, Load, despite_stalls};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;

use crate::namespaces::Namespaces;
use crate::wire::Cut;

/// The duration of the fault. It exceeds both the lease TTL and the 3 s after which a silent
/// connection counts as dead.
const FAULT_DURATION: Duration = Duration::from_secs(5);
/// The time to live of a lease.
const TTL_S: i64 = 3;
/// A third of the TTL, the interval at which clients renew a lease.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Tests that followers keep serving while their connections to the leader are refused.
pub async fn rejected() {
    let name = "a leader that rejects connections";
    despite_stalls(async || followers_serve(name, Cut::Rejected).await).await;
}

/// Tests that followers keep serving while their connections to the leader are silently dropped.
pub async fn silent() {
    let name = "a leader that cannot be dialled";
    despite_stalls(async || followers_serve(name, Cut::Dialled).await).await;
}

async fn followers_serve(name: &str, cut: Cut) -> Result<(), String> {
    let namespaces = Namespaces::new(3);
    let mut cluster = namespaces.cluster().await;
    let lead = cluster.settled().await;
    let traffic = Load::start(cluster.clients());
    let followers: Vec<Client> =
        cluster.others(lead.id).into_iter().map(|id| cluster.client(id).clone()).collect();
    let mut leases = Vec::new();
    for client in &followers {
        let lease = grant(client).await;
        // This task runs until the test's runtime is dropped.
        tokio::spawn(keep_alive(client.clone(), lease));
        leases.push((client, lease));
    }
    let clients = LatencyProbe::start_all(&followers).await;
    namespaces.wire.change_to(lead.id, |way| way.cut = cut);
    tokio::time::sleep(FAULT_DURATION).await;
    // Stop the probing clients before the network heals. Otherwise a blocked request could still
    // succeed, and hide the outage.
    let mut wrong = Vec::from_iter(latency::all_served(clients, name).await.err());
    namespaces.wire.heal();
    for (client, lease) in leases {
        if ttl_left(client, lease).await < 0 {
            wrong.push(format!("a lease that is kept alive at member {} has ended", client.id));
        }
    }
    cluster.settled().await;
    traffic.stop().await.judge(&mut cluster).await;
    cluster.with_logs(if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) })
}

async fn grant(client: &Client) -> i64 {
    let request = pb::LeaseGrantRequest { ttl: TTL_S, id: 0 };
    let mut leases = LeaseClient::new(client.channel());
    client.timely(leases.lease_grant(request)).await.expect("a grant").id
}

async fn keep_alive(client: Client, id: i64) {
    let mut leases = LeaseClient::new(client.channel());
    let mut pace = tokio::time::interval(KEEP_ALIVE_INTERVAL);
    loop {
        pace.tick().await;
        let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
        let answer =
            async { leases.lease_keep_alive(requests).await?.into_inner().message().await };
        // Ignore a failure or a timeout: the next keep-alive is the retry.
        let _ = tokio::time::timeout(KEEP_ALIVE_INTERVAL, answer).await;
    }
}

/// The remaining TTL of a lease, in seconds; -1 if it has expired.
async fn ttl_left(client: &Client, id: i64) -> i64 {
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    let mut leases = LeaseClient::new(client.channel());
    client.timely(leases.lease_time_to_live(request)).await.expect("an answer").ttl
}
