//! Tests the timeouts of an accepted connection, and the bytes that it passes on to hyper.

use std::sync::Arc;
use std::task::Waker;

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::*;
use crate::net::listener::connections::Connections;
use crate::net::listener::flood_control::HEADERS_TIMEOUT;
use crate::net::listener::timers::{PING_INTERVAL, PINGED_AFTER};
use crate::telemetry::metrics::PortMetrics;

const TIMEOUTS: Timeouts = Timeouts {
    opening: Duration::from_secs(3),
    unread: Duration::from_secs(50),
    ping: PingLimit { sent_after: PINGED_AFTER, reply: PING_TIMEOUT },
};

/// A connection, and its client.
async fn connected() -> (Connection<()>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("its address");
    let client = TcpStream::connect(addr).await.expect("a client");
    let (stream, remote) = listener.accept().await.expect("a connection");
    let port = Arc::new(Connections::new("clients", 1, PortMetrics::default()));
    let Poll::Ready(Some(slot)) = port.poll_slot(None, &mut Context::from_waker(Waker::noop()))
    else {
        panic!("the port is empty")
    };
    slot.traffic().set_ends(addr, remote);
    (Connection::new(Box::new(stream), None, slot, (), 0, TIMEOUTS), client)
}

/// Asserts that the connection failed with `error` once `timeout` had elapsed since `start`. The
/// metrics must show exactly one timeout.
fn assert_timed_out(
    connection: &Connection<()>,
    error: &io::Error,
    start: Instant,
    timeout: Duration,
) {
    let took = start.elapsed();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert!((timeout..2 * timeout).contains(&took), "took {took:?}, expected {timeout:?}");
    assert_eq!(connection.slot.counts().timed_out.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn new_connection_times_out_when_the_client_sends_nothing() {
    let (mut connection, _client) = connected().await;
    let start = Instant::now();
    let error = connection.read_u8().await.expect_err("the client sends nothing");
    assert_timed_out(&connection, &error, start, TIMEOUTS.opening);
}

#[tokio::test(start_paused = true)]
async fn connection_times_out_when_the_client_never_finishes_its_http2_headers() {
    /// A HEADERS frame without `END_HEADERS`.
    const HEADERS: [u8; 10] = [0, 0, 1, 1, 0, 0, 0, 0, 1, 0xbc];
    let (mut connection, mut client) = connected().await;
    client.write_all(&[PREFACE, &HEADERS].concat()).await.expect("written");
    connection.read_exact(&mut [0; PREFACE.len()]).await.expect("read");
    let start = Instant::now();
    let error = connection.read_u8().await.expect_err("the headers never finish");
    assert_timed_out(&connection, &error, start, HEADERS_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn connection_times_out_when_the_client_stops_reading() {
    let (mut connection, mut client) = connected().await;
    client.write_all(PREFACE).await.expect("written");
    connection.read_exact(&mut [0; PREFACE.len()]).await.expect("read");
    let start = Instant::now();
    let error = loop {
        if let Err(error) = connection.write(&vec![0; 1 << 16]).await {
            break error;
        }
    };
    assert_timed_out(&connection, &error, start, TIMEOUTS.unread);
    connection.write_u8(0).await.expect_err("the connection has timed out");
    assert_eq!(connection.slot.counts().timed_out.get(), 1, "the timeout is counted once");
}

#[tokio::test]
async fn goaway_of_a_stop_is_capped_only_after_an_earlier_goaway() {
    use futures_util::FutureExt;

    let goaway = |last_stream: u32| {
        [&[0, 0, 8, 7, 0, 0, 0, 0, 0][..], &last_stream.to_be_bytes(), &[0; 4]].concat()
    };
    let of_a_stop = goaway(u32::MAX >> 1);
    let (mut connection, mut client) = connected().await;
    connection.write_all(&of_a_stop).await.expect("written");
    let refusal = Arc::clone(&connection.slot.client_connection().goaway);
    refusal.set_newest_stream(1);
    assert!(refusal.accept(refusal.arrival()));
    assert_eq!(refusal.send("").now_or_never(), None);
    connection.flush().await.expect("written");
    connection.write_all(&of_a_stop).await.expect("written");
    let (start, rest) = of_a_stop.split_at(11);
    let slices = [IoSlice::new(start), IoSlice::new(rest)];
    assert_eq!(connection.write_vectored(&slices).await.expect("written"), of_a_stop.len());
    drop(connection);
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.expect("read");
    assert_eq!(received, [of_a_stop, goaway(1), goaway(1), goaway(1)].concat());
}

#[tokio::test(start_paused = true)]
async fn flush_to_a_client_that_does_not_read_times_out() {
    let (mut connection, _client) = connected().await;
    // Like TLS, a `BufWriter` accepts bytes that the socket has no room for.
    let (near, mut far) = tokio::io::duplex(8);
    connection.stream.inner = Box::new(tokio::io::BufWriter::new(near));
    far.write_all(b"GET").await.expect("written");
    connection.read_exact(&mut [0; 3]).await.expect("read");
    connection.write_all(&[0; 100]).await.expect("buffered");
    let start = Instant::now();
    let error = connection.flush().await.expect_err("nothing is read");
    assert_timed_out(&connection, &error, start, TIMEOUTS.unread);
}

const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns an HTTP/2 connection with a ping timer, and its client. The client's socket is blocking,
/// so that tokio's paused clock does not advance while the client waits.
async fn pinged() -> (Connection<()>, std::net::TcpStream) {
    let (mut connection, mut client) = connected().await;
    client.write_all(PREFACE).await.expect("written");
    connection.read_exact(&mut [0; PREFACE.len()]).await.expect("read");
    let client = client.into_std().expect("a socket");
    client.set_nonblocking(false).expect("a socket");
    (connection, client)
}

#[tokio::test(start_paused = true)]
async fn connection_times_out_when_ping_replies_stop() {
    const REPLY: [u8; 17] = [0, 0, 8, 6, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let (mut connection, mut client) = pinged().await;
    for _ in 0..10 {
        let late = PING_INTERVAL + PING_TIMEOUT / 2;
        tokio::time::timeout(late, connection.read_u8()).await.expect_err("connection stays open");
        io::Write::write_all(&mut client, &REPLY).expect("written");
        connection.read_exact(&mut [0; REPLY.len()]).await.expect("read");
    }
    let start = Instant::now();
    let error = connection.read_u8().await.expect_err("no reply comes");
    assert_timed_out(&connection, &error, start, PINGED_AFTER + PING_TIMEOUT);
}

/// The client reads data that is already in the socket buffer. So the server can see this progress
/// only in the kernel's byte counts.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn ping_does_not_time_out_while_the_client_reads_queued_data() {
    const STEP_BYTES: usize = 256 << 10;
    let (mut connection, mut client) = pinged().await;
    sockopt::set_socket_recv_buffer_size(&client, STEP_BYTES / 4).expect("a socket");
    let (bytes, mut queued_bytes) = (vec![0; STEP_BYTES], 0);
    let wait = Duration::from_millis(10);
    while let Ok(written) = tokio::time::timeout(wait, connection.write(&bytes)).await {
        queued_bytes += written.expect("written");
    }
    connection.unread = None;
    let start = Instant::now();
    while start.elapsed() < 2 * (PINGED_AFTER + PING_TIMEOUT) {
        queued_bytes = queued_bytes.checked_sub(STEP_BYTES).expect("the kernel holds enough");
        io::Read::read_exact(&mut client, &mut vec![0; STEP_BYTES]).expect("read");
        let pause = PING_TIMEOUT * 3 / 4;
        tokio::time::timeout(pause, connection.read_u8()).await.expect_err("connection stays open");
    }
    let error = connection.read_u8().await.expect_err("the client has stopped reading");
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn http2_stream_resets_are_throttled_only_when_the_client_keeps_sending_them() {
    const RESET: [u8; 13] = [0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 8];
    let (mut connection, mut client) = connected().await;
    client.write_all(PREFACE).await.expect("written");
    connection.read_exact(&mut [0; PREFACE.len()]).await.expect("read");
    let (sent, mut received) = (RESET.repeat(500), RESET.repeat(500));
    let mut bursts = 0;
    while connection.slot.counts().paused.get() == 0 {
        client.write_all(&sent).await.expect("written");
        connection.read_exact(&mut received).await.expect("read");
        assert_eq!(received, sent);
        bursts += 1;
        assert!(bursts < 10_000, "the flood was never paused");
    }
    assert!(bursts > 1, "the first burst was paused");
}

#[tokio::test]
async fn sockets_have_tcp_keepalive() {
    let (_, client) = connected().await;
    set_options(&client);
    assert_eq!(sockopt::socket_keepalive(&client), Ok(true));
    assert_eq!(sockopt::tcp_keepidle(&client), Ok(KEEPALIVE_IDLE));
}

#[tokio::test]
async fn http2_connection_advertises_vectored_writes_only_after_its_first_write() {
    let (mut connection, _client) = connected().await;
    assert!(!connection.is_write_vectored(), "h2 must see false before the first write");
    connection.write_all(b"settings").await.expect("written");
    assert!(connection.is_write_vectored(), "large payloads are not copied");
}

#[tokio::test]
async fn first_bytes_are_passed_on_together_once_they_show_the_protocol() {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let http2 = [PREFACE, &SETTINGS].concat();
    for (opening, first_bytes) in [(&http2[..], 12), (&http2, 23), (b"POST / HTTP/1.1\r\n", 1)] {
        let (mut connection, mut client) = connected().await;
        let mut buffer = [0; 64];
        client.write_all(&opening[..first_bytes]).await.expect("written");
        connection.stream.inner.socket().expect("TCP").readable().await.expect("the bytes arrive");
        assert!(connection.read(&mut buffer).now_or_never().is_none(), "a part was passed on");
        client.write_all(&opening[first_bytes..]).await.expect("written");
        let read_bytes = connection.read(&mut buffer).await.expect("read");
        assert_eq!(&buffer[..read_bytes], opening);
    }
}

#[tokio::test]
async fn listener_detects_the_http_version_from_the_first_bytes_of_a_connection() {
    let mut http2 = ProtocolDetection::new(TIMEOUTS.opening);
    assert_eq!(http2.protocol(&PREFACE[..10]), None);
    assert_eq!(http2.protocol(&PREFACE[10..23]), None);
    assert_eq!(http2.protocol(&PREFACE[23..]), Some(Protocol::Http2));
    let mut with_more = ProtocolDetection::new(TIMEOUTS.opening);
    assert_eq!(with_more.protocol(&[PREFACE, b"more"].concat()), Some(Protocol::Http2));
    let mut http1 = ProtocolDetection::new(TIMEOUTS.opening);
    assert_eq!(http1.protocol(b"GET / HTTP/1.1\r\n"), Some(Protocol::Http1));
    let mut same_first_byte = ProtocolDetection::new(TIMEOUTS.opening);
    assert_eq!(same_first_byte.protocol(b"P"), None);
    assert_eq!(same_first_byte.protocol(b"OST / HTTP/1.1\r\n"), Some(Protocol::Http1));
}

impl ByteStream for tokio::io::BufWriter<tokio::io::DuplexStream> {
    fn socket(&self) -> Option<&TcpStream> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn connection_under_backpressure_reads_slowly_without_losing_bytes() {
    let (mut connection, mut client) = connected().await;
    let sent: Vec<u8> = (0..=255).cycle().take(8 * SLOW_READ_BYTES).collect();
    client.write_all(&sent).await.expect("written");
    let (start, mut bytes) = (Instant::now(), vec![0; sent.len()]);
    let mut buffer = ReadBuf::new(&mut bytes);
    for _ in 0..3 {
        std::future::poll_fn(|cx| connection.poll_slowly(cx, &mut buffer)).await.expect("read");
    }
    let slow_bytes = buffer.filled().len();
    assert!(slow_bytes <= 3 * SLOW_READ_BYTES && start.elapsed() >= 2 * SLOW_READ_PAUSE);
    let fast_bytes = connection.read(&mut bytes[slow_bytes..]).await.expect("read");
    assert!(fast_bytes > SLOW_READ_BYTES, "reads without backpressure are not limited");
    assert_eq!(bytes[..slow_bytes + fast_bytes], sent[..slow_bytes + fast_bytes]);
}
