//! Read access to a node's state.

use std::collections::BTreeMap;

use super::message::LogExtent;
use super::node::RaftNode;
use super::ready::Role;
use super::replication::progress::ProgressState;
use super::role::RoleState;
use super::types::{Configuration, Entry, EntryId, Index, NodeId, Term};

/// The state of a node, for tests and reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This member.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Its vote in that term.
    pub vote: Option<NodeId>,
    /// The leader, as far as known.
    pub leader: Option<NodeId>,
    /// Highest index known to be committed.
    pub commit: Index,
    /// The highest index that the state machine has applied.
    pub applied: Index,
    /// The highest durable index. If it stays behind `last` for long, the disk is hung.
    pub persisted: Index,
    /// The number of batches that were issued to the disk and are not durable yet.
    pub batches_in_flight: usize,
    /// The last entry.
    pub last: EntryId,
    /// The index at which the log in memory begins, right after the last compacted entry.
    pub first: Index,
    /// Bytes of entries that are not applied yet.
    pub unapplied_bytes: usize,
    /// The membership in force.
    pub config: Configuration,
    /// The target of a leadership transfer in progress.
    pub transferring_to: Option<NodeId>,
    /// The number of reads on this member that are waiting for a read index.
    pub reads_pending: usize,
    /// Leader only: for how many ticks no quorum was heard from.
    pub last_quorum_contact_ticks: Option<u32>,
    /// Leader only: the replication status of each other member.
    pub peers: BTreeMap<NodeId, PeerStatus>,
}

/// Another member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The index up to which the peer is known to hold the leader's log.
    pub(crate) matched: Index,
    /// The next entry to send to it.
    pub next: Index,
    /// The replication state.
    pub state: PeerState,
    /// Whether the peer replied within the shortest election timeout.
    pub(crate) recent_active: bool,
    /// Ticks since the peer's last reply. Saturates somewhat above the longest election timeout.
    pub(crate) ticks_since_contact: u32,
}

/// The replication state of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PeerState {
    /// The leader searches for the last matching entry, one append at a time.
    Probe,
    /// The logs match, and the leader streams appends.
    Replicate,
    /// The follower waits for a snapshot.
    Snapshot,
}

impl PeerState {
    /// The state's name in lower case, for logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::Replicate => "replicate",
            Self::Snapshot => "snapshot",
        }
    }
}

impl RaftNode {
    /// This member's id.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The current role.
    pub fn role(&self) -> Role {
        match &self.role {
            RoleState::Follower(_) => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            RoleState::Follower(follower) => follower.leader,
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
            RoleState::Leader(_) => Some(self.config.id),
        }
    }

    /// Highest index known to be committed.
    pub fn committed(&self) -> Index {
        self.log.committed()
    }

    /// The last entry known to be committed.
    pub(crate) fn committed_id(&self) -> EntryId {
        self.log.id_at(self.log.committed())
    }

    /// The last entry in the log.
    pub(crate) fn last_id(&self) -> EntryId {
        self.log.last()
    }

    /// The entry at `index`, if it is in memory.
    pub(crate) fn entry_at(&self, index: Index) -> Option<&Entry> {
        let is_held = self.log.base().index < index && index <= self.log.last().index;
        is_held.then(|| self.log.iter(index, index).next())?
    }

    /// The index at which the log in memory begins, right after the last compacted entry.
    pub fn first_index(&self) -> Index {
        self.log.base().index.next()
    }

    /// The last index in the log.
    pub fn last_index(&self) -> Index {
        self.log.last().index
    }

    pub(crate) fn log_extent(&self) -> LogExtent {
        LogExtent { committed: self.committed(), last: self.last_index() }
    }

    /// The highest index that the state machine has applied.
    pub fn applied_index(&self) -> Index {
        self.log.applied()
    }

    /// The membership in force.
    pub fn membership(&self) -> &Configuration {
        self.membership.current()
    }

    /// The log index of the current configuration entry, or 0 if that entry is not in the in-memory
    /// log.
    pub(crate) fn membership_since(&self) -> Index {
        self.membership.since()
    }

    /// The membership as of `index`, which a snapshot at that index must carry. The log must not be
    /// compacted beyond `index`.
    pub fn membership_at(&self, index: Index) -> &Configuration {
        self.membership.at(index)
    }

    /// An index at or before which the membership in force was appended.
    pub(crate) fn membership_index(&self) -> Index {
        self.membership.since().max(self.first_index().prev())
    }

    /// The term of the entry at `index`, if it is in memory or the last one compacted.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// On a leader, returns the match index of each other member. The index is zero until that
    /// member acknowledges entries on its current connection.
    pub(crate) fn match_indexes(&self) -> impl Iterator<Item = (NodeId, Index)> {
        let peers = self.role.leader().into_iter().flat_map(|leader| &leader.peers);
        peers.map(|(id, progress)| (*id, progress.matched()))
    }

    /// The whole status. It allocates, so it is for reports and not for every message.
    pub fn status(&self) -> Status {
        let (peers, transferring_to, reads_pending) = match &self.role {
            RoleState::Leader(leader) => {
                let target = leader.transfer.as_ref().map(|transfer| transfer.target);
                (self.peer_statuses(), target, leader.reads.pending())
            }
            RoleState::Follower(follower) => (BTreeMap::new(), None, follower.reads.pending()),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => (BTreeMap::new(), None, 0),
        };
        Status {
            id: self.config.id,
            role: self.role(),
            term: self.term,
            vote: self.vote,
            leader: self.leader(),
            commit: self.log.committed(),
            applied: self.log.applied(),
            persisted: self.log.persisted(),
            batches_in_flight: self.log.batches_in_flight(),
            last: self.log.last(),
            first: self.log.base().index.next(),
            unapplied_bytes: self.log.unapplied_bytes(),
            config: self.membership.current().clone(),
            transferring_to,
            reads_pending,
            last_quorum_contact_ticks: self.quorum_contact_ticks(),
            peers,
        }
    }

    fn peer_statuses(&self) -> BTreeMap<NodeId, PeerStatus> {
        let RoleState::Leader(leader) = &self.role else {
            return BTreeMap::new();
        };
        let status = leader.peers.iter().map(|(id, progress)| {
            let state = match progress.state() {
                ProgressState::Probe { .. } => PeerState::Probe,
                ProgressState::Replicate(_) => PeerState::Replicate,
                ProgressState::Snapshot { .. } => PeerState::Snapshot,
            };
            let status = PeerStatus {
                matched: progress.matched(),
                next: progress.next(),
                state,
                recent_active: progress.ticks_since_contact < self.config.election_ticks_min,
                ticks_since_contact: progress.ticks_since_contact,
            };
            (*id, status)
        });
        status.collect()
    }
}
