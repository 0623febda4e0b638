//! Counters of the transport, for the metrics and the status page.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::raft::types::NodeId;

/// The transport's event counts since it was started.
#[cfg(test)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Messages put into a stream.
    pub(crate) sent: u64,
    /// Messages delivered to the inbox.
    pub(crate) received: u64,
    /// Messages dropped because there was no connection.
    pub(crate) unreachable: u64,
    /// Messages dropped because a queue was full.
    pub(crate) overflowed: u64,
    /// Messages dropped because they were larger than a frame may be.
    pub(crate) oversized: u64,
    /// Streams and calls refused or closed because of an invalid frame.
    pub(crate) refused: u64,
    /// Attempts to connect.
    pub(crate) dials: u64,
    /// Attempts to connect that failed.
    pub(crate) dials_failed: u64,
    /// Peer losses reported.
    pub(crate) peers_lost: u64,
    /// Snapshots sent, and stored by the peer.
    pub(crate) snapshots_sent: u64,
    /// Snapshots that did not reach their peer completely.
    pub(crate) snapshots_failed: u64,
    /// Snapshots received from a peer and stored.
    pub(crate) snapshots_received: u64,
}

/// The connection state of one peer, and its traffic counts since it was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerCounts {
    /// The peer.
    pub(crate) id: NodeId,
    /// Whether this member's control connection to the peer is open.
    pub(crate) connected: bool,
    /// Whether a control connection is open in either direction, and a frame arrived recently.
    pub(crate) reached: bool,
    /// The time since the peer's last frame. `None` if no frame has arrived yet.
    pub(crate) last_contact: Option<Duration>,
    /// The estimated size of the messages put into a stream: their content plus a fixed overhead.
    pub(crate) sent_bytes: u64,
    /// Bytes of the messages received from the peer, counted like `sent_bytes`.
    pub(crate) received_bytes: u64,
    /// Messages dropped because no stream was open or its queue was full.
    pub(crate) send_failures: u64,
    /// How many times this peer was reported as lost.
    pub(crate) losses: u64,
}

/// A count that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds `count`.
    pub(crate) fn add_many(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The count so far.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counts of events since the start. The tests read them as `Counts`, which says what each means.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) sent: Counter,
    pub(crate) received: Counter,
    pub(crate) unreachable: Counter,
    pub(crate) overflowed: Counter,
    pub(crate) oversized: Counter,
    pub(crate) refused: Counter,
    pub(crate) dials: Counter,
    pub(crate) dials_failed: Counter,
    pub(crate) peers_lost: Counter,
    pub(crate) snapshots_sent: Counter,
    pub(crate) snapshots_failed: Counter,
    pub(crate) snapshots_received: Counter,
    /// The bytes received so far of the incoming snapshot.
    pub(crate) snapshot_bytes: AtomicU64,
}

#[cfg(test)]
impl Counters {
    /// The counts so far.
    pub(crate) fn read(&self) -> Counts {
        Counts {
            sent: self.sent.get(),
            received: self.received.get(),
            unreachable: self.unreachable.get(),
            overflowed: self.overflowed.get(),
            oversized: self.oversized.get(),
            refused: self.refused.get(),
            dials: self.dials.get(),
            dials_failed: self.dials_failed.get(),
            peers_lost: self.peers_lost.get(),
            snapshots_sent: self.snapshots_sent.get(),
            snapshots_failed: self.snapshots_failed.get(),
            snapshots_received: self.snapshots_received.get(),
        }
    }
}
