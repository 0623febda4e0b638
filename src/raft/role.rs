//! The Raft roles (§5.2), and the state that is specific to each. The behaviour of the roles is in
//! `follower`, `election` and `replication`.

use std::collections::{BTreeMap, BTreeSet};

use super::message::Refusal;
use super::read_index::pending_reads::{ForwardedReads, ReadRounds};
use super::replication::progress::Progress;
use super::types::{Index, NodeId, RequestId};

/// The role of a member, with its state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RoleState {
    /// Follows a leader, or waits for one.
    Follower(Follower),
    /// Collects pre-votes, without raising its term.
    PreCandidate(Candidacy),
    /// Collects votes, in a new term.
    Candidate(Candidacy),
    /// Leads.
    Leader(Leader),
}

impl RoleState {
    /// The leader state, or `None` if this member has another role.
    pub(crate) fn leader(&self) -> Option<&Leader> {
        if let Self::Leader(leader) = self { Some(leader) } else { None }
    }

    /// The state of a leader, mutably.
    pub(crate) fn leader_mut(&mut self) -> Option<&mut Leader> {
        if let Self::Leader(leader) = self { Some(leader) } else { None }
    }

    /// The follower state, or `None` if this member has another role.
    pub(crate) fn follower(&self) -> Option<&Follower> {
        if let Self::Follower(follower) = self { Some(follower) } else { None }
    }

    /// The state of a follower, mutably.
    pub(crate) fn follower_mut(&mut self) -> Option<&mut Follower> {
        if let Self::Follower(follower) = self { Some(follower) } else { None }
    }

    /// The campaign under way, whether for pre-votes or for votes.
    pub(crate) fn candidacy(&self) -> Option<&Candidacy> {
        match self {
            Self::PreCandidate(candidacy) | Self::Candidate(candidacy) => Some(candidacy),
            Self::Follower(_) | Self::Leader(_) => None,
        }
    }

    /// The campaign under way, mutably.
    pub(crate) fn candidacy_mut(&mut self) -> Option<&mut Candidacy> {
        match self {
            Self::PreCandidate(candidacy) | Self::Candidate(candidacy) => Some(candidacy),
            Self::Follower(_) | Self::Leader(_) => None,
        }
    }

    /// Whether this member leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.leader().is_some()
    }

    /// The leader to which a follower can forward requests.
    pub(crate) fn reachable_leader(&self) -> Option<NodeId> {
        self.follower()?.reachable_leader()
    }

    /// The progress of `peer`, on a leader.
    pub(crate) fn progress(&self, peer: NodeId) -> Option<&Progress> {
        self.leader()?.peers.get(&peer)
    }

    /// The progress of `peer`, mutably.
    pub(crate) fn progress_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        self.leader_mut()?.peers.get_mut(&peer)
    }
}

/// The state of a follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Follower {
    /// The leader of this term, if it is known and not considered lost.
    pub(super) leader: Option<NodeId>,
    /// Ticks since a message of the leader, or since a vote was granted.
    pub(super) elapsed_ticks: u32,
    /// The randomised election timeout, before the failure detector stretches it.
    pub(super) timeout_ticks: u32,
    /// Ticks until an early pre-vote, if one is scheduled ahead of the election timeout.
    pub(super) campaign_in_ticks: Option<u32>,
    /// Whether the connection to the leader has broken since the leader's last message.
    pub(super) link_lost: bool,
    /// The index up to which this log matches the leader's. It is acknowledged once those entries
    /// are durable.
    pub(super) pending_ack: Option<Index>,
    /// The highest index that this member has acknowledged to its current leader. It starts at the
    /// index that was durable when the member began to follow that leader.
    pub(super) confirmed: Index,
    /// The target of a leadership transfer, as announced in the leader's last heartbeat.
    pub(super) successor: Option<NodeId>,
    /// This member's reads that were forwarded to the leader.
    pub(super) reads: ForwardedReads,
}

impl Follower {
    /// Follows `leader`, or none yet.
    pub(crate) fn new(leader: Option<NodeId>, timeout_ticks: u32, persisted: Index) -> Self {
        Self {
            leader,
            elapsed_ticks: 0,
            timeout_ticks,
            campaign_in_ticks: None,
            link_lost: false,
            pending_ack: None,
            confirmed: persisted,
            successor: None,
            reads: ForwardedReads::default(),
        }
    }

    /// The leader, unless the connection to it is broken.
    pub(crate) fn reachable_leader(&self) -> Option<NodeId> {
        self.leader.filter(|_| !self.link_lost)
    }

    /// Whether the leader is connected and sent a message within the last `ticks`. If so, this
    /// follower refuses candidates.
    pub(crate) fn hears_leader(&self, ticks: u32) -> bool {
        self.reachable_leader().is_some() && self.elapsed_ticks < ticks
    }

    /// If a pre-vote is scheduled ahead of the election timeout, delays it until at least `ticks`
    /// from now. This gives another candidate time to win.
    pub(crate) fn defer_campaign(&mut self, ticks: u32) {
        self.campaign_in_ticks = self.campaign_in_ticks.map(|due| due.max(ticks + 1));
    }

    /// Records a message from the leader: resets the election timer and cancels an early pre-vote.
    pub(crate) fn heard(&mut self) {
        self.elapsed_ticks = 0;
        self.campaign_in_ticks = None;
        self.link_lost = false;
    }
}

/// The state of a campaign for pre-votes or votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidacy {
    /// The first answer of each voter. A refusal is removed when its voter is asked again.
    pub(super) votes: BTreeMap<NodeId, bool>,
    /// Ticks since the vote requests were sent.
    pub(super) elapsed_ticks: u32,
    pub(super) timeout_ticks: u32,
    /// Ticks that the vote requests waited for this member's term and vote to become durable.
    pub(super) sync_ticks: u32,
}

/// The state of a leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    /// The progress of every other member, learners included. A removed member stays until it knows
    /// of its removal, stops replying or needs a snapshot.
    pub(super) peers: BTreeMap<NodeId, Progress>,
    pub(super) heartbeat_elapsed_ticks: u32,
    pub(super) reads: ReadRounds,
    pub(super) transfer: Option<Transfer>,
    /// Targets of leadership transfers that did not succeed within an election timeout.
    pub(super) targets_failed: BTreeSet<NodeId>,
}

impl Leader {
    /// The state of a new leader, which starts probing each of `peers` at index `next`.
    pub(crate) fn new(peers: impl Iterator<Item = NodeId>, next: Index) -> Self {
        Self {
            peers: peers.map(|peer| (peer, Progress::new(next))).collect(),
            heartbeat_elapsed_ticks: 0,
            reads: ReadRounds::default(),
            transfer: None,
            targets_failed: BTreeSet::new(),
        }
    }

    /// Counts a tick. True if a heartbeat is due.
    pub(crate) fn tick(&mut self, heartbeat_ticks: u32) -> bool {
        self.reads.tick();
        self.heartbeat_elapsed_ticks += 1;
        let due = self.heartbeat_elapsed_ticks >= heartbeat_ticks;
        if due {
            self.heartbeat_elapsed_ticks = 0;
        }
        due
    }

    /// Queues a linearizable read, unless `pending_max` reads are waiting or a leadership transfer
    /// is in progress.
    pub(crate) fn admit_read(&mut self, id: RequestId, pending_max: usize) -> Result<(), Refusal> {
        if self.transfer.is_some() {
            Err(Refusal::Transferring)
        } else if self.reads.holds(id) {
            Ok(())
        } else if self.reads.pending() >= pending_max {
            Err(Refusal::Busy)
        } else {
            self.reads.add(id);
            Ok(())
        }
    }

    /// The latest ReadIndex heartbeat round that `peer` confirmed.
    pub(crate) fn round_confirmed(&self, peer: NodeId) -> u64 {
        self.peers.get(&peer).map_or(0, |progress| progress.round_confirmed)
    }

    /// The target of the leadership transfer, once `TimeoutNow` has been sent to it.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        self.transfer.as_ref().filter(|transfer| transfer.ordered).map(|transfer| transfer.target)
    }
}

/// A leadership transfer in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer {
    pub(super) target: NodeId,
    pub(super) elapsed_ticks: u32,
    /// Whether `TimeoutNow` was sent to the target.
    pub(super) ordered: bool,
}
