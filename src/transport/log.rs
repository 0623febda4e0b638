//! Limits how often the transport logs the same event, so that a peer that is refused repeatedly
//! does not fill the log.

use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::os::sync::MutexExt;
use crate::raft::types::NodeId;
use crate::telemetry::log_limit::LogLimit;

use super::decode::Error;

/// The minimum time between two log lines with the same sender and refusal reason.
const REFUSALS_PERIOD: Duration = Duration::from_mins(1);
/// Each kind of event is logged at most this many times per peer in `CONNECTIONS_PERIOD`.
const CONNECTIONS_BURST: u32 = 3;
const CONNECTIONS_PERIOD: Duration = Duration::from_secs(10);

/// A kind of log line about the connections to a peer. Each kind has its own rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Line {
    /// This member connected to the peer.
    Connected,
    /// The peer connected to this member.
    ConnectedToUs,
    /// This member's connection to the peer broke.
    Broke,
    /// The peer could not be reached.
    NotReached,
    /// This member began to send a snapshot to the peer.
    SnapshotBegun,
    /// Sending a snapshot to the peer failed.
    SnapshotNotSent,
    /// Receiving a snapshot from the peer failed.
    SnapshotNotReceived,
}

/// The rate limits for the transport's log lines.
#[derive(Debug)]
pub(crate) struct Log {
    /// Limits the lines about refused frames, per sender and reason.
    refusals: Mutex<LogLimit<(Option<IpAddr>, String)>>,
    connections: Mutex<LogLimit<(NodeId, Line)>>,
}

impl Log {
    pub(crate) fn new() -> Self {
        Self {
            refusals: Mutex::new(LogLimit::new(1, REFUSALS_PERIOD)),
            connections: Mutex::new(LogLimit::new(CONNECTIONS_BURST, CONNECTIONS_PERIOD)),
        }
    }

    /// Whether to log `line` about `peer` now.
    pub(crate) fn admits(&self, peer: NodeId, line: Line) -> bool {
        let mut limit = self.connections.locked();
        limit.admit((peer, line), Instant::now()).is_some()
    }

    /// Logs that a frame of `sender` was refused, unless that was logged recently.
    pub(crate) fn refused(&self, sender: Option<SocketAddr>, error: &Error) {
        let why = error.to_string();
        let key = (sender.map(|sender| sender.ip()), why.clone());
        let mut limit = self.refusals.locked();
        let Some(suppressed) = limit.admit(key, Instant::now()) else {
            return;
        };
        drop(limit);
        let sender = sender.map(|sender| sender.to_string());
        let suppressed = (suppressed > 0).then_some(suppressed);
        let hint = matches!(error, Error::OtherCluster { .. }).then_some(CLUSTER_HINT);
        warn!(sender, why, suppressed, hint, "frame refused");
    }
}

/// A hint for operators whose members do not agree on the id of their cluster.
pub(crate) const CLUSTER_HINT: &str = "a cluster id is made of RAFT_CLUSTER_TOKEN, the ids in \
    RAFT_PEERS and, after a restore, the backup file and the revision bump. Compare these on both \
    members. If a member was first started with a wrong value, correct the value, and move the \
    contents of that member's data directory away";

/// A hint for when a peer cannot be dialled, although calls with its id arrive.
pub(crate) const ADDRESS_HINT: &str = "calls from this peer are refused until this member has \
    connected to it: check the peer's RAFT_PEER_ADVERTISE, whether its RAFT_PEER_LISTEN covers \
    that address, and whether this member can dial it";

/// A hint for when nothing listens at a peer's address.
pub(crate) const LISTEN_HINT: &str = "if the peer is running, check its RAFT_PEER_LISTEN: it must \
    listen on the dialled port, and on an interface that this member can reach (0.0.0.0 means all)";

/// A hint for when this member can dial a peer, but the peer cannot dial this member.
pub(crate) const OWN_ADDRESS_HINT: &str =
    "check that this member's RAFT_PEER_LISTEN covers the host and the port that its peers dial";
