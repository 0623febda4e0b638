//! Tests of TLS between members and with clients, and connections that are refused.

mod constraints;
mod kinds;

use std::process::Command;
use std::time::Duration;

use harness::steps::snapshots::{churn, got_a_snapshot};
use harness::steps::tls::{addresses, logs, run, started};
use harness::tls::Files;
use harness::{Client, Load, Options, http};
use raft_node::config::Config;
use raft_node::net::dial::Dialer;
use raft_node::net::tls::{Dialling, client_config};
use raft_node::proto::raft as wire;
use raft_node::proto::raft::diagnostics_client::DiagnosticsClient;
use raft_node::proto::raft::membership_client::MembershipClient;
use raft_node::proto::raft::raft_client::RaftClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

/// The bytes to write so that a new member needs a snapshot, given a small log cache.
const LOG_BYTES: usize = 40 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_joins_and_snapshot_transfers_work_over_tls() {
    let files = Files::new();
    let options = Options::default().env("RAFT_LOG_CACHE_BYTES", "1MiB");
    let mut cluster = started(files.cluster(options).await).await;
    let lead = cluster.settled().await;
    churn(cluster.client(lead.id), LOG_BYTES).await;
    let traffic = Load::start(cluster.clients());
    let variables = files.variables(4);
    let variables: Vec<(&str, &str)> =
        variables.iter().map(|(name, value)| (*name, value.as_str())).collect();
    cluster.join(4, &[lead.id], &variables);
    cluster.voters(&[1, 2, 3, 4], lead.id).await;
    cluster.caught_up(4, lead.id).await;
    got_a_snapshot(&mut cluster, 4);

    let lead = cluster.settled().await;
    cluster.kill(lead.id);
    let next = cluster.settled().await;
    assert_ne!(next.id, lead.id);
    traffic.acknowledged(50).await;
    cluster.restart(lead.id);
    cluster.settled().await;
    traffic.stop().await.judge(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_certificate_cannot_be_used_to_claim_another_members_id() {
    let files = Files::new();
    let mut cluster = started(files.cluster(Options::default()).await).await;
    let header = cluster.client(1).status().await.expect("the status").header.expect("a header");
    // Connect with the certificate and the key of member 3, and claim other ids.
    let pair = (files.path("node3.pem"), files.path("node3-key.pem"));
    let config = client_config(&files.path("ca.pem"), Some((&pair.0, &pair.1)));
    let dialer = Dialer::secured(Dialling::Fixed(config.expect("a client")));
    let (client_addr, peer_addr) = addresses(&mut cluster);
    let port = Client::dialling(&dialer, 1, &client_addr, &peer_addr).peer_channel();
    let vote = |from| wire::VoteRequest {
        route: Some(wire::Route { cluster: header.cluster_id, from, to: 1 }),
        term: 1,
        last: Some(wire::EntryId::default()),
        ..Default::default()
    };
    let mut raft = RaftClient::new(port.clone());
    let refused = raft.request_vote(vote(2)).await.expect_err("it is not member 2");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    assert!(refused.message().contains("does not identify node 2"), "{refused}");
    logs(&mut cluster, 1, "does not identify node 2").await;

    let report = wire::ReportRequest { route: vote(2).route, ..Default::default() };
    let refused = DiagnosticsClient::new(port.clone()).report(report).await;
    assert_eq!(refused.expect_err("it is not member 2").code(), Code::PermissionDenied);
    let join = wire::JoinRequest { id: 4, address: "127.0.0.1:1".to_owned(), ..Default::default() };
    let refused = MembershipClient::new(port).join(join).await;
    assert_eq!(refused.expect_err("it is not member 4").code(), Code::PermissionDenied);

    // Id 3 passes the certificate check. The request fails only because it has no directory id.
    let refused = raft.request_vote(vote(3)).await.expect_err("without a directory");
    assert!(!refused.message().contains("does not identify"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_mismatch_is_named_in_the_logs() {
    let files = Files::new();
    let mut cluster = started(files.cluster(Options::default()).await).await;
    cluster.client(1).surely_put("k", "v").await;
    cluster.caught_up(2, 1).await;
    for id in cluster.ids() {
        cluster.kill(id);
        cluster.member(id).clear_log();
    }
    for (variable, _) in files.variables(2).iter().filter(|(name, _)| name.contains("PEER")) {
        cluster.member(2).unset(variable);
    }
    cluster.restart(1);
    cluster.restart(2);
    for id in [1, 2] {
        cluster.member(id).logged("other settings for TLS: see their logs and this member's").await;
    }
    logs(&mut cluster, 1, "it speaks plain text").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_port_serves_health_command_and_refuses_plain_text() {
    let files = Files::new();
    let mut cluster = started(files.cluster(Options::single()).await).await;
    let addr = cluster.member(1).client_addr.clone();

    let mut health = cluster.member(1).command();
    assert_eq!(run(health.arg("health")), (true, "SERVING\n".to_owned()));

    let answer = http::get(&addr, "/readyz").await;
    assert_eq!((answer.status, answer.body.contains("TLS")), (400, true), "{answer:?}");
    logs(&mut cluster, 1, "it speaks plain text").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs curl and etcdctl"]
async fn client_port_serves_curl_and_etcdctl_over_tls() {
    let files = Files::new();
    let mut cluster = started(files.cluster(Options::single()).await).await;
    let addr = cluster.member(1).client_addr.clone();
    let path = |name: &str| files.path(name).display().to_string();

    let url = format!("https://{addr}/readyz");
    for version in ["--http1.1", "--http2"] {
        let mut curl = Command::new("curl");
        curl.args([version, "--silent", "--fail", "--max-time", "10", "--cacert", &path("ca.pem")]);
        let refused = run(curl.arg(&url));
        assert!(!refused.0, "without a certificate: {refused:?}");
        let shown = ["--cert", &path("alice.pem"), "--key", &path("alice-key.pem")];
        let served = run(curl.args(shown));
        assert!(served.0, "{version}: {served:?}");
    }
    logs(&mut cluster, 1, "sent no certificate").await;

    let etcdctl = |args: &[&str]| {
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").arg("--endpoints").arg(format!("https://{addr}"));
        etcdctl.args(["--cacert", &path("ca.pem"), "--cert", &path("alice.pem")]);
        run(etcdctl.args(["--key", &path("alice-key.pem")]).args(args))
    };
    assert_eq!(etcdctl(&["put", "k", "v"]), (true, "OK\n".to_owned()));
    assert_eq!(etcdctl(&["get", "k"]), (true, "k\nv\n".to_owned()));
    let (listed, members) = etcdctl(&["member", "list"]);
    assert!(listed && members.contains(&format!("https://{addr}")), "{members}");
    let (healthy, text) = etcdctl(&["endpoint", "health", "--cluster"]);
    assert!(healthy, "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_connection_of_a_members_own_health_probe_cannot_read_or_write_keys() {
    let files = Files::new();
    let mut cluster = started(files.cluster(Options::single()).await).await;
    let (client_addr, peer_addr) = addresses(&mut cluster);
    let config = Config::from_pairs(files.variables(1)).expect("the member's settings");
    let dialer = Dialer::secured(Dialling::itself(&config.client_tls.expect("TLS")));
    let probe = Client::dialling(&dialer, 1, &client_addr, &peer_addr);
    assert!(probe.serves("ready").await);
    for refused in [probe.put("k", "v").await.map(drop), probe.get("k").await.map(drop)] {
        assert_eq!(refused.map_err(|status| status.code()), Err(Code::PermissionDenied));
    }
}

/// The certificates name a host but no member id, like those that kubeadm creates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_can_be_identified_by_host_name() {
    let files = Files::new();
    let pair =
        |name: &str, host| files.authority.issue(name, &[host]).write(files.folder.path(), name);
    let [cert, key] =
        <[_; 2]>::from(pair("peer", "127.0.0.1")).map(|file| file.display().to_string());
    let by_host = [
        ("RAFT_PEER_TLS_CERT_FILE", &*cert),
        ("RAFT_PEER_TLS_KEY_FILE", &key),
        ("RAFT_PEER_TLS_IDENTITY", "Host"),
    ];
    let mut cluster = files.cluster(Options::default().long_timeouts()).await;
    for id in cluster.ids() {
        for (variable, value) in by_host {
            cluster.member(id).set(variable, value);
        }
    }
    let mut cluster = started(cluster).await;
    let lead = cluster.settled().await;
    let others = files.variables(4);
    let others = others.iter().map(|(variable, value)| (*variable, value.as_str()));
    cluster.join(4, &[lead.id], &others.chain(by_host).collect::<Vec<_>>());
    cluster.voters(&[1, 2, 3, 4], lead.id).await;

    let header = cluster.client(1).status().await.expect("the status").header.expect("a header");
    let (cert, key) = pair("elsewhere", "elsewhere.example");
    let config = client_config(&files.path("ca.pem"), Some((&cert, &key)));
    let dialer = Dialer::secured(Dialling::Fixed(config.expect("a client")));
    let (client_addr, peer_addr) = addresses(&mut cluster);
    let port = Client::dialling(&dialer, 1, &client_addr, &peer_addr).peer_channel();
    let route = Some(wire::Route { cluster: header.cluster_id, from: 2, to: 1 });
    let vote = wire::VoteRequest { route, ..Default::default() };
    let report = wire::ReportRequest { route, ..Default::default() };
    let join = wire::JoinRequest { id: 5, address: "127.0.0.1:1".into(), ..Default::default() };
    for refused in [
        RaftClient::new(port.clone()).request_vote(vote).await.map(drop),
        DiagnosticsClient::new(port.clone()).report(report).await.map(drop),
        MembershipClient::new(port).join(join).await.map(drop),
    ] {
        let refused = refused.expect_err("it is another host");
        assert!(refused.message().contains("does not identify node"), "{refused}");
    }
}

/// A client must not be able to hold a connection with an unfinished handshake (CVE-2026-73500).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_tls_handshake_times_out() {
    let files = Files::new();
    let options = Options::single().env("RAFT_CLIENT_OPENING_TIMEOUT_MS", "1000");
    let mut cluster = started(files.cluster(options).await).await;
    let addr = cluster.member(1).client_addr.clone();
    let mut stream = TcpStream::connect(addr).await.expect("connect");
    // Send only a TLS record header and the first byte of the handshake message.
    stream.write_all(&[22, 3, 1, 1, 0, 1]).await.expect("send");
    let mut rest = Vec::new();
    // Ignore a read error, which also means that the connection was closed.
    let ended = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut rest));
    drop(ended.await.expect("closed in time"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_fails_with_one_error_line_for_each_invalid_tls_file() {
    let files = Files::new();
    let mut cluster = files.cluster(Options::single()).await;
    let member = cluster.member(1);
    let expired = files.authority.issue_until("node1", &["127.0.0.1"], 2001);
    let (cert, key) = expired.write(files.folder.path(), "expired");
    member.set("RAFT_TLS_CERT_FILE", &cert.display().to_string());
    member.set("RAFT_TLS_KEY_FILE", &key.display().to_string());
    member.set("RAFT_PEER_TLS_CA_FILE", "/nowhere/ca.pem");
    let output = member.command().output().expect("an end");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(78), "{stderr}");
    assert!(
        stderr.contains("the certificate expired") && stderr.contains("/nowhere/ca.pem"),
        "{stderr}"
    );
}
