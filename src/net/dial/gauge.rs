//! Counts the bytes transferred on a connection. The counts come from the kernel, because hyper
//! owns the socket.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpStream;

use crate::os::sync::MutexExt;
use crate::os::tcp::{TcpBytes, tcp_bytes};

/// `TCP_USER_TIMEOUT`: the kernel ends a connection whose bytes stay unacknowledged for so long.
pub(super) const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(20);

/// The idle time before TCP keepalive probes begin. Without probes, `UNACKNOWLEDGED_MAX` would
/// never end an idle connection. A healthy connection is not probed, because the peer port pings it
/// sooner.
pub(super) const PROBE_AFTER: Duration = Duration::from_secs(10);
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Measures the traffic of the connection that it was last told to follow. Clones measure the same
/// connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gauge(Arc<Mutex<Option<(SocketAddr, SocketAddr)>>>);

impl Gauge {
    pub(crate) fn follow(&self, stream: &TcpStream) {
        *self.0.locked() = stream.local_addr().ok().zip(stream.peer_addr().ok());
    }

    /// Follows the connection that `other` measures now.
    pub(crate) fn follow_same(&self, other: &Self) {
        let ends = *other.0.locked();
        *self.0.locked() = ends;
    }

    /// The bytes that the other host has acknowledged or sent. Zero if the connection has ended, or
    /// the system has no such count. Takes a few system calls.
    pub(crate) fn moved_bytes(&self) -> u64 {
        self.counts().map_or(0, |tcp| tcp.acknowledged + tcp.received)
    }

    /// Like [`Self::moved_bytes`], but only the bytes that the other host has sent.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.counts().map_or(0, |tcp| tcp.received)
    }

    /// Like [`Self::moved_bytes`], but only the bytes that the other host has acknowledged.
    pub(crate) fn acknowledged_bytes(&self) -> u64 {
        self.counts().map_or(0, |tcp| tcp.acknowledged)
    }

    fn counts(&self) -> Option<TcpBytes> {
        let (local, remote) = (*self.0.locked())?;
        tcp_bytes(local, remote)
    }
}
