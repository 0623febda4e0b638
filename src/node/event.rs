//! The inputs and outputs of an engine.
//!
//! Every reply channel (`reply`) that enters by an [`Event`] leaves by exactly one [`Effect`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};

use bytes::Bytes;

use crate::kv::{LeaseChange, LeaseId};
use crate::raft::{
    Change, Configuration, Entry, EntryId, Index, Message, NodeId, Notice, Persist, PersistSeq,
    SnapshotMeta, SoftState, Term,
};

use super::client::reply::{Replies, Reply};
use super::engine::lessor::LeaseTime;
use super::error::RequestError;
use super::survey::{LogView, Participation};

/// An input of [`Engine`](super::Engine).
#[derive(Debug)]
pub enum Event<T: Replies> {
    /// One tick of the clock passed.
    Tick,
    /// A tick passed while this member was not running, and so could not receive messages.
    LateTick,
    /// A message of a peer arrived.
    Message(Message),
    /// This member has connected to a peer.
    PeerReached {
        /// The peer.
        peer: NodeId,
        /// The address that was dialled.
        address: String,
    },
    /// An established connection with this peer broke.
    PeerLost(NodeId),
    /// A client proposes a command.
    Propose {
        /// The encoded command.
        data: Bytes,
        /// Returned by [`Effect::Apply`] or [`Effect::Fail`].
        reply: T::Proposal,
    },
    /// A client proposes several commands, in order.
    ProposeAll(Vec<(Bytes, T::Proposal)>),
    /// A client begins a linearizable read.
    Read {
        /// Returned by [`Effect::ReadReady`] or [`Effect::Fail`].
        reply: T::Done,
    },
    /// Every batch up to `seq` is durable.
    Persisted {
        /// The last batch done.
        seq: PersistSeq,
    },
    /// The state machine holds everything up to `index`.
    Applied {
        /// The last entry applied.
        index: Index,
        /// The size of the data, on which the time of the next snapshot depends.
        data_bytes: u64,
        /// Changes of leases, in order.
        leases: Vec<LeaseChange>,
    },
    /// Requests the remaining time of leases, and may keep them alive.
    LeaseTimes {
        /// Which leases.
        requests: Vec<LeaseRequest>,
        /// Returned by [`Effect::LeaseTimes`] or [`Effect::Fail`].
        reply: T::LeaseTimes,
    },
    /// Like `LeaseTimes`, from a follower. The request confirms the leader like a reply to a
    /// heartbeat (ADR 25).
    ForwardedLeaseTimes {
        /// Which leases.
        requests: Vec<LeaseRequest>,
        /// Returned by [`Effect::LeaseTimes`] or [`Effect::Fail`].
        reply: T::LeaseTimes,
        /// The sender.
        follower: NodeId,
        /// The sender's term after all of `requests` had reached it. Zero confirms nothing.
        term: Term,
    },
    /// The state machine has halted before an entry that this version does not understand, until a
    /// snapshot replaces that.
    ApplyHalted {
        /// The entry.
        before: Index,
    },
    /// Compaction has made the data smaller, with no entry applied.
    Shrunk {
        /// Its size now.
        data_bytes: u64,
    },
    /// Whether free disk space is now low. Sent when that changes.
    DiskSpaceShort(bool),
    /// A snapshot of this member's own state is durable, and the log names it.
    SnapshotSaved {
        /// Its last entry and configuration.
        meta: SnapshotMeta,
    },
    /// Forces a snapshot, whether one is due or not.
    SaveSnapshot,
    /// The snapshot up to this index could not be read.
    SnapshotUnreadable {
        /// Its last index.
        upto: Index,
    },
    /// A snapshot could not be written. The next attempt is made when a snapshot is due.
    SnapshotFailed,
    /// The transfer of a snapshot that [`Effect::SendSnapshot`] began has ended.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// Its last index.
        upto: Index,
        /// Whether it was received completely.
        ok: bool,
    },
    /// An operator transfers leadership, to `to` or to the most caught-up voter.
    Transfer {
        /// The next leader.
        to: Option<NodeId>,
        /// Returned by [`Effect::TransferDone`] or [`Effect::Fail`].
        reply: T::Done,
    },
    /// An operator changes the membership, in one step.
    Change {
        /// The changes.
        changes: Vec<Change>,
        /// Returned by [`Effect::ChangeDone`] or [`Effect::Fail`].
        reply: T::Done,
    },
    /// The member is about to stop: it transfers leadership.
    Stop,
    /// Sets the extent to which the member takes part in Raft.
    Participate {
        /// What it does.
        extent: Participation,
        /// The oldest log for which it votes or campaigns.
        floor: EntryId,
        /// Members that joined after its log ends, and that it accepts as candidates and leaders.
        newcomers: Vec<NodeId>,
    },
    /// Requests [`Engine::view`](super::Engine::view).
    View {
        /// The entry to compare with another member's.
        probe: Index,
        /// Called at once.
        reply: ViewReply,
    },
}

/// A callback that passes an engine's view to another task.
pub struct ViewReply(pub Box<dyn FnOnce(LogView) + Send + Sync>);

// A call consumes the callback, so nothing of it is seen after a panic.
impl UnwindSafe for ViewReply {}
impl RefUnwindSafe for ViewReply {}

impl fmt::Debug for ViewReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ViewReply")
    }
}

/// A request for the remaining time of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    /// The lease.
    pub lease: LeaseId,
    /// Whether to keep it alive.
    pub keep_alive: bool,
}

/// The peers of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerTable {
    /// The configuration in force.
    pub configuration: Configuration,
    /// The address of each peer to dial: the other members of every configuration still in use and,
    /// for a while, newly removed members, so that they receive the entry that removed them.
    pub peers: BTreeMap<NodeId, String>,
    /// Removed members that are no longer dialled. Their connections are refused.
    pub removed: BTreeSet<NodeId>,
}

/// An output of [`Engine`](super::Engine).
#[derive(Debug)]
pub enum Effect<T: Replies> {
    /// Send this; it may be lost.
    Send(Message),
    /// Make this durable, in order; then report [`Event::Persisted`].
    Persist(Persist),
    /// Apply these in order, reply to their callers, then report [`Event::Applied`] with the last
    /// entry applied, and [`Event::ApplyHalted`] if not all were.
    Apply(Vec<(Entry, Option<T::Proposal>)>),
    /// Replace the state machine by this snapshot, which is durable here; then report
    /// [`Event::Applied`].
    Restore(SnapshotMeta),
    /// Remove a received snapshot up to this entry, which the core has ignored.
    RemoveReceived(EntryId),
    /// These reads may proceed: their read index is applied.
    ReadReady(Vec<T::Done>),
    /// The remaining times of leases, in the order of the request. `None`: there is no such lease.
    LeaseTimes(T::LeaseTimes, Vec<Option<LeaseTime>>),
    /// Write a snapshot of the applied state, in the background.
    SaveSnapshot,
    /// Stream the applied state to this peer, then report [`Event::SnapshotSent`].
    SendSnapshot {
        /// The receiver.
        to: NodeId,
    },
    /// Another member leads now.
    TransferDone(T::Done),
    /// The membership change is committed.
    ChangeDone(T::Done),
    /// The peers to connect to from now on. The first effect of an engine.
    Peers(PeerTable),
    /// This member was removed from the cluster.
    Removed,
    /// The request failed.
    Fail(Reply<T>, RequestError),
    /// An event of an election, for the log.
    Notice(Notice),
    /// Role, term or leader changed.
    SoftState(SoftState),
}
