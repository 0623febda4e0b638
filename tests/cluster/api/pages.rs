//! Tests of HTTP/1.1 on the client port, beside gRPC.

use harness::http::{gauge, get, request, request_with};
use harness::{Cluster, Options, eventually};

/// The metrics that `etcdctl check` and etcd's dashboards and alerts rely on.
const FAMILIES: [&str; 34] = [
    "process_cpu_seconds_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "process_virtual_memory_bytes",
    "process_virtual_memory_max_bytes",
    "os_fd_used",
    "os_fd_limit",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_handling_seconds",
    "etcd_cluster_version",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_keys_total",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_server_has_leader",
    "etcd_server_id",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_server_slow_apply_total",
    "etcd_server_version",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_endpoint_serves_the_format_that_its_content_type_declares() {
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.client(1).surely_put("k", "v").await;
    let addr = cluster.member(1).client_addr.clone();
    let plain = get(&addr, "/metrics").await;
    assert!(plain.head.contains("content-type: text/plain; version=0.0.4"), "{}", plain.head);
    for line in ["# EOF", "# UNIT"] {
        assert!(!plain.body.contains(line), "{line} is of another format");
    }
    for family in FAMILIES {
        assert!(plain.body.contains(&format!("\n# TYPE {family} ")), "{family}: {}", plain.body);
    }
    let manual = include_str!("../../../docs/metrics.md");
    for line in plain.body.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let name = line.split(' ').next().expect("a name");
        assert!(plain.body.contains(&format!("# HELP {name} ")), "{name} has no explanation");
        let is_named = |code: &str| code.strip_suffix('*').is_some_and(|all| name.starts_with(all));
        let is_listed = manual.split('`').skip(1).step_by(2).any(|c| c == name || is_named(c));
        assert!(is_listed || !name.starts_with("raft_node_"), "{name} is not in docs/metrics.md");
    }
    let value = |name: &str| -> f64 {
        let line = plain.body.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
        line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name}"))
    };
    assert!(value("process_resident_memory_bytes") > 1e6);
    assert!(value("process_start_time_seconds") > 1.6e9);
    assert!(value("process_open_fds") > 3.0);
    assert!(value("etcd_server_proposals_applied_total") >= 1.0);

    let accept = "Accept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5\r\n";
    let open = request_with(&addr, "GET", "/metrics", accept).await.expect("an answer");
    assert!(open.head.contains("content-type: application/openmetrics-text; version=1.0.0"));
    assert!(open.body.ends_with("# EOF\n"), "{}", open.body);
    assert!(open.body.contains("\n# TYPE grpc_server_started counter\n"), "{}", open.body);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_count_traffic_health_checks_and_live_keys() {
    const VALUE_BYTES: usize = 100_000;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let follower = cluster.others(lead.id)[0];
    let (client, addr) = (cluster.client(follower).clone(), &cluster.member(follower).client_addr);
    let passed = gauge(addr, "etcd_server_health_success").await;
    for key in ["stays", "goes", "returns"] {
        client.put(key, vec![7; VALUE_BYTES]).await.expect("a write");
    }
    for key in ["goes", "returns"] {
        client.delete(key).await.expect("a deletion, which returns the value");
    }
    client.put("returns", "").await.expect("a write");
    assert_eq!(get(addr, "/health").await.status, 200);
    let from_leader = format!("etcd_network_peer_received_bytes_total{{From=\"{}\"}}", lead.id);
    for (name, values) in [
        ("etcd_network_client_grpc_received_bytes_total", 3),
        ("etcd_network_client_grpc_sent_bytes_total", 2),
        (&from_leader, 3),
    ] {
        assert_eq!(gauge(addr, name).await / VALUE_BYTES as u64, values, "{name}");
    }
    assert_eq!(gauge(addr, "etcd_debugging_mvcc_keys_total").await, 2);
    assert_eq!(gauge(addr, "etcd_server_health_success").await, passed + 1);
    assert_eq!(gauge(addr, "etcd_server_health_failures").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_show_which_peers_are_reachable() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let [away, other] = cluster.others(lead.id)[..] else { panic!("three members") };
    let addr = cluster.member(lead.id).client_addr.clone();
    let wait_for_lines = async |lines: &[String]| {
        eventually("the metrics to show the peers", async || {
            let text = get(&addr, "/metrics").await.body;
            let missing = lines.iter().find(|line| !text.contains(line.as_str()));
            missing.map_or(Ok(()), |line| Err(format!("{line} is not in {text}")))
        })
        .await;
    };
    let active = |peer: u64, reached: u8| {
        let local = lead.id;
        format!("etcd_network_active_peers{{Local=\"{local}\",Remote=\"{peer}\"}} {reached}\n")
    };
    wait_for_lines(&[active(away, 1), active(other, 1)]).await;
    cluster.kill(away);
    let lost = format!("Remote=\"{away}\"}} 1\n");
    wait_for_lines(&[active(away, 0), active(other, 1), lost]).await;
    let failures = format!("etcd_network_peer_sent_failures_total{{To=\"{away}\"}} ");
    eventually("send failures to be counted", async || {
        let text = get(&addr, "/metrics").await.body;
        let count = text.lines().find_map(|line| line.strip_prefix(&failures)).expect("a count");
        if count == "0" { Err(text) } else { Ok(()) }
    })
    .await;
}

/// Starts only one of three members. Returns the cluster and that member's client address.
pub async fn without_leader() -> (Cluster, String) {
    let mut cluster = Cluster::prepare(Options::default()).await;
    cluster.member(1).start();
    let addr = cluster.member(1).client_addr.clone();
    eventually("the pages to answer", async || {
        request(&addr, "GET", "/livez").await.map_err(|error| error.to_string())
    })
    .await;
    (cluster, addr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_a_leader_is_live_but_not_ready() {
    let (_cluster, addr) = without_leader().await;
    assert_eq!(get(&addr, "/livez").await.status, 200, "a restart would not help");
    let health = get(&addr, "/health").await;
    let expected = "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n";
    assert_eq!((health.status, health.body.as_str()), (503, expected));
    let local = get(&addr, "/health?serializable=true").await;
    assert_eq!(local.status, 200, "its own data can be read: {local:?}");
    let ready = get(&addr, "/readyz").await;
    assert_eq!(ready.status, 503);
    assert!(ready.body.contains("[-]linearizable_read failed"), "{ready:?}");
}
