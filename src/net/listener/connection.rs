//! One accepted connection, as the HTTP library reads and writes it.
//!
//! It adds what the library lacks: time limits for the first bytes of a connection and for a client
//! that does not read, a way to close a connection from outside, and turns for connections that
//! bring much work at once.

use std::io::{self, IoSlice};
use std::mem;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::coop;
use tokio::time::Sleep;
use tonic::transport::server::Connected;

use super::connections::ConnectionSlot;
use super::flood_control::{Charged, FloodControl, PREFACE};
use super::frame_filter::FrameFilter;
use super::rounds::{LITTLE_NS, Place, ROUND_NS};
use super::tls_stream::ByteStream;

/// How long a port waits for the other side of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// A connection whose protocol is not known after this time is closed. With TLS, its handshake
    /// takes a part of this time.
    pub(super) opening: Duration,
    /// A connection is closed when its client has read nothing for so long although there is
    /// something to read. The library would wait for room to write that it closes.
    pub(crate) unread: Duration,
}

impl Timeouts {
    /// Those of the peer port.
    pub(crate) const PEERS: Self =
        Self { opening: Duration::from_secs(10), unread: Duration::from_secs(30) };
}

/// A connection moves about this much in a turn on its thread, some 0.1 ms. The others then have
/// theirs, so a small request does not wait for a large one.
const TURN_BYTES: usize = 64 << 10;

/// The operations that the runtime allows a task in a turn.
const TURN_OPERATIONS: usize = 128;

/// What it takes to end a request whose client is gone, in nanoseconds.
const END_OF_REQUEST_NS: u64 = 4000;

/// The kernel probes a silent connection after the first time, repeats that after the second, and
/// closes the connection after so many probes without a reply.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// A connection and its slot at its port. `I` is what requests know of their connection.
pub struct Connection<I> {
    stream: ByteStream,
    /// Until the protocol is known.
    opening: Option<ProtocolDetection>,
    /// None for HTTP/1.
    filter: Option<FrameFilter>,
    /// Output of the filter that the library has not read yet.
    filtered: Bytes,
    flood_control: FloodControl,
    /// Read from the socket, and left for later rounds.
    held: Bytes,
    /// While the connection waits for a round.
    place: Option<Place>,
    /// The time limit for a client that does not read.
    unread: Option<Pin<Box<Sleep>>>,
    unread_timeout: Duration,
    /// It ends for what its client did, which is counted once.
    is_given_up: bool,
    /// Whether a write may take several slices: see `is_write_vectored`.
    writes_vectored: bool,
    sender: Option<IpAddr>,
    /// Whether it comes from this host.
    is_local: bool,
    info: I,
    slot: ConnectionSlot,
}

/// The state of a connection whose protocol is not known yet.
#[derive(Debug)]
struct ProtocolDetection {
    seen_bytes: usize,
    limit: Pin<Box<Sleep>>,
}

impl ProtocolDetection {
    fn new(timeout: Duration) -> Self {
        Self { seen_bytes: 0, limit: Box::pin(tokio::time::sleep(timeout)) }
    }

    /// Takes the next `bytes`; gives the protocol once it is known.
    fn protocol(&mut self, bytes: &[u8]) -> Option<Protocol> {
        let rest = &PREFACE[self.seen_bytes..];
        let bytes = &bytes[..bytes.len().min(rest.len())];
        self.seen_bytes += bytes.len();
        if !rest.starts_with(bytes) {
            return Some(Protocol::Http1);
        }
        (self.seen_bytes == PREFACE.len()).then_some(Protocol::Http2)
    }
}

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// The library has a time limit for its headers.
    Http1,
    Http2,
}

impl<I> Connection<I> {
    /// An accepted connection from `sender`.
    pub(super) fn new(
        stream: ByteStream,
        sender: Option<IpAddr>,
        slot: ConnectionSlot,
        info: I,
        flood_control: FloodControl,
        timeouts: Timeouts,
    ) -> Self {
        Self {
            stream,
            opening: Some(ProtocolDetection::new(timeouts.opening)),
            filter: Some(FrameFilter::new()),
            filtered: Bytes::new(),
            flood_control,
            held: Bytes::new(),
            place: None,
            unread: None,
            unread_timeout: timeouts.unread,
            is_given_up: false,
            writes_vectored: false,
            sender,
            is_local: false,
            info,
            slot,
        }
    }

    /// Says whether it comes from this host.
    pub(super) fn with_local(self, is_local: bool) -> Self {
        Self { is_local, ..self }
    }

    /// Looks for the protocol in `bytes`, if it is not known yet.
    fn detect_protocol(&mut self, bytes: &[u8]) {
        let Some(opening) = &mut self.opening else { return };
        let Some(protocol) = opening.protocol(bytes) else { return };
        self.opening = None;
        self.slot.set_protocol_known();
        match protocol {
            Protocol::Http1 => {
                self.writes_vectored = true;
                self.flood_control.stop();
                self.filter = None;
            }
            Protocol::Http2 => self.slot.set_http2(self.is_local),
        }
    }

    /// Reads what the client sent, as soon as the flood control allows it.
    fn poll_unfiltered(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let pay = |debt| self.slot.pay_or_pause(self.sender, debt);
        let polled = match self.flood_control.poll_ready(cx, pay) {
            Poll::Ready(Ok(())) if self.held.is_empty() => self.poll_socket(cx, buffer),
            Poll::Ready(Ok(())) => self.poll_held(cx, buffer),
            Poll::Ready(Err(error)) => Poll::Ready(Err(self.given_up(error))),
            Poll::Pending => Poll::Pending,
        };
        self.or_end(polled, cx)
    }

    /// Reads from the socket, and holds back what the round has no time for.
    fn poll_socket(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        let read = &buffer.filled()[before..];
        if read.is_empty() {
            if polled.is_ready() {
                // The socket says again next time that the connection has ended.
                ready!(self.poll_time_to_end(cx));
            } else if coop::has_budget_remaining() {
                self.flood_control.caught_up();
            }
            return polled;
        }
        charge_turn(cx, read.len());
        self.slot.set_active();
        self.detect_protocol(read);
        let mut bytes = self.charge(read, LITTLE_NS)?.bytes;
        if bytes < read.len() && self.slot.rounds().poll_time(&mut self.place, cx).is_ready() {
            bytes += self.charge_round(&read[bytes..])?;
        }
        if bytes < read.len() {
            self.held = Bytes::copy_from_slice(&read[bytes..]);
            buffer.set_filled(before + bytes);
        }
        polled
    }

    /// Reads what was held back, once a round has time for it.
    fn poll_held(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.slot.rounds().poll_time(&mut self.place, cx));
        let mut held = mem::take(&mut self.held);
        let bytes = self.charge_round(&held[..held.len().min(buffer.remaining())])?;
        buffer.put_slice(&held[..bytes]);
        held.advance(bytes);
        self.held = held;
        Poll::Ready(Ok(()))
    }

    /// Ready once there is time to end all requests of the connection at once.
    fn poll_time_to_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let work_ns = END_OF_REQUEST_NS * u64::from(self.requests());
        if work_ns > LITTLE_NS {
            ready!(self.slot.rounds().poll_time(&mut self.place, cx));
            self.slot.rounds().add(work_ns);
            self.slot.rounds().offer_processor();
        }
        Poll::Ready(())
    }

    /// Charges the connection for as many of these bytes as the round has time for. Gives their
    /// number.
    fn charge_round(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let charged = self.charge(bytes, ROUND_NS)?;
        self.slot.rounds().add(charged.work_ns);
        if charged.grows {
            self.slot.rounds().offer_processor();
        }
        Ok(charged.bytes)
    }

    /// Charges the connection for the first of these bytes, whose work is about `work_max_ns`.
    fn charge(&mut self, bytes: &[u8], work_max_ns: u64) -> io::Result<Charged> {
        let requests = self.requests();
        if self.slot.client_connection().take_refusal() {
            self.flood_control.refused();
        }
        let charged = self.flood_control.read(bytes, requests, work_max_ns);
        charged.map_err(|error| self.given_up(error))
    }

    /// How many requests of the client are in progress.
    fn requests(&self) -> u32 {
        u32::try_from(self.slot.client_connection().requests()).unwrap_or(u32::MAX)
    }

    /// Reads through the filter.
    fn poll_filtered(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.filtered.is_empty() {
            let before = buffer.filled().len();
            ready!(self.poll_unfiltered(cx, buffer))?;
            let read = &buffer.filled()[before..];
            let Some(filter) = &mut self.filter else { return Poll::Ready(Ok(())) };
            if read.is_empty() || filter.skip(read.len()) {
                return Poll::Ready(Ok(()));
            }
            self.filtered = filter.filter(read).map_err(|error| self.given_up(error))?.into();
            buffer.set_filled(before);
        }
        if self.filtered.len() <= buffer.remaining() {
            buffer.put_slice(&mem::take(&mut self.filtered));
        } else {
            buffer.put_slice(&self.filtered.split_to(buffer.remaining()));
        }
        Poll::Ready(Ok(()))
    }

    /// Counts that the connection ends with `error` for what its client did, and gives the error.
    fn given_up(&mut self, error: io::Error) -> io::Error {
        if !mem::replace(&mut self.is_given_up, true) {
            let counts = self.slot.counts();
            match error.kind() {
                io::ErrorKind::TimedOut => counts.timed_out.inc(),
                _ => counts.headers_refused.inc(),
            };
        }
        error
    }

    /// An error once the connection has to end although its socket still waits. Wakes the task when
    /// that happens.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.slot.check_and_wait(cx)?;
        self.check_client(cx).map_err(|error| self.given_up(error))
    }

    /// An error once the client has exceeded a limit.
    fn check_client(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.flood_control.check_headers(cx, || self.slot.wait_for_headers())?;
        if let Some(unread) = &mut self.unread
            && unread.as_mut().poll(cx).is_ready()
        {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read"));
        }
        let Some(opening) = &mut self.opening else { return Ok(()) };
        if opening.limit.as_mut().poll(cx).is_pending() {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "it did not say what it speaks"))
    }

    /// Gives `polled`. If that still waits and the connection has to end, gives the error instead.
    fn or_end<T>(
        &mut self,
        polled: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        match polled {
            Poll::Ready(result) => Poll::Ready(result),
            Poll::Pending => match self.poll_end(cx) {
                Ok(()) => Poll::Pending,
                Err(error) => Poll::Ready(Err(error)),
            },
        }
    }

    /// Notes the result of a write, and gives it.
    fn written(
        &mut self,
        polled: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        match &polled {
            Poll::Ready(Ok(bytes)) => {
                charge_turn(cx, *bytes);
                self.slot.set_active();
                self.flood_control.wrote(*bytes);
                self.unread = None;
                self.writes_vectored = true;
            }
            Poll::Ready(Err(_)) => {}
            Poll::Pending => {
                let timeout = self.unread_timeout;
                self.unread.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
            }
        }
        self.or_end(polled, cx)
    }
}

/// Takes from the turn of this task what moving so many `bytes` is worth. The runtime itself counts
/// operations, whatever their size.
pub(super) fn charge_turn(cx: &mut Context<'_>, bytes: usize) {
    for _ in 0..bytes / (TURN_BYTES / TURN_OPERATIONS) {
        let Poll::Ready(operation) = coop::poll_proceed(cx) else { return };
        operation.made_progress();
    }
}

/// Sets the options of a socket: small packets leave at once, and the loss of the other machine is
/// noticed. If the system refuses an option, the connection works without it.
pub(super) fn set_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE);
    let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES);
}

impl<I: Unpin> AsyncRead for Connection<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.slot.check()?;
        self.poll_filtered(cx, buffer)
    }
}

impl<I: Unpin> AsyncWrite for Connection<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.slot.check()?;
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.written(polled, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.slot.check()?;
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.written(polled, cx)
    }

    /// False before the first write of HTTP/2. By that the library decides which payloads it copies
    /// to its own buffer: those below 1 KiB instead of 256 bytes. A larger one takes a write for
    /// itself, and another one for what follows. For HTTP/1 the library would copy all payloads,
    /// and keep the buffer as long as the connection.
    fn is_write_vectored(&self) -> bool {
        self.writes_vectored && self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Connection<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::Instant;

    use super::*;
    use crate::net::listener::connections::Connections;
    use crate::net::listener::flood_control::HEADERS_TIMEOUT;
    use crate::telemetry::metrics::PortMetrics;

    const TIMEOUTS: Timeouts =
        Timeouts { opening: Duration::from_secs(3), unread: Duration::from_secs(50) };

    /// A connection, and its client.
    async fn connected() -> (Connection<()>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("its address");
        let client = TcpStream::connect(addr).await.expect("a client");
        let (stream, _) = listener.accept().await.expect("a connection");
        let port = Arc::new(Connections::new("clients", 1, PortMetrics::default()));
        let Poll::Ready(Some(slot)) = port.poll_slot(None, &mut Context::from_waker(Waker::noop()))
        else {
            panic!("the port is empty")
        };
        let (stream, flood_control) = (ByteStream::Plain(stream), FloodControl::new(0));
        (Connection::new(stream, None, slot, (), flood_control, TIMEOUTS), client)
    }

    /// Asserts that `error` came when `timeout` had passed since `start`, and was counted once.
    fn assert_timed_out(
        connection: &Connection<()>,
        error: &io::Error,
        start: Instant,
        timeout: Duration,
    ) {
        let took = start.elapsed();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!((timeout..2 * timeout).contains(&took), "after {took:?}, and not {timeout:?}");
        assert_eq!(connection.slot.counts().timed_out.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_says_nothing_is_given_up() {
        let (mut connection, _client) = connected().await;
        let start = Instant::now();
        let error = connection.read_u8().await.expect_err("nothing comes");
        assert_timed_out(&connection, &error, start, TIMEOUTS.opening);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_ends_no_headers_is_given_up() {
        /// A frame of headers without the flag that it is the last.
        const HEADERS: [u8; 10] = [0, 0, 1, 1, 0, 0, 0, 0, 1, 0xbc];
        let (mut connection, mut client) = connected().await;
        client.write_all(&[PREFACE, &HEADERS].concat()).await.expect("written");
        connection.read_exact(&mut [0; PREFACE.len()]).await.expect("read");
        let start = Instant::now();
        let error = connection.read_u8().await.expect_err("no more comes");
        assert_timed_out(&connection, &error, start, HEADERS_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_nothing_is_given_up() {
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
        connection.write_u8(0).await.expect_err("it is over");
        assert_eq!(connection.slot.counts().timed_out.get(), 1, "it is counted once");
    }

    #[tokio::test]
    async fn the_kernel_finds_out_that_a_silent_client_is_gone() {
        let (_, client) = connected().await;
        set_options(&client);
        assert_eq!(sockopt::socket_keepalive(&client), Ok(true));
        assert_eq!(sockopt::tcp_keepidle(&client), Ok(KEEPALIVE_IDLE));
    }

    #[tokio::test]
    async fn the_library_copies_payloads_up_to_a_kilobyte() {
        let (mut connection, _client) = connected().await;
        assert!(!connection.is_write_vectored(), "it asks this before the first write");
        connection.write_all(b"settings").await.expect("written");
        assert!(connection.is_write_vectored(), "large payloads are not copied");
    }

    #[tokio::test]
    async fn the_library_copies_no_payloads_of_http1() {
        let (mut connection, mut client) = connected().await;
        client.write_all(b"GET").await.expect("written");
        connection.read_exact(&mut [0; 3]).await.expect("read");
        assert!(connection.is_write_vectored(), "it asks this before the first write");
    }

    #[tokio::test]
    async fn the_protocol_is_known_from_the_first_bytes() {
        let mut http2 = ProtocolDetection::new(TIMEOUTS.opening);
        assert_eq!(http2.protocol(&PREFACE[..10]), None);
        assert_eq!(http2.protocol(&PREFACE[10..23]), None);
        assert_eq!(http2.protocol(&PREFACE[23..]), Some(Protocol::Http2));
        let mut with_more = ProtocolDetection::new(TIMEOUTS.opening);
        assert_eq!(with_more.protocol(&[PREFACE, b"more"].concat()), Some(Protocol::Http2));
        let mut http1 = ProtocolDetection::new(TIMEOUTS.opening);
        assert_eq!(http1.protocol(b"GET / HTTP/1.1\r\n"), Some(Protocol::Http1));
        let mut like_it = ProtocolDetection::new(TIMEOUTS.opening);
        assert_eq!(like_it.protocol(b"P"), None);
        assert_eq!(like_it.protocol(b"OST / HTTP/1.1\r\n"), Some(Protocol::Http1));
    }
}
