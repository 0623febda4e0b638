//! The streams and calls that peers open to this member.
//!
//! One task per stream reads and validates the frames, passes them to the inbox, and writes the
//! replies. To make that possible, the response body owns the reader. A frame thus passes through
//! no other task, and the end of a stream frees all of its resources.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio_stream::Stream;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status, Streaming};
use tracing::warn;

use crate::net::tls::{MemberStream, PeerConnection};
use crate::os::sync::{MutexExt, RwLockExt};
use crate::proto::raft as wire;
use crate::proto::raft::raft_server::Raft;
use crate::raft::message::Message;
use crate::raft::peer_claim::{Claim, ClaimCheck};
use crate::raft::types::NodeId;
use crate::telemetry::log_detail::detail;

use super::decode::{self, Decoder, Lane};
use super::detour::Streamed;
use super::log::Line;
use super::occupancy::Hearing;
use super::peer::Peer;
use super::peers::Peers;
use super::queue::Frames;
use super::route::Dialled;
use super::{Config, Delivery, Inbox, Snapshots, TokenHash, encode, metadata, snapshot};

/// A stream without a first frame is closed after this time.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The service `raft.v1.Raft` of the peer port.
pub(crate) struct Service<I, S> {
    peers: Arc<Peers>,
    inbox: I,
    snapshots: S,
}

/// The peer that opened a stream or made a call.
struct Caller {
    peer: Arc<Peer>,
    process: TokenHash,
    decoder: Decoder,
}

impl<I: Inbox, S> Service<I, S> {
    pub(super) fn new(peers: Arc<Peers>, inbox: I, snapshots: S) -> Self {
        Self { peers, inbox, snapshots }
    }

    /// Identifies the calling peer by the first frame and the metadata of its call.
    fn identify(
        &self,
        connection: &PeerConnection,
        metadata: &MetadataMap,
        route: Option<&wire::Route>,
    ) -> Result<Caller, Status> {
        if self.peers.is_closed() {
            return Err(Status::unavailable("stopping"));
        }
        let refused = |error| refused(&self.peers, connection.address, error);
        if let Some(route) = route {
            let address = || Some(self.peers.peer(NodeId::new(route.from)?)?.addr()?.to_owned());
            connection.check_member_at(route.from, address).map_err(|why| refused(why.into()))?;
        }
        let peer = self.peers.caller(route).map_err(refused)?;
        self.peers.set_reached();
        let (from, me) = (peer.id, self.peers.config.me);
        let Some(process) = metadata::calling_process(metadata) else {
            return Err(self.not_met(&peer));
        };
        let check = self.check(connection, metadata, &peer, process);
        if check == ClaimCheck::Unproven {
            peer.set_unproven();
        }
        match decode::Error::of_check(check, from, me) {
            Ok(()) => {}
            Err(decode::Error::NotMet { .. }) => return Err(self.not_met(&peer)),
            Err(error) => return Err(refused(error)),
        }
        match peer.hearing(process, self.peers.now_us()) {
            Hearing::Heard if self.is_old_machine(metadata, &peer, process) => {
                return Err(self.answering(refused(decode::Error::OldMachine { from })));
            }
            Hearing::Heard => {}
            Hearing::Unverified => return Err(self.not_met(&peer)),
            Hearing::Copy => return Err(self.answering(refused(decode::Error::Copy { from, me }))),
        }
        let decoder = Decoder { cluster: self.peers.config.cluster, me, peer: from };
        Ok(Caller { peer, process, decoder })
    }

    /// Whether the caller runs at an address that `peer` has left. A process that was found at the
    /// listed address never does, whatever name it advertises.
    fn is_old_machine(&self, metadata: &MetadataMap, peer: &Peer, process: TokenHash) -> bool {
        let has_left = |caller| self.peers.address_list.read_locked().has_left(peer.id, &caller);
        metadata::residence(metadata).is_some_and(has_left)
            && !peer.occupancy.locked().is_occupant(process)
    }

    /// Checks the identity that the caller claims. Without credentials or an address token, the
    /// caller's only evidence is directory ids, so the check counts as a guess.
    fn check(
        &self,
        connection: &PeerConnection,
        metadata: &MetadataMap,
        peer: &Peer,
        process: TokenHash,
    ) -> ClaimCheck {
        let claim = claim(connection, metadata, peer, process, &self.peers.config);
        if claim.is_proven {
            return self.inbox.verify_claim(&claim);
        }
        let mut check = ClaimCheck::Unproven;
        self.peers.guesses.check(Instant::now(), || {
            check = self.inbox.verify_claim(&claim);
            let lacks_proof = matches!(check, ClaimCheck::Unknown | ClaimCheck::Unproven);
            if lacks_proof && self.is_insider(metadata, peer) {
                check = match check {
                    ClaimCheck::Unknown => ClaimCheck::Current,
                    _ => self.inbox.verify_claim(&Claim { is_proven: true, ..claim }),
                };
            }
            check == ClaimCheck::Current
        });
        check
    }

    /// Whether a caller that this member has not met knows the directory id of a member, which only
    /// members do.
    ///
    /// Example: member 2 is rebuilt, and a firewall keeps it from dialling member 3. Or member 4
    /// joins while member 3 is down, so member 3 has no address for it. All have met member 1.
    fn is_insider(&self, metadata: &MetadataMap, peer: &Peer) -> bool {
        let is_current = |(id, directory)| {
            let claim = Claim { id, directory: Some(directory), is_member: true, is_proven: false };
            self.inbox.verify_claim(&claim) == ClaimCheck::Current
        };
        let directory = metadata::directory_id(metadata);
        let is_insider = peer.was_insider_with(directory)
            || metadata::knows_our_directory(metadata, &self.peers.config)
            || metadata::met_directories(metadata).any(is_current);
        if is_insider {
            peer.set_insider(directory);
        }
        is_insider
    }

    /// Like [`Self::identify`], but refuses a caller that is not in the member list. Use it for
    /// calls that do not pass through the Raft core, which would check the sender itself.
    pub(super) fn proven_member(
        &self,
        connection: &PeerConnection,
        metadata: &MetadataMap,
        route: Option<&wire::Route>,
    ) -> Result<Arc<Peer>, Status> {
        let Caller { peer, decoder, .. } = self.identify(connection, metadata, route)?;
        if peer.addr().is_some() {
            return Ok(peer);
        }
        let error = decode::Error::NotMember { from: peer.id, me: decoder.me };
        Err(refused(&self.peers, connection.address, error))
    }

    /// Refuses a caller that has not proven its member id yet, and dials that member.
    fn not_met(&self, peer: &Peer) -> Status {
        peer.redial_now();
        self.answering(decode::Error::NotMet { from: peer.id, me: self.peers.config.me }.into())
    }

    /// Adds this member's token hash to a `refusal`, so that the caller can verify the return call.
    fn answering(&self, mut refusal: Status) -> Status {
        self.peers.config.address_token.hash().add_to(refusal.metadata_mut());
        refusal
    }

    async fn deliver(&self, message: Message) {
        self.peers.counters.received.add();
        self.inbox.deliver(Delivery::Message(message)).await;
    }

    /// Builds the response stream for a request stream. Polling the response also reads the
    /// remaining requests from `inbound`.
    fn replies<T, F: Streamed>(
        &self,
        inbound: Streaming<F>,
        caller: &Caller,
        frames: Frames<T>,
        guard: Guard,
    ) -> Response<Replies<T>> {
        let reader = Reader {
            sender: guard.sender,
            peers: Arc::clone(&self.peers),
            peer: Arc::clone(&guard.peer),
            process: caller.process,
            inbox: self.inbox.clone(),
            decoder: caller.decoder,
        };
        let reading: Reading = Box::pin(reader.read(inbound));
        let replies = Replies { reading: Some(reading), frames, _guard: guard };
        metadata::answered(replies, &self.peers.config)
    }
}

#[tonic::async_trait]
impl<I: Inbox, S: Snapshots> Raft for Service<I, S> {
    type AppendEntriesStream = Replies<wire::AppendReply>;
    type ForwardStream = Replies<wire::ForwardReply>;

    async fn request_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteReply>, Status> {
        let (metadata, extensions, frame) = request.into_parts();
        let connection = connection_of(&extensions);
        let sender = connection.address;
        let Caller { peer, decoder, .. } =
            self.identify(&connection, &metadata, frame.route.as_ref())?;
        let message =
            decoder.vote_request(&frame).map_err(|error| refused(&self.peers, sender, error))?;
        let reply = vote(&self.peers, &self.inbox, &peer, message, frame.pre_vote).await?;
        Ok(metadata::answered(reply, &self.peers.config))
    }

    async fn append_entries(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        let (metadata, extensions, mut inbound) = request.into_parts();
        let connection = connection_of(&extensions);
        let sender = connection.address;
        let hello = first(&mut inbound).await?;
        let caller = self.identify(&connection, &metadata, hello.route.as_ref())?;
        let lane =
            decode::append_lane(&hello).map_err(|error| refused(&self.peers, sender, error))?;
        let peer = &caller.peer;
        let (frames, guard) = match lane {
            Lane::Control => {
                if let Some(introduction) = decode::introduction(&hello) {
                    let from = peer.id;
                    peer.contact.introduced_as(&introduction.name);
                    self.inbox.deliver(Delivery::Introduced { from, introduction }).await;
                }
                self.open_control(&connection, peer)
            }
            Lane::Bulk => {
                peer.contact.gauges.accepted_bulk.follow_same(&connection.gauge);
                let (generation, frames) = peer.append_replies.open(self.peers.config.bulk);
                (frames, Guard::new(&connection, Arc::clone(peer), Inbound::Appends, generation))
            }
        };
        Ok(self.replies(inbound, &caller, frames, guard))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotFrame>>,
    ) -> Result<Response<wire::SnapshotReceipt>, Status> {
        let (metadata, extensions, mut inbound) = request.into_parts();
        let connection = connection_of(&extensions);
        let sender = connection.address;
        let header = first(&mut inbound).await?;
        let Caller { peer, process, decoder } =
            self.identify(&connection, &metadata, header.route.as_ref())?;
        if !peer.may_send_snapshots() {
            let (from, me) = (peer.id, decoder.me);
            return Err(refused(&self.peers, sender, decode::Error::NotMember { from, me }));
        }
        let _stream = connection.member_streams.begin();
        let incoming = snapshot::Incoming { peers: &self.peers, peer: &peer, decoder };
        let received = incoming.receive(&self.snapshots, header, inbound).await;
        let message = received.inspect_err(|status| {
            if self.peers.log.admits(peer.id, Line::SnapshotNotReceived) {
                warn!(peer = peer.id.get(), why = status.message(), "snapshot not received");
            }
        })?;
        check_still_heard(&peer, process, decoder.me)?;
        self.deliver(message).await;
        Ok(Response::new(wire::SnapshotReceipt {}))
    }

    async fn timeout_now(
        &self,
        request: Request<wire::TimeoutNowRequest>,
    ) -> Result<Response<wire::TimeoutNowReply>, Status> {
        let (metadata, extensions, frame) = request.into_parts();
        let connection = connection_of(&extensions);
        let sender = connection.address;
        let Caller { decoder, .. } = self.identify(&connection, &metadata, frame.route.as_ref())?;
        let message =
            decoder.timeout_now(&frame).map_err(|error| refused(&self.peers, sender, error))?;
        self.deliver(message).await;
        Ok(Response::new(wire::TimeoutNowReply {}))
    }

    async fn forward(
        &self,
        request: Request<Streaming<wire::ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let (metadata, extensions, mut inbound) = request.into_parts();
        let connection = connection_of(&extensions);
        let sender = connection.address;
        let hello = first(&mut inbound).await?;
        let caller = self.identify(&connection, &metadata, hello.route.as_ref())?;
        decode::forward_lane(&hello).map_err(|error| refused(&self.peers, sender, error))?;
        let (generation, frames) = caller.peer.forward_replies.open(self.peers.config.bulk);
        let peer = Arc::clone(&caller.peer);
        let guard = Guard::new(&connection, peer, Inbound::Forwards, generation);
        Ok(self.replies(inbound, &caller, frames, guard))
    }
}

/// Passes a vote request of a peer to the core, and waits for the reply.
pub(super) async fn vote<I: Inbox>(
    peers: &Peers,
    inbox: &I,
    peer: &Peer,
    request: Message,
    pre_vote: bool,
) -> Result<wire::VoteReply, Status> {
    let reply = peer.expect_vote(request.term, pre_vote);
    peers.counters.received.add();
    inbox.deliver(Delivery::Message(request)).await;
    match tokio::time::timeout(peers.config.vote_timeout, reply).await {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(_)) | Err(_) => Err(Status::deadline_exceeded("timed out waiting for the vote")),
    }
}

impl<I: Inbox, S: Snapshots> Service<I, S> {
    /// Opens the control stream of a peer. While it is open, the peer counts as reached.
    fn open_control(
        &self,
        connection: &PeerConnection,
        peer: &Arc<Peer>,
    ) -> (Frames<wire::AppendReply>, Guard) {
        if peer.beat_replies.is_open() {
            // The peer has redialled, so its previous connection must have broken unnoticed.
            peer.report_loss();
        }
        let (generation, frames) = peer.beat_replies.open(self.peers.config.control);
        peer.redial_now();
        if self.peers.log.admits(peer.id, Line::ConnectedToUs) {
            let sender = connection.address.map(|sender| sender.to_string());
            detail!(peer = peer.id.get(), sender, "peer connected to us");
        }
        (frames, Guard::new(connection, Arc::clone(peer), Inbound::Beats, generation))
    }
}

/// Reads the first frame of a stream, which names the peer.
pub(super) async fn first<F>(inbound: &mut Streaming<F>) -> Result<F, Status> {
    match tokio::time::timeout(HELLO_TIMEOUT, inbound.message()).await {
        Ok(frame) => frame?
            .ok_or_else(|| Status::invalid_argument("the stream ended before its first frame")),
        Err(_) => Err(Status::deadline_exceeded("timed out waiting for the first frame")),
    }
}

/// The address that a call comes from, if it is known.
type Sender = Option<SocketAddr>;

/// The connection that a call came in on.
pub(super) fn connection_of(extensions: &Extensions) -> PeerConnection {
    extensions.get::<PeerConnection>().cloned().unwrap_or_default()
}

/// The identity that a caller claims, after its certificate was checked.
fn claim(
    connection: &PeerConnection,
    metadata: &MetadataMap,
    peer: &Peer,
    process: TokenHash,
    own: &Config,
) -> Claim {
    // Credentials get copied with a member's settings. So they give no member's place to a process
    // that no peer has found at the member's address, or that remembers another directory here.
    let is_member = peer.addr().is_some();
    let is_of_other_history = metadata::expects_another_directory(metadata, own);
    let may_be_copy = is_member && (metadata::is_unreached(metadata) || is_of_other_history);
    let has_credentials = connection.is_authenticated() && !may_be_copy;
    Claim {
        id: peer.id,
        directory: metadata::directory_id(metadata),
        is_member,
        is_proven: has_credentials || peer.occupancy.locked().is_occupant(process),
    }
}

/// Ends a stream of `process` if another process has answered at the peer's address since the
/// stream was accepted.
fn check_still_heard(peer: &Peer, process: TokenHash, me: NodeId) -> Result<(), decode::Error> {
    let is_heard = peer.occupancy.locked().hears(process);
    if is_heard { Ok(()) } else { Err(decode::Error::Copy { from: peer.id, me }) }
}

fn refused(peers: &Peers, sender: Sender, error: decode::Error) -> Status {
    peers.counters.refused.add();
    peers.log.refused(sender, &error);
    error.into()
}

/// Reads the frames of one stream and passes them to the inbox.
struct Reader<I> {
    sender: Sender,
    peers: Arc<Peers>,
    peer: Arc<Peer>,
    process: TokenHash,
    inbox: I,
    decoder: Decoder,
}

impl<I: Inbox> Reader<I> {
    async fn read<F: Streamed>(self, mut inbound: Streaming<F>) -> Result<(), Status> {
        while let Some(frame) = inbound.message().await? {
            if self.peer.is_removed() {
                let gone = decode::Error::NotMember { from: self.peer.id, me: self.decoder.me };
                return Err(refused(&self.peers, self.sender, gone));
            }
            check_still_heard(&self.peer, self.process, self.decoder.me)?;
            if let Some(number) = frame.ping() {
                // Enable loss reports for this peer only once a ping arrives. Before its first
                // ping, the peer might drop this stream just because its second stream was refused.
                // That does not mean that the peer is lost.
                self.peer.set_in_use();
                self.peer.contact.ping_came(self.peers.now_us());
                let pong = encode::pong(number);
                // The pong is dropped if the queue is full; the next ping measures again.
                let _ = self.peer.beat_replies.push(pong, 0);
                continue;
            }
            let received = frame
                .read(&self.decoder)
                .map_err(|error| refused(&self.peers, self.sender, error))?;
            self.peers.counters.received.add();
            self.peer.contact.message_came(self.peers.now_us());
            self.peer.set_heard_on(Dialled::There);
            received.deliver(&self.peers, &self.peer, &self.inbox).await;
        }
        Ok(())
    }
}

type Reading = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

/// The response body of a peer's stream. Polling it yields this member's replies, and also reads
/// the peer's requests. It ends when the request stream ends, or when a newer stream replaces it.
pub(crate) struct Replies<T> {
    /// The future that reads the request stream. `None` after the request has ended.
    reading: Option<Reading>,
    frames: Frames<T>,
    _guard: Guard,
}

impl<T> Stream for Replies<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(reading) = &mut self.reading else {
            return Poll::Ready(None);
        };
        if let Poll::Ready(ended) = reading.as_mut().poll(cx) {
            self.reading = None;
            return Poll::Ready(ended.err().map(Err));
        }
        Pin::new(&mut self.frames).poll_next(cx).map(|frame| frame.map(Ok))
    }
}

/// The streams that a peer opens to us.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Inbound {
    Beats,
    Appends,
    Forwards,
}

/// Closes the queue of replies when the stream that carries them ends, for any reason.
struct Guard {
    sender: Sender,
    peer: Arc<Peer>,
    stream: Inbound,
    generation: u64,
    /// Protects the connection from eviction.
    _stream: MemberStream,
}

impl Guard {
    fn new(connection: &PeerConnection, peer: Arc<Peer>, stream: Inbound, generation: u64) -> Self {
        let member_stream = connection.member_streams.begin();
        Self { sender: connection.address, peer, stream, generation, _stream: member_stream }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let peer = &self.peer;
        match self.stream {
            Inbound::Beats => {
                if peer.beat_replies.close(self.generation) {
                    peer.control_broke();
                }
            }
            Inbound::Appends => drop(peer.append_replies.close(self.generation)),
            Inbound::Forwards => drop(peer.forward_replies.close(self.generation)),
        }
    }
}
