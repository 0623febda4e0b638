//! Tests of the binary's environment variables and subcommands.

use std::time::Duration;

use harness::steps::console::doctor_says;
use harness::steps::environment::{CONFIGURATION, lone, refused, told};
use harness::{Member, Options, tls};

#[tokio::test]
async fn each_invalid_variable_gets_one_error_line() {
    let mut cluster = lone().await;
    let member = cluster.member(1);
    for (name, value) in [
        ("RAFT_HEARTBEAT_INTERVAL_MS", "often"),
        ("RAFT_CLIENT_LISTEN", "everywhere"),
        ("RAFT_QUOTA_BYTES", "-1"),
        ("RAFT_LOG_FORMAT", "xml"),
        ("RAFT_NODEID", "1"),
    ] {
        member.set(name, value);
    }
    let output = refused(member, &[]);
    assert_eq!(output.status.code(), Some(CONFIGURATION), "{output:?}");
    let told = told(&output);
    for line in [
        r#"RAFT_HEARTBEAT_INTERVAL_MS="often": expected a whole number of milliseconds"#,
        r#"RAFT_CLIENT_LISTEN="everywhere": expected an IP address and a port"#,
        r#"RAFT_QUOTA_BYTES="-1": expected a number of bytes"#,
        r#"RAFT_LOG_FORMAT="xml": expected text or json"#,
        r#"RAFT_NODEID="1": expected a known variable; did you mean RAFT_NODE_ID?"#,
    ] {
        assert_eq!(told.lines().filter(|told| told.contains(line)).count(), 1, "{line}\n{told}");
    }
    assert!(!cluster.member(1).data_dir.exists(), "a refused start must create no directory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_command_exits_with_0_only_while_the_node_is_serving() {
    let mut cluster = lone().await;
    let asked = |member: &Member, service: &str| {
        let arguments = if service.is_empty() { vec!["health"] } else { vec!["health", service] };
        refused(member, &arguments).status.code()
    };
    assert_eq!(asked(cluster.member(1), ""), Some(1), "the node is not running yet");
    cluster.member(1).start();
    cluster.settled().await;
    for service in ["", "ready", "leader", "etcdserverpb.KV"] {
        assert_eq!(asked(cluster.member(1), service), Some(0), "{service:?}");
    }
    assert_eq!(asked(cluster.member(1), "nonsense"), Some(1));
    cluster.member(1).freeze();
    let start = std::time::Instant::now();
    assert_eq!(asked(cluster.member(1), ""), Some(1), "a frozen node is not healthy");
    assert!(start.elapsed() < Duration::from_secs(10), "too slow for docker's health check");
    cluster.member(1).thaw();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_command_reports_problems_without_needing_a_client_certificate() {
    let files = tls::Files::new();
    let mut cluster = files.cluster(Options::default()).await;
    doctor_says(cluster.member(1), 1, "does not answer").await;
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.settled().await;
    doctor_says(cluster.member(1), 0, "node1 sees nothing that needs attention").await;
    cluster.kill(3);
    doctor_says(cluster.member(1), 1, "node3 has not answered").await;
    cluster.kill(2);
    doctor_says(cluster.member(1), 1, "CRITICAL  This member reaches no quorum").await;
}
