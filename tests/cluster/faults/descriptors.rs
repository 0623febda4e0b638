//! Tests of members with few file descriptors, and clients that hold silent connections.

use harness::http::{Exchange, gauge, get};
use harness::latency::{Asks, LatencyProbe};
use harness::silent::{connections, take_descriptors};
use harness::{Client, Cluster, Options, eventually};
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_neither_block_clients_nor_crash_member() {
    take_descriptors();
    let mut cluster = Cluster::prepare(Options::default().long_timeouts()).await;
    for id in cluster.ids() {
        cluster.member(id).start_with_descriptors(256);
    }
    let lead = cluster.settled().await;
    let addr = cluster.member(lead.id).client_addr.clone();
    let peer_addr = cluster.member(lead.id).peer_addr.clone();

    let probe = LatencyProbe::start(cluster.client(lead.id), Asks::Put).await;
    let held = (connections(&addr, 600).await, connections(&peer_addr, 300).await);
    let newcomer = Client::new(lead.id, &addr, &peer_addr);
    newcomer.put("k", "v").await.expect("a new client is served");
    assert_eq!(get(&addr, "/livez").await.status, 200);
    // Write more than the first log segment holds, so that the member must open a new file.
    for _ in 0..10 {
        newcomer.put("large", vec![b'x'; 1 << 20]).await.expect("a large write");
    }
    // A peer can still connect.
    let other = cluster.others(lead.id)[0];
    cluster.kill(other);
    cluster.member(other).start_with_descriptors(256);
    assert_eq!(cluster.settled().await, lead, "the leader must not change");
    drop(held);
    let failures = probe.stop().await.failures;
    assert!(failures.is_empty(), "{failures:?}");
    assert!(gauge(&addr, "raft_node_client_connections_evicted_total").await > 0);
    for id in cluster.ids() {
        cluster.member(id).assert_runs();
    }
    for id in cluster.ids() {
        cluster.stop(id).await;
    }
}

/// A member must raise its soft limit of file descriptors, which shells and service managers set
/// low by default.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_raises_descriptor_limit_to_hard_limit() {
    const SOFT_LIMIT: u64 = 64;
    let mut cluster = Cluster::prepare(Options::single()).await;
    cluster.member(1).start_after(&format!("ulimit -S -n {SOFT_LIMIT}"));
    cluster.settled().await;
    let addr = cluster.member(1).client_addr.clone();
    assert!(gauge(&addr, "process_max_fds").await > SOFT_LIMIT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_enforces_configured_connection_limit() {
    let options = Options::single().env("RAFT_CLIENT_CONNECTIONS_MAX", "20");
    let mut cluster = Cluster::start(options).await;
    let addr = cluster.member(1).client_addr.clone();
    let held = connections(&addr, 50).await;
    assert!(gauge(&addr, "raft_node_client_connections_open").await <= 20);
    assert!(gauge(&addr, "raft_node_client_connections_evicted_total").await > 0);
    cluster.client(1).surely_put("k", "v").await;
    drop(held);
    cluster.stop(1).await;
}

/// Every connection carries a watch, so the member cannot make room by evicting an idle connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_and_metrics_are_served_when_watches_occupy_all_connections() {
    let options = Options::single().env("RAFT_CLIENT_CONNECTIONS_MAX", "20");
    let mut cluster = Cluster::start(options).await;
    let addr = cluster.member(1).client_addr.clone();
    let mut watches = Vec::new();
    for _ in 0..40 {
        let mut watch = Exchange::begin(&addr, "/v3/watch", "", None).await;
        watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
        watch.until("created").await;
        watches.push(watch);
    }
    assert!(!is_served_elsewhere(&addr).await, "the port is full");
    let health = cluster.member(1).command().arg("health").output().expect("it runs");
    assert!(health.status.success(), "{health:?}");
    assert_eq!(get(&addr, "/livez").await.status, 200);
    assert!(gauge(&addr, "raft_node_client_connections_refused_total").await > 12);
    drop(watches);
    eventually("room for a client of another host", async || {
        if is_served_elsewhere(&addr).await { Ok(()) } else { Err("it is refused".to_owned()) }
    })
    .await;
}

/// Whether a gRPC client gets a response if its source address differs from the member's address.
async fn is_served_elsewhere(addr: &str) -> bool {
    let elsewhere = "127.0.0.2".parse().expect("a valid address");
    let port = Endpoint::from_shared(format!("http://{addr}")).expect("an address");
    let Ok(channel) = port.local_address(Some(elsewhere)).connect().await else { return false };
    HealthClient::new(channel).check(HealthCheckRequest::default()).await.is_ok()
}

/// The file descriptor limit is so low that even the reserved descriptors run out, and `accept`
/// fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_recovers_from_descriptor_exhaustion() {
    take_descriptors();
    let mut cluster = Cluster::prepare(Options::single()).await;
    cluster.member(1).start_with_descriptors(40);
    cluster.settled().await;
    let addr = cluster.member(1).client_addr.clone();
    let held = connections(&addr, 200).await;
    cluster.client(1).surely_put("k", "v").await;
    drop(held);
    for _ in 0..10 {
        cluster.client(1).surely_put("large", vec![b'x'; 1 << 20]).await;
    }
    cluster.member(1).assert_runs();
    let log = cluster.member(1).log();
    let warnings = log.lines().filter(|line| line.contains("retrying")).count();
    assert!(warnings < 50, "{warnings} warnings; expected one per outage, not per retry\n{log}");
    cluster.stop(1).await;
}
