//! Election and replication events for the caller to log. No decision of the core depends on them.
//!
//! The core does no I/O, so it returns these events as data, with [`Ready`](super::ready::Ready).
//! After a failover they show why there was an election, which votes were granted, and which
//! members the old leader did not hear from.

use super::types::{EntryId, NodeId, Term};

/// Maximum number of notices in one `Ready`. The excess is dropped, so that a flood of messages
/// cannot grow the list without bound.
pub(crate) const NOTICES_MAX: usize = 64;

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// This member requests pre-votes for `term` (thesis §9.6).
    PreVoteStarted {
        /// The next term.
        term: Term,
        /// The reason.
        cause: Cause,
    },
    /// This member requests votes in `term` (§5.2).
    CampaignStarted {
        /// Its new term.
        term: Term,
        /// True if the leader ordered the campaign by `TimeoutNow`, false if it follows a pre-vote.
        transfer: bool,
        /// The members that granted a pre-vote.
        granted: Vec<NodeId>,
    },
    /// This member replied to a request for a vote or a pre-vote.
    VoteAnswered {
        /// The candidate.
        candidate: NodeId,
        /// The term of the request.
        term: Term,
        /// Whether it was a pre-vote.
        pre_vote: bool,
        /// Whether it was granted.
        granted: bool,
    },
    /// A voter replied to this member.
    VoteReceived {
        /// The voter.
        from: NodeId,
        /// Whether it was a pre-vote.
        pre_vote: bool,
        /// Whether it was granted.
        granted: bool,
    },
    /// A quorum granted its votes: this member leads.
    Elected {
        /// Its term.
        term: Term,
        /// The members that granted their vote.
        granted: Vec<NodeId>,
        /// The members that refused.
        refused: Vec<NodeId>,
    },
    /// This member lost a pre-vote or an election, because too many voters refused.
    Refused {
        /// Whether it was a pre-vote.
        pre_vote: bool,
        /// The members that refused.
        refused: Vec<NodeId>,
    },
    /// A message of a higher term arrived, and was accepted.
    HigherTerm {
        /// The sender.
        from: NodeId,
        /// The term that this member adopted.
        term: Term,
    },
    /// This leader has not heard from a quorum for an election timeout, and steps down
    /// (CheckQuorum).
    QuorumLost {
        /// The voters that did not answer.
        silent: Vec<NodeId>,
        /// Ticks without a quorum.
        ticks: u32,
    },
    /// This leader commits nothing although a quorum answers it, and steps down.
    Resigned,
    /// The leader's log contradicts an entry that is committed here. The message was dropped; the
    /// caller has to stop this member.
    Contradicted {
        /// The leader.
        leader: NodeId,
        /// The conflicting entry in the leader's log.
        entry: EntryId,
        /// The last entry that is committed here.
        committed: EntryId,
    },
    /// A follower needs another snapshot before it has caught up from the last one.
    SnapshotRepeated {
        /// The follower.
        follower: NodeId,
        /// How many snapshots the follower has received in a row.
        received: usize,
    },
    /// This leader slows writers down, so that a follower can catch up.
    WritesPaced {
        /// The follower.
        follower: NodeId,
    },
}

/// Why a member requests pre-votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// No message from a leader arrived within an election timeout.
    ElectionTimeout,
    /// The connection to the leader broke.
    ConnectionLost,
    /// This member did not win its previous pre-vote or election.
    NotElected,
    /// The caller requested a campaign.
    Requested,
}

impl Cause {
    /// The cause as text, for log lines.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ElectionTimeout => "election timeout",
            Self::ConnectionLost => "connection to the leader lost",
            Self::NotElected => "earlier attempt not won",
            Self::Requested => "requested",
        }
    }
}
