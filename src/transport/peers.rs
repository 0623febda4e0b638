//! The state of each peer. Senders, the lanes of the peer, and the streams that it opened share it.
//!
//! [`Peers::send`] chooses the stream for a message. It never waits; no lock is held across an
//! await, or for longer than a look-up.
//!
//! An *inbound-only peer* is a node of this cluster that has connected although this member does
//! not know it as a member. It may be a leader that joined while this member was partitioned, or a
//! member that connects to a new node. It is not dialled. The core decides which of its messages
//! are accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Instant;

use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tonic::metadata::MetadataMap;
use tracing::error;

use super::Config;
use super::address_token::{AddressToken, TokenHash};
use super::contact::Contact;
use super::counts::{Counter, Counters, PeerCounts};
use super::decode::{self, Lane};
use super::detour;
use super::encode::{self, Call, Frame};
use super::log::Log;
use super::pending_calls::PendingCalls;
use super::queue::{Dropped, Slot};
use super::route::{Dialled, Kind, Path, Stream};
use crate::os::sync::{MutexExt, RwLockExt};
use crate::proto::raft as wire;
use crate::raft::message::Message;
use crate::raft::types::{NodeId, Term};

/// Maximum number of vote requests and `TimeoutNow` messages that wait to be sent to a peer.
const CALLS_MAX: usize = 16;
/// Maximum number of vote requests of a peer that wait for their reply.
const VOTE_CALLS_MAX: usize = 16;

/// Maximum number of inbound-only peers.
const INBOUND_ONLY_MAX: usize = 32;

/// All peers, and what their lanes and streams share.
#[derive(Debug)]
pub struct Peers {
    /// The settings of the transport.
    pub config: Config,
    /// Counts of events.
    pub counters: Counters,
    /// The limits for log lines.
    pub log: Log,
    /// Limits incoming snapshots to one at a time.
    pub receiving: Semaphore,
    by_id: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// Members that were removed for good.
    removed: RwLock<BTreeSet<NodeId>>,
    closed: AtomicBool,
    born: Instant,
}

impl Peers {
    pub fn new(config: Config) -> Self {
        Self {
            config,
            counters: Counters::default(),
            log: Log::new(),
            receiving: Semaphore::new(1),
            by_id: RwLock::default(),
            removed: RwLock::default(),
            closed: AtomicBool::new(false),
            born: Instant::now(),
        }
    }

    /// Microseconds since the start.
    pub fn now_us(&self) -> u64 {
        self.born.elapsed().as_micros() as u64
    }

    /// The peer `id`, if it is known.
    pub fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.by_id.read_locked().get(&id).cloned()
    }

    /// Calls `change` with the table of peers.
    pub fn change<R>(&self, change: impl FnOnce(&mut BTreeMap<NodeId, Arc<Peer>>) -> R) -> R {
        change(&mut self.by_id.write_locked())
    }

    /// Closes the connections to all peers, for good.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.change(std::mem::take).values().for_each(|peer| peer.close());
    }

    /// Whether [`close`](Self::close) was called.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// The counts of each peer that is dialled.
    pub fn peer_counts(&self) -> Vec<PeerCounts> {
        let now_us = self.now_us();
        let peers = self.by_id.read_locked();
        let dialled = peers.values().filter(|peer| peer.addr().is_some());
        dialled.map(|peer| peer.counts(now_us)).collect()
    }

    /// The route of a frame from this member to `to`.
    pub fn route(&self, to: NodeId) -> wire::Route {
        encode::route(self.config.cluster, self.config.me, to)
    }

    /// The peer that has opened a stream or made a call with this route in its first frame.
    pub fn caller(&self, route: Option<&wire::Route>) -> Result<Arc<Peer>, decode::Error> {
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
    pub fn set_removed(&self, removed: BTreeSet<NodeId>) {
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
    pub fn send(&self, message: Message) {
        let to = message.to;
        let size = encode::size_bytes(&message);
        let counters = &self.counters;
        if size > self.config.frame_bytes_max {
            error!(
                peer = to.get(),
                size,
                max = self.config.frame_bytes_max,
                "message too large to send"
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

/// Adds an inbound-only peer, unless there are too many.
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

/// Another member, or an inbound-only peer. "We" are this member.
#[derive(Debug)]
pub struct Peer {
    /// Its id.
    pub id: NodeId,
    /// The host and port that we dial; none for an inbound-only peer.
    addr: OnceLock<String>,
    /// The ends of the queues for the lanes. Taken when we begin to dial it.
    inputs: Mutex<Option<Inputs>>,
    /// Our heartbeats to it.
    pub beats: Slot<wire::AppendRequest>,
    /// Our entries to it.
    pub appends: Slot<wire::AppendRequest>,
    /// Our clients' requests to it.
    pub forwards: Slot<wire::ForwardRequest>,
    /// Our vote requests and `TimeoutNow` messages to it.
    pub calls: mpsc::Sender<Call>,
    /// Requests to send it the newest snapshot, with our term.
    pub snapshots: mpsc::Sender<Term>,
    /// Our replies to its heartbeats.
    pub beat_replies: Slot<wire::AppendReply>,
    /// Our replies to its entries.
    pub append_replies: Slot<wire::AppendReply>,
    /// Our replies to its clients' requests.
    pub forward_replies: Slot<wire::ForwardReply>,
    /// The calls outside of Raft, in both directions.
    pub pending_calls: PendingCalls,
    /// Wakes the control lane, which then reports that the peer was lost.
    pub lost: Notify,
    /// Wakes a lane that waits before its next dial: the peer has just called us.
    pub redial: [Notify; 2],
    /// How many control connections to it we have opened so far.
    pub epoch: AtomicU64,
    votes: Mutex<Vec<VoteCall>>,
    /// The last term in which we sent to it as the leader.
    led: AtomicU64,
    /// Our control connection to it is open.
    connected: AtomicBool,
    /// Our bulk connection to it is open.
    bulk_connected: AtomicBool,
    /// When it was last heard.
    pub contact: Contact,
    /// The last frame from it came on a connection that it dialled.
    heard_there: AtomicBool,
    /// We have accepted it as our leader.
    followed: AtomicBool,
    /// A control connection was in use, in either direction, since its last loss was reported.
    armed: AtomicBool,
    /// A host has called under its id, without proof so far.
    unproven: AtomicBool,
    /// The hash of its token, from a response from its address.
    token_hash: Mutex<Option<TokenHash>>,
    removed: AtomicBool,
    tasks: Mutex<Vec<AbortHandle>>,
    traffic: Traffic,
}

/// Counts of the traffic with one peer.
#[derive(Debug, Default)]
struct Traffic {
    sent_bytes: Counter,
    received_bytes: Counter,
    send_failures: Counter,
    losses: Counter,
}

/// The ends of a peer's queues that its lanes hold.
#[derive(Debug)]
pub struct Inputs {
    pub calls: mpsc::Receiver<Call>,
    pub snapshots: mpsc::Receiver<Term>,
}

#[derive(Debug)]
struct VoteCall {
    term: Term,
    pre_vote: bool,
    answer: oneshot::Sender<wire::VoteReply>,
}

impl Peer {
    /// An inbound-only peer.
    pub fn new(id: NodeId) -> Self {
        let (calls, calls_input) = mpsc::channel(CALLS_MAX);
        let (snapshots, snapshots_input) = mpsc::channel(1);
        let inputs = Inputs { calls: calls_input, snapshots: snapshots_input };
        Self {
            id,
            addr: OnceLock::new(),
            inputs: Mutex::new(Some(inputs)),
            beats: Slot::default(),
            appends: Slot::default(),
            forwards: Slot::default(),
            calls,
            snapshots,
            beat_replies: Slot::default(),
            append_replies: Slot::default(),
            forward_replies: Slot::default(),
            pending_calls: PendingCalls::default(),
            lost: Notify::new(),
            redial: [Notify::new(), Notify::new()],
            epoch: AtomicU64::new(0),
            votes: Mutex::default(),
            led: AtomicU64::new(0),
            connected: AtomicBool::new(false),
            bulk_connected: AtomicBool::new(false),
            contact: Contact::default(),
            heard_there: AtomicBool::new(true),
            followed: AtomicBool::new(false),
            armed: AtomicBool::new(false),
            unproven: AtomicBool::new(false),
            token_hash: Mutex::default(),
            removed: AtomicBool::new(false),
            tasks: Mutex::default(),
            traffic: Traffic::default(),
        }
    }

    /// The counts so far. `now_us` is the time since the start.
    pub fn counts(&self, now_us: u64) -> PeerCounts {
        PeerCounts {
            id: self.id,
            connected: self.is_connected(),
            reached: self.is_reached() && self.contact.is_recent(now_us),
            last_contact: self.contact.age(now_us),
            sent_bytes: self.traffic.sent_bytes.get(),
            received_bytes: self.traffic.received_bytes.get(),
            send_failures: self.traffic.send_failures.get(),
            losses: self.traffic.losses.get(),
        }
    }

    /// Counts a message that came from the peer.
    pub fn count_received(&self, message: &Message) {
        self.traffic.received_bytes.add_many(encode::size_bytes(message) as u64);
    }

    /// The address that we dial; none for an inbound-only peer.
    pub fn addr(&self) -> Option<&str> {
        self.addr.get().map(String::as_str)
    }

    /// Makes an inbound-only peer one that is dialled at `addr`, and returns the inputs of its
    /// lanes. The streams that it has opened stay.
    pub fn begin_dialling(&self, addr: String) -> Inputs {
        let inputs = self.inputs.locked().take();
        self.addr.set(addr).expect("a peer gets an address once");
        inputs.expect("an inbound-only peer has its inputs")
    }

    /// Whether it may send a snapshot. Members may, and inbound-only peers that the core has
    /// accepted as leader. Any other host could fill the disk.
    pub fn may_send_snapshots(&self) -> bool {
        self.addr().is_some() || self.followed.load(Ordering::Relaxed)
    }

    /// Reads the hash of its token from the metadata of a response from its address. False if there
    /// is none.
    pub fn learn_token(&self, metadata: &MetadataMap) -> bool {
        let Some(hash) = TokenHash::read(metadata) else { return false };
        *self.token_hash.locked() = Some(hash);
        true
    }

    /// Whether a call with this metadata shows that it comes from the host at its address.
    pub fn has_token(&self, metadata: &MetadataMap) -> bool {
        let Some(token) = AddressToken::read(metadata) else { return false };
        let expected = *self.token_hash.locked();
        expected == Some(token.hash())
    }

    /// Notes that a host has called under its id without proof.
    pub fn set_unproven(&self) {
        self.unproven.store(true, Ordering::Relaxed);
    }

    /// Whether an unproven call under its id came since we last connected to it.
    pub fn is_unproven(&self) -> bool {
        self.unproven.load(Ordering::Relaxed)
    }

    /// Whether it has opened a stream to us.
    fn has_streams(&self) -> bool {
        self.beat_replies.is_open() || self.append_replies.is_open()
    }

    fn send(&self, cluster: u64, message: Message, size: usize) -> Result<(), Dropped> {
        let term = message.term;
        // A snapshot travels only with its content: see `Transport::send_snapshot`.
        let kind = Kind::of(&message.body).ok_or(Dropped::Closed)?;
        if kind == Kind::EntriesReply {
            self.followed.store(true, Ordering::Relaxed);
        }
        if let Kind::Heartbeat | Kind::Entries = kind {
            self.led.store(term.0, Ordering::Relaxed);
        }
        let frame = match encode::encode(cluster, message) {
            // Without another path, the call is queued until there is a connection.
            Frame::Call(call) if self.is_connected() || !self.beat_replies.is_open() => {
                return self.calls.try_send(call).map_err(|_| Dropped::Full);
            }
            Frame::VoteReply(reply) if self.answer_vote(term, reply).is_ok() => return Ok(()),
            frame => frame,
        };
        let path = kind.choose(self.last_heard_on(), |path| self.is_accepted(path));
        // A frame in a stream that is being opened leaves once the peer has accepted the stream.
        let path = path.or_else(|| kind.choose(self.last_heard_on(), |path| self.is_open(path)));
        self.push(path.ok_or(Dropped::Closed)?, frame, size)
    }

    /// Sends a frame that is not a message of Raft, on a stream that the peer has accepted.
    pub fn put(&self, kind: Kind, frame: Frame, size: usize) -> Result<(), Dropped> {
        let path = kind.choose(self.last_heard_on(), |path| self.is_accepted(path));
        self.push(path.ok_or(Dropped::Closed)?, frame, size)
    }

    fn push(&self, path: Path, frame: Frame, size: usize) -> Result<(), Dropped> {
        fn put<T>(slot: &Slot<T>, frame: Option<T>, size: usize) -> Result<(), Dropped> {
            slot.push(frame.ok_or(Dropped::Closed)?, size)
        }
        match (path.stream, path.dialled) {
            (Stream::Beats, Dialled::Here) => {
                put(&self.beats, detour::on_append_requests(frame), size)
            }
            (Stream::Beats, Dialled::There) => {
                put(&self.beat_replies, detour::on_append_replies(frame), size)
            }
            (Stream::Requests, Dialled::Here) => {
                put(&self.forwards, detour::on_forward_requests(frame), size)
            }
            (Stream::Requests, Dialled::There) => {
                put(&self.forward_replies, detour::on_forward_replies(frame), size)
            }
            (Stream::Entries, Dialled::Here) => {
                put(&self.appends, detour::on_append_requests(frame), size)
            }
            (Stream::Entries, Dialled::There) => {
                put(&self.append_replies, detour::on_append_replies(frame), size)
            }
        }
    }

    /// Whether frames can be put into a stream.
    fn is_open(&self, path: Path) -> bool {
        match (path.stream, path.dialled) {
            (Stream::Beats, Dialled::Here) => self.beats.is_open(),
            (Stream::Beats, Dialled::There) => self.beat_replies.is_open(),
            (Stream::Requests, Dialled::Here) => self.forwards.is_open(),
            (Stream::Requests, Dialled::There) => self.forward_replies.is_open(),
            (Stream::Entries, Dialled::Here) => self.appends.is_open(),
            (Stream::Entries, Dialled::There) => self.append_replies.is_open(),
        }
    }

    /// Whether the peer has accepted a stream.
    fn is_accepted(&self, path: Path) -> bool {
        let accepted = match (path.stream, path.dialled) {
            (Stream::Beats | Stream::Requests, Dialled::Here) => self.is_connected(),
            (Stream::Entries, Dialled::Here) => self.bulk_connected.load(Ordering::Acquire),
            (_, Dialled::There) => true,
        };
        accepted && self.is_open(path)
    }

    /// The side that dialled the connection on which the last frame came.
    fn last_heard_on(&self) -> Dialled {
        if self.heard_there.load(Ordering::Relaxed) { Dialled::There } else { Dialled::Here }
    }

    /// Notes that a frame came on a connection that this side dialled.
    pub fn set_heard_on(&self, dialled: Dialled) {
        self.heard_there.store(dialled == Dialled::There, Ordering::Relaxed);
    }

    /// Notes that our bulk connection opened or broke.
    pub fn set_bulk_connected(&self, connected: bool) {
        self.bulk_connected.store(connected, Ordering::Release);
    }

    /// The last term in which we sent to it as the leader.
    pub fn led_term(&self) -> Term {
        Term(self.led.load(Ordering::Relaxed))
    }

    /// Registers a vote request of the peer. Returns the receiver of the reply.
    pub fn expect_vote(&self, term: Term, pre_vote: bool) -> oneshot::Receiver<wire::VoteReply> {
        let (answer, receiver) = oneshot::channel();
        let mut votes = self.votes.locked();
        votes.retain(|call| !call.answer.is_closed());
        if votes.len() == VOTE_CALLS_MAX {
            votes.remove(0);
        }
        votes.push(VoteCall { term, pre_vote, answer });
        receiver
    }

    /// Passes our vote to the call that requested it. A granted vote has the term of its request. A
    /// refusal has our own term; if no request has that, the refusal goes to the oldest one of its
    /// kind.
    fn answer_vote(&self, term: Term, reply: wire::VoteReply) -> Result<(), Dropped> {
        let mut votes = self.votes.locked();
        votes.retain(|call| !call.answer.is_closed());
        let same_kind = |call: &VoteCall| call.pre_vote == reply.pre_vote;
        let at = votes
            .iter()
            .position(|call| same_kind(call) && call.term == term)
            .or_else(|| votes.iter().position(|call| !reply.granted && same_kind(call)))
            .ok_or(Dropped::Closed)?;
        votes.remove(at).answer.send(reply).map_err(|_| Dropped::Closed)
    }

    /// Notes that a control connection is in use, in either direction.
    pub fn set_in_use(&self) {
        self.armed.store(true, Ordering::Release);
    }

    /// Notes that a control connection broke. If it was the last one, the loss of the peer is
    /// reported.
    pub fn control_broke(&self) {
        if !self.is_reached() {
            self.report_loss();
        }
    }

    /// Reports the loss of the peer, once: all control connections have broken.
    pub fn report_loss(&self) {
        if self.armed.swap(false, Ordering::AcqRel) {
            self.traffic.losses.add();
            self.lost.notify_one();
        }
    }

    /// Whether a control connection is open, in either direction.
    pub fn is_reached(&self) -> bool {
        self.is_connected() || self.beat_replies.is_open()
    }

    /// Whether our control connection is open.
    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    /// Notes that our control connection opened or broke.
    pub fn set_connected(&self, connected: bool) {
        self.connected.store(connected, Ordering::Release);
        if connected {
            self.unproven.store(false, Ordering::Relaxed);
            self.epoch.fetch_add(1, Ordering::Relaxed);
            self.set_in_use();
        } else {
            self.control_broke();
        }
    }

    /// Dials it at once, unless our control connection is open.
    pub fn redial_now(&self) {
        if !self.is_connected() {
            self.redial(Lane::Control).notify_one();
            self.redial(Lane::Bulk).notify_one();
        }
    }

    /// Wakes `lane` when it waits before its next dial.
    pub fn redial(&self, lane: Lane) -> &Notify {
        match lane {
            Lane::Control => &self.redial[0],
            Lane::Bulk => &self.redial[1],
        }
    }

    /// Whether [`close`](Self::close) was called.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// Keeps the handles of the lanes, to end them with the peer.
    pub fn keep_tasks(&self, tasks: impl IntoIterator<Item = AbortHandle>) {
        self.tasks.locked().extend(tasks);
    }

    /// Ends the lanes and streams of the peer, for good.
    pub fn close(&self) {
        self.removed.store(true, Ordering::Release);
        self.connected.store(false, Ordering::Release);
        let tasks = std::mem::take(&mut *self.tasks.locked());
        tasks.iter().for_each(AbortHandle::abort);
        self.beats.close_any();
        self.appends.close_any();
        self.forwards.close_any();
        self.beat_replies.close_any();
        self.append_replies.close_any();
        self.forward_replies.close_any();
        self.votes.locked().clear();
        self.pending_calls.close();
    }
}
