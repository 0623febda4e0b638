//! Calls of the lease service.

use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use tonic::transport::Channel;

use crate::Client;

pub fn leases(client: &Client) -> LeaseClient<Channel> {
    LeaseClient::new(client.channel())
}

pub async fn grant(client: &Client, ttl: i64) -> i64 {
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    leases(client).lease_grant(request).await.expect("a grant").into_inner().id
}

pub async fn put_under(client: &Client, key: &str, lease: i64) {
    let key = key.to_owned().into();
    let put = pb::PutRequest { key, lease, ..Default::default() };
    client.kv().put(put).await.expect("the lease exists");
}

pub async fn time_left(client: &Client, id: i64) -> pb::LeaseTimeToLiveResponse {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    leases(client).lease_time_to_live(request).await.expect("an answer").into_inner()
}

/// Sends one keep-alive. Returns the lease's TTL, or `None` if the call fails.
pub async fn keep_alive(client: &Client, id: i64) -> Option<i64> {
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let mut answers = leases(client).lease_keep_alive(requests).await.ok()?.into_inner();
    answers.message().await.ok()?.map(|answer| answer.ttl)
}
