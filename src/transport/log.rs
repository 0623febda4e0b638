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

/// The refusal of one sender for one reason is logged this often.
const REFUSALS_PERIOD: Duration = Duration::from_mins(1);
/// Each event of one peer's connections is logged at most this many times in this period.
const CONNECTIONS_BURST: u32 = 3;
const CONNECTIONS_PERIOD: Duration = Duration::from_secs(10);

/// An event of a peer's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Line {
    /// This member connected to it.
    Connected,
    /// It connected to this member.
    ConnectedToUs,
    /// This member's connection to it broke.
    Broke,
    /// It could not be reached.
    NotReached,
    /// This member begins to send it a snapshot.
    SnapshotBegun,
    /// It did not get a snapshot from this member.
    SnapshotNotSent,
    /// This member did not get a snapshot from it.
    SnapshotNotReceived,
}

/// The limits for all events of the transport.
#[derive(Debug)]
pub struct Log {
    /// By sender and reason.
    refusals: Mutex<LogLimit<(Option<IpAddr>, String)>>,
    connections: Mutex<LogLimit<(NodeId, Line)>>,
}

impl Log {
    pub fn new() -> Self {
        Self {
            refusals: Mutex::new(LogLimit::new(1, REFUSALS_PERIOD)),
            connections: Mutex::new(LogLimit::new(CONNECTIONS_BURST, CONNECTIONS_PERIOD)),
        }
    }

    /// Whether to log `line` about `peer` now.
    pub fn admits(&self, peer: NodeId, line: Line) -> bool {
        let mut limit = self.connections.locked();
        limit.admit((peer, line), Instant::now()).is_some()
    }

    /// Logs that a frame of `sender` was refused, unless that was logged recently.
    pub fn refused(&self, sender: Option<SocketAddr>, error: &Error) {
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
pub const CLUSTER_HINT: &str = "a cluster id is made of RAFT_CLUSTER_TOKEN, the ids in \
     RAFT_PEERS, and the file and the bump of a restore: compare both members'. If one began with \
     a wrong value, correct it, and move the contents of that member's data directory away";

/// A hint for operators of a member that cannot be reached, although calls in its name arrive.
pub const ADDRESS_HINT: &str = "calls in its name are refused until it is reached: check \
     RAFT_PEER_ADVERTISE there, whether its RAFT_PEER_LISTEN covers that address, and whether this \
     member can dial it";

/// A hint for operators of a member at whose address nothing listens.
pub const LISTEN_HINT: &str = "if that member runs, check its RAFT_PEER_LISTEN: it needs this \
     port, and 0.0.0.0 to be reached from other hosts";

/// A hint for operators of a member that reaches a peer, but is not reached by it.
pub const OWN_ADDRESS_HINT: &str =
    "check that RAFT_PEER_LISTEN here covers the host and the port that the others dial";
