//! Tests of requests that a web page can make a browser send to a member.

use harness::http::request_with;
use harness::{Cluster, Options};
use raft_node::proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Sends a request as a browser would, and returns the status code.
async fn sent(addr: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> u16 {
    let mut stream = TcpStream::connect(addr).await.expect("connect");
    let mut lines = vec![format!("{method} {path} HTTP/1.1"), "Connection: close".to_owned()];
    if !headers.iter().any(|(name, _)| *name == "Host") {
        lines.push(format!("Host: {addr}"));
    }
    lines.extend(headers.iter().map(|(name, value)| format!("{name}: {value}")));
    lines.push(format!("Content-Length: {}\r\n\r\n", body.len()));
    let head = lines.join("\r\n");
    stream.write_all(&[head.as_bytes(), body].concat()).await.expect("send");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.expect("an answer");
    let answer = String::from_utf8_lossy(&answer);
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    status.unwrap_or_else(|| panic!("no HTTP: {answer}"))
}

/// Encodes a message with its gRPC frame header.
fn framed(request: &impl prost::Message) -> Vec<u8> {
    let message = request.encode_to_vec();
    let len = u32::try_from(message.len()).expect("short");
    [&[0], &len.to_be_bytes()[..], &message].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cross_origin_page_cannot_change_anything() {
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.client(1).put("k", "v").await.expect("a write");
    let addr = cluster.member(1).client_addr.clone();
    let everything = pb::DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..pb::DeleteRangeRequest::default()
    };
    let body = framed(&everything);
    let path = "/etcdserverpb.KV/DeleteRange";
    // Try the content types that a browser sends without a CORS preflight, and gRPC's type too.
    for kind in ["text/plain", "application/x-www-form-urlencoded", "application/grpc", ""] {
        let plain = sent(&addr, "POST", path, &[("Content-Type", kind)], &body).await;
        assert_eq!(plain, 415, "{kind}");
        let foreign = [("Content-Type", kind), ("Origin", "http://evil.example.com")];
        let foreign = sent(&addr, "POST", path, &foreign, &body).await;
        assert_eq!(foreign, 403, "{kind}");
    }
    let kept = cluster.client(1).value("k").await.expect("a read");
    assert_eq!(kept.as_deref(), Some(&b"v"[..]), "nothing was deleted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cross_origin_page_cannot_read_status() {
    let options = Options::single().env("RAFT_ALLOWED_HOSTS", "etcd.example.com");
    let mut cluster = Cluster::start(options).await;
    let addr = cluster.member(1).client_addr.clone();
    for (path, host, status) in [
        ("/status", "localhost:2379", 200),
        ("/status", "node1:2379", 200),
        ("/status", "etcd.example.com", 200),
        ("/status", "evil.example.com:2379", 421),
        ("/", "evil.example.com:2379", 421),
        ("/metrics", "evil.example.com:2379", 421),
    ] {
        let browser = [("Host", host), ("User-Agent", "Mozilla/5.0")];
        assert_eq!(sent(&addr, "GET", path, &browser, b"").await, status, "{path} {host}");
        assert_eq!(sent(&addr, "GET", path, &browser[..1], b"").await, 200, "{path} {host}");
    }
    for (name, value, status) in [
        ("Origin", "http://evil.example.com", 403),
        ("Origin", "http://localhost:3000", 403),
        ("Origin", "null", 403),
        ("Origin", "https://etcd.example.com", 200),
        ("Origin", &format!("http://{addr}"), 200),
        ("Sec-Fetch-Site", "cross-site", 403),
        ("Sec-Fetch-Site", "same-origin", 200),
    ] {
        let answer = sent(&addr, "GET", "/metrics", &[(name, value)], b"").await;
        assert_eq!(answer, status, "{name}: {value}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_gateway_refuses_cross_site_requests() {
    let options = Options::single().env("RAFT_ALLOWED_HOSTS", "etcd.example.com");
    let mut cluster = Cluster::start(options).await;
    cluster.client(1).put("k", "v").await.expect("a write");
    let addr = cluster.member(1).client_addr.clone();
    let path = "/v3/kv/range";
    for (headers, status) in [
        (&[("Content-Type", "text/plain")][..], 200),
        (&[("Origin", "http://evil.example.com")], 403),
        (&[("Origin", "null")], 403),
        (&[("Sec-Fetch-Site", "cross-site")], 403),
        (&[("Host", "etcd.service.consul")], 200),
        (&[("Host", "evil.example.com"), ("User-Agent", "Mozilla/5.0")], 421),
        (&[("Host", "evil.example.com"), ("Origin", "http://evil.example.com")], 403),
        (&[("Host", "etcd.example.com")], 200),
        (&[("Origin", "https://etcd.example.com")], 200),
    ] {
        let answer = sent(&addr, "POST", path, headers, br#"{"key":"aw=="}"#).await;
        assert_eq!(answer, status, "{headers:?}");
    }
    let listed = "Origin: https://etcd.example.com\r\n";
    let preflight = request_with(&addr, "OPTIONS", path, listed).await.expect("an answer");
    assert_eq!(preflight.status, 200);
    let allowed = "access-control-allow-origin: https://etcd.example.com";
    assert!(preflight.head.contains(allowed), "{preflight:?}");
    let foreign = "Origin: https://evil.example.com\r\n";
    let preflight = request_with(&addr, "OPTIONS", path, foreign).await.expect("an answer");
    assert!(!preflight.head.contains("access-control"), "{preflight:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_endpoints_answer_options_and_head_requests_without_cors_headers() {
    let metrics = format!("127.0.0.1:{}", harness::free_port());
    let options = Options::single().env("RAFT_METRICS_LISTEN", format!("http://{metrics}"));
    let mut cluster = Cluster::start(options).await;
    let clients = cluster.member(1).client_addr.clone();
    for (addr, preflight_status) in [(clients, 403), (metrics, 200)] {
        for path in ["/health", "/livez", "/readyz", "/version"] {
            for method in ["OPTIONS", "HEAD"] {
                // haproxy's `option httpchk` sends requests of this form.
                let request = format!("{method} {path} HTTP/1.0\r\n\r\n");
                let mut stream = TcpStream::connect(&addr).await.expect("connect");
                stream.write_all(request.as_bytes()).await.expect("send");
                let mut answer = String::new();
                stream.read_to_string(&mut answer).await.expect("an answer");
                assert!(answer.starts_with("HTTP/1.0 200"), "{request}{answer}");
            }
            let origin =
                "Origin: http://evil.example.com\r\nAccess-Control-Request-Method: GET\r\n";
            let answer = request_with(&addr, "OPTIONS", path, origin).await.expect("an answer");
            assert_eq!(answer.status, preflight_status);
            assert_eq!(answer.header("access-control-allow-origin"), None);
        }
    }
}
