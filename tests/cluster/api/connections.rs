//! Tests of idle and silent connections, and the threads that serve connections.

use std::time::{Duration, Instant};

use bytes::Bytes;
use harness::{Cluster, Options, eventually, usage, within};
use http::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The time until the member closes a connection that sends `opening` and then nothing.
async fn time_until_closed(addr: &str, opening: &[u8]) -> Duration {
    let start = Instant::now();
    let mut stream = TcpStream::connect(addr).await.expect("connect");
    stream.write_all(opening).await.expect("send");
    let mut rest = Vec::new();
    // Ignore a read error, which also means that the connection was closed.
    let ended = tokio::time::timeout(Duration::from_mins(2), stream.read_to_end(&mut rest));
    drop(ended.await.expect("closed in time"));
    start.elapsed()
}

/// The status of a call whose body never arrives.
async fn without_body(addr: &str) -> String {
    let stream = TcpStream::connect(addr).await.expect("connect");
    let (requests, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let head = Request::post("http://member/etcdserverpb.KV/Put")
        .header("content-type", "application/grpc")
        .body(())
        .expect("a request");
    let mut requests: h2::client::SendRequest<Bytes> = requests.ready().await.expect("HTTP/2");
    let (answer, _body) = requests.send_request(head, false).expect("a call");
    let answer = answer.await.expect("an answer");
    let status = answer.headers().get("grpc-status").expect("a status");
    status.to_str().expect("text").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_request_times_out_but_idle_connection_stays_open() {
    let mut cluster = Cluster::start(Options::single()).await;
    let clients = cluster.member(1).client_addr.clone();
    let peers = cluster.member(1).peer_addr.clone();
    let idle = cluster.client(1).clone();
    idle.surely_put("before", "1").await;
    let half = &PREFACE[..12];
    let header = b"GET /health HTTP/1.1\r\nHost: member\r\n";
    let (silent, half, header, silent_peer, half_peer, bodiless) = tokio::join!(
        time_until_closed(&clients, b""),
        time_until_closed(&clients, half),
        time_until_closed(&clients, header),
        time_until_closed(&peers, b""),
        time_until_closed(&peers, half),
        without_body(&clients),
    );
    for (what, lasted, documented_s) in [
        ("silence", silent, 10),
        ("half a preface", half, 10),
        ("half a header", header, 30),
        ("silence at the peer port", silent_peer, 10),
        ("half a preface at the peer port", half_peer, 10),
    ] {
        assert!(lasted >= Duration::from_secs(documented_s - 1), "{what}: {lasted:?}");
        assert!(lasted < Duration::from_secs(documented_s + 20), "{what}: {lasted:?}");
    }
    assert_eq!(bodiless, "4", "DEADLINE_EXCEEDED");
    for (name, expected) in [("timed_out", 3), ("calls_timed_out", 1)] {
        let name = format!("raft_node_client_connections_{name}_total");
        assert_eq!(harness::http::gauge(&clients, &name).await, expected, "{name}");
    }
    idle.put("after", "1").await.expect("the idle connection is still open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listen_backlog_holds_a_burst_of_connections() {
    let mut cluster = Cluster::start(Options::single()).await;
    let addr = cluster.member(1).client_addr.clone();
    // Stay below the largest listen backlog that the kernel allows.
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    let allowed: usize = allowed.trim().parse().unwrap_or(128);
    let count = allowed.min(1000) - 100;
    cluster.member(1).freeze();
    let mut waiting = Vec::new();
    for _ in 0..count {
        let dial = tokio::time::timeout(Duration::from_secs(10), TcpStream::connect(&addr));
        waiting.push(dial.await.expect("the queue holds it").expect("connect"));
    }
    cluster.member(1).thaw();
    within(Duration::from_secs(30), "the member to answer", async || {
        cluster.client(1).put("k", "v").await.map_err(|status| status.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_port_runs_the_configured_number_of_threads() {
    // One thread accepts connections. With a setting of 1, that thread also serves them. A higher
    // setting adds that many worker threads.
    for (configured, expected) in [("1", 1), ("5", 6)] {
        let options = Options::single().env("RAFT_CLIENT_THREADS", configured);
        let mut cluster = Cluster::start(options).await;
        let process = cluster.member(1).process();
        eventually(&format!("{expected} threads"), async || {
            let found = usage::threads_named(process, "clients");
            if found == expected { Ok(()) } else { Err(format!("{found} threads")) }
        })
        .await;
    }
}
