//! Tests of the server-side Lock and Election services.

use std::time::Duration;

use harness::{Client, Cluster, Options, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::v3electionpb::election_client::ElectionClient;
use raft_node::proto::v3electionpb::{
    CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
};
use raft_node::proto::v3lockpb::lock_client::LockClient;
use raft_node::proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

async fn lease(client: &Client, id: i64) {
    let request = pb::LeaseGrantRequest { id, ttl: 600 };
    let mut leases = LeaseClient::new(client.channel());
    client.timely(leases.lease_grant(request)).await.expect("granted");
}

async fn revoke(client: &Client, id: i64) {
    let mut leases = LeaseClient::new(client.channel());
    let request = pb::LeaseRevokeRequest { id };
    client.timely(leases.lease_revoke(request)).await.expect("revoked");
}

/// Waits for the lock `m`, and returns its key.
fn lock(client: &Client, lease: i64) -> JoinHandle<Result<String, Status>> {
    let mut locks = LockClient::new(client.channel());
    tokio::spawn(async move {
        let locked = locks.lock(LockRequest { name: "m".into(), lease }).await?.into_inner();
        Ok(String::from_utf8_lossy(&locked.key).into_owned())
    })
}

async fn wait_until_queued(client: &Client, key: &str) {
    eventually(&format!("{key} to be queued"), async || {
        let found = client.get(key).await.map_err(|status| status.to_string())?;
        if found.count == 1 { Ok(()) } else { Err("the key does not exist".to_owned()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_is_granted_in_arrival_order() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.settled().await;
    let [client1, client2, client3] = [1, 2, 3].map(|id| cluster.client(id).clone());
    for id in 1..=3 {
        lease(&client1, id).await;
    }
    assert_eq!(lock(&client1, 1).await.expect("no panic").expect("it is free"), "m/1");
    assert_eq!(lock(&client2, 1).await.expect("no panic").expect("the same lease"), "m/1");
    let second = lock(&client2, 2);
    wait_until_queued(&client1, "m/2").await;
    let third = lock(&client3, 3);
    wait_until_queued(&client1, "m/3").await;
    assert!(!second.is_finished() && !third.is_finished());
    let mut locks = LockClient::new(client3.channel());
    locks.unlock(UnlockRequest { key: "m/1".into() }).await.expect("unlocked");
    assert_eq!(second.await.expect("no panic").expect("it is next"), "m/2");
    assert!(!third.is_finished());
    revoke(&client1, 2).await;
    assert_eq!(third.await.expect("no panic").expect("it is next"), "m/3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_waiter_fails_when_its_lease_ends() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    for id in 1..=2 {
        lease(client, id).await;
    }
    lock(client, 1).await.expect("no panic").expect("it is free");
    let waiter = lock(client, 2);
    wait_until_queued(client, "m/2").await;
    revoke(client, 2).await;
    let refusal = waiter.await.expect("no panic").expect_err("its lease has ended");
    let expected = (Code::Unknown, "mutex: session is expired");
    assert_eq!((refusal.code(), refusal.message()), expected);
    let refusal = lock(client, 9).await.expect("no panic").expect_err("there is no such lease");
    let expected = (Code::Unknown, "etcdserver: requested lease not found");
    assert_eq!((refusal.code(), refusal.message()), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_lock_waiter_leaves_the_queue() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    for id in 1..=3 {
        lease(client, id).await;
    }
    lock(client, 1).await.expect("no panic").expect("it is free");
    let gone = lock(client, 2);
    wait_until_queued(client, "m/2").await;
    let last = lock(client, 3);
    wait_until_queued(client, "m/3").await;
    gone.abort();
    eventually("the waiter to leave the queue", async || {
        let found = client.get("m/2").await.map_err(|status| status.to_string())?;
        if found.count == 0 { Ok(()) } else { Err("its key still exists".to_owned()) }
    })
    .await;
    let mut locks = LockClient::new(client.channel());
    locks.unlock(UnlockRequest { key: "m/1".into() }).await.expect("unlocked");
    assert_eq!(last.await.expect("no panic").expect("it is next"), "m/3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_waiter_gets_retryable_error_when_member_stops() {
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    for id in 1..=2 {
        lease(&client, id).await;
    }
    lock(&client, 1).await.expect("no panic").expect("it is free");
    let waiter = lock(&client, 2);
    wait_until_queued(&client, "m/2").await;
    cluster.stop(1).await;
    let refusal = waiter.await.expect("no panic").expect_err("the member stops");
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal:?}");
}

/// Campaigns in the election named `e`, and proposes the lease id as the leader's value.
fn campaign(client: &Client, lease: i64) -> JoinHandle<Result<CampaignResult, Status>> {
    let mut elections = ElectionClient::new(client.channel());
    tokio::spawn(async move {
        let value = lease.to_string().into();
        let request = CampaignRequest { name: "e".into(), lease, value };
        Ok(elections.campaign(request).await?.into_inner())
    })
}

type CampaignResult = raft_node::proto::v3electionpb::CampaignResponse;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_observer_sees_every_leader_and_proclamation_across_failover() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let others = cluster.others(lead.id);
    let [client, other] = [others[0], others[1]].map(|id| cluster.client(id).clone());
    let mut elections = ElectionClient::new(client.channel());
    let name = || LeaderRequest { name: "e".into() };
    let refusal = elections.leader(name()).await.expect_err("there is none");
    assert_eq!((refusal.code(), refusal.message()), (Code::Unknown, "election: no leader"));
    let mut observed = elections.observe(name()).await.expect("observed").into_inner();
    for id in 1..=2 {
        lease(&client, id).await;
    }
    let mut next = async || {
        let message = tokio::time::timeout(Duration::from_secs(30), observed.message()).await;
        let message = message.expect("in time").expect("it goes on").expect("it goes on");
        String::from_utf8_lossy(&message.kv.expect("a leader").value).into_owned()
    };
    let won = campaign(&client, 1).await.expect("no panic").expect("elected");
    let first = won.leader.expect("its key");
    assert_eq!((&first.key[..], first.lease), (&b"e/1"[..], 1));
    assert_eq!(next().await, "1");
    let waiting = campaign(&other, 2);
    wait_until_queued(&client, "e/2").await;
    let request = ProclaimRequest { leader: Some(first.clone()), value: "news".into() };
    elections.proclaim(request).await.expect("it leads");
    assert_eq!(next().await, "news");

    cluster.kill(lead.id);
    cluster.settled_among(&others).await;
    let request = ResignRequest { leader: Some(first.clone()) };
    elections.resign(request).await.expect("it leads");
    waiting.await.expect("no panic").expect("it is next");
    assert_eq!(next().await, "2");
    let leader = elections.leader(name()).await.expect("there is one").into_inner();
    assert_eq!(&leader.kv.expect("a leader").key[..], b"e/2");
    let request = ProclaimRequest { leader: Some(first), value: "too late".into() };
    let refusal = elections.proclaim(request).await.expect_err("it resigned");
    assert_eq!((refusal.code(), refusal.message()), (Code::Unknown, "election: not leader"));
}

/// A former holder may not know yet that it has lost the lock. Its write has no effect if the
/// transaction compares the create revision of the lock's key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_lock_holder_is_fenced_by_key_revision() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    lease(client, 7).await;
    let key = lock(client, 7).await.expect("it does not panic").expect("it is free");
    let held = client.get(&key).await.expect("a read").kvs[0].create_revision;
    let fenced = async || {
        let compare = pb::Compare {
            key: key.clone().into(),
            target: pb::compare::CompareTarget::Create as i32,
            target_union: Some(pb::compare::TargetUnion::CreateRevision(held)),
            ..Default::default()
        };
        let put = pb::PutRequest { key: "guarded".into(), ..Default::default() };
        let put = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        let txn = pb::TxnRequest { compare: vec![compare], success: vec![put], failure: vec![] };
        client.timely(client.kv().txn(txn)).await.expect("an answer").succeeded
    };
    assert!(fenced().await, "the holder's write must succeed");
    revoke(client, 7).await;
    // Another client takes the lock.
    lease(client, 8).await;
    lock(client, 8).await.expect("it does not panic").expect("it is free again");
    assert!(!fenced().await, "the former holder's write must fail");
}
