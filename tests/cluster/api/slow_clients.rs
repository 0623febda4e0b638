//! Tests that a member keeps the connection of a client that reads slowly, but disconnects a client
//! that reads nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::bulk::fill_large;
use harness::tls::Files;
use harness::{Cluster, Options, TIMEOUT, eventually, free_port, http};
use raft_node::net::tls::client_config;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

const UNREAD_TIMEOUT: Duration = Duration::from_secs(4);

/// The number of large values to write. Their JSON form exceeds the kernel's socket buffers.
const VALUES: usize = 6;

trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

/// Opens a watch on all keys from revision 1 through the JSON gateway.
async fn watch(addr: &str, tls: Option<&Files>) -> Box<dyn Socket> {
    let socket = TcpSocket::new_v4().expect("a socket");
    // Keep the receive buffer small: the kernel acknowledges bytes in steps of up to this size.
    socket.set_recv_buffer_size(16 << 10).expect("a socket");
    let stream = socket.connect(addr.parse().expect("an address")).await.expect("it listens");
    let mut stream: Box<dyn Socket> = match tls {
        None => Box::new(stream),
        Some(files) => {
            let (cert, key) = (files.path("alice.pem"), files.path("alice-key.pem"));
            let config = client_config(&files.path("ca.pem"), Some((&cert, &key)));
            let mut config = (*config.expect("a client")).clone();
            config.alpn_protocols.clear();
            let name = "127.0.0.1".try_into().expect("a name");
            let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
            Box::new(connecting.await.expect("a handshake"))
        }
    };
    let body = r#"{"create_request":{"key":"AA==","range_end":"AA==","start_revision":1}}"#;
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: member\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.expect("sent");
    stream
}

async fn only_the_client_that_stops_reading_is_closed(mut cluster: Cluster, tls: Option<&Files>) {
    let metrics = format!("127.0.0.1:{}", free_port());
    let member = cluster.member(1);
    member.set("RAFT_METRICS_LISTEN", &format!("http://{metrics}"));
    member.set("RAFT_CLIENT_UNREAD_TIMEOUT_MS", &UNREAD_TIMEOUT.as_millis().to_string());
    member.start();
    let addr = member.client_addr.clone();
    cluster.settled().await;
    fill_large(cluster.client(1), VALUES).await;

    let (mut slow, _stopped) = (watch(&addr, tls).await, watch(&addr, tls).await);
    let start = Instant::now();
    let mut buffer = vec![0; 8 << 10];
    let mut received = 0;
    while received < (VALUES << 20) / 3 * 4 {
        let read = tokio::time::timeout(TIMEOUT, slow.read(&mut buffer)).await;
        let bytes = read.expect("in time").expect("the connection stays");
        assert!(bytes > 0, "closed after {received} bytes");
        received += bytes;
        if start.elapsed() < 5 * UNREAD_TIMEOUT / 2 {
            // Read at most 80 kB/s, so that the member's socket does not become writable within the
            // timeout.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    cluster.member(1).logged("the client does not read").await;
    assert_eq!(http::gauge(&metrics, "raft_node_client_connections_timed_out_total").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_port_disconnects_a_stalled_watcher_but_not_a_slow_watcher() {
    let cluster = Cluster::prepare(Options::single()).await;
    only_the_client_that_stops_reading_is_closed(cluster, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_port_disconnects_a_stalled_watcher_but_not_a_slow_watcher() {
    let files = Files::new();
    let cluster = files.cluster(Options::single()).await;
    only_the_client_that_stops_reading_is_closed(cluster, Some(&files)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protocol_error_on_the_client_port_is_logged_and_counted() {
    let mut cluster = Cluster::start(Options::single()).await;
    let addr = cluster.member(1).client_addr.clone();
    assert_protocol_errors_are_reported(&mut cluster, addr).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protocol_error_on_the_metrics_port_is_logged_and_counted() {
    let addr = format!("127.0.0.1:{}", free_port());
    let options = Options::single().env("RAFT_METRICS_LISTEN", format!("http://{addr}"));
    assert_protocol_errors_are_reported(&mut Cluster::start(options).await, addr).await;
}

async fn assert_protocol_errors_are_reported(cluster: &mut Cluster, addr: String) {
    const DATA_WITHOUT_STREAM: &[u8] =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x01\0\0\0\0\0\0x";
    let many_headers = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(200));
    let ordinary = b"GET /version HTTP/1.0\r\n\r\n";
    for request in [ordinary, DATA_WITHOUT_STREAM, many_headers.as_bytes()] {
        let mut stream = tokio::net::TcpStream::connect(&addr).await.expect("it listens");
        stream.write_all(request).await.expect("sent");
        let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
        drop(closed.expect("closed in time"));
    }
    eventually("two closes to be counted", async || {
        let count = http::gauge(&addr, "raft_node_client_connections_protocol_errors_total").await;
        if count == 2 { Ok(()) } else { Err(count.to_string()) }
    })
    .await;
    cluster.member(1).logged("closed a connection").await;
}
