//! Calls between members outside of Raft: lease requests, status reports, and entry timestamps.
//!
//! **Lease requests** go to the leader on the Raft message streams, like forwarded proposals. So
//! they can use a connection that the leader opened, and reach a leader that nobody can dial. A
//! request or its reply may be lost, so the request is retried with the same id until the reply
//! arrives.
//!
//! **Reports** for the status page, **entry timestamps** for traces and **leadership requests** are
//! always gRPC calls. They are rare, so they share one connection to each member. That connection
//! is separate from the lanes, and is dialled on first use.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::detour::Received;
use super::encode::Frame;
use super::peer::Peer;
use super::peers::Peers;
use super::queue::Dropped;
use super::route::Kind;
use super::{Delivery, Inbox, PeerCounts, dial, tunnel};
use crate::net::tunnel::Tunnel;
use crate::proto::TRANSFEREE_KEY;
use crate::proto::raft as wire;
use crate::proto::raft::diagnostics_client::DiagnosticsClient;
use crate::proto::raft::leadership_client::LeadershipClient;
use crate::proto::raft::tunnel_client::TunnelClient;
use crate::proto::raft::{forward_reply, forward_request};
use crate::raft::message::Body;
use crate::raft::types::{NodeId, Term};

/// How long a lease request waits for its reply before the first retry. The wait doubles with each
/// retry.
const RETRY_TIMEOUT: Duration = Duration::from_millis(500);

/// How long peer connections stay open after this member has announced that it is stopping. A busy
/// peer needs this time to read the announcement; a reset before that looks like a crash.
const STOP_NOTICE: Duration = Duration::from_millis(100);

/// A handle for replying to a peer's lease request. If it is dropped unused, the peer retries.
#[derive(Debug)]
pub(crate) struct LeaseReply {
    peer: Arc<Peer>,
    route: wire::Route,
    id: u64,
    term: Term,
    _permit: OwnedSemaphorePermit,
}

impl LeaseReply {
    /// The reply handle for request `id` of `peer`. None if the peer has too many pending requests.
    fn new(peers: &Peers, peer: &Arc<Peer>, id: u64, term: Term) -> Option<Self> {
        let permit = peer.pending_calls.take_place()?;
        Some(Self {
            peer: Arc::clone(peer),
            route: peers.route(peer.id),
            id,
            term,
            _permit: permit,
        })
    }

    pub(crate) fn sender(&self) -> NodeId {
        self.peer.id
    }

    /// The sender's Raft term when it sent the lease request. Zero if the request states no term.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Replies with the leases' remaining `times`, which must be in the same order as the leases in
    /// the request.
    pub(crate) fn send(self, times: Vec<wire::LeaseTime>) {
        let answer = wire::LeaseTimesAnswer { id: self.id, times };
        let body = Some(forward_reply::Body::LeaseTimes(answer));
        let frame = wire::ForwardReply { route: Some(self.route), term: 0, body };
        let size = frame.encoded_len();
        // The reply is lost if every stream is closed or full.
        let _ = self.peer.put(Kind::Answer, Frame::ForwardReply(frame), size);
    }
}

impl Received {
    /// Passes a message or a lease request to `inbox`, and a lease reply to the waiting caller.
    pub(crate) async fn deliver<I: Inbox>(self, peers: &Peers, peer: &Arc<Peer>, inbox: &I) {
        match self {
            Self::Message(message) => {
                peer.count_received(&message);
                // Allow twice the limit for silence: by then, a peer that does not hear this member
                // has given up its own connection, and has stopped pinging.
                let limit = 2 * peers.config.silence_max();
                if matches!(message.body, Body::Heartbeat { .. })
                    && !peer.contact.accepts_heartbeat(peers.now_us(), limit)
                {
                    return;
                }
                inbox.deliver(Delivery::Message(message)).await;
            }
            Self::LeaseRequest(wire::AskLeaseTimes { id, questions }, term) => {
                if let Some(reply) = LeaseReply::new(peers, peer, id, term) {
                    inbox.lease_times(questions, reply);
                }
            }
            Self::LeaseReply(reply) => peer.pending_calls.replied(reply),
        }
    }
}

/// Makes calls to the peers, for the threads that serve clients. Unlike a
/// [`Transport`](super::Transport), it keeps neither the inbox nor the snapshots alive. Clones
/// share everything.
#[derive(Clone, Debug)]
pub(crate) struct PeerCalls(Arc<Peers>);

impl PeerCalls {
    pub(super) fn new(peers: Arc<Peers>) -> Self {
        Self(peers)
    }

    /// Requests the remaining time of leases from `leader`. Retries while the leader is connected.
    /// A `term` other than 0 confirms to `leader` that this member is still in that term.
    pub(crate) async fn lease_times(
        &self,
        term: Term,
        leader: NodeId,
        questions: Vec<wire::LeaseQuestion>,
    ) -> Result<Vec<wire::LeaseTime>, Status> {
        let peer = self.peer(leader)?;
        let (id, mut reply) = peer.pending_calls.register();
        let request = wire::AskLeaseTimes { id, questions };
        let body = Some(forward_request::Body::AskLeaseTimes(request));
        let frame = wire::ForwardRequest { route: Some(self.0.route(peer.id)), term: term.0, body };
        let size = frame.encoded_len();
        let mut retry_timeout = RETRY_TIMEOUT;
        loop {
            let sent = peer.put(Kind::Request, Frame::Forward(frame.clone()), size);
            if sent == Err(Dropped::Closed) {
                break;
            }
            match timeout(retry_timeout, &mut reply).await {
                Ok(Ok(times)) => return Ok(times),
                Ok(Err(_)) => break,
                Err(_) => retry_timeout *= 2,
            }
        }
        Err(Status::unavailable("not connected to the leader"))
    }

    /// Fetches the status report of `member`, with the load samples taken after `samples_after_ms`
    /// (Unix time, by that member's clock).
    pub(crate) async fn report(
        &self,
        member: NodeId,
        samples_after_ms: u64,
    ) -> Result<Response<wire::ReportReply>, Status> {
        let peer = self.peer(member)?;
        let mut client = DiagnosticsClient::new(self.channel(&peer)?);
        let request = wire::ReportRequest { route: Some(self.0.route(member)), samples_after_ms };
        let request = self.0.signed(request);
        client.report(request).await
    }

    /// Asks `member` when it wrote and applied the entries at these indexes of the log.
    ///
    /// # Errors
    ///
    /// The call fails, for example because the member is down.
    pub(crate) async fn entry_times(
        &self,
        member: NodeId,
        indexes: Vec<u64>,
    ) -> Result<Vec<wire::EntryTime>, Status> {
        let peer = self.peer(member)?;
        let mut client = DiagnosticsClient::new(self.channel(&peer)?);
        let request = wire::EntryTimesRequest { route: Some(self.0.route(member)), indexes };
        let request = self.0.signed(request);
        Ok(client.entry_times(request).await?.into_inner().entries)
    }

    /// Asks `leader` to transfer its leadership to this member, and waits until it has.
    pub(crate) async fn request_leadership(&self, leader: NodeId) -> Result<(), Status> {
        self.request_transfer(leader, None).await
    }

    /// Like [`Self::request_leadership`], but transfers to `target` if an operator has chosen one.
    pub(crate) async fn request_transfer(
        &self,
        leader: NodeId,
        target: Option<NodeId>,
    ) -> Result<(), Status> {
        let peer = self.peer(leader)?;
        let mut client = LeadershipClient::new(self.channel(&peer)?);
        let request = wire::TransferRequest { route: Some(self.0.route(leader)) };
        let mut request = self.0.signed(request);
        if let Some(target) = target {
            request.metadata_mut().insert(TRANSFEREE_KEY, target.get().into());
        }
        client.transfer(request).await.map(drop)
    }

    /// Notifies `member` that it is about to be removed. Waits until it has moved its clients'
    /// calls over to other members.
    pub(crate) async fn drain(&self, member: NodeId) -> Result<(), Status> {
        let peer = self.peer(member)?;
        if !peer.is_connected() {
            return Err(Status::unavailable("not connected"));
        }
        let request = wire::DrainRequest { route: Some(self.0.route(member)) };
        let request = self.0.signed(request);
        TunnelClient::new(self.channel(&peer)?).drain(request).await.map(drop)
    }

    /// Connects to the client port of `member`.
    pub(crate) async fn open_tunnel(&self, member: NodeId) -> std::io::Result<Tunnel> {
        tunnel::open(&self.0, member).await
    }

    /// Whether the last connection to `member` ended because that member announced its stop.
    pub(crate) fn has_stopped(&self, member: NodeId) -> bool {
        self.0.peer(member).is_some_and(|peer| peer.contact.has_stopped())
    }

    /// Closes the reply streams gracefully, and waits briefly for the close to be sent. This lets
    /// peers distinguish a stop from a crash.
    pub(crate) async fn announce_stop(&self) {
        for peer in self.counts().iter().filter_map(|counts| self.0.peer(counts.id)) {
            peer.beat_replies.close_any();
        }
        tokio::time::sleep(STOP_NOTICE).await;
    }

    /// The bytes received so far of the incoming snapshot. Zero if none is being received.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.0.counters.snapshot_bytes.load(Ordering::Relaxed)
    }

    /// The traffic counters of each peer.
    pub(crate) fn counts(&self) -> Vec<PeerCounts> {
        self.0.peer_counts()
    }

    fn peer(&self, id: NodeId) -> Result<Arc<Peer>, Status> {
        self.0.peer(id).ok_or_else(|| Status::unavailable("unknown member"))
    }

    /// The connection for gRPC calls to `peer`, at the address that the lanes dial.
    fn channel(&self, peer: &Peer) -> Result<Channel, Status> {
        let config = &self.0.config;
        let address =
            peer.addr().ok_or_else(|| Status::unavailable("no address is known for the peer"))?;
        let endpoint = dial::for_calls(config, address).map_err(Status::unavailable)?;
        let dialled = || config.dialer.to_member(peer.id.get()).connect_lazily(&endpoint);
        Ok(peer.pending_calls.channel(dialled))
    }
}
