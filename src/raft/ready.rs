//! The output of the core, and the order in which the caller must process it.
//!
//! The caller takes a [`Ready`] after feeding inputs, and must
//!
//! 1. send `messages` at any time: everything that they reveal is durable;
//! 2. write `persist` to the disk, batches in the order of their `seq`, and once a batch is
//!    durable report `persisted(seq)` *and then* send its `messages_after` (vote, term and entry
//!    are on disk before anything reveals them, §5.1);
//! 3. apply `committed` in order, and report `applied(index)`;
//! 4. serve each of `reads` once its index is applied.
//!
//! These steps may overlap: the leader's messages leave while its own disk writes (thesis §10.2.1).

use super::message::{Message, Refusal};
use super::notice::Notice;
use super::types::{
    Configuration, Entry, HardState, Index, NodeId, PersistSeq, RequestId, SnapshotMeta, Term,
};

/// Work for the caller. An empty field means nothing to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// Messages to send now.
    pub messages: Vec<Message>,
    /// A batch to write to disk.
    pub persist: Option<Persist>,
    /// Entries to apply, in order. They are committed, and durable on this member.
    pub committed: Vec<Entry>,
    /// This member's reads that have received a read index. Each may be served once its index is
    /// applied.
    pub reads: Vec<ReadState>,
    /// This member's refused proposals, reads and membership changes. They will have no effect.
    pub refused: Vec<(RequestId, Refusal)>,
    /// Followers that need a snapshot, because the entries that they lack were compacted.
    pub snapshots_wanted: Vec<NodeId>,
    /// The role, the term or the leader changed since the last `Ready`.
    pub soft_state: Option<SoftState>,
    /// The configuration in force, if it changed.
    pub configuration: Option<Configuration>,
    /// Events for the caller to log, in order.
    pub notices: Vec<Notice>,
}

impl Ready {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.persist.is_none()
            && self.committed.is_empty()
            && self.reads.is_empty()
            && self.refused.is_empty()
            && self.snapshots_wanted.is_empty()
            && self.soft_state.is_none()
            && self.configuration.is_none()
            && self.notices.is_empty()
    }
}

/// One batch for the disk, to be written atomically: its commit index is only valid for a log that
/// contains its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// The number of this batch. Batches are numbered consecutively.
    pub seq: PersistSeq,
    /// Term, vote and commit as of this batch.
    pub hard_state: HardState,
    /// A snapshot that replaces all earlier entries. Comes before `entries`.
    pub snapshot: Option<SnapshotMeta>,
    /// Consecutive entries. If the disk already holds the first index, they replace its log from
    /// that index on (§5.3).
    pub entries: Vec<Entry>,
    /// Messages to send once this batch is durable.
    pub messages_after: Vec<Message>,
}

/// A read index (thesis §6.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadState {
    /// The id of the read request.
    pub id: RequestId,
    /// The read may be served once the state machine has applied this index.
    pub index: Index,
}

/// The term, role and leader of a member, reported to the caller whenever they change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SoftState {
    /// The term now.
    pub term: Term,
    /// The role now.
    pub role: Role,
    /// The leader of this term, as far as known.
    pub leader: Option<NodeId>,
}

/// The roles of §5.2, with the pre-candidate of thesis §9.6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests pre-votes.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Leads.
    Leader,
}

impl Role {
    /// The role's name in lower case, for logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}
