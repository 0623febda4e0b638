//! The transport: carries [`Message`]s between members over `raft.v1.Raft`.
//!
//! Messages may be lost: Raft tolerates that, so no message is sent again, and every queue is
//! bounded. The transport guarantees:
//!
//! - *order within a kind*: entries stay in order while a connection lasts
//! - *prompt detection of crashes*: [`Delivery::PeerLost`] comes within milliseconds after a
//!   connection is reset
//! - *validity*: only valid messages reach the core (`decode`)
//! - *authentic senders*: a message with a member's id comes from that member ([`AddressToken`],
//!   and [`Inbox::verify_claim`]), and not from a copy of its machine ([`occupancy`]). A caller
//!   that this member does not list must prove that it is a member, and the core decides which of
//!   its messages to accept.
//!
//! # Lanes
//!
//! A member has separate connections to each peer, so that entries and snapshots never delay
//! heartbeats:
//!
//! | lane | sends | receives | bound | when full |
//! |---|---|---|---|---|
//! | control | heartbeats | their replies | [`Config::control`] | dropped |
//! | control | votes, `TimeoutNow` | votes | 16 calls | dropped |
//! | control | forwarded proposals and reads, lease requests | their replies | [`Config::bulk`] | dropped |
//! | bulk | entries | `Appended`, `Rejected` | [`Config::bulk`] | dropped |
//! | snapshot, on demand | chunks | a receipt | 2 chunks and the HTTP/2 window | reader waits |
//! | tunnel, on demand | calls of clients | their responses | the HTTP/2 window | writer waits |
//!
//! Both members dial, so there are up to two connections of each lane between them. `route` says
//! which of them a message takes. Only a snapshot and a tunnel need a connection that this member
//! dialled. A peer counts as lost when the last control connection with it breaks.
//!
//! The task that reads a socket also decodes the frames and passes them to the [`Inbox`]. While the
//! inbox is full, the stream is not read, and HTTP/2 flow control slows the sender down.
//!
//! # Timeouts
//!
//! The frames on the control lane show whether a peer is alive. HTTP/2 pings are unsuitable: a ping
//! queues behind its connection's data, so its timeout would abort a transfer on a slow link. A
//! connection is closed only when nothing is transferred (ADR 52):
//!
//! | what has failed | who notices it |
//! |---|---|
//! | the peer, or its path | the dialling side: no frame comes, and no transfer moves (`contact`) |
//! | the path of one connection | the dialling side's kernel: no byte is acknowledged |
//! | the dialling side | the peer port: no byte moves |
//! | the disk of a snapshot's receiver | the receiver |
//!
//! # Tasks
//!
//! [`start`] gets a function that spawns tasks, and calls it for the three lanes of each peer.
//! Streams that peers open run in the tasks of their connections.
//!
//! | task | per | ends |
//! |---|---|---|
//! | `control` | peer | when the peer is removed or the transport closed |
//! | `bulk` | peer | with `control` |
//! | `snapshot` | peer | with `control` |
//!
//! # What is deliberately absent
//!
//! The transport does not depend on storage or on the node: it uses both through [`Snapshots`] and
//! [`Inbox`]. It does not handle TLS either: [`Dialer`] does so for outgoing connections, and the
//! listener of the peer port for incoming ones.

mod calls;
mod contact;
mod counts;
mod decode;
mod detour;
mod dial;
mod encode;
mod large_messages;
mod log;
mod metadata;
pub mod occupancy;
mod peer;
mod peer_client;
mod peers;
mod pending_calls;
mod queue;
pub mod route;
mod secret;
mod server;
mod session;
mod snapshot;
#[cfg(any(test, feature = "sim"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::transport::Server;
use tracing::info;

use crate::net::dial::Dialer;
use crate::net::listener::PEER_PING_INTERVAL;
use crate::net::tunnel::Tunnel;
use crate::os::sync::RwLockExt;
use crate::proto::raft::LeaseQuestion;
use crate::proto::raft::raft_server::RaftServer;
use crate::proto::raft::tunnel_server::TunnelServer;
use crate::raft::address_list::AddressList;
use crate::raft::message::{Body, Message};
use crate::raft::peer_claim::{Claim, ClaimCheck};
use crate::raft::types::{DirectoryId, EntryId, Index, NodeId, SnapshotMeta, Term};

pub use crate::net::address_token::{AddressToken, TokenHash};
pub(crate) use calls::{LeaseReply, PeerCalls};
#[cfg(test)]
use counts::Counts;
pub(crate) use counts::PeerCounts;
use large_messages::PeerServer;
pub(crate) use metadata::PeerRejection;
pub(crate) use metadata::add_sender_directory;
use peer::Peer;
pub(crate) use peer_client::{CallTimeouts, Callee, PeerClient};
use peers::Peers;
pub(crate) use queue::Bounds;
pub(crate) use secret::{PeerSecret, guard};
pub(crate) use server::Service;
pub(crate) use tunnel::Drain;
use tunnel::TunnelService;

/// Encoder and decoder, for tests with arbitrary bytes.
#[cfg(feature = "sim")]
pub mod bare {
    pub use super::decode::{Decoder, snapshot};
    pub use super::encode::{Call, Frame, encode, route, snapshot_header};
}

/// Maximum number of concurrent streams on one connection. A peer needs three, and a few for votes.
const STREAMS_MAX: u32 = 256;
/// The HTTP/2 flow control windows, per stream and per connection.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The last-resort timeout, which detects a proxy that acknowledges bytes but does not deliver
/// them. It is the time needed to send a full stream window at 100 kbit/s.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(STREAM_WINDOW_BYTES as u64 / 12_500);
/// The maximum HTTP/2 frame size. It is large to reduce the overhead of frame headers.
const HTTP2_FRAME_BYTES: u32 = 1 << 20;
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// The largest frame: an entry with the largest configurable request (16 MiB), plus its envelope.
/// An entry that fits no frame is never replicated, and blocks all entries after it.
const FRAME_BYTES_MAX: usize = (16 << 20) + (64 << 10);
/// A connection is closed after this many streams were reset for errors of the peer.
const ERROR_RESETS_MAX: usize = 1024;
/// Maximum number of streams that the peer has reset before this side accepted them. Cancelled
/// calls cause such streams legitimately, so the limit only bounds their memory.
const PENDING_RESETS_MAX: usize = 4096;
/// The timeout for dials, votes and keepalives, as a multiple of the longest election timeout. The
/// result is capped at `CALL_TIMEOUT_MAX`.
const CALL_ELECTION_TIMEOUTS: u32 = 2;
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(10);
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The least timeout of a call that suits the longest `election_timeout`.
fn scaled_timeout(election_timeout: Duration) -> Duration {
    (election_timeout * CALL_ELECTION_TIMEOUTS).min(CALL_TIMEOUT_MAX)
}

/// An event that the transport delivers to the [`Inbox`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// A message from a peer. [`Body::InstallSnapshot`] comes after the content of the snapshot is
    /// stored.
    Message(Message),
    /// This member has opened a control connection to a peer.
    PeerReached {
        /// The peer.
        peer: NodeId,
        /// The address that was dialled.
        address: String,
    },
    /// The connection to this peer is lost: either its last control connection broke, or a
    /// connection that had carried log entries broke. Each loss is reported once. Failed dials are
    /// not reported.
    PeerLost(NodeId),
    /// A peer has connected, and sent its name and client address.
    Introduced {
        /// The peer.
        from: NodeId,
        /// The peer's attributes.
        introduction: Introduction,
    },
    /// A peer rejects this member permanently.
    Rejected {
        /// The peer.
        by: NodeId,
        /// The reason.
        why: PeerRejection,
    },
    /// The transfer of a snapshot has ended.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// The last index of the snapshot; zero if there was none to send.
        upto: Index,
        /// Whether the receiver has stored the snapshot.
        ok: bool,
    },
}

/// The attributes that a member publishes for operators and clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Introduction {
    /// The name of the member.
    pub(crate) name: String,
    /// The address for clients, `host:port`.
    pub(crate) client_addr: String,
}

impl Introduction {
    /// The maximum length of the name and of the address. An introduction that exceeds it is
    /// ignored.
    pub(crate) const BYTES_MAX: usize = 512;
}

/// Receives the transport's events, and verifies the identity of peers.
pub(crate) trait Inbox: Clone + Send + Sync + 'static {
    /// Receives an event. It waits while the queue is full, which slows the peer down.
    fn deliver(&self, delivery: Delivery) -> impl Future<Output = ()> + Send;

    /// Called when the control connection that this member opened to `peer` has ended.
    fn disconnected(&self, _peer: NodeId) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Receives a measured round-trip time to `peer`.
    fn round_trip(&self, _peer: NodeId, _took: Duration) {}

    /// Receives a peer's lease request: TTL queries and keep-alives. Only a leader replies.
    fn lease_times(&self, _questions: Vec<LeaseQuestion>, _reply: LeaseReply) {}

    /// Verifies the identity that the other side of a connection claims. On first contact with a
    /// member, records its data directory id durably before returning.
    fn verify_claim(&self, _claim: &Claim) -> ClaimCheck {
        ClaimCheck::Current
    }

    /// The data directory id that is recorded for `peer`, if any.
    fn known_directory(&self, _peer: NodeId) -> Option<DirectoryId> {
        None
    }
}

/// The snapshots of this member. The implementation must not block the event loop.
pub(crate) trait Snapshots: Clone + Send + Sync + 'static {
    /// Reads a snapshot.
    type Source: SnapshotSource;
    /// Writes a snapshot.
    type Sink: SnapshotSink;

    /// The newest snapshot, if there is any.
    fn newest(
        &self,
    ) -> impl Future<Output = io::Result<Option<(SnapshotMeta, Self::Source)>>> + Send;

    /// Begins to store an incoming snapshot. If the sink is dropped before it is finished, the file
    /// is removed.
    fn receive(&self, meta: &SnapshotMeta) -> impl Future<Output = io::Result<Self::Sink>> + Send;
}

/// Reads the content of a snapshot in order.
pub(crate) trait SnapshotSource: Send + 'static {
    /// The next piece: at most `bytes_max` bytes, and never empty. `None` after the last one.
    fn next(&mut self, bytes_max: usize) -> impl Future<Output = io::Result<Option<Bytes>>> + Send;
}

/// Writes the content of a snapshot in order.
pub(crate) trait SnapshotSink: Send + 'static {
    /// Appends a piece.
    fn write(&mut self, piece: Bytes) -> impl Future<Output = io::Result<()>> + Send;
    /// Makes the snapshot durable.
    fn finish(self) -> impl Future<Output = io::Result<()>> + Send;
}

/// The future that a transport task runs.
pub(crate) type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Starts a task with this name. Tasks of the transport do not panic, unless there is a bug.
pub(crate) type Spawn = Arc<dyn Fn(&'static str, Work) -> AbortHandle + Send + Sync>;

/// The settings of the transport.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// The id of the cluster. Frames of other clusters are refused.
    pub(crate) cluster: u64,
    /// The ids of the clusters that this member belonged to before it was forced to form a new
    /// cluster. Callers from those clusters are rejected with [`PeerRejection::ClusterLeft`].
    pub(crate) left_clusters: Vec<u64>,
    /// The id that this cluster would have had if it had started empty. A cluster that started with
    /// data has a different id, and rejects callers that use this one with
    /// [`PeerRejection::ClusterHasData`]. Such a caller has an empty directory, or belongs to
    /// another cluster.
    pub(crate) id_without_data: u64,
    /// The id of this member.
    pub(crate) me: NodeId,
    /// The peer address that this member advertises.
    pub(crate) address: String,
    /// The id of this member's data directory. Zero means that there is none, and is not sent.
    pub(crate) directory_id: u64,
    /// The token by which this member proves, on first contact, that it owns its peer address.
    pub(crate) address_token: AddressToken,
    /// The attributes of this member.
    pub(crate) introduction: Introduction,
    /// How peers are reached.
    pub(crate) dialer: Dialer,
    /// The secret that all members share, if they have one.
    pub(crate) secret: Option<PeerSecret>,
    /// The limits of the queue of a control stream.
    pub(crate) control: Bounds,
    /// The queue limits for streams that carry log entries or forwarded requests. They must exceed
    /// what the Raft core may have in flight.
    pub(crate) bulk: Bounds,
    /// The largest frame, in both directions.
    pub(crate) frame_bytes_max: usize,
    /// The initial redial backoff. It doubles up to `redial_max`, with a jitter of 50%.
    pub(crate) redial_min: Duration,
    /// The maximum redial backoff.
    pub(crate) redial_max: Duration,
    /// The timeout for each step of a dial: the DNS lookup, the connection, and the response
    /// headers.
    pub(crate) dial_timeout: Duration,
    /// How often a silent connection is probed.
    pub(crate) keepalive_interval: Duration,
    /// How long a peer may stay silent beyond `keepalive_interval` before its connections are
    /// closed.
    pub(crate) keepalive_timeout: Duration,
    /// How often the round-trip time to a peer is measured with a ping. A peer that sends no
    /// messages is pinged twice as often.
    pub(crate) ping_interval: Duration,
    /// The time limit for a vote request.
    pub(crate) vote_timeout: Duration,
    /// The size of the pieces of a snapshot.
    pub(crate) snapshot_chunk_bytes: usize,
    /// A fixed limit on how fast a snapshot is sent to one peer. By default it is sent as fast as
    /// its [`SnapshotSource`] yields data.
    pub(crate) snapshot_bytes_per_second: Option<u64>,
    /// The transfer of a snapshot is aborted after this long without progress.
    pub(crate) snapshot_stall_timeout: Duration,
}

impl Config {
    /// The defaults, for the member `me` of `cluster`.
    pub(crate) fn new(cluster: u64, me: NodeId) -> Self {
        Self {
            cluster,
            left_clusters: Vec::new(),
            id_without_data: cluster,
            me,
            address: String::new(),
            directory_id: 0,
            address_token: AddressToken::new(rand::random()),
            introduction: Introduction::default(),
            dialer: Dialer::plain(),
            secret: None,
            control: Bounds { frames_max: 256, bytes_max: 1 << 20 },
            bulk: Bounds { frames_max: 4096, bytes_max: 32 << 20 },
            frame_bytes_max: FRAME_BYTES_MAX,
            redial_min: Duration::from_millis(10),
            redial_max: Duration::from_millis(500),
            dial_timeout: DIAL_TIMEOUT,
            keepalive_interval: Duration::from_secs(1),
            keepalive_timeout: Duration::from_secs(2),
            ping_interval: Duration::from_secs(1),
            vote_timeout: Duration::from_secs(1),
            snapshot_chunk_bytes: 256 << 10,
            snapshot_bytes_per_second: None,
            snapshot_stall_timeout: Duration::from_secs(10),
        }
    }

    /// Raises the timeouts for dials, votes and keepalives in line with the longest election
    /// timeout. A long `election_timeout` implies slow round trips, and each of these operations
    /// takes several round trips.
    pub(crate) fn scale_timeouts(&mut self, election_timeout: Duration) {
        let scaled = scaled_timeout(election_timeout);
        self.dial_timeout = self.dial_timeout.max(scaled);
        self.vote_timeout = self.vote_timeout.max(scaled);
        self.keepalive_timeout = self.keepalive_timeout.max(scaled);
    }

    /// How long a peer may be silent before its connections are closed.
    fn silence_max(&self) -> Duration {
        self.keepalive_interval + self.keepalive_timeout
    }
}

/// A function that starts the tasks which dial a peer at the given address. The peer must not have
/// an address yet.
type StartLanes = Arc<dyn Fn(&Arc<Peer>, String) + Send + Sync>;

/// Sends messages to the peers. Clones share everything.
#[derive(Clone)]
pub(crate) struct Transport {
    peers: Arc<Peers>,
    start_lanes: StartLanes,
}

/// Starts the transport, and dials all `members` other than the local one. Returns the handle for
/// sending messages, and the service for the peer port.
pub(crate) fn start<I: Inbox, S: Snapshots>(
    config: Config,
    members: impl IntoIterator<Item = (NodeId, String)>,
    inbox: I,
    snapshots: S,
    spawn: Spawn,
) -> (Transport, PeerServer<RaftServer<Service<I, S>>>) {
    let frame_bytes_max = config.frame_bytes_max;
    let peers = Arc::new(Peers::new(config));
    let service = Service::new(Arc::clone(&peers), inbox.clone(), snapshots.clone());
    let server = RaftServer::new(service)
        .max_decoding_message_size(frame_bytes_max)
        .max_encoding_message_size(frame_bytes_max);
    let start_lanes = {
        let peers = Arc::clone(&peers);
        move |peer: &Arc<Peer>, addr| {
            let inputs = peer.begin_dialling(addr);
            let lanes = session::lanes(&peers, peer, inputs, &inbox, &snapshots);
            peer.keep_tasks(lanes.into_iter().map(|(name, work)| spawn(name, work)));
        }
    };
    let transport = Transport { peers, start_lanes: Arc::new(start_lanes) };
    transport.update_peers(members);
    (transport, large_messages::to_server(server))
}

impl Transport {
    /// Sends a message, or drops and counts it when the peer is slow or not connected. Never waits.
    pub(crate) fn send(&self, message: Message) {
        self.peers.send(message);
    }

    /// Requests this member's vote for `candidate`, as if `candidate` had sent a request with an
    /// empty log. Returns false if `candidate` is not a member.
    ///
    /// # Errors
    ///
    /// The core did not reply in time.
    pub(crate) async fn request_vote<I: Inbox>(
        &self,
        inbox: &I,
        candidate: NodeId,
        term: Term,
    ) -> Result<bool, Status> {
        let Some(peer) = self.peers.peer(candidate).filter(|peer| peer.addr().is_some()) else {
            return Ok(false);
        };
        let last = EntryId::default();
        let body = Body::RequestVote { last, pre_vote: false, transfer: false };
        let request = Message { from: candidate, to: self.peers.config.me, term, body };
        Ok(server::vote(&self.peers, inbox, &peer, request, false).await?.granted)
    }

    /// Begins to send the newest snapshot to the peer `to`. The snapshot carries the term of the
    /// last entries or heartbeats sent to that peer. The outcome is reported as
    /// [`Delivery::SnapshotSent`]. A request made while a transfer is running is merged with that
    /// transfer.
    pub(crate) fn send_snapshot(&self, to: NodeId) {
        if let Some(peer) = self.peers.peer(to) {
            // Ignore a full queue: the request that is already waiting will send the snapshot.
            let _ = peer.snapshots.try_send(peer.led_term());
        }
    }

    /// Whether the host of `peer` has acknowledged bytes of entries or of a snapshot since this
    /// last returned true. Takes a few system calls.
    pub(crate) fn has_delivered(&self, peer: NodeId) -> bool {
        self.peers.peer(peer).is_some_and(|peer| peer.contact.gauges.has_delivered())
    }

    /// Closes the streams of these peers, in both directions. Call it when their member ids have
    /// been reassigned to new data directories.
    pub(crate) fn disconnect(&self, peers: &[NodeId]) {
        self.peers.change(|table| {
            peers.iter().filter_map(|id| table.remove(id)).for_each(|peer| peer.close());
        });
    }

    /// Sets the members to dial. Starts lanes to new members, and ends the lanes and streams of
    /// members that are no longer listed. A peer whose address has changed gets new streams.
    ///
    /// An inbound-only peer that becomes a member keeps its streams.
    pub(crate) fn update_peers(&self, peers: impl IntoIterator<Item = (NodeId, String)>) {
        if self.peers.is_closed() {
            return;
        }
        let me = self.peers.config.me;
        let wanted: Vec<_> = peers.into_iter().filter(|(id, _)| *id != me).collect();
        self.peers.change(|table| {
            let is_outdated = |id: &NodeId, peer: &mut Arc<Peer>| {
                let wanted = wanted.iter().find(|(wanted, _)| wanted == id).map(|(_, addr)| addr);
                peer.addr().is_some_and(|addr| wanted.is_none_or(|at| at != addr))
            };
            let outdated: BTreeMap<_, _> = table.extract_if(.., is_outdated).collect();
            for peer in outdated.values() {
                info!(peer = peer.id.get(), addr = peer.addr(), "peer removed");
                peer.close();
            }
            for (id, addr) in wanted {
                let new = || outdated.get(&id).map_or_else(|| Peer::new(id), |peer| peer.moved());
                let peer = table.entry(id).or_insert_with(|| Arc::new(new()));
                if peer.addr().is_none() {
                    (self.start_lanes)(peer, addr);
                }
            }
        });
    }

    /// Sets the committed addresses, by which old machines of moved members are refused.
    pub(crate) fn set_address_list(&self, list: AddressList) {
        *self.peers.address_list.write_locked() = list;
    }

    /// Sets the members that were permanently removed. Their calls are rejected with
    /// [`PeerRejection::Removed`].
    pub(crate) fn set_removed(&self, removed: BTreeSet<NodeId>) {
        self.peers.set_removed(removed);
    }

    /// Whether this member's control connection to `peer` is open.
    #[cfg(test)]
    pub(crate) fn connected(&self, peer: NodeId) -> bool {
        self.peers.peer(peer).is_some_and(|peer| peer.is_connected())
    }

    /// The counts so far.
    #[cfg(test)]
    pub(crate) fn counters(&self) -> Counts {
        self.peers.counters.read()
    }

    /// A handle for calls to the peers, for the threads that serve clients.
    pub(crate) fn calls(&self) -> PeerCalls {
        PeerCalls::new(Arc::clone(&self.peers))
    }

    /// Creates the gRPC service through which other members tunnel to this member's client port.
    /// Each new tunnel is sent to `accepted`.
    pub(crate) fn tunnel_server<I: Inbox>(
        &self,
        inbox: I,
        accepted: mpsc::Sender<Tunnel>,
        drain: Drain,
    ) -> TunnelServer<TunnelService<I>> {
        let callers = Service::new(Arc::clone(&self.peers), inbox, ());
        let peers = Arc::clone(&self.peers);
        TunnelServer::new(TunnelService { peers, callers, accepted, drain })
    }

    /// Ends all lanes and streams. The peers notice that at once, and the peer port can shut down.
    pub(crate) fn close(&self) {
        self.peers.close();
    }
}

/// Creates a server with the limits of the peer port. The caller's listener must set `TCP_NODELAY`,
/// because the server cannot. Without that option, each reply waits up to 40 ms for an
/// acknowledgement.
pub(crate) fn server_builder(_config: &Config) -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_max_local_error_reset_streams(Some(ERROR_RESETS_MAX))
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(PEER_PING_INTERVAL))
        .http2_keepalive_timeout(Some(WINDOW_TIMEOUT))
}
