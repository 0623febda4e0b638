//! Accepts connections, and pauses when that is not possible or there are too many.
//!
//! A listener never ends, and never retries without a pause. A connection that ended before it was
//! accepted is skipped. When the system has no descriptor or memory left, accepting pauses. It also
//! pauses when connections come so fast that the port would have no time for its other work; the
//! kernel holds them meanwhile.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener as StdListener};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::Sleep;
use tracing::warn;

use crate::config::ClientLimits;
use crate::net::tls::{self, PresentedCertificate};
use crate::platform::threads::SystemError;

use super::connection::{Connection, Timeouts, charge_turn, set_options};
use super::connections::{ConnectionSlot, Connections};
use super::flood_control::FloodControl;
use super::tls_stream::{ByteStream, TlsAcceptor};

/// Connections that the kernel holds until they are accepted: thousands of clients may reconnect at
/// the same moment. The system's own limit may be lower.
const BACKLOG: i32 = 4096;

/// For the turn of the listener, a connection counts like so many bytes. So two are accepted in a
/// turn. The listener at the client port has one after 8 tasks, however many are ready: with more
/// connections in each, their tasks would pile up before those of others.
const ACCEPT_BYTES: usize = 32 << 10;

/// The least pace at which a burst of clients is accepted, per second.
const CLIENT_BURST_PER_S: u32 = 1400;

/// How long accepting pauses when the system cannot give a connection.
const PAUSE: Duration = Duration::from_millis(100);

/// Pauses of the listener are logged this often.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Binds a listener to `addr`. As in Go, `0.0.0.0` and `[::]` both stand for all addresses of IPv4
/// and, if the host has it, of IPv6.
pub fn listen(addr: SocketAddr) -> io::Result<StdListener> {
    let dual_stack = addr.ip().is_unspecified().then(|| bind_dual_stack(addr.port()));
    let listener = dual_stack.and_then(Result::ok).map_or_else(|| StdListener::bind(addr), Ok)?;
    // Listening again changes only the length of the queue.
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

/// The address of the other side. A dual-stack socket reports one of IPv4 as `::ffff:a.b.c.d`.
pub fn remote_addr(stream: &TcpStream) -> Option<SocketAddr> {
    let mut addr = stream.peer_addr().ok()?;
    addr.set_ip(addr.ip().to_canonical());
    Some(addr)
}

/// How many new connections and requests a port takes, and how long it waits for their clients.
#[derive(Clone, Copy, Debug)]
pub struct IntakeLimits {
    /// The limit for new connections.
    rate: Rate,
    /// The pace within a burst, at which the thread has time for its other work.
    pace: Rate,
    /// What a request costs a connection: see [`FloodControl`].
    request_price: i64,
    timeouts: Timeouts,
}

impl IntakeLimits {
    /// The limits of the client port: first as many connections as the kernel holds, then as many a
    /// second as the operator allows. Accepting a thousand takes the thread a twentieth of a
    /// second. The price of a request is less than what any response pays.
    pub fn of_clients(limits: &ClientLimits) -> Self {
        let timeouts = Timeouts {
            opening: Duration::from_millis(limits.opening_timeout_ms),
            unread: Duration::from_millis(limits.unread_timeout_ms),
        };
        let (burst, per_s) = (BACKLOG.unsigned_abs(), limits.connections_per_s);
        let pace = Rate::even(per_s.max(CLIENT_BURST_PER_S));
        Self { rate: Rate { burst, per_s }, pace, request_price: 16, timeouts }
    }

    /// The limits of the peer port. Members are few and use few streams, and the thread of this
    /// port also runs consensus.
    pub const PEERS: Self = Self {
        rate: Rate { burst: 64, per_s: 100 },
        pace: Rate::even(1000),
        request_price: 256,
        timeouts: Timeouts::PEERS,
    };
}

/// How fast connections are accepted.
#[derive(Clone, Copy, Debug)]
struct Rate {
    /// Connections that are accepted without a pause.
    burst: u32,
    /// Connections per second after that.
    per_s: u32,
}

impl Rate {
    /// With the smallest burst at which timers reach `per_s`: a pause takes up to 2 ms.
    const fn even(per_s: u32) -> Self {
        Self { burst: per_s / 500, per_s }
    }

    /// How long accepting pauses after a connection that is accepted `now`. Earlier connections
    /// have used the rate up to `paid`.
    fn pause(self, paid: &mut Instant, now: Instant) -> Duration {
        let each = Duration::from_secs(1) / self.per_s;
        *paid = (*paid).max(now) + each;
        (*paid - now).saturating_sub(each * self.burst)
    }
}

/// Makes what requests know of their connection. The certificate is there once the handshake is
/// over; on a port without TLS there is none.
type DescribeConnection<I> = fn(&TcpStream, &ConnectionSlot, Option<PresentedCertificate>) -> I;

/// The stream of connections to one port. `I` is what requests know of their connection.
pub struct Incoming<I> {
    listener: TcpListener,
    connections: Arc<Connections>,
    describe: DescribeConnection<I>,
    tls: Option<Arc<TlsAcceptor>>,
    /// Accepted, and without a slot yet.
    unadmitted: Option<TcpStream>,
    pause: Option<Pin<Box<Sleep>>>,
    limits: IntakeLimits,
    /// The connections so far have used the rate up to this time.
    paid: Instant,
    /// The same for the pace.
    paced: Instant,
    /// When a pause was last logged.
    logged: Option<Instant>,
}

impl<I> Incoming<I> {
    /// The connections that `listener` accepts on `runtime`.
    ///
    /// # Errors
    ///
    /// The system has no room to watch the listener.
    pub fn new(
        runtime: &Runtime,
        listener: StdListener,
        connections: Connections,
        limits: IntakeLimits,
        describe: DescribeConnection<I>,
    ) -> Result<Self, SystemError> {
        let _entered = runtime.enter();
        let listener = TcpListener::from_std(listener)
            .map_err(|source| SystemError { what: "register a listener", source })?;
        Ok(Self {
            listener,
            connections: Arc::new(connections),
            describe,
            tls: None,
            unadmitted: None,
            pause: None,
            limits,
            paid: Instant::now(),
            paced: Instant::now(),
            logged: None,
        })
    }

    /// Uses TLS if `tls` is given. `port` is the name of this port in the log.
    ///
    /// # Errors
    ///
    /// The system gives no thread for the handshakes.
    pub fn with_tls(self, port: &'static str, tls: Option<tls::Port>) -> Result<Self, SystemError> {
        let tls = tls.map(|tls| TlsAcceptor::new(port, tls)).transpose()?;
        Ok(Self { tls: tls.map(Arc::new), ..self })
    }

    /// How many requests may be in progress on one connection.
    pub fn requests_max(&self) -> u32 {
        self.connections.requests_max()
    }

    fn admitted(
        &self,
        stream: TcpStream,
        sender: Option<IpAddr>,
        slot: ConnectionSlot,
    ) -> Connection<I> {
        set_options(&stream);
        // A host that dials one of its own addresses sends from that address.
        let is_local = stream.local_addr().is_ok_and(|own| Some(own.ip().to_canonical()) == sender);
        let IntakeLimits { request_price, timeouts, .. } = self.limits;
        let flood_control = FloodControl::new(request_price);
        let (info, stream) = match &self.tls {
            None => ((self.describe)(&stream, &slot, None), ByteStream::Plain(stream)),
            Some(tls) => {
                let certificate = PresentedCertificate::default();
                let info = (self.describe)(&stream, &slot, Some(certificate.clone()));
                (info, ByteStream::tls(stream, tls, certificate))
            }
        };
        Connection::new(stream, sender, slot, info, flood_control, timeouts).with_local(is_local)
    }

    /// Begins a pause if connections come too fast.
    fn limit_rate(&mut self) {
        let (IntakeLimits { rate, pace, .. }, now) = (self.limits, Instant::now());
        let held_back = rate.pause(&mut self.paid, now);
        if !held_back.is_zero() {
            self.connections.counts().held_back.inc();
            if self.may_log() {
                warn!(per_s = rate.per_s, "connections come too fast: new ones wait");
            }
        }
        let pause = held_back.max(pace.pause(&mut self.paced, now));
        if !pause.is_zero() {
            self.pause = Some(Box::pin(tokio::time::sleep(pause)));
        }
    }

    /// Whether a pause may be logged now, which counts as done then.
    fn may_log(&mut self) -> bool {
        let may_log = self.logged.is_none_or(|logged| logged.elapsed() > LOG_INTERVAL);
        if may_log {
            self.logged = Some(Instant::now());
        }
        may_log
    }

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<TcpStream> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            match ready!(self.listener.poll_accept(cx)) {
                Ok((stream, _)) => {
                    charge_turn(cx, ACCEPT_BYTES);
                    self.limit_rate();
                    return Poll::Ready(stream);
                }
                Err(error) if is_of_the_connection(&error) => {}
                Err(error) => {
                    self.connections.counts().failed.inc();
                    if self.may_log() {
                        warn!(%error, "connections cannot be accepted: retrying");
                    }
                    self.connections.shrink();
                    self.pause = Some(Box::pin(tokio::time::sleep(PAUSE)));
                }
            }
        }
    }
}

/// Whether `error` is about the connection that was to be accepted, not about the system.
fn is_of_the_connection(error: &io::Error) -> bool {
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
            let sender = remote_addr(&stream).map(|sender| sender.ip());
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
    use std::future::poll_fn;
    use std::net::TcpStream as Client;

    use rustix::io::Errno;
    use tokio::runtime::Builder;
    use tokio_stream::Stream as _;

    use super::*;
    use crate::telemetry::metrics::PortMetrics;

    #[test]
    fn two_connections_are_accepted_in_a_turn() {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
        let addr = listener.local_addr().expect("its address");
        let _clients = [(); 8].map(|()| Client::connect(addr).expect("the kernel holds it"));
        let connections = Connections::new("clients", 8, PortMetrics::default());
        let incoming =
            Incoming::new(&runtime, listener, connections, IntakeLimits::PEERS, |_, _, _| ());
        let mut incoming = incoming.expect("the system has room");
        let accepted = runtime.block_on(poll_fn(|cx| {
            let mut accepted = Vec::new();
            while let Poll::Ready(Some(Ok(connection))) = Pin::new(&mut incoming).poll_next(cx) {
                accepted.push(connection);
            }
            if accepted.is_empty() { Poll::Pending } else { Poll::Ready(accepted.len()) }
        }));
        assert_eq!(accepted, 2);
    }

    #[tokio::test]
    async fn unspecified_address_accepts_both_families() {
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
                let client = Client::connect((*host, port)).expect("it listens there");
                let (stream, _) = listener.accept().await.expect("a connection");
                assert_eq!(remote_addr(&stream), client.local_addr().ok());
            }
            let taken = listen(SocketAddr::from(([0, 0, 0, 0], port))).expect_err("it is taken");
            assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
        }
    }

    #[test]
    fn a_burst_is_accepted_at_once_and_the_rest_at_the_rate() {
        let limits = Rate { burst: 10, per_s: 100 };
        let start = Instant::now();
        let mut paid = start;
        for _ in 0..10 {
            assert_eq!(limits.pause(&mut paid, start), Duration::ZERO);
        }
        assert_eq!(limits.pause(&mut paid, start), Duration::from_millis(10));
        assert_eq!(limits.pause(&mut paid, start), Duration::from_millis(20));
        let later = start + Duration::from_secs(1);
        assert_eq!(limits.pause(&mut paid, later), Duration::ZERO);
    }

    #[test]
    fn only_errors_of_the_system_pause_the_listener() {
        let of_connection = |errno: Errno| is_of_the_connection(&errno.into());
        for errno in [Errno::CONNABORTED, Errno::INTR, Errno::PERM] {
            assert!(of_connection(errno), "{errno}");
        }
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS] {
            assert!(!of_connection(errno), "{errno}");
        }
    }
}
