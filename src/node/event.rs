//! The inputs and outputs of an engine.
//!
//! Every reply channel (`reply`) that enters by an [`Event`] leaves by exactly one [`Effect`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use crate::kv::{LeaseChange, LeaseId};
use crate::raft::address_list::AddressList;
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
        /// The caller's reply channel. The engine hands it back in [`Effect::Apply`] or
        /// [`Effect::Fail`].
        reply: T::Proposal,
    },
    /// A client proposes several commands, in order.
    ProposeAll(Vec<(Bytes, T::Proposal)>),
    /// A client begins a linearizable read.
    Read {
        /// The caller's reply channel. The engine hands it back in [`Effect::ReadReady`] or
        /// [`Effect::Fail`].
        reply: T::Done,
    },
    /// Every batch up to `seq` is durable.
    Persisted {
        /// The last durable batch.
        seq: PersistSeq,
    },
    /// The state machine has applied every entry up to `index`.
    Applied {
        /// The last entry applied.
        index: Index,
        /// The size of the data, which determines when the next snapshot is due.
        data_bytes: u64,
        /// Changes of leases, in order.
        leases: Vec<LeaseChange>,
    },
    /// Requests the remaining time of leases, and optionally renews them.
    LeaseTimes {
        /// The leases to query or renew.
        requests: Vec<LeaseRequest>,
        /// The caller's reply channel. The engine hands it back in [`Effect::LeaseTimes`] or
        /// [`Effect::Fail`].
        reply: T::LeaseTimes,
    },
    /// A `LeaseTimes` request that a follower forwarded. Like a heartbeat response, it counts
    /// towards the quorum that confirms the leader (ADR 25).
    ForwardedLeaseTimes {
        /// The leases to query or renew.
        requests: Vec<LeaseRequest>,
        /// The caller's reply channel. The engine hands it back in [`Effect::LeaseTimes`] or
        /// [`Effect::Fail`].
        reply: T::LeaseTimes,
        /// The sender.
        follower: NodeId,
        /// The follower's term, which it read after receiving all of `requests`. If this is zero,
        /// the follower does not count towards the quorum that confirms the leader.
        term: Term,
    },
    /// The state machine has halted before an entry that this version does not understand. It stays
    /// halted until a snapshot covers that entry.
    ApplyHalted {
        /// The index of the entry that could not be applied.
        before: Index,
    },
    /// Compaction has made the data smaller, with no entry applied.
    Shrunk {
        /// The new size of the data.
        data_bytes: u64,
    },
    /// Whether free disk space is now low. Sent when that changes.
    DiskSpaceShort(bool),
    /// A snapshot of this member's own state is durable, and is recorded in the log.
    SnapshotSaved {
        /// The snapshot's last entry and configuration.
        meta: SnapshotMeta,
    },
    /// Forces a snapshot, whether one is due or not.
    SaveSnapshot,
    /// The snapshot up to this index could not be read.
    SnapshotUnreadable {
        /// The snapshot's last index.
        upto: Index,
    },
    /// A snapshot could not be written. The next attempt is made when a snapshot is due.
    SnapshotFailed,
    /// The transfer of a snapshot that [`Effect::SendSnapshot`] began has ended.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// The snapshot's last index.
        upto: Index,
        /// Whether the peer received the whole snapshot.
        ok: bool,
    },
    /// Bytes of entries or of a snapshot have reached a voter: see [`Effect::MeasureDelivery`].
    Delivered,
    /// An operator transfers leadership, to `to` or to the most caught-up voter.
    Transfer {
        /// The next leader.
        to: Option<NodeId>,
        /// The caller's reply channel. The engine hands it back in [`Effect::TransferDone`] or
        /// [`Effect::Fail`].
        reply: T::Done,
    },
    /// An operator changes the membership, in one step.
    Change {
        /// The changes.
        changes: Vec<Change>,
        /// The caller's reply channel. The engine hands it back in [`Effect::ChangeDone`] or
        /// [`Effect::Fail`].
        reply: T::Done,
    },
    /// The member is about to stop: it transfers leadership.
    Stop,
    /// Sets the extent to which the member takes part in Raft.
    Participate {
        /// How fully the member takes part.
        extent: Participation,
        /// The member votes or campaigns only for a log that is at least as up to date as this
        /// entry.
        floor: EntryId,
        /// Members that the local log does not list yet, but that are accepted as candidates and
        /// leaders.
        newcomers: Vec<NodeId>,
    },
    /// Requests a summary of the log and the membership: see [`Engine::view`](super::Engine::view).
    View {
        /// The index of the entry that the survey compares with another member's log.
        probe: Index,
        /// The callback that receives the engine's summary of its log and membership. It is called
        /// as soon as this event is handled.
        reply: ViewReply,
    },
}

/// A callback that passes an engine's summary of its log and membership to another task.
pub struct ViewReply(pub Box<dyn FnOnce(LogView) + Send + Sync>);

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
    /// Whether to renew the lease.
    pub keep_alive: bool,
}

/// The peers of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerTable {
    /// The configuration in force.
    pub configuration: Configuration,
    /// The address of each peer to dial: the other members of every configuration still in use.
    /// Newly removed members stay for a while, so that they receive the entry that removed them.
    pub peers: BTreeMap<NodeId, String>,
    /// Removed members that are no longer dialled. Their connections are refused.
    pub removed: BTreeSet<NodeId>,
    /// The committed addresses, by which the transport knows the old machine of a move.
    pub address_list: AddressList,
}

/// An output of [`Engine`](super::Engine).
#[derive(Debug)]
pub enum Effect<T: Replies> {
    /// Send this message. Delivery is not guaranteed.
    Send(Message),
    /// Make this batch durable, in order; then report [`Event::Persisted`].
    Persist(Persist),
    /// Apply these entries in order, reply to their callers, then report [`Event::Applied`] with
    /// the last entry applied. Also report [`Event::ApplyHalted`] if an entry could not be applied.
    Apply(Vec<(Entry, Option<T::Proposal>)>),
    /// Replace the state machine by this snapshot, which is durable here; then report
    /// [`Event::Applied`].
    Restore(SnapshotMeta),
    /// Remove the received snapshot that ends at this entry, because the core has ignored it.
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
    /// Report [`Event::Delivered`] if bytes of entries or of a snapshot have reached one of these
    /// voters since the last such report.
    MeasureDelivery(Vec<NodeId>),
    /// The leadership transfer has succeeded.
    TransferDone(T::Done),
    /// The membership change is committed.
    ChangeDone(T::Done),
    /// The peers to connect to from now on. The first effect of an engine.
    Peers(PeerTable),
    /// This member was removed from the cluster.
    Removed,
    /// The request failed.
    Fail(Reply<T>, RequestError),
    /// An event to log, such as a step of an election.
    Notice(Notice),
    /// Role, term or leader changed.
    SoftState(SoftState),
}
