//! TLS on an accepted connection.
//!
//! The handshake begins when hyper first reads or writes, so the limits for new connections apply
//! to it. It takes up to a millisecond of CPU. All handshakes of a port run on one thread of their
//! own, so clients that reconnect in a loop delay no request.

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;
use tracing::{debug, warn};

use crate::net::tls::{self, PresentedCertificate};
use crate::os::sync::MutexExt;
use crate::os::threads::{SystemError, start_thread};
use crate::telemetry::log_limit::LogLimit;

use super::connection::ByteStream;
use super::socket::Encryption;

/// The TLS record type for handshakes, which is the first byte of a TLS connection.
const HANDSHAKE: u8 = 22;

/// How much of a request in plain text is read before it is answered.
const PLAIN_BYTES: usize = 4096;

const PLAIN_ANSWER: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\n\
    content-length: 35\r\nconnection: close\r\n\r\nThis port speaks TLS: use https://\n";

/// The minimum time between two log lines with the same sender and failure reason.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Accepts the TLS connections of one port.
pub(super) struct TlsAcceptor {
    /// The name of the port in the log.
    port: &'static str,
    tls: tls::Port,
    failures: Mutex<LogLimit<(Option<IpAddr>, String)>>,
    /// The runtime of the thread for handshakes.
    handshakes: Handle,
    /// The thread for handshakes ends when this is dropped.
    _end: oneshot::Sender<()>,
}

impl TlsAcceptor {
    /// Starts the thread for handshakes.
    pub(crate) fn new(port: &'static str, tls: tls::Port) -> Result<Self, SystemError> {
        let runtime = Builder::new_current_thread()
            .build()
            .map_err(|source| SystemError { what: "start a runtime", source })?;
        let handshakes = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        start_thread("handshakes", move || {
            let _ = runtime.block_on(ended);
        })?;
        let failures = Mutex::new(LogLimit::new(1, LOG_INTERVAL));
        Ok(Self { port, tls, failures, handshakes, _end: end })
    }

    /// Logs that a connection from `sender` has failed.
    fn log_failure(&self, sender: Option<IpAddr>, why: &str) {
        let mut failures = self.failures.locked();
        let Some(suppressed) = failures.admit((sender, why.to_owned()), Instant::now()) else {
            return;
        };
        drop(failures);
        let sender = sender.map(|sender| sender.to_string());
        let suppressed = (suppressed > 0).then_some(suppressed);
        warn!(port = self.port, sender, why, suppressed, "no TLS connection: handshake failed");
    }
}

/// A TLS connection whose handshake begins when it is first used.
pub(super) struct LazyTlsStream {
    state: State,
    encryption: Encryption,
    certificate: PresentedCertificate,
    sender: Option<IpAddr>,
    acceptor: Arc<TlsAcceptor>,
}

/// The state of a TLS connection.
enum State {
    /// No byte has arrived yet. When the first byte arrives, the handshake takes the stream.
    Silent(Option<TcpStream>),
    /// The handshake runs in a task, which is aborted if the set is dropped.
    Handshake(JoinSet<io::Result<TlsStream<TcpStream>>>),
    Open(Box<dyn ByteStream>),
    Failed,
}

impl LazyTlsStream {
    /// Wraps `stream` in TLS. The handshake stores the client's certificate in `certificate`.
    pub(super) fn new(
        stream: TcpStream,
        acceptor: &Arc<TlsAcceptor>,
        encryption: Encryption,
        certificate: PresentedCertificate,
    ) -> Self {
        let sender = stream.peer_addr().ok().map(|sender| sender.ip().to_canonical());
        let state = State::Silent(Some(stream));
        let acceptor = Arc::clone(acceptor);
        Self { state, encryption, certificate, sender, acceptor }
    }

    /// The open connection, once the handshake is over.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<&mut Box<dyn ByteStream>>> {
        while !matches!(self.state, State::Open(_)) {
            if let Err(error) = ready!(self.poll_step(cx)) {
                self.state = State::Failed;
                return Poll::Ready(Err(error));
            }
        }
        match &mut self.state {
            State::Open(stream) => Poll::Ready(Ok(stream)),
            State::Silent(_) | State::Handshake(_) | State::Failed => Poll::Ready(Err(broken())),
        }
    }

    /// Advances the connection by one state.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Silent(waiting) => {
                let Some(stream) = waiting else { return Poll::Ready(Err(broken())) };
                let mut first = [0; 1];
                match ready!(stream.poll_peek(cx, &mut ReadBuf::new(&mut first)))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    _ if first[0] == HANDSHAKE => {}
                    _ if self.encryption == Encryption::Optional => {
                        self.certificate.set_plain();
                        self.state = State::Open(Box::new(waiting.take().ok_or_else(broken)?));
                        return Poll::Ready(Ok(()));
                    }
                    _ => {
                        answer_plain(stream);
                        let why = "the client must use TLS on this port, but it speaks plain text";
                        self.acceptor.log_failure(self.sender, why);
                        return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, why)));
                    }
                }
                if let Some(stream) = waiting.take() {
                    let accepting = self.acceptor.tls.accept(stream, self.certificate.clone());
                    let mut handshake = JoinSet::new();
                    handshake.spawn_on(accepting, &self.acceptor.handshakes);
                    self.state = State::Handshake(handshake);
                }
            }
            State::Handshake(handshake) => match ready!(handshake.poll_join_next(cx)) {
                Some(Ok(Ok(stream))) => self.state = State::Open(Box::new(stream)),
                Some(Ok(Err(error))) => {
                    self.log_handshake(&error);
                    return Poll::Ready(Err(error));
                }
                // The port is closing.
                Some(Err(_)) | None => return Poll::Ready(Err(broken())),
            },
            State::Open(_) => {}
            State::Failed => return Poll::Ready(Err(broken())),
        }
        Poll::Ready(Ok(()))
    }

    /// Logs that the handshake failed with `error`.
    fn log_handshake(&self, error: &io::Error) {
        let why = tls::explain(error);
        // Warn only about TLS errors. A disconnect during the handshake is normal for probes and
        // for clients that give up.
        if error.kind() == io::ErrorKind::InvalidData {
            self.acceptor.log_failure(self.sender, &why);
        } else {
            debug!(port = self.acceptor.port, why, "a TLS handshake ended early");
        }
    }
}

fn broken() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

/// Answers a client that speaks HTTP/1.1 without TLS, if that is possible without waiting.
fn answer_plain(stream: &TcpStream) {
    let mut request = [0; PLAIN_BYTES];
    let read = stream.try_read(&mut request).unwrap_or(0);
    if !request[..read].starts_with(b"PRI ") {
        let _ = stream.try_write(PLAIN_ANSWER);
    }
}

impl ByteStream for TlsStream<TcpStream> {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self.get_ref().0)
    }
}

impl ByteStream for LazyTlsStream {
    fn socket(&self) -> Option<&TcpStream> {
        match &self.state {
            State::Open(stream) => stream.socket(),
            State::Silent(_) | State::Handshake(_) | State::Failed => None,
        }
    }
}

impl AsyncRead for LazyTlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(ready!(self.get_mut().poll_open(cx))?).poll_read(cx, buffer)
    }
}

impl AsyncWrite for LazyTlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(ready!(self.get_mut().poll_open(cx))?).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(ready!(self.get_mut().poll_open(cx))?).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(ready!(self.get_mut().poll_open(cx))?).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().state {
            State::Open(stream) => Pin::new(stream).poll_shutdown(cx),
            // Without a completed handshake there is no data to flush, so the shutdown is done.
            State::Silent(_) | State::Handshake(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }
}
