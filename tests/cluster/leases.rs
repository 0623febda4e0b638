//! Leases of real members: kept alive through followers and across a failover, and revoked.

use std::time::{Duration, Instant};

use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::v3lockpb::LockRequest;
use raft_node::proto::v3lockpb::lock_client::LockClient;
use tonic::transport::Channel;

use crate::common::{Client, Cluster, Options, despite_stalls};

/// A generous timeout: the awaited events take far less.
const PATIENCE: Duration = Duration::from_mins(1);

fn leases(client: &Client) -> LeaseClient<Channel> {
    LeaseClient::new(client.channel())
}

pub async fn grant(client: &Client, ttl: i64) -> i64 {
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    leases(client).lease_grant(request).await.expect("a grant").into_inner().id
}

async fn put_under(client: &Client, key: &str, lease: i64) {
    let key = key.to_owned().into();
    let put = pb::PutRequest { key, lease, ..Default::default() };
    client.kv().put(put).await.expect("the lease exists");
}

async fn time_left(client: &Client, id: i64) -> pb::LeaseTimeToLiveResponse {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    leases(client).lease_time_to_live(request).await.expect("an answer").into_inner()
}

/// One keep-alive; none if no member answers it now.
pub async fn keep_alive(client: &Client, id: i64) -> Option<i64> {
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let mut answers = leases(client).lease_keep_alive(requests).await.ok()?.into_inner();
    answers.message().await.ok()?.map(|answer| answer.ttl)
}

/// Renews a lease; `last` is the start of the last answered keep-alive. Returns an error if the
/// lease expired because that was too long ago.
async fn prolong(client: &Client, id: i64, ttl_s: u64, last: &mut Instant) -> Result<(), String> {
    let began = Instant::now();
    match keep_alive(client, id).await {
        None => Ok(()),
        Some(0) => {
            let silence = last.elapsed();
            let is_over = silence >= Duration::from_secs(ttl_s);
            assert!(is_over, "it ended {silence:?} after its last keep-alive");
            Err(format!("no keep-alive was answered for {silence:?}"))
        }
        Some(_) => {
            *last = began;
            Ok(())
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_survives_failover_and_expires_without_keep_alive() {
    despite_stalls(outlive_the_leader).await;
}

async fn outlive_the_leader() -> Result<(), String> {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let others = cluster.others(lead.id);
    let [kept_at, asked_at] = others[..] else { panic!("three members") };
    let (kept_at, asked_at) = (cluster.client(kept_at).clone(), cluster.client(asked_at).clone());
    let (long, short) = (grant(&asked_at, 3600).await, grant(&kept_at, 2).await);
    put_under(&asked_at, "long", long).await;
    put_under(&asked_at, "short", short).await;
    let mut last = Instant::now();
    assert_eq!(keep_alive(&kept_at, short).await, Some(2), "a follower passes it on");

    cluster.kill(lead.id);
    // Far longer than the TTL.
    let until = Instant::now() + Duration::from_secs(6);
    while Instant::now() < until {
        cluster.with_logs(prolong(&kept_at, short, 2, &mut last).await)?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let left = time_left(&asked_at, short).await;
    assert_eq!((left.granted_ttl, left.keys), (2, vec!["short".into()]));
    let left = time_left(&asked_at, long).await;
    assert!(left.ttl > 3000, "{left:?}");

    // No more keep-alives from here on.
    let until = Instant::now() + PATIENCE;
    while asked_at.sure_value("short").await.is_some() {
        assert!(Instant::now() < until, "a lease that is let go ends");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(time_left(&kept_at, short).await.ttl, -1);
    assert_eq!(keep_alive(&kept_at, short).await, Some(0));
    let all = leases(&kept_at).lease_leases(pb::LeaseLeasesRequest {}).await.expect("a list");
    let ids: Vec<i64> = all.into_inner().leases.iter().map(|lease| lease.id).collect();
    assert_eq!(ids, [long]);
    assert!(asked_at.sure_value("long").await.is_some());
    cluster.restart(lead.id);
    cluster.settled().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_of_expired_holder_skips_expired_waiter() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.settled().await;
    let [holds, waits, dies] = [1, 2, 3].map(|id| cluster.client(id).clone());
    let take = |client: &Client, lease: i64| {
        let mut locks = LockClient::new(client.channel());
        async move { locks.lock(LockRequest { name: "name".into(), lease }).await }
    };
    let held = grant(&holds, 8).await;
    let first = take(&holds, held).await.expect("it is free").into_inner().key;
    // Its own lease ends before the holder's.
    let status = take(&dies, grant(&dies, 2).await).await.expect_err("its lease ends");
    assert_eq!(status.message(), "mutex: session is expired");
    assert!(time_left(&holds, held).await.ttl >= 0, "the holder's has not ended");
    let second = take(&waits, grant(&waits, 100).await).await.expect("the holder is gone");
    assert_ne!(second.into_inner().key, first);
    assert_eq!(time_left(&holds, held).await.ttl, -1);
}

/// etcd#15247: when a frozen leader resumes, its clock says that all leases have expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thawed_leader_revokes_no_lease_renewed_at_successor() {
    despite_stalls(freeze_the_leader).await;
}

async fn freeze_the_leader() -> Result<(), String> {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let other = cluster.client(cluster.others(lead.id)[0]).clone();
    let mut last = Instant::now();
    let kept = grant(&other, 3).await;
    put_under(&other, "kept", kept).await;
    cluster.member(lead.id).freeze();
    let mut until = Instant::now() + Duration::from_secs(5);
    let mut thawed = false;
    while Instant::now() < until || !thawed {
        if Instant::now() >= until {
            cluster.member(lead.id).thaw();
            (thawed, until) = (true, Instant::now() + Duration::from_secs(2));
        }
        cluster.with_logs(prolong(&other, kept, 3, &mut last).await)?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(other.sure_value("kept").await.is_some());
    cluster.settled().await;
    Ok(())
}

/// An expiry that finds no quorum is retried: no key outlives its lease permanently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_lease_is_revoked_once_quorum_returns() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let client = cluster.client(lead.id).clone();
    let lease = grant(&client, 2).await;
    put_under(&client, "leased", lease).await;
    let others = cluster.others(lead.id);
    for id in &others {
        cluster.member(*id).freeze();
    }
    // The TTL elapses while there is no quorum.
    tokio::time::sleep(Duration::from_secs(4)).await;
    for id in &others {
        cluster.member(*id).thaw();
    }
    let until = Instant::now() + PATIENCE;
    while client.sure_value("leased").await.is_some() {
        assert!(Instant::now() < until, "the key outlives its lease");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(time_left(&client, lease).await.ttl, -1, "there is no such lease");
}
