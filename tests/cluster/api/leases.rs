//! Tests of many leases of one client, and the order in which leases are listed.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use harness::{Client, Cluster, Options, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;

use super::calls::{Connection, framed, messages};

async fn grant(client: &Client, id: i64, ttl: i64) {
    eventually("a grant", async || {
        let mut leases = LeaseClient::new(client.channel());
        match client.timely(leases.lease_grant(pb::LeaseGrantRequest { id, ttl })).await {
            Err(status) if !status.message().ends_with("exists") => Err(status.to_string()),
            _ => Ok(()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_list_is_sorted_by_expiry_time() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    for (id, ttl) in [(1, 3000), (5, 2000), (3, 2000), (4, 2000), (2, 1000)] {
        grant(cluster.client(lead.id), id, ttl).await;
    }
    for client in cluster.clients() {
        let mut leases = LeaseClient::new(client.channel());
        let listed = client.timely(leases.lease_leases(pb::LeaseLeasesRequest {})).await;
        let ids: Vec<i64> = listed.expect("a list").leases.iter().map(|lease| lease.id).collect();
        assert_eq!(ids, [2, 5, 3, 4, 1], "at member {}", client.id);
    }
}

/// Imitates etcd's Go client, which sends all due keep-alives at once, each in its own frame.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_thousand_leases_of_one_client_survive_a_failover() {
    const TTL_S: i64 = 600;
    let ids = i64::MAX - 50_000..i64::MAX;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let leader = cluster.client(lead.id);
    stream::iter(ids.clone()).for_each_concurrent(256, |id| grant(leader, id, TTL_S)).await;
    let lead = cluster.settled().await;
    let follower = cluster.others(lead.id)[0];
    let connection = Connection::open(&cluster.member(follower).client_addr.clone()).await;
    let (responses, mut requests) = connection.stream("/etcdserverpb.Lease/LeaseKeepAlive").await;
    cluster.member(lead.id).freeze();
    for id in ids.clone() {
        let request = framed(&pb::LeaseKeepAliveRequest { id });
        requests.send_data(request, false).expect("the stream is open");
    }
    requests.send_data(Bytes::new(), true).expect("the stream is open");
    let mut responses = responses.await.expect("a response").into_body();
    let renewed = messages::<pb::LeaseKeepAliveResponse>(&mut responses).await;
    assert!(renewed.iter().map(|lease| (lease.id, lease.ttl)).eq(ids.map(|id| (id, TTL_S))));
    cluster.member(lead.id).thaw();
}
