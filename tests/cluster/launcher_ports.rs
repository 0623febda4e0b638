//! Tests of etcd's flags for listen addresses, log outputs and access restrictions.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use harness::steps::launcher::{Launched, directory, free_address, initial_cluster, voters};
use harness::tls::Files;
use harness::{Client, TIMEOUT, eventually, http};
use raft_node::net::tls::client_config;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::cluster_client::ClusterClient;
use raft_node::proto::etcdserverpb::kv_client::KvClient;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

const READY: &str = "ready to serve client requests";
const PUT: &str = r#"{"key":"YQ=="}"#;

/// Sends a request without a body, and returns the response in lower case.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, head: &str) -> String {
    let request = format!("{head}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    let mut response = String::new();
    // Ignore I/O errors, so that a refused TLS connection yields an empty response.
    if stream.write_all(request.as_bytes()).await.is_ok() {
        drop(stream.read_to_string(&mut response).await);
    }
    response.to_ascii_lowercase()
}

async fn over_tls(
    files: &Files,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    has_certificate: bool,
) -> String {
    let (cert, key) = (files.path("alice.pem"), files.path("alice-key.pem"));
    let config = client_config(&files.path("ca.pem"), has_certificate.then_some((&*cert, &*key)));
    let mut config = rustls::ClientConfig::clone(&config.expect("a client"));
    config.alpn_protocols.clear();
    let name = "127.0.0.1".try_into().expect("an address");
    let stream = TlsConnector::from(std::sync::Arc::new(config)).connect(name, stream).await;
    exchange(stream.expect("a handshake"), "GET /version HTTP/1.1\r\nHost: other").await
}

async fn tcp(addr: &str) -> TcpStream {
    TcpStream::connect(addr).await.expect("it listens")
}

#[tokio::test]
async fn member_logs_that_it_is_ready_only_once_it_has_a_quorum() {
    let root = directory();
    let mut all = [1, 2].map(|number| Launched::plain(number, &root));
    let flags = initial_cluster(&all.each_ref());
    all[0].start(&flags);
    all[0].member.logged("serving").await;
    assert_eq!(http::get(&all[0].member.client_addr, "/readyz").await.status, 503);
    assert!(!all[0].member.log().contains(READY));
    all[1].start(&flags);
    all[0].member.logged(READY).await;
    all[0].client().surely_put("key", "value").await;
}

#[tokio::test]
async fn member_logs_to_every_configured_output_and_appends_to_an_existing_file() {
    let root = directory();
    let (mut launched, file) = (Launched::plain(1, &root), root.path().join("logs/etcd.log"));
    for (starts, more) in [(1, ",stdout"), (2, "")] {
        launched.member.clear_log();
        launched.start(&format!("--log-outputs {}{more}", file.display()));
        eventually("the line in the file", async || {
            let log = std::fs::read_to_string(&file).unwrap_or_default();
            if log.matches(READY).count() == starts { Ok(()) } else { Err(log) }
        })
        .await;
        launched.member.terminate();
        assert!(launched.member.exit(TIMEOUT).await.success());
        assert_eq!(launched.member.log().contains(READY), !more.is_empty());
    }
    launched.start(&format!("--log-outputs {}", root.path().display()));
    assert_eq!(launched.member.exit(TIMEOUT).await.code(), Some(78));
    launched.member.logged("RAFT_LOG_OUTPUTS").await;
}

#[test]
fn member_notifies_systemd_through_an_abstract_unix_socket() {
    let root = directory();
    let name = root.path().display().to_string();
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let socket = UnixDatagram::bind_addr(&address).expect("a socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a time limit");
    let mut launched = Launched::plain(1, &root);
    launched.member.set("NOTIFY_SOCKET", &format!("@{name}"));
    launched.start("");
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer).expect("a notification");
    assert_eq!(&buffer[..length], b"READY=1\n");
}

/// Kubernetes' integration tests start etcd with these flags.
#[tokio::test]
async fn member_listening_only_on_a_unix_socket_serves_again_after_a_kill() {
    let root = directory();
    let (mut launched, path) = (Launched::plain(1, &root), root.path().join("etcd.sock"));
    let url = format!("unix://{}", path.display());
    let flags = format!(
        "--listen-client-urls {url} --advertise-client-urls {url} \
         --listen-peer-urls http://127.0.0.1:0"
    );
    for start in 1..=2 {
        if launched.member.runs() {
            launched.member.kill();
            launched.member.clear_log();
        }
        launched.start(&flags);
        launched.member.logged(READY).await;
        assert_eq!(launched.member.log().matches(READY).count(), 1, "it has no other address");
        let endpoint = tonic::transport::Endpoint::new(url.clone()).expect("a URL");
        let channel = endpoint.connect().await.expect("it listens");
        let put = pb::PutRequest { key: "key".into(), ..Default::default() };
        let put = KvClient::new(channel.clone()).put(put).await.expect("it is ready").into_inner();
        assert_eq!(put.header.expect("a header").revision, 1 + start);
        let listed =
            ClusterClient::new(channel).member_list(pb::MemberListRequest::default()).await;
        assert_eq!(listed.expect("a list").into_inner().members[0].client_ur_ls, [url.as_str()]);
    }
    launched.member.terminate();
    assert!(launched.member.exit(TIMEOUT).await.success() && !path.exists());
}

#[tokio::test]
async fn member_configured_with_port_zero_logs_and_advertises_the_port_it_bound() {
    let root = directory();
    let mut launched = Launched::plain(1, &root);
    launched.start(
        "--listen-client-urls http://127.0.0.1:0 --advertise-client-urls http://127.0.0.1:0 \
         --listen-peer-urls http://127.0.0.1:0 --initial-advertise-peer-urls http://127.0.0.1:0",
    );
    launched.member.logged(READY).await;
    let log = launched.member.log();
    let addr = log.split(READY).nth(1).and_then(|rest| rest.split('"').nth(1)).expect("an address");
    let members = voters(&Client::new(1, addr, addr), &["m1"]).await;
    assert_eq!(members[0].client_ur_ls, [format!("http://{addr}")]);
}

#[tokio::test]
async fn metrics_port_and_unix_socket_use_tls_while_the_client_port_is_plain() {
    let (root, files, metrics) = (directory(), Files::new(), free_address());
    let mut launched = Launched::with_certificates(1, &root, &files);
    let (addr, path) = (launched.member.client_addr.clone(), root.path().join("etcd.sock"));
    launched.start(&format!(
        "--listen-client-urls http://{addr},unixs://{} --listen-metrics-urls https://{metrics}",
        path.display()
    ));
    let members = voters(&launched.client(), &["m1"]).await;
    assert_eq!(members[0].client_ur_ls, [format!("http://{addr}")]);
    assert_eq!(http::get(&metrics, "/version").await.status, 400);
    for has_certificate in [true, false] {
        let socket = UnixStream::connect(&path).await.expect("it listens");
        for response in [
            over_tls(&files, tcp(&metrics).await, has_certificate).await,
            over_tls(&files, socket, has_certificate).await,
        ] {
            assert_eq!(response.contains("200 ok"), has_certificate, "{response}");
        }
    }
}

#[tokio::test]
async fn host_whitelist_restricts_only_plain_http_on_a_port_that_also_serves_https() {
    let (root, files) = (directory(), Files::new());
    let mut launched = Launched::with_certificates(1, &root, &files);
    let addr = launched.member.client_addr.clone();
    launched.start(&format!(
        "--listen-client-urls https://{addr},http://{addr} --host-whitelist a.test"
    ));
    launched.tls_client(&files).surely_put("key", "value").await;
    assert_eq!(launched.client().sure_value("key").await, Some(b"value".to_vec()));
    for (host, status) in [("a.test:1", "200"), ("localhost", "421")] {
        let head = format!("GET /version HTTP/1.1\r\nHost: {host}");
        let response = exchange(tcp(&addr).await, &head).await;
        assert!(response.starts_with(&format!("http/1.1 {status}")), "{host}: {response}");
    }
    assert!(over_tls(&files, tcp(&addr).await, true).await.contains("200 ok"));
    assert_eq!(over_tls(&files, tcp(&addr).await, false).await, "");
}

#[tokio::test]
async fn grpc_and_probes_work_with_the_gateway_disabled() {
    let root = directory();
    let mut launched = Launched::plain(1, &root);
    launched.start("--enable-grpc-gateway=false");
    launched.client().surely_put("key", "value").await;
    for path in ["/v3/kv/put", "/v3beta/kv/put"] {
        assert_eq!(http::post(&launched.member.client_addr, path, PUT).await.status, 404, "{path}");
    }
    assert_eq!(http::get(&launched.member.client_addr, "/version").await.status, 200);
}

#[tokio::test]
async fn cors_allows_exactly_the_listed_origin() {
    let root = directory();
    let mut launched = Launched::plain(1, &root);
    launched.start("--cors https://app.test:8443 --host-whitelist localhost,127.0.0.1");
    launched.member.logged(READY).await;
    for (origin, is_allowed) in [
        ("https://app.test:8443", true),
        ("https://app.test:8080", false),
        ("http://app.test:8443", false),
        ("https://app.test", false),
        ("http://localhost:3000", false),
        ("null", false),
    ] {
        for site in ["", "\r\nSec-Fetch-Site: cross-site"] {
            let head =
                format!("OPTIONS /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nOrigin: {origin}{site}");
            let response = exchange(tcp(&launched.member.client_addr).await, &head).await;
            let expected = if is_allowed { "access-control-allow-origin" } else { "403 forbidden" };
            assert!(response.contains(expected), "{origin}: {response}");
        }
    }
}

#[tokio::test]
async fn only_certificates_authenticate_when_the_auth_token_flag_is_empty() {
    let (root, files, plain) = (directory(), Files::new(), free_address());
    files.authority.issue("root", &[]).write(files.folder.path(), "alice");
    let mut launched = Launched::with_certificates(1, &root, &files);
    launched.member.set("RAFT_ROOT_PASSWORD", "secret");
    let addr = &launched.member.client_addr;
    let flags = format!("--client-cert-auth --listen-client-urls https://{addr},http://{plain}");
    let login = async || {
        http::post(&plain, "/v3/auth/authenticate", r#"{"name":"root","password":"secret"}"#).await
    };
    launched.start(&flags);
    launched.tls_client(&files).surely_put("key", "value").await;
    let granted = login().await.body;
    let token = granted.split(r#""token":""#).nth(1).and_then(|rest| rest.split('"').next());
    let header = format!("Authorization: {}\r\n", token.expect("a token"));
    let put = async || http::Exchange::begin(&plain, "/v3/kv/put", &header, Some(PUT)).await;
    assert_eq!(put().await.status().await, 200);

    launched.member.kill();
    launched.start(&format!("{flags} --auth-token="));
    launched.tls_client(&files).surely_put("key", "value").await;
    assert!(login().await.body.contains("authentication failed"));
    assert_eq!(put().await.status().await, 401);
}

#[tokio::test]
async fn members_dial_with_separate_client_certificates() {
    let (root, files) = (directory(), Files::new());
    let mut all = [1, 2].map(|number| Launched::with_certificates(number, &root, &files));
    let cluster = initial_cluster(&all.each_ref());
    let flags = |name: &str, hosts: &[&str]| {
        let (cert, key) = files.authority.issue(name, hosts).write(files.folder.path(), name);
        let [cert, key] = [&*cert, &*key].map(Path::display);
        format!("{cluster} --peer-client-cert-file {cert} --peer-client-key-file {key}")
    };
    all[0].start(&flags("elsewhere", &["elsewhere.test"]));
    assert_eq!(all[0].member.exit(TIMEOUT).await.code(), Some(78));
    all[0].member.logged("RAFT_PEER_TLS_CALLER_NAMES").await;
    let unnamed = flags("unnamed", &[]);
    for launched in &mut all {
        launched.start(&unnamed);
    }
    all[0].tls_client(&files).surely_put("key", "value").await;
    assert_eq!(all[1].tls_client(&files).sure_value("key").await, Some(b"value".to_vec()));
}
