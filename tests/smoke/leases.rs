//! Tests the expiry of leases.

use std::time::{Duration, Instant};

use harness::steps::leases::{grant, put_under, time_left};
use harness::steps::users::{PUT, call, done, login, with_users};
use harness::{Cluster, Options, TIMEOUT, eventually};

/// If a lease expires while there is no quorum, its revocation is retried until its keys are
/// deleted.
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
    let until = Instant::now() + TIMEOUT;
    while client.sure_value("leased").await.is_some() {
        assert!(Instant::now() < until, "the key outlives its lease");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(time_left(&client, lease).await.ttl, -1, "there is no such lease");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_expire_while_authentication_is_on() {
    let (mut cluster, _) = with_users(Options::single()).await;
    let ann = login(&mut cluster, 1, "ann").await;
    done(&mut cluster, 1, "lease/grant", &ann, r#"{"ID":7,"TTL":1}"#).await;
    done(&mut cluster, 1, "kv/put", &ann, r#"{"key":"YQ==","lease":7}"#).await;
    eventually("the key to go with its lease", async || {
        let answer = call(&mut cluster, 1, "kv/range", &ann, PUT).await;
        if answer.body.contains("kvs") { Err(answer.body) } else { Ok(()) }
    })
    .await;
}
