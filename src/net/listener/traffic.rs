//! Tracks the bytes transferred on a connection. Timeouts run only while nothing is transferred, so
//! that a slow client is not mistaken for a stalled one. This module also counts and logs the
//! connections and calls that a limit has ended.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tracing::debug;

use crate::os::tcp::{TcpBytes, tcp_bytes};

use super::port_log::PortLog;

/// The fewest bytes that count as progress. Pings and their replies stay below that.
const PROGRESS_BYTES: u64 = 256;

/// The byte counts of one connection. The default value belongs to no connection, and never reports
/// progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    log: Arc<PortLog>,
    sender: Option<IpAddr>,
    /// Whether the socket is at another member, which alone can tell a slow client from a stalled
    /// one. Such a connection always counts as making progress.
    is_forwarded: bool,
    /// The local and the remote address, as the socket reports them.
    ends: OnceLock<(SocketAddr, SocketAddr)>,
    /// Bytes written and read by this process. Used where the kernel provides no counts.
    written_bytes: AtomicU64,
    read_bytes: AtomicU64,
    /// Request body bytes that have arrived over HTTP/2, and how many of them handlers have read.
    body_arrived_bytes: AtomicU64,
    body_taken_bytes: AtomicU64,
    /// Whether bytes were read since the last write.
    is_unanswered: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    ToClient,
    FromClient,
}

/// Why a member closed a connection. Each reason has its own counter in the metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Close {
    TimedOut,
    HeadersRefused,
    ProtocolError,
    Shed,
}

impl Traffic {
    pub(super) fn new(log: Arc<PortLog>, sender: Option<IpAddr>) -> Self {
        Self::of(log, sender, false)
    }

    /// The traffic of a client that another member has accepted.
    pub(super) fn forwarded(log: Arc<PortLog>, sender: Option<IpAddr>) -> Self {
        Self::of(log, sender, true)
    }

    fn of(log: Arc<PortLog>, sender: Option<IpAddr>, is_forwarded: bool) -> Self {
        Self(Some(Arc::new(Shared {
            log,
            sender,
            is_forwarded,
            ends: OnceLock::new(),
            written_bytes: AtomicU64::new(0),
            read_bytes: AtomicU64::new(0),
            body_arrived_bytes: AtomicU64::new(0),
            body_taken_bytes: AtomicU64::new(0),
            is_unanswered: AtomicBool::new(false),
        })))
    }

    /// Sets the socket's addresses, by which the kernel's byte counts are looked up.
    pub(super) fn set_ends(&self, local: SocketAddr, remote: SocketAddr) {
        if let Some(shared) = &self.0 {
            shared.ends.get_or_init(|| (local, remote));
        }
    }

    /// Records a read or a write.
    pub(super) fn count(&self, direction: Direction, bytes: usize) {
        let Some(shared) = &self.0 else { return };
        shared.counter(direction).fetch_add(bytes as u64, Ordering::Relaxed);
        shared.is_unanswered.store(matches!(direction, Direction::FromClient), Ordering::Relaxed);
    }

    /// Records how many bytes of request bodies have arrived since the connection began.
    pub(super) fn set_body_arrived(&self, total_bytes: u64) {
        let Some(shared) = &self.0 else { return };
        shared.body_arrived_bytes.store(total_bytes, Ordering::Relaxed);
    }

    /// Records that a request has read `bytes` of its body.
    pub(crate) fn count_body_taken(&self, bytes: usize) {
        let Some(shared) = &self.0 else { return };
        shared.body_taken_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The request body bytes that no handler has read yet, capped at `bytes_max`. The cap is
    /// needed because the body of a refused request is never read.
    pub(super) fn unread_bytes(&self, bytes_max: u64) -> u64 {
        let Some(shared) = &self.0 else { return 0 };
        let arrived_bytes = shared.body_arrived_bytes.load(Ordering::Relaxed);
        let taken_bytes = shared.body_taken_bytes.load(Ordering::Relaxed);
        arrived_bytes.saturating_sub(taken_bytes).min(bytes_max)
    }

    /// The bytes that wait in the socket, in both directions.
    pub(super) fn socket_bytes(&self) -> u64 {
        self.0.as_ref().and_then(|shared| shared.kernel()).map_or(0, |kernel| kernel.queued)
    }

    pub(crate) fn progress(&self, direction: Direction) -> Progress {
        Progress { traffic: self.clone(), direction, seen_bytes: 0 }
    }

    /// Counts and logs that the connection is closed.
    pub(crate) fn report_close(&self, kind: Close, why: &dyn Display) {
        let Some(shared) = &self.0 else { return };
        let counts = &shared.log.counts;
        match kind {
            Close::TimedOut => counts.timed_out.inc(),
            Close::HeadersRefused => counts.headers_refused.inc(),
            Close::Shed => counts.shed.inc(),
            Close::ProtocolError => counts.protocol_errors.inc(),
        };
        shared.log.warn(shared.sender, "closed a connection", Some(why.to_string()));
    }

    pub(super) fn report_shed(&self) {
        let why = "the member is near its memory limit, and this connection uses the most memory";
        self.report_close(Close::Shed, &why);
    }

    /// Counts and logs the `error` with which hyper or h2 closed a connection. I/O errors are
    /// skipped, because `Connection` reports those itself.
    pub(crate) fn report_end(&self, error: &(dyn Error + Send + Sync + 'static)) {
        debug!(%error, "a connection has failed");
        let Some(error) = error.downcast_ref::<hyper::Error>() else { return };
        if error.is_timeout() {
            self.report_missing_request();
        } else if error.is_parse() {
            self.report_close(Close::ProtocolError, error);
        } else if let Some(cause) = error.source().filter(|cause| !cause.is::<io::Error>())
            && !error.is_user()
        {
            self.report_close(Close::ProtocolError, &cause);
        }
    }

    /// Reports an HTTP/1 timeout while waiting for request headers. If no request has begun, the
    /// connection was just idle, so no warning is logged.
    fn report_missing_request(&self) {
        let Some(shared) = &self.0 else { return };
        if shared.is_unanswered.load(Ordering::Relaxed) {
            return self.report_close(Close::TimedOut, &"timed out waiting for headers");
        }
        shared.log.counts.idle_closed.inc();
        let sender = shared.sender.map(|sender| sender.to_string());
        debug!(port = shared.log.port, sender, "closed an idle connection");
    }

    /// Counts and logs that a time limit has ended one call of the connection.
    pub(crate) fn report_stalled_call(&self, why: &'static str) {
        let Some(shared) = &self.0 else { return };
        shared.log.counts.calls_timed_out.inc();
        shared.log.warn(shared.sender, "cancelled a call that timed out", Some(why.to_owned()));
    }
}

impl Shared {
    fn counter(&self, direction: Direction) -> &AtomicU64 {
        match direction {
            Direction::ToClient => &self.written_bytes,
            Direction::FromClient => &self.read_bytes,
        }
    }

    fn kernel(&self) -> Option<TcpBytes> {
        self.ends.get().and_then(|(local, remote)| tcp_bytes(*local, *remote))
    }

    fn bytes(&self, direction: Direction) -> u64 {
        match (self.kernel(), direction) {
            (Some(kernel), Direction::ToClient) => kernel.acknowledged,
            (Some(kernel), Direction::FromClient) => kernel.received,
            (None, _) => self.counter(direction).load(Ordering::Relaxed),
        }
    }
}

/// Detects progress in one direction of a connection.
#[derive(Debug)]
pub(crate) struct Progress {
    traffic: Traffic,
    direction: Direction,
    seen_bytes: u64,
}

impl Progress {
    /// Whether bytes were transferred since this last returned true, or since the connection began.
    /// It costs a few system calls, so call it only once a wait has become long.
    pub(crate) fn has_advanced(&mut self) -> bool {
        let Some(shared) = &self.traffic.0 else { return false };
        let bytes = shared.bytes(self.direction);
        let has_advanced = bytes.abs_diff(self.seen_bytes) >= PROGRESS_BYTES;
        if has_advanced {
            self.seen_bytes = bytes;
        }
        has_advanced || shared.is_forwarded
    }
}

#[cfg(test)]
impl Traffic {
    /// Creates the traffic tracker of a test connection that has no socket. It records its metrics
    /// in `counts`.
    pub(crate) fn for_tests(counts: &crate::telemetry::metrics::PortMetrics) -> Self {
        Self::new(Arc::new(PortLog::new("clients", counts.clone())), None)
    }

    pub(crate) fn pretend(&self, direction: Direction, bytes: usize) {
        self.count(direction, bytes);
    }
}
