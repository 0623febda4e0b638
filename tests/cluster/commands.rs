//! Tests how CLI commands reach a cluster: etcdctl's flags and variables, failover, and their
//! errors.

use std::path::PathBuf;
use std::process::Command;

use harness::programs::{drill, node};
use harness::steps::archive::{INTERVAL, archived, command};
use harness::tls::Files;
use harness::{Cluster, Options, eventually};

/// Runs `program` with only these environment `variables`. Returns its exit code and output.
fn run(program: PathBuf, line: &str, variables: &[(&str, &str)]) -> (i32, String) {
    let mut command = Command::new(program);
    let output = command.args(line.split(' ')).env_clear().envs(variables.to_vec()).output();
    let output = output.expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("an exit code"), text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_commands_fail_over_when_the_first_endpoint_is_frozen() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = Options::default().long_timeouts().env(INTERVAL, "200");
    let url = folder.path().display().to_string();
    let mut cluster = Cluster::start(options.env("RAFT_ARCHIVE_URL", url)).await;
    archived(&mut cluster, 1).await;
    let mistake = cluster.client(1).put("key", "wrong").await.expect("a write");
    archived(&mut cluster, mistake).await;
    let leader = cluster.settled().await.id;
    let frozen = cluster.others(leader)[0];
    cluster.member(frozen).freeze();
    let list = [frozen, leader].map(|id| cluster.member(id).client_addr.clone()).join(",");
    // The timeout is far longer than the test, so a command can finish only by failing over.
    let variables = [("ETCDCTL_ENDPOINTS", list.as_str()), ("ETCDCTL_COMMAND_TIMEOUT", "1h")];

    let undo = ["undo", "--revision", &mistake.to_string(), "--yes", "--endpoints", &list];
    let (code, text) = command(&mut cluster, &undo);
    assert!(code == 0 && cluster.client(leader).sure_value("key").await.is_none(), "{text}");
    let (_, advice) = run(node(), "doctor", &variables);
    assert!(advice.starts_with(&format!("node{leader} sees")), "{advice}");
    let (code, text) = run(node(), &format!("health --endpoints {list}"), &[]);
    assert!(code == 1 && text.contains(" SERVING"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_connection_error_names_the_missing_flag() {
    let files = Files::new();
    let options = Options::single().env("RAFT_TLS_CLIENT_AUTH", "required");
    let options = options.env("RAFT_ROOT_PASSWORD", "secret").env("RAFT_BCRYPT_COST", "4");
    let mut cluster = files.cluster(options).await;
    cluster.member(1).start();
    cluster.member(1).logged("authentication is on").await;
    let paths = ["ca.pem", "alice.pem", "alice-key.pem"].map(|name| files.path(name));
    let [ca, cert, key] = paths.each_ref().map(|path| path.to_str().expect("text"));
    let address = cluster.member(1).client_addr.clone();
    let all = [
        ("ETCDCTL_ENDPOINTS", address.as_str()),
        ("ETCDCTL_CACERT", ca),
        ("ETCDCTL_CERT", cert),
        ("ETCDCTL_KEY", key),
    ];
    for (given, remedy) in [(1, "--cacert"), (2, "--cert and --key"), (4, "sees")] {
        let (_, text) = run(node(), "doctor", &all[..given]);
        assert!(text.contains(remedy), "{remedy}: {text}");
    }
    let unverified = format!("doctor --insecure-skip-tls-verify --cert {cert} --key {key}");
    let (_, text) = run(node(), &unverified, &all[..1]);
    assert!(text.contains("sees"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_generator_uses_the_endpoints_variable_of_etcdctl() {
    let mut cluster = Cluster::start(Options::single()).await;
    let url = format!("http://{}", cluster.member(1).client_addr);
    let (code, text) = run(drill(), "fill --keys 3", &[("ETCDCTL_ENDPOINTS", &url)]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(harness::steps::archive::keys(cluster.client(1), 0).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_commands_connect_with_system_cas_and_etcdctl_flags() {
    let (files, other_files) = (Files::new(), Files::new());
    let mut cluster =
        files.cluster(Options::single().env("RAFT_TLS_CLIENT_AUTH", "optional")).await;
    cluster.member(1).start();
    cluster.settled().await;
    let paths = [&files, &other_files].map(|files| files.path("ca.pem"));
    let [ca, other_ca] = paths.each_ref().map(|path| path.to_str().expect("text"));
    let address = cluster.member(1).client_addr.clone();
    let (_, port) = address.rsplit_once(':').expect("a port");
    for flags in [
        format!("--endpoints=https://{address}"),
        format!("--endpoints=0.0.0.0:{port} --insecure-transport=false"),
        format!("--endpoints=https://:{port} --keepalive-time=5s --keepalive-timeout=2s --debug"),
    ] {
        let line = format!("health {flags}");
        let (code, text) = run(node(), &line, &[("SSL_CERT_FILE", ca)]);
        assert_eq!(code, 0, "{line}: {text}");
        let (code, text) = run(node(), &line, &[("SSL_CERT_FILE", other_ca)]);
        assert!(code == 1 && text.contains("--cacert"), "{line}: {text}");
    }
    let variables = |value| {
        [
            ("SSL_CERT_FILE", ca),
            ("ETCDCTL_ENDPOINTS", &address),
            ("ETCDCTL_INSECURE_TRANSPORT", value),
        ]
    };
    let codes = ["false", "true", "flase"].map(|value| run(node(), "health", &variables(value)).0);
    assert_eq!(codes, [0, 1, 78]);
    let health_with =
        |variable| run(node(), "health", &[&variables("false")[..], &[variable]].concat()).0;
    assert_eq!(health_with(("RAFT_ARCHIVE_URL", "/archive")), 0, "etcdctl's endpoint is used");
    let absent_member = format!("127.0.0.1:{}", harness::free_port());
    assert_eq!(health_with(("RAFT_CLIENT_LISTEN", &absent_member)), 1, "the local member is used");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_health_command_reports_all_members_through_a_single_endpoint() {
    let mut cluster = Cluster::start(Options::default()).await;
    let line = format!("health --cluster --endpoints {}", cluster.member(3).client_addr);
    let reports = async |code: i32, expected: &str| {
        eventually(expected, async || {
            let found = run(node(), &line, &[]);
            if found == (code, expected.to_owned()) { Ok(()) } else { Err(found.1) }
        })
        .await;
    };
    reports(0, "node1 SERVING\nnode2 SERVING\nnode3 SERVING\n").await;
    cluster.stop(1).await;
    reports(1, "node1 STOPPED\nnode2 SERVING\nnode3 SERVING\n").await;
    cluster.member(2).freeze();
    let (_, at_once) = run(node(), &line, &[]);
    assert!(at_once.contains("node2 UN"), "a stale report must not count as healthy: {at_once}");
    reports(1, "node1 STOPPED\nnode2 UNREACHABLE from node3\nnode3 NOT_SERVING\n").await;
}
