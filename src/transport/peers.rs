//! The table of peers, which is shared by message senders, outgoing lanes and incoming streams.
//!
//! [`Peers::send`] chooses the stream for a message. It never waits; no lock is held across an
//! await, or for longer than a look-up.
//!
//! An *inbound-only peer* is a node of this cluster that has connected although this member does
//! not know it as a member, and has proved that it is one. It may be a leader that joined while
//! this member was partitioned, or a member that connects to a new node. It is not dialled. The
//! core decides which of its messages are accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Instant;

use tokio::sync::Semaphore;
use tonic::Request;
use tracing::error;

use super::counts::{Counters, PeerCounts};
use super::log::Log;
use super::peer::Peer;
use super::queue::Dropped;
use super::{Config, decode, encode, metadata};
use crate::net::guesses::Guesses;
use crate::os::sync::RwLockExt;
use crate::proto::raft as wire;
use crate::raft::address_list::AddressList;
use crate::raft::message::Message;
use crate::raft::types::{DirectoryId, NodeId};

/// Maximum number of inbound-only peers: nodes that call this member, but are not in its member
/// list.
const INBOUND_ONLY_MAX: usize = 32;

/// The table of all peers, and the state that their connections share.
#[derive(Debug)]
pub(crate) struct Peers {
    /// The settings of the transport.
    pub(crate) config: Config,
    /// Counts of events.
    pub(crate) counters: Counters,
    /// The limits for log lines.
    pub(crate) log: Log,
    /// Limits the callers that present wrong directory ids.
    pub(super) guesses: Guesses,
    /// Limits incoming snapshots to one at a time.
    pub(crate) receiving: Semaphore,
    pub(super) address_list: RwLock<AddressList>,
    by_id: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// Members that were removed for good.
    removed: RwLock<BTreeSet<NodeId>>,
    /// Whether a peer has dialled this process, which shows that the process is at its address.
    is_reached: AtomicBool,
    closed: AtomicBool,
    started: Instant,
}

impl Peers {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            config,
            counters: Counters::default(),
            log: Log::new(),
            guesses: Guesses::new(Instant::now()),
            receiving: Semaphore::new(1),
            address_list: RwLock::default(),
            by_id: RwLock::default(),
            removed: RwLock::default(),
            is_reached: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            started: Instant::now(),
        }
    }

    /// Microseconds since the start.
    pub(crate) fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// The peer `id`, if it is known.
    pub(crate) fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.by_id.read_locked().get(&id).cloned()
    }

    /// Calls `change` with the table of peers.
    pub(crate) fn change<R>(
        &self,
        change: impl FnOnce(&mut BTreeMap<NodeId, Arc<Peer>>) -> R,
    ) -> R {
        change(&mut self.by_id.write_locked())
    }

    /// Closes the connections to all peers, for good.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.change(std::mem::take).values().for_each(|peer| peer.close());
    }

    /// Whether [`close`](Self::close) was called.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns the traffic counters of each peer in the member list.
    pub(crate) fn peer_counts(&self) -> Vec<PeerCounts> {
        let now_us = self.now_us();
        let peers = self.by_id.read_locked();
        let dialled = peers.values().filter(|peer| peer.addr().is_some());
        dialled.map(|peer| peer.counts(now_us)).collect()
    }

    /// The route of a frame from this member to `to`.
    pub(crate) fn route(&self, to: NodeId) -> wire::Route {
        encode::route(self.config.cluster, self.config.me, to)
    }

    /// Builds a request with this member's credentials. Send it only to a member's address.
    pub(crate) fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = metadata::signed(message, &self.config);
        if !self.is_reached.load(Ordering::Relaxed) {
            metadata::add_unreached(request.metadata_mut());
        }
        let Config { me, address, .. } = &self.config;
        if let Some(residence) = self.address_list.read_locked().residence(*me, address) {
            metadata::add_residence(request.metadata_mut(), &residence);
        }
        request
    }

    /// Like [`Self::signed`], but also sends the directory id that is `known` for the receiver.
    pub(crate) fn signed_to<T>(&self, message: T, known: Option<DirectoryId>) -> Request<T> {
        let mut request = self.signed(message);
        metadata::add_receiver_directory(request.metadata_mut(), known);
        request
    }

    /// The ids of the peers, in ascending order.
    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.by_id.read_locked().keys().copied().collect()
    }

    pub(crate) fn set_reached(&self) {
        self.is_reached.store(true, Ordering::Relaxed);
    }

    /// Returns the calling peer, given the route in the first frame of its stream or call. An
    /// unknown caller is added as an inbound-only peer.
    pub(crate) fn caller(&self, route: Option<&wire::Route>) -> Result<Arc<Peer>, decode::Error> {
        let me = self.config.me;
        let from = decode::sender(self.config.cluster, me, route).map_err(|error| match error {
            decode::Error::OtherCluster { theirs: left, .. }
                if self.config.left_clusters.contains(&left) =>
            {
                decode::Error::ClusterLeft { left, me }
            }
            decode::Error::OtherCluster { theirs, .. } if self.config.id_without_data == theirs => {
                decode::Error::ClusterHasData { me }
            }
            other => other,
        })?;
        if self.removed.read_locked().contains(&from) {
            return Err(decode::Error::Removed { from });
        }
        let known = self.peer(from).or_else(|| self.change(|peers| inbound_only(peers, from)));
        known.ok_or(decode::Error::NotMember { from, me })
    }

    /// Sets the members that were removed for good, and closes their connections.
    pub(crate) fn set_removed(&self, removed: BTreeSet<NodeId>) {
        self.change(|peers| {
            peers.retain(|id, peer| {
                let stays = !removed.contains(id);
                if !stays {
                    peer.close();
                }
                stays
            });
        });
        *self.removed.write_locked() = removed;
    }

    /// Sends `message`. If that is not possible at once, drops and counts it.
    pub(crate) fn send(&self, message: Message) {
        let to = message.to;
        let size = encode::size_bytes(&message);
        let counters = &self.counters;
        if size > self.config.frame_bytes_max {
            error!(
                peer = to.get(),
                size,
                max = self.config.frame_bytes_max,
                "dropped a Raft message that is too large to send"
            );
            counters.oversized.add();
            return;
        }
        let sent = match self.peer(to) {
            Some(peer) => {
                let sent = peer.send(self.config.cluster, message, size);
                match sent {
                    Ok(()) => peer.traffic.sent_bytes.add_many(size as u64),
                    Err(Dropped::Closed | Dropped::Full) => peer.traffic.send_failures.add(),
                }
                sent
            }
            None => Err(Dropped::Closed),
        };
        match sent {
            Ok(()) => counters.sent.add(),
            Err(Dropped::Closed) => counters.unreachable.add(),
            Err(Dropped::Full) => counters.overflowed.add(),
        }
    }
}

/// Returns the peer `id`. An unknown peer is added as inbound-only, which means that it is never
/// dialled. `None` if there are too many such peers.
fn inbound_only(peers: &mut BTreeMap<NodeId, Arc<Peer>>, id: NodeId) -> Option<Arc<Peer>> {
    if let Some(peer) = peers.get(&id) {
        return Some(Arc::clone(peer));
    }
    let count = |peers: &BTreeMap<NodeId, Arc<Peer>>| {
        peers.values().filter(|peer| peer.addr().is_none()).count()
    };
    if count(peers) >= INBOUND_ONLY_MAX {
        peers.retain(|_, peer| peer.addr().is_some() || peer.has_streams());
    }
    if count(peers) >= INBOUND_ONLY_MAX {
        return None;
    }
    let peer = Arc::new(Peer::new(id));
    peers.insert(id, Arc::clone(&peer));
    Some(peer)
}
