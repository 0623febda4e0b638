//! One accepted connection, as hyper reads and writes it.
//!
//! This wrapper adds what hyper lacks:
//! - Timeouts for the first bytes, and for a client that does not read or reply.
//! - Detection of HTTP/2 by a preface that arrives in pieces.
//! - A way to close the connection from outside.
//! - Filtering of incoming frames (`frame_filter`), and sending a `GOAWAY` (`goaway`).
//! - Few writes for many frames (`gathering`).

use std::io::{self, IoSlice};
use std::mem;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::transport::server::Connected;

use super::connections::ConnectionSlot;
use super::flood_control::FloodControl;
use super::frame_filter::{FrameFilter, PREFACE};
use super::gathering::Gathering;
use super::goaway::LastStreamCap;
use super::timers::{PEER_PINGED_AFTER, PingLimit, PingTimer, StallTimer};
use super::traffic::{Close, Direction, Traffic};

/// Plain TCP, or TLS.
pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {
    /// The underlying socket. `None` until a TLS handshake has finished.
    fn socket(&self) -> Option<&TcpStream>;
}

impl ByteStream for TcpStream {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

/// How long a port waits for the other side of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The maximum time until the protocol is known, including the TLS handshake.
    pub(super) opening: Duration,
    /// The write timeout: how long a client may leave pending data unread.
    pub(crate) unread: Duration,
    pub(super) ping: PingLimit,
}

impl Timeouts {
    /// The timeouts of the peer port.
    pub(crate) const PEERS: Self = Self {
        opening: Duration::from_secs(10),
        unread: Duration::from_secs(30),
        // The reply timeout leaves time for a few TCP retransmissions.
        ping: PingLimit { sent_after: PEER_PINGED_AFTER, reply: Duration::from_secs(10) },
    };
}

// The pace of reads under backpressure.
const SLOW_READ_BYTES: usize = 1 << 10;
const SLOW_READ_PAUSE: Duration = Duration::from_millis(1);

/// The most bytes that one write copies for a [`LastStreamCap`].
const CAPPED_BYTES_MAX: usize = 64 << 10;

// TCP keepalive.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// A connection and its slot at its port. `I` is the connection info for requests.
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Connection<I> {
    stream: Gathering<Box<dyn ByteStream>>,
    /// Detects the protocol. `None` once the protocol is known.
    opening: Option<ProtocolDetection>,
    /// The HTTP/2 frame filter. `None` for HTTP/1.
    filter: Option<FrameFilter>,
    /// Output of the filter that hyper has not read yet.
    filtered: Bytes,
    flood_control: FloodControl,
    /// Bytes that were read from the socket, but wait to be filtered because flood control has
    /// paused the client.
    held: Bytes,
    /// The pause after the last read under backpressure.
    read_pause: Option<Pin<Box<Sleep>>>,
    /// The time limit for a client that does not read.
    unread: Option<StallTimer>,
    /// Whether a flush waits for the socket, which happens only with TLS or gathered frames.
    is_flushing: bool,
    /// Whether a `GOAWAY` is partly written. Nothing else may be written until it is complete.
    is_within_goaway: bool,
    /// Rewrites what hyper writes after that `GOAWAY`.
    last_stream_cap: Option<LastStreamCap>,
    /// Delays the server's HTTP/2 handshake, so that gRPC clients send no calls yet.
    handshake_pause: Option<Pin<Box<Sleep>>>,
    ping: Option<PingTimer>,
    timeouts: Timeouts,
    /// Whether a failure of this connection was already reported.
    has_failed: bool,
    /// Whether a write may take several slices: see `is_write_vectored`.
    writes_vectored: bool,
    sender: Option<IpAddr>,
    /// Whether the client runs on this host.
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

    /// The bytes so far, which are the beginning of the preface.
    fn seen(&self) -> &'static [u8] {
        &PREFACE[..self.seen_bytes]
    }

    /// Consumes the next `bytes`. Returns the protocol once it is known.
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
    /// HTTP/1, for which hyper enforces the header timeout itself.
    Http1,
    Http2,
}

impl<I> Connection<I> {
    /// An accepted connection from `sender`.
    pub(super) fn new(
        stream: Box<dyn ByteStream>,
        sender: Option<IpAddr>,
        slot: ConnectionSlot,
        info: I,
        request_price: i64,
        timeouts: Timeouts,
    ) -> Self {
        Self {
            stream: Gathering::new(stream),
            opening: Some(ProtocolDetection::new(timeouts.opening)),
            filter: Some(FrameFilter::new(request_price)),
            filtered: Bytes::new(),
            flood_control: FloodControl::default(),
            held: Bytes::new(),
            read_pause: None,
            unread: None,
            is_flushing: false,
            is_within_goaway: false,
            last_stream_cap: None,
            handshake_pause: None,
            ping: None,
            timeouts,
            has_failed: false,
            writes_vectored: false,
            sender,
            is_local: false,
            info,
            slot,
        }
    }

    /// Sets whether the connection comes from this host.
    pub(super) fn with_local(mut self, is_local: bool) -> Self {
        self.is_local = is_local;
        self
    }

    /// Delays the HTTP/2 handshake until `time`, so that gRPC clients send no calls before then.
    /// HTTP/1 is not delayed.
    pub(crate) fn with_handshake_after(mut self, time: Option<Instant>) -> Self {
        self.handshake_pause = time.map(sleep_until).map(Box::pin);
        self
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.slot.traffic().clone()
    }

    /// Looks for the protocol in `bytes`, if it is not known yet.
    fn detect_protocol(&mut self, bytes: &[u8]) {
        let Some(opening) = &mut self.opening else { return };
        let Some(protocol) = opening.protocol(bytes) else { return };
        self.opening = None;
        self.slot.set_protocol_known();
        match protocol {
            Protocol::Http1 => {
                self.filter = None;
                self.handshake_pause = None;
            }
            Protocol::Http2 => {
                self.slot.set_http2(self.is_local);
                self.stream.enable();
                self.ping = Some(PingTimer::new(self.timeouts.ping));
            }
        }
    }

    fn poll_filtered(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.filtered.is_empty() {
            let debt = self.filter.as_mut().and_then(FrameFilter::take_debt);
            if let Some(wait) = debt.and_then(|debt| self.slot.pay(self.sender, debt)) {
                self.flood_control.pause(wait).map_err(|error| self.fail(error))?;
            }
            ready!(self.flood_control.poll_resumed(cx));
            if !self.held.is_empty() {
                let held = mem::take(&mut self.held);
                self.held = held.slice_ref(self.filter(&held)?);
                continue;
            }
            let before = buffer.filled().len();
            let polled = Pin::new(&mut self.stream.inner).poll_read(cx, buffer);
            if polled.map_err(|error| self.socket_failed(error))?.is_pending() {
                self.flood_control.on_empty_socket();
                return Poll::Pending;
            }
            let read = &buffer.filled()[before..];
            self.slot.set_active();
            self.slot.traffic().count(Direction::FromClient, read.len());
            if let Some(ping) = &mut self.ping {
                ping.on_read();
            }
            let withheld = self.opening.as_ref().map_or(&[][..], ProtocolDetection::seen);
            self.detect_protocol(read);
            // Withhold the first bytes until they show the protocol, because hyper rejects a part
            // of the preface as invalid HTTP/1.
            if !read.is_empty() && (self.opening.is_some() || !withheld.is_empty()) {
                if self.opening.is_none() {
                    let next =
                        if self.filter.is_some() { &mut self.held } else { &mut self.filtered };
                    *next = [withheld, read].concat().into();
                }
                buffer.set_filled(before);
                continue;
            }
            if self.filter.as_mut().is_none_or(|filter| filter.skip(read.len())) || read.is_empty()
            {
                return Poll::Ready(Ok(()));
            }
            self.held = Bytes::copy_from_slice(self.filter(read)?);
            buffer.set_filled(before);
        }
        if self.filtered.len() <= buffer.remaining() {
            buffer.put_slice(&mem::take(&mut self.filtered));
        } else {
            buffer.put_slice(&self.filtered.split_to(buffer.remaining()));
        }
        Poll::Ready(Ok(()))
    }

    /// Reads in small pieces with pauses while memory is short. The pauses give other tasks time to
    /// refuse requests and free memory before more data is read.
    fn poll_slowly(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.read_pause {
            ready!(pause.as_mut().poll(cx));
        }
        let mut bytes = [0; SLOW_READ_BYTES];
        let mut little = ReadBuf::new(&mut bytes[..SLOW_READ_BYTES.min(buffer.remaining())]);
        ready!(self.poll_filtered(cx, &mut little))?;
        buffer.put_slice(little.filled());
        self.read_pause = Some(Box::pin(tokio::time::sleep(SLOW_READ_PAUSE)));
        Poll::Ready(Ok(()))
    }

    /// Passes `bytes` through the frame filter, until the client has used up its allowance of
    /// frames. Returns the unprocessed bytes.
    fn filter<'b>(&mut self, mut bytes: &'b [u8]) -> io::Result<&'b [u8]> {
        let Some(filter) = &mut self.filter else { unreachable!("HTTP/1 is not filtered") };
        let filtered = filter.filter(&mut bytes, self.slot.client_connection().requests());
        self.slot.client_connection().goaway.set_newest_stream(filter.newest_stream);
        self.slot.traffic().set_body_arrived(filter.data_bytes);
        self.filtered = filtered.map_err(|error| self.fail(error))?.into();
        Ok(bytes)
    }

    /// Reports a failure caused by the client, once per connection.
    fn fail(&mut self, error: io::Error) -> io::Error {
        if !mem::replace(&mut self.has_failed, true) {
            let kind = match error.kind() {
                io::ErrorKind::TimedOut => Close::TimedOut,
                _ => Close::HeadersRefused,
            };
            self.slot.traffic().report_close(kind, &error);
        }
        error
    }

    /// Returns the socket's `error`. If it is a kernel timeout, such as a failed TCP keepalive, it
    /// is also counted and logged.
    fn socket_failed(&mut self, error: io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::TimedOut { self.fail(error) } else { error }
    }

    /// Returns an error if the connection must close now. Otherwise registers a wake-up for a later
    /// timeout or eviction. Called whenever the socket is not ready.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.slot.check_and_wait(cx)?;
        self.check_client(cx).map_err(|error| self.fail(error))
    }

    /// Returns an error if the client has exceeded a timeout or a header limit.
    fn check_client(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let unfinished = self.filter.as_ref().and_then(FrameFilter::unfinished_stream);
        self.flood_control.check_headers(cx, unfinished, || self.slot.wait_for_headers())?;
        if let Some(unread) = &mut self.unread
            && unread.poll_expired(cx).is_ready()
        {
            let why = "the client does not read its responses within RAFT_CLIENT_UNREAD_TIMEOUT_MS";
            return Err(io::Error::new(io::ErrorKind::TimedOut, why));
        }
        if let Some(ping) = &mut self.ping
            && ping.poll_expired(cx, self.slot.traffic()).is_ready()
        {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out waiting for a ping reply",
            ));
        }
        let Some(opening) = &mut self.opening else { return Ok(()) };
        if opening.limit.as_mut().poll(cx).is_pending() {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the HTTP preface"))
    }

    /// Passes on the I/O result `polled`. If the I/O is still pending but the connection must
    /// close, returns an error instead.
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

    /// Records the result of a write, and returns it.
    fn written(
        &mut self,
        polled: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let polled = polled.map_err(|error| self.socket_failed(error));
        match &polled {
            Poll::Ready(Ok(bytes)) => {
                self.slot.set_active();
                self.slot.traffic().count(Direction::ToClient, *bytes);
                self.flood_control.on_write();
                if let Some(filter) = &mut self.filter {
                    filter.on_write(*bytes);
                }
                self.unread = None;
                self.writes_vectored = true;
            }
            Poll::Ready(Err(_)) => {}
            Poll::Pending => self.wait_for_reader(),
        }
        self.or_end(polled, cx)
    }

    /// Writes the `GOAWAY`, if a call has asked for one. To be called only between two frames.
    fn poll_goaway(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.slot.client_connection().goaway.unwritten() {
            self.is_within_goaway = true;
            self.last_stream_cap = Some(self.slot.client_connection().goaway.cap());
            let polled = Pin::new(&mut self.stream).poll_write(cx, rest);
            match ready!(self.written(polled, cx))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.slot.client_connection().goaway.advance(bytes),
            }
        }
        self.is_within_goaway = false;
        Poll::Ready(Ok(()))
    }

    /// Writes the start of `slices` through `cap`.
    fn poll_write_capped(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        mut cap: LastStreamCap,
    ) -> Poll<io::Result<usize>> {
        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(&slice[..slice.len().min(CAPPED_BYTES_MAX - bytes.len())]);
        }
        // A copy of the cap rewrites the bytes, because the socket may take only some of them.
        { cap }.apply(&mut bytes);
        let polled = Pin::new(&mut self.stream).poll_write(cx, &bytes);
        let written_bytes = ready!(self.written(polled, cx))?;
        cap.apply(&mut bytes[..written_bytes]);
        self.last_stream_cap = Some(cap);
        Poll::Ready(Ok(written_bytes))
    }

    fn poll_may_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.slot.check()?;
        if let Some(pause) = &mut self.handshake_pause {
            ready!(pause.as_mut().poll(cx));
            self.handshake_pause = None;
        }
        if self.is_within_goaway { self.poll_goaway(cx) } else { Poll::Ready(Ok(())) }
    }

    /// Records the result of a flush or a shutdown, and returns it.
    fn flushed(
        &mut self,
        polled: Poll<io::Result<()>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let was_flushing = mem::replace(&mut self.is_flushing, polled.is_pending());
        if self.is_flushing {
            self.wait_for_reader();
        } else if was_flushing {
            self.unread = None;
        }
        self.or_end(polled, cx)
    }

    fn wait_for_reader(&mut self) {
        let begin = || {
            StallTimer::new(self.slot.traffic().progress(Direction::ToClient), self.timeouts.unread)
        };
        self.unread.get_or_insert_with(begin);
        // Mark a slow reader as active, so that a full port does not evict it as idle.
        if self.opening.is_none() {
            self.slot.set_active();
        }
    }
}

/// Sets `TCP_NODELAY` and TCP keepalive. If the system refuses an option, the connection works
/// without it.
pub(super) fn set_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE);
    let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES);
}

impl<I> Drop for Connection<I> {
    fn drop(&mut self) {
        // Reset a connection that was shed to free memory. After an orderly close, the kernel would
        // keep the unsent bytes for minutes.
        if let Some(socket) = self.stream.inner.socket().filter(|_| self.slot.is_shed()) {
            let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
        }
    }
}

impl<I: Unpin> AsyncRead for Connection<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.slot.check()?;
        let polled = if self.slot.is_under_backpressure() {
            self.poll_slowly(cx, buffer)
        } else {
            self.poll_filtered(cx, buffer)
        };
        self.or_end(polled, cx)
    }
}

impl<I: Unpin> AsyncWrite for Connection<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_may_write(cx))?;
        if let Some(cap) = self.last_stream_cap {
            return self.poll_write_capped(cx, &[IoSlice::new(bytes)], cap);
        }
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.written(polled, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_may_write(cx))?;
        if let Some(cap) = self.last_stream_cap {
            return self.poll_write_capped(cx, slices, cap);
        }
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.written(polled, cx)
    }

    /// Hides the support for vectored writes until the first write. h2 checks for it only once,
    /// before that write. Without it, h2 buffers payloads of up to 1 KiB instead of 256 bytes, and
    /// each buffered payload saves two writes.
    fn is_write_vectored(&self) -> bool {
        self.writes_vectored && self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Write any pending `GOAWAY` during the flush. This is prompt, because h2 flushes whenever
        // its task runs. It is safe, because h2 never flushes in the middle of a frame.
        self.slot.client_connection().goaway.register_writer(cx);
        ready!(self.poll_goaway(cx))?;
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.flushed(polled, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.flushed(polled, cx)
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Connection<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

#[cfg(test)]
mod tests;
