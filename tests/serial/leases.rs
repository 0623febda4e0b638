//! Tests that leases with a short TTL can be kept alive across a leader change.

use std::time::{Duration, Instant};

use harness::steps::leases::{grant, keep_alive, leases, put_under, time_left};
use harness::{Client, Cluster, Options, TIMEOUT, despite_stalls};
use raft_node::proto::etcdserverpb as pb;

/// Sends a keep-alive for a lease. `last` tracks when the last successful keep-alive was sent.
/// Returns an error if the lease has expired because no keep-alive succeeded within its TTL.
async fn prolong(client: &Client, id: i64, ttl_s: u64, last: &mut Instant) -> Result<(), String> {
    let began = Instant::now();
    match keep_alive(client, id).await {
        None => Ok(()),
        Some(0) => {
            let silence = last.elapsed();
            let is_over = silence >= Duration::from_secs(ttl_s);
            assert!(is_over, "the lease expired only {silence:?} after its last keep-alive");
            Err(format!("no keep-alive was answered for {silence:?}"))
        }
        Some(_) => {
            *last = began;
            Ok(())
        }
    }
}

pub async fn lease_survives_failover_and_expires_without_keep_alive() {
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
    assert_eq!(keep_alive(&kept_at, short).await, Some(2), "a follower forwards keep-alives");

    cluster.kill(lead.id);
    // Renew the short lease for three times its TTL.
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
    let until = Instant::now() + TIMEOUT;
    while asked_at.sure_value("short").await.is_some() {
        assert!(Instant::now() < until, "the lease did not expire without keep-alives");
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

/// When a frozen leader resumes, all leases look expired by its clock. It must not revoke them,
/// which was a bug in etcd (etcd#15247).
pub async fn thawed_leader_revokes_no_lease_renewed_at_successor() {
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
            thawed = true;
            until = Instant::now() + Duration::from_secs(2);
        }
        cluster.with_logs(prolong(&other, kept, 3, &mut last).await)?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(other.sure_value("kept").await.is_some());
    cluster.settled().await;
    Ok(())
}
