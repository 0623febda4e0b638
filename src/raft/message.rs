//! The messages between members: one variant for each remote procedure of the paper (figure 2,
//! figure 13, thesis §3.10, §6.4, §9.6) and its reply.
//!
//! A message may be lost, duplicated, delayed or reordered. The transport has checked that it comes
//! from the same cluster.

use super::membership::change::{Change, ChangeError};
use super::types::{Entry, EntryId, Index, NodeId, Proposal, RequestId, SnapshotMeta, Term};

/// A message between two members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term. A pre-vote request and a granted pre-vote instead carry the term in which
    /// the candidate would campaign.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a [`Message`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// Requests a vote (§5.2) or a pre-vote (thesis §9.6).
    RequestVote {
        /// The candidate's last entry (§5.4.1).
        last: EntryId,
        /// Whether this requests a pre-vote, which changes no state at the receiver.
        pre_vote: bool,
        /// Whether the leader ordered this campaign (thesis §3.10). Members then consider the
        /// request despite a live leader, provided that a heartbeat named the candidate as the
        /// target of the leadership transfer.
        transfer: bool,
    },
    /// Replies to `RequestVote`.
    Vote {
        /// Whether the vote is granted.
        granted: bool,
        /// Whether the request was for a pre-vote.
        pre_vote: bool,
    },
    /// Replicates entries (§5.3). An append without entries probes the log or carries a new commit
    /// index.
    Append {
        /// The entry before the first of `entries`.
        prev: EntryId,
        /// Consecutive entries from `prev.index + 1`.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// Acknowledges that the follower durably holds the leader's log up to and including `last`.
    Appended {
        /// The last matching index.
        last: Index,
    },
    /// Rejects an `Append` because the follower does not hold its `prev` entry.
    Rejected {
        /// The index of the rejected append's `prev` entry. The leader uses it to recognise a stale
        /// rejection.
        prev: Index,
        /// The follower's last entry that could still match: neither its index nor its term exceeds
        /// that of `prev`. The hint lets the leader skip a whole term per probe.
        hint: EntryId,
    },
    /// Prevents elections, and confirms leadership for reads (thesis §6.4).
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: Index,
        /// The number of the leader's latest ReadIndex heartbeat round. It only increases within a
        /// term.
        round: u64,
        /// The target of a leadership transfer. That member may campaign although the leader is
        /// alive.
        successor: Option<NodeId>,
        /// The extent of the leader's own log. The receiving core ignores it.
        leader_log: LogExtent,
    },
    /// Replies to `Heartbeat`, with its `round`.
    HeartbeatReply {
        /// The round of the heartbeat.
        round: u64,
    },
    /// A snapshot (§7). Its content was transferred separately, and is complete and verified.
    InstallSnapshot {
        /// The metadata of the snapshot.
        meta: Box<SnapshotMeta>,
    },
    /// The leader orders the receiver to campaign at once (thesis §3.10).
    TimeoutNow,
    /// A follower forwards proposals to the leader of `term`.
    Propose {
        /// The proposals in order of arrival, with strictly increasing sequence numbers.
        proposals: Vec<Proposal>,
    },
    /// A follower forwards changes of the membership to the leader of `term`.
    Change {
        /// The request.
        id: RequestId,
        /// The changes, to be applied atomically.
        changes: Vec<Change>,
    },
    /// A follower requests a read index from the leader of `term`.
    ReadIndex {
        /// The id of the read request.
        id: RequestId,
    },
    /// Replies to `ReadIndex`: the read may be served from any state that includes `index`.
    ReadIndexReply {
        /// The id of the read request.
        id: RequestId,
        /// The read index.
        index: Index,
    },
    /// Replies to a `RequestVote` that the candidate has been removed from the cluster.
    Removed {
        /// Whether the request was for a pre-vote.
        pre_vote: bool,
    },
    /// Requests the list of members, when an unknown sender claims to lead or to be a candidate.
    AskMembers,
    /// Replies to `AskMembers`.
    Members {
        /// All members in the sender's configuration.
        ids: Vec<NodeId>,
    },
    /// These requests were refused: they will never take effect.
    Refused {
        /// The refused requests.
        ids: Vec<RequestId>,
        /// The reason.
        why: Refusal,
    },
}

/// How far a member's log reaches. A follower that gets no entries learns from the leader's extent
/// that it is behind, or that nothing is committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogExtent {
    /// The commit index.
    pub committed: Index,
    /// The last index.
    pub last: Index,
}

/// Why a request was refused. A refused request never takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// This member does not lead, and knows no leader to forward the request to.
    NotLeader,
    /// A leadership transfer is in progress. The next leader may accept the request.
    Transferring,
    /// Too many bytes of entries are unapplied, or too many reads are pending.
    Busy,
    /// The membership change is invalid, or cannot be made at the moment.
    Change(ChangeError),
}
