//! Accepts connections, with a rate limit and a backoff after system errors.
//!
//! A listener never stops because of an error. It skips a connection that ended before it was
//! accepted. It pauses if the system is out of descriptors or memory, or if connections arrive so
//! fast that they would starve the port's other work. New connections then wait in the kernel's
//! backlog.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener as StdListener};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::Sleep;
use tracing::warn;

use crate::net::tls::{self, PresentedCertificate};
use crate::net::token_bucket::{Rate, TokenBucket};
use crate::os::threads::SystemError;
use crate::telemetry::log_limit::LogLimit;

use super::connection::{ByteStream, Connection, Timeouts, set_options};
use super::connections::{ConnectionSlot, Connections};
use super::forwarded::ForwardedConnections;
use super::socket::{Encryption, Registered, Socket};
use super::timers::{PINGED_AFTER, PingLimit};
use super::tls_stream::{LazyTlsStream, TlsAcceptor};

/// The length of the listen backlog. It is large because thousands of clients may reconnect at the
/// same moment. The system's own limit may be lower.
const BACKLOG: i32 = 4096;

/// The backoff after `accept` fails for lack of system resources.
const PAUSE: Duration = Duration::from_millis(100);

/// The minimum timeout for a client's reply to a ping.
const PING_TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// The minimum time between two log lines about a paused listener.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Binds a listener to `addr`. As in Go, `0.0.0.0` and `[::]` both stand for all addresses of IPv4
/// and, if the host has it, of IPv6.
pub(crate) fn listen(addr: SocketAddr) -> io::Result<StdListener> {
    let dual_stack = addr.ip().is_unspecified().then(|| bind_dual_stack(addr.port()));
    let listener = dual_stack.and_then(Result::ok).map_or_else(|| StdListener::bind(addr), Ok)?;
    // Raise the backlog. On a socket that already listens, `listen` changes nothing else.
    rustix::net::listen(&listener, BACKLOG)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn bind_dual_stack(port: u16) -> io::Result<StdListener> {
    let socket = TcpSocket::new_v6()?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    Ok(socket.as_fd().try_clone_to_owned()?.into())
}

/// Returns the remote address in canonical form. A dual-stack socket reports an IPv4 address as
/// `::ffff:a.b.c.d`.
pub(crate) fn remote_addr(stream: &TcpStream) -> Option<SocketAddr> {
    let mut addr = stream.peer_addr().ok()?;
    addr.set_ip(addr.ip().to_canonical());
    Some(addr)
}

/// A port's rate limits for connections and requests, and its timeouts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IntakeLimits {
    /// The limit for new connections.
    rate: Rate,
    /// How much each request deducts from a connection's allowance of HTTP/2 frames. A connection
    /// that exceeds its allowance is throttled (see `frame_filter`).
    request_price: i64,
    timeouts: Timeouts,
}

impl IntakeLimits {
    /// The limits of the client port. It accepts up to `BACKLOG` connections at once, and then
    /// `connections_per_s`. `request_price` is so low that requests which get a response are never
    /// throttled as a flood.
    pub(crate) fn of_clients(connections_per_s: u32, opening: Duration, unread: Duration) -> Self {
        let ping = PingLimit { sent_after: PINGED_AFTER, reply: unread.max(PING_TIMEOUT_MIN) };
        let timeouts = Timeouts { opening, unread, ping };
        let rate = Rate { burst: BACKLOG.unsigned_abs(), per_s: connections_per_s };
        Self { rate, request_price: 16, timeouts }
    }

    /// The limits of the peer port. They are strict, because there are few members with few
    /// streams, and because this port's thread also runs consensus.
    pub(crate) const PEERS: Self = Self {
        rate: Rate { burst: 64, per_s: 100 },
        request_price: 256,
        timeouts: Timeouts::PEERS,
    };
}

/// Builds the connection info that is attached to each request. The certificate argument is `None`
/// without TLS. With TLS, the handshake fills it in later.
type DescribeConnection<I> = fn(&TcpStream, &ConnectionSlot, Option<PresentedCertificate>) -> I;

/// The stream of connections to one port. `I` is the connection info for requests.
pub(crate) struct Incoming<I> {
    /// The listening sockets, which are polled in round-robin order.
    listeners: Vec<(Registered, Encryption)>,
    connections: Arc<Connections>,
    describe: DescribeConnection<I>,
    tls: Option<Arc<TlsAcceptor>>,
    /// An accepted connection that still waits for a slot.
    unadmitted: Option<(TcpStream, Encryption)>,
    pause: Option<Pin<Box<Sleep>>>,
    limits: IntakeLimits,
    bucket: TokenBucket,
    logged: LogLimit<()>,
}

impl<I> Incoming<I> {
    /// The connections that `listener` accepts on `runtime`.
    pub(crate) fn new(
        runtime: &Runtime,
        listener: StdListener,
        connections: Connections,
        limits: IntakeLimits,
        describe: DescribeConnection<I>,
    ) -> Result<Self, SystemError> {
        Self::without_sockets(connections, limits, describe).with_listener(runtime, listener, true)
    }

    /// A port that accepts nothing until it gets a socket.
    pub(crate) fn without_sockets(
        connections: Connections,
        limits: IntakeLimits,
        describe: DescribeConnection<I>,
    ) -> Self {
        Self {
            listeners: Vec::new(),
            connections: Arc::new(connections),
            describe,
            tls: None,
            unadmitted: None,
            pause: None,
            limits,
            bucket: TokenBucket::new(limits.rate, Instant::now()),
            logged: LogLimit::new(1, LOG_INTERVAL),
        }
    }

    /// Also accepts the connections of `listener`, which share the port's slots and limits.
    pub(crate) fn with_listener(
        self,
        runtime: &Runtime,
        listener: StdListener,
        uses_tls: bool,
    ) -> Result<Self, SystemError> {
        self.with_socket(runtime, Socket::Tcp(listener), Encryption::of(uses_tls))
    }

    /// Like [`with_listener`](Self::with_listener), for any kind of socket.
    pub(crate) fn with_socket(
        mut self,
        runtime: &Runtime,
        socket: Socket,
        encryption: Encryption,
    ) -> Result<Self, SystemError> {
        let _entered = runtime.enter();
        let listener = socket
            .register()
            .map_err(|source| SystemError { what: "register a listener", source })?;
        self.listeners.push((listener, encryption));
        Ok(self)
    }

    /// Uses TLS if `tls` is given. `port` is the name of this port in the log.
    pub(crate) fn with_tls(
        self,
        port: &'static str,
        tls: Option<tls::Port>,
    ) -> Result<Self, SystemError> {
        let tls = tls.map(|tls| TlsAcceptor::new(port, tls)).transpose()?;
        Ok(Self { tls: tls.map(Arc::new), ..self })
    }

    /// How many requests may be in progress on one connection.
    pub(crate) fn requests_max(&self) -> u32 {
        self.connections.requests_max()
    }

    pub(crate) fn connections(&self) -> Weak<Connections> {
        Arc::downgrade(&self.connections)
    }

    pub(crate) fn forwarded(&self) -> ForwardedConnections {
        self.connections.forwarded.clone()
    }

    fn admitted(
        &self,
        (stream, encryption): (TcpStream, Encryption),
        sender: Option<IpAddr>,
        slot: ConnectionSlot,
    ) -> Connection<I> {
        set_options(&stream);
        let local = stream.local_addr().ok();
        if let Some((local, remote)) = local.zip(stream.peer_addr().ok()) {
            slot.traffic().set_ends(local, remote);
        }
        // The client is local if both addresses are equal: a host that dials one of its own
        // addresses sends from that address. For a Unix socket, both are `None`.
        let is_local = local.map(|addr| addr.ip().to_canonical()) == sender;
        let IntakeLimits { request_price, timeouts, .. } = self.limits;
        let tls = self.tls.as_ref().filter(|_| encryption != Encryption::Plain);
        let certificate = tls.map(|_| PresentedCertificate::default());
        let info = (self.describe)(&stream, &slot, certificate.clone());
        let stream: Box<dyn ByteStream> = match tls.zip(certificate) {
            Some((tls, certificate)) => {
                Box::new(LazyTlsStream::new(stream, tls, encryption, certificate))
            }
            None => Box::new(stream),
        };
        Connection::new(stream, sender, slot, info, request_price, timeouts).with_local(is_local)
    }

    /// Begins a pause if connections come too fast.
    fn limit_rate(&mut self) {
        let wait = self.bucket.take(1, Instant::now());
        if wait.is_zero() {
            return;
        }
        self.connections.counts().held_back.inc();
        if self.logged.admit((), Instant::now()).is_some() {
            warn!(
                per_s = self.limits.rate.per_s,
                "connection rate limit reached: delaying new connections"
            );
        }
        self.pause = Some(Box::pin(tokio::time::sleep(wait)));
    }

    fn poll_listeners(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(TcpStream, Encryption)>> {
        for _ in 0..self.listeners.len() {
            self.listeners.rotate_left(1);
            let (listener, encryption) = &self.listeners[0];
            if let Poll::Ready(stream) = listener.poll_accept(cx)? {
                return Poll::Ready(Ok((stream, *encryption)));
            }
        }
        Poll::Pending
    }

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<(TcpStream, Encryption)> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            match ready!(self.poll_listeners(cx)) {
                Ok(accepted) => {
                    self.limit_rate();
                    return Poll::Ready(accepted);
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    self.connections.counts().failed.inc();
                    if self.logged.admit((), Instant::now()).is_some() {
                        warn!(%error, "could not accept a connection; retrying");
                    }
                    self.connections.shrink();
                    self.pause = Some(Box::pin(tokio::time::sleep(PAUSE)));
                }
            }
        }
    }
}

/// Whether `error` concerns only the connection being accepted, not the system.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted, PermissionDenied};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted | PermissionDenied)
}

impl<I: Unpin> tokio_stream::Stream for Incoming<I> {
    type Item = Result<Connection<I>, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let stream = match self.unadmitted.take() {
                Some(stream) => stream,
                None => ready!(self.poll_accept(cx)),
            };
            let sender = remote_addr(&stream.0).map(|sender| sender.ip());
            match self.connections.poll_slot(sender, cx) {
                Poll::Ready(Some(slot)) => {
                    return Poll::Ready(Some(Ok(self.admitted(stream, sender, slot))));
                }
                Poll::Ready(None) => drop(stream),
                Poll::Pending => {
                    self.unadmitted = Some(stream);
                    return Poll::Pending;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Client;

    use rustix::io::Errno;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn listener_on_the_wildcard_address_accepts_both_ipv4_and_ipv6() {
        let has_ipv6 = StdListener::bind("[::1]:0").is_ok();
        let (bound, dialled): (&[&str], &[&str]) = if has_ipv6 {
            (&["0.0.0.0:0", "[::]:0"], &["127.0.0.1", "::1"])
        } else {
            (&["0.0.0.0:0"], &["127.0.0.1"])
        };
        for addr in bound {
            let listener = listen(addr.parse().expect("an address")).expect("a port");
            let listener = TcpListener::from_std(listener).expect("a runtime");
            let port = listener.local_addr().expect("its address").port();
            for host in dialled {
                let client = Client::connect((*host, port)).expect("the listener is reachable");
                let (stream, _) = listener.accept().await.expect("a connection");
                assert_eq!(remote_addr(&stream), client.local_addr().ok());
            }
            let taken = listen(SocketAddr::from(([0, 0, 0, 0], port))).expect_err("port in use");
            assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
        }
    }

    #[test]
    fn accept_error_pauses_the_listener_only_if_resources_are_exhausted() {
        let of_connection = |errno: Errno| is_connection_error(&errno.into());
        for errno in [Errno::CONNABORTED, Errno::INTR, Errno::PERM] {
            assert!(of_connection(errno), "{errno}");
        }
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS] {
            assert!(!of_connection(errno), "{errno}");
        }
    }
}
