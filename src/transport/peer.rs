//! The state of one peer: its streams, its connections, and the proof of its identity.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::AbortHandle;

use super::TokenHash;
use super::contact::Contact;
use super::counts::{Counter, PeerCounts};
use super::decode::Lane;
use super::detour;
use super::encode::{self, Call, Frame};
use super::occupancy::{Hearing, Occupancy};
use super::pending_calls::PendingCalls;
use super::queue::{Dropped, Slot};
use super::route::{Dialled, Kind, Path, Stream};
use crate::os::sync::MutexExt;
use crate::proto::raft as wire;
use crate::raft::message::Message;
use crate::raft::types::{DirectoryId, NodeId, Term};

/// Maximum number of vote requests and `TimeoutNow` messages that wait to be sent to a peer.
const CALLS_MAX: usize = 16;
/// Maximum number of vote requests of a peer that wait for their reply.
const VOTE_CALLS_MAX: usize = 16;

/// Another member, or an inbound-only peer. "We" and "our" refer to the local member.
#[derive(Debug)]
pub(crate) struct Peer {
    /// The peer's member id.
    pub(crate) id: NodeId,
    /// The host and port that we dial; none for an inbound-only peer.
    addr: OnceLock<String>,
    /// The receiving ends of the lanes' queues. Taken when we begin to dial the peer.
    inputs: Mutex<Option<Inputs>>,
    /// Our heartbeats to the peer.
    pub(crate) beats: Slot<wire::AppendRequest>,
    /// Our entries to the peer.
    pub(crate) appends: Slot<wire::AppendRequest>,
    /// The client requests that we forward to the peer.
    pub(crate) forwards: Slot<wire::ForwardRequest>,
    /// Our vote requests and `TimeoutNow` messages to the peer.
    pub(crate) calls: mpsc::Sender<Call>,
    /// Requests to send the newest snapshot to the peer. Each holds our term.
    pub(crate) snapshots: mpsc::Sender<Term>,
    /// Our replies to the peer's heartbeats.
    pub(crate) beat_replies: Slot<wire::AppendReply>,
    /// Our replies to the peer's entries.
    pub(crate) append_replies: Slot<wire::AppendReply>,
    /// Our replies to the client requests that the peer has forwarded.
    pub(crate) forward_replies: Slot<wire::ForwardReply>,
    /// The unanswered calls to and from the peer that are not Raft messages, such as lease
    /// requests.
    pub(crate) pending_calls: PendingCalls,
    /// Wakes the task of the control connection, which then reports that the peer was lost.
    pub(crate) lost: Notify,
    /// Signals that make the control or the bulk connection redial without waiting for its backoff.
    /// Used when the peer has just called this member.
    pub(crate) redial: [Notify; 2],
    /// How many control connections we have opened to the peer so far.
    pub(crate) epoch: AtomicU64,
    votes: Mutex<Vec<VoteCall>>,
    /// The last term in which we sent entries or heartbeats to the peer.
    led: AtomicU64,
    /// Whether our control connection to the peer is open.
    connected: AtomicBool,
    /// Whether our bulk connection to the peer is open.
    bulk_connected: AtomicBool,
    /// When the peer's last frames arrived.
    pub(crate) contact: Contact,
    /// Whether the peer's last frame arrived on a connection that the peer dialled.
    heard_there: AtomicBool,
    /// Whether we have ever accepted the peer as our leader.
    followed: AtomicBool,
    /// Prevents duplicate reports that the peer is lost. Each report clears this flag, and the use
    /// of a control connection in either direction sets it again.
    may_report_loss: AtomicBool,
    /// Whether a caller has claimed the peer's id without proof.
    unproven: AtomicBool,
    /// The directory id with which an inbound-only peer has proved that it is a member.
    insider: Mutex<Option<DirectoryId>>,
    /// Which process is heard as the peer. The hash of its address token identifies a process.
    pub(super) occupancy: Mutex<Occupancy<TokenHash>>,
    removed: AtomicBool,
    tasks: Mutex<Vec<AbortHandle>>,
    pub(super) traffic: Traffic,
}

/// Counts of the traffic with one peer.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) sent_bytes: Counter,
    received_bytes: Counter,
    pub(super) send_failures: Counter,
    losses: Counter,
}

/// The receiving ends of a peer's queues. The tasks that send to the peer read from them.
#[derive(Debug)]
pub(crate) struct Inputs {
    pub(crate) calls: mpsc::Receiver<Call>,
    pub(crate) snapshots: mpsc::Receiver<Term>,
}

#[derive(Debug)]
struct VoteCall {
    term: Term,
    pre_vote: bool,
    answer: oneshot::Sender<wire::VoteReply>,
}

impl Peer {
    /// Creates a peer, which is inbound-only until `begin_dialling` is called.
    pub(crate) fn new(id: NodeId) -> Self {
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
            may_report_loss: AtomicBool::new(false),
            unproven: AtomicBool::new(false),
            insider: Mutex::default(),
            occupancy: Mutex::default(),
            removed: AtomicBool::new(false),
            tasks: Mutex::default(),
            traffic: Traffic::default(),
        }
    }

    /// Creates the peer that follows this one at a new address. The running process is heard until
    /// another answers there, because an operator changes the address before the move.
    pub(super) fn moved(&self) -> Self {
        Self { occupancy: Mutex::new(self.occupancy.locked().clone()), ..Self::new(self.id) }
    }

    /// Returns this peer's connection state and traffic counters. `now_us` is the time since the
    /// transport started.
    pub(crate) fn counts(&self, now_us: u64) -> PeerCounts {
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
    pub(crate) fn count_received(&self, message: &Message) {
        self.traffic.received_bytes.add_many(encode::size_bytes(message) as u64);
    }

    /// The address that we dial; none for an inbound-only peer.
    pub(crate) fn addr(&self) -> Option<&str> {
        self.addr.get().map(String::as_str)
    }

    /// Sets the address of a peer that this member has not dialled so far. Returns the queue
    /// receivers for the tasks that will dial it. Streams that the peer has opened stay open.
    pub(crate) fn begin_dialling(&self, addr: String) -> Inputs {
        let inputs = self.inputs.locked().take();
        self.addr.set(addr).expect("a peer gets an address once");
        inputs.expect("an inbound-only peer has its inputs")
    }

    /// Whether we accept snapshots from the peer. It must be a member, or the core must have
    /// accepted it as leader. Otherwise any host could fill the disk.
    pub(crate) fn may_send_snapshots(&self) -> bool {
        self.addr().is_some() || self.followed.load(Ordering::Relaxed)
    }

    /// Judges a call of `process`, which has the peer's data directory.
    pub(super) fn hearing(&self, process: TokenHash, now_us: u64) -> Hearing {
        let mut occupancy = self.occupancy.locked();
        if self.addr().is_none() {
            occupancy.on_unlisted_call(process, now_us);
        }
        occupancy.on_call(process, now_us)
    }

    /// Records that the caller with this `directory` has proved that it is a member. Only streams
    /// carry that proof, so the caller's other calls are recognised by the directory id.
    pub(super) fn set_insider(&self, directory: Option<DirectoryId>) {
        *self.insider.locked() = directory;
    }

    pub(super) fn was_insider_with(&self, directory: Option<DirectoryId>) -> bool {
        directory.is_some() && *self.insider.locked() == directory
    }

    /// Records that a caller has claimed the peer's id without proof.
    pub(crate) fn set_unproven(&self) {
        self.unproven.store(true, Ordering::Relaxed);
    }

    /// Whether a caller has claimed the peer's id without proof since we last connected to the
    /// peer.
    pub(crate) fn is_unproven(&self) -> bool {
        self.unproven.load(Ordering::Relaxed)
    }

    /// Whether the peer has a stream open to us.
    pub(super) fn has_streams(&self) -> bool {
        self.beat_replies.is_open() || self.append_replies.is_open()
    }

    pub(super) fn send(&self, cluster: u64, message: Message, size: usize) -> Result<(), Dropped> {
        let term = message.term;
        // Drop a snapshot message. Snapshots are sent with their content, by
        // `Transport::send_snapshot`.
        let kind = Kind::of(&message.body).ok_or(Dropped::Closed)?;
        if kind == Kind::EntriesReply {
            self.followed.store(true, Ordering::Relaxed);
        }
        if let Kind::Heartbeat | Kind::Entries = kind {
            self.led.store(term.0, Ordering::Relaxed);
        }
        let frame = match encode::encode(cluster, message) {
            // Send a vote request or `TimeoutNow` on our control connection. Use the peer's
            // connection instead only if it is open and ours is not.
            Frame::Call(call) if self.is_connected() || !self.beat_replies.is_open() => {
                return self.calls.try_send(call).map_err(|_| Dropped::Full);
            }
            Frame::VoteReply(reply) if self.answer_vote(term, reply).is_ok() => return Ok(()),
            frame => frame,
        };
        let path = kind.choose(self.last_heard_on(), |path| self.is_accepted(path));
        // Fall back to a stream that is still opening. The frame is sent once the peer accepts it.
        let path = path.or_else(|| kind.choose(self.last_heard_on(), |path| self.is_open(path)));
        self.push(path.ok_or(Dropped::Closed)?, frame, size)
    }

    /// Sends a frame that is not a message of Raft, on a stream that the peer has accepted.
    pub(crate) fn put(&self, kind: Kind, frame: Frame, size: usize) -> Result<(), Dropped> {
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

    /// Whether the stream `path` is open, and the peer has accepted it.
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

    /// Records which side dialled the connection on which the latest frame arrived.
    pub(crate) fn set_heard_on(&self, dialled: Dialled) {
        self.heard_there.store(dialled == Dialled::There, Ordering::Relaxed);
    }

    /// Notes that our bulk connection opened or broke.
    pub(crate) fn set_bulk_connected(&self, connected: bool) {
        self.bulk_connected.store(connected, Ordering::Release);
    }

    /// The last term in which we sent entries or heartbeats to the peer.
    pub(crate) fn led_term(&self) -> Term {
        Term(self.led.load(Ordering::Relaxed))
    }

    /// Registers a vote request of the peer. Returns the receiver of the reply.
    pub(crate) fn expect_vote(
        &self,
        term: Term,
        pre_vote: bool,
    ) -> oneshot::Receiver<wire::VoteReply> {
        let (answer, receiver) = oneshot::channel();
        let mut votes = self.votes.locked();
        votes.retain(|call| !call.answer.is_closed());
        if votes.len() == VOTE_CALLS_MAX {
            votes.remove(0);
        }
        votes.push(VoteCall { term, pre_vote, answer });
        receiver
    }

    /// Passes this member's vote `reply` to the waiting request with the same term and `pre_vote`
    /// flag. A refusal carries this member's own term, which may match no request. Such a refusal
    /// answers the oldest request with the same `pre_vote` flag.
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

    /// Records that a control connection with the peer is in use, so that the next loss of the peer
    /// is reported.
    pub(crate) fn set_in_use(&self) {
        self.may_report_loss.store(true, Ordering::Release);
    }

    /// Notes that a control connection broke. If it was the last one, the loss of the peer is
    /// reported.
    pub(crate) fn control_broke(&self) {
        if !self.is_reached() {
            self.report_loss();
        }
    }

    /// Reports the peer as lost, unless this loss was already reported.
    pub(crate) fn report_loss(&self) {
        if self.may_report_loss.swap(false, Ordering::AcqRel) {
            self.traffic.losses.add();
            self.lost.notify_one();
        }
    }

    /// Whether a control connection is open, in either direction.
    pub(crate) fn is_reached(&self) -> bool {
        self.is_connected() || self.beat_replies.is_open()
    }

    /// Whether our control connection is open.
    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    /// Notes that our control connection opened or broke.
    pub(crate) fn set_connected(&self, connected: bool) {
        self.connected.store(connected, Ordering::Release);
        if connected {
            self.unproven.store(false, Ordering::Relaxed);
            self.epoch.fetch_add(1, Ordering::Relaxed);
            self.set_in_use();
        } else {
            self.control_broke();
        }
    }

    /// Dials the peer at once, unless our control connection is open.
    pub(crate) fn redial_now(&self) {
        if !self.is_connected() {
            self.redial(Lane::Control).notify_one();
            self.redial(Lane::Bulk).notify_one();
        }
    }

    /// Returns the signal that ends the redial backoff of `lane`.
    pub(crate) fn redial(&self, lane: Lane) -> &Notify {
        match lane {
            Lane::Control => &self.redial[0],
            Lane::Bulk => &self.redial[1],
        }
    }

    /// Whether [`close`](Self::close) was called.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// Stores the lanes' task handles, so that `close` can abort them.
    pub(crate) fn keep_tasks(&self, tasks: impl IntoIterator<Item = AbortHandle>) {
        self.tasks.locked().extend(tasks);
    }

    /// Ends the lanes and streams of the peer, for good.
    pub(crate) fn close(&self) {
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
