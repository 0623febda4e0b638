//! The engine's side of the [`survey`](crate::node::survey). The engine takes part in Raft only as
//! far as the survey allows, and provides the view of its log that the survey needs.

use std::collections::BTreeMap;

use crate::node::client::reply::Replies;
use crate::raft::{Body, DirectoryId, EntryId, Index, Message, NodeId, Payload, Role, is_quorum};
use crate::testpoints::mutate;

use super::super::survey::{LogView, Participation, Probe};
use super::Engine;

/// The limits on this member's participation in Raft, and the engine state that goes into its
/// survey reports.
#[derive(Debug)]
pub(super) struct Gate {
    participation: Participation,
    /// The member votes only for a log that is at least as up to date as this entry.
    floor: EntryId,
    contradicted_by: Option<NodeId>,
    /// Whether the member started without data.
    began_empty: bool,
    /// The latest committed entry that each disconnected peer had acknowledged, with the directory
    /// id that the configuration listed for the peer at that time.
    acknowledged: BTreeMap<NodeId, (Option<DirectoryId>, EntryId)>,
}

impl Gate {
    pub(super) fn open(last: EntryId) -> Self {
        Self {
            participation: Participation::Full,
            floor: EntryId::default(),
            contradicted_by: None,
            began_empty: !LogView { last, ..LogView::default() }.has_history(),
            acknowledged: BTreeMap::new(),
        }
    }
}

impl<T: Replies> Engine<T> {
    /// Makes the member wait for [`Event::Participate`](crate::node::Event::Participate).
    #[must_use]
    pub fn waiting(mut self) -> Self {
        self.gate.participation = Participation::Waiting;
        self
    }

    /// Whether requests for data must be refused, because the store may be incomplete or may not
    /// belong to the cluster's history.
    pub fn lacks_data(&self) -> bool {
        mutate!(EmptyStoreServed => return false);
        !self.is_intact() || !self.takes_part() || self.only_replicates()
    }

    /// Whether the member needs no rebuild: it started with data, or has caught up.
    pub(crate) fn is_intact(&self) -> bool {
        let has_no_members = || self.raft.membership_at(self.applied).voters.is_empty();
        let is_incomplete = !self.caught_up() && (self.gate.began_empty || has_no_members());
        !is_incomplete && !self.rebuilding
    }

    /// A summary of the log and the membership for the survey. It includes a checksum of the entry
    /// at `probe`, or at the commit index if that is lower.
    pub fn view(&self, probe: Index) -> LogView {
        let raft = &self.raft;
        let (committed, config) = (raft.committed_id(), raft.membership());
        let earlier = self.gate.acknowledged.iter();
        let earlier =
            earlier.filter(|(id, (named, _))| config.directories.get(id) == named.as_ref());
        let mut acknowledged: BTreeMap<_, _> =
            earlier.map(|(id, (_, held))| (*id, *held)).collect();
        acknowledged.extend(self.acknowledged());
        let probe = raft.entry_at(probe.min(committed.index)).map(|entry| Probe {
            id: entry.id,
            checksum: match &entry.payload {
                Payload::Command(proposal) => {
                    crc32c::crc32c_append(proposal.id.sequence as u32, &proposal.data)
                }
                Payload::Noop | Payload::Config(_) => 0,
            },
        });
        let mut members = config.members();
        if members.is_empty() {
            members.extend(self.membership.peers().keys());
        }
        members.remove(&raft.id());
        let address = |id| {
            let address = config.addresses.get(&id).or(self.config.raft.addresses.get(&id))?;
            Some((id, address.clone()))
        };
        LogView {
            last: raft.last_id(),
            committed,
            probe,
            is_applied: self.applied == raft.last_index(),
            leads: raft.role() == Role::Leader && committed.term == raft.term(),
            has_leader: raft.leader().is_some(),
            is_counted: self.takes_part() && raft.may_vote() && raft.last_id() >= self.gate.floor,
            contradicted_by: self.gate.contradicted_by,
            members: members.into_iter().filter_map(address).collect(),
            config: config.clone(),
            config_index: raft.membership_index(),
            committed_config: raft.membership_at(committed.index).clone(),
            peers: self.membership.peers().clone(),
            acknowledged,
        }
    }

    pub(super) fn participate(&mut self, participation: Participation, floor: EntryId) {
        if self.is_fenced() {
            return;
        }
        self.gate.participation = participation;
        self.gate.floor = floor;
        let is_idle = matches!(self.raft.role(), Role::Follower | Role::PreCandidate);
        let may_lead = self.raft.leader().is_none() && self.raft.last_id() >= floor;
        if participation == Participation::Campaigning && is_idle && may_lead {
            if self.raft.membership().learners.contains(&self.raft.id()) {
                self.raft.campaign_as_learner();
            } else {
                self.raft.campaign();
            }
        }
    }

    /// Whether this member is the only voter, and would elect itself although its log is too old
    /// (see `Gate::floor`). The caller must then stop the election timer. Filtering messages in
    /// [`passes`](Self::passes) is not enough, because a sole voter sends no vote request.
    pub(super) fn would_elect_itself_below_floor(&self) -> bool {
        mutate!(SoleVoterBelowFloor => return false);
        let raft = &self.raft;
        raft.last_id() < self.gate.floor
            && raft.leader().is_none()
            && is_quorum(raft.membership(), |voter| voter == raft.id())
    }

    /// Fences this member, because the entries of `leader` contradict entries that are committed
    /// here. This data directory may hold the only copy of the committed entries.
    pub(super) fn stop_contradicted(&mut self, leader: NodeId) {
        mutate!(ContradictionIgnored => return);
        self.gate.contradicted_by = Some(leader);
        self.gate.participation = Participation::Stopped;
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.gate.participation == Participation::Waiting
    }

    pub(super) fn only_replicates(&self) -> bool {
        mutate!(ReplicatingServes => return false);
        self.gate.participation == Participation::Replicating
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.gate.participation == Participation::Stopped
    }

    /// Whether this member takes part in Raft, so that the core gets ticks.
    pub(super) fn takes_part(&self) -> bool {
        !matches!(self.gate.participation, Participation::Waiting | Participation::Stopped)
    }

    /// Whether this member's current level of participation allows it to receive or send `message`.
    pub(super) fn passes(&self, message: &Message) -> bool {
        let is_own = message.from == self.raft.id();
        match (self.gate.participation, &message.body) {
            // This member must get no data yet, so at most it votes for another member.
            (Participation::AwaitingLineage { may_vote }, body) => match body {
                Body::RequestVote { last, .. } => may_vote && !is_own && *last >= self.gate.floor,
                Body::Vote { .. } => is_own,
                _ => false,
            },
            // This member is empty, but its cluster has data. So it votes only for a candidate with
            // a newer log, which may have that data. The same check drops its own vote requests.
            (Participation::Following, Body::RequestVote { last, .. }) => {
                mutate!(FollowingCampaigns => return true);
                *last > self.raft.last_id()
            }
            (_, Body::RequestVote { last, .. }) => self.takes_part() && *last >= self.gate.floor,
            _ => self.takes_part(),
        }
    }

    /// Saves the last acknowledgement of `peer`, before the core resets it for a broken connection.
    pub(super) fn keep_acknowledged(&mut self, peer: NodeId) {
        let config = self.raft.membership();
        let held = self.acknowledged().find(|(id, _)| *id == peer);
        let named = config.directories.get(&peer).copied();
        self.gate.acknowledged.retain(|id, _| config.is_member(*id));
        self.gate.acknowledged.extend(held.map(|(id, held)| (id, (named, held))));
    }

    /// On a leader: the latest committed entry that each peer has acknowledged. The term is 0 if
    /// the entry is compacted.
    fn acknowledged(&self) -> impl Iterator<Item = (NodeId, EntryId)> {
        let matched = self.raft.match_indexes().filter(|(_, matched)| *matched > Index(0));
        matched.map(|(id, matched)| {
            let index = matched.min(self.raft.committed());
            (id, EntryId { index, term: self.raft.term_at(index).unwrap_or_default() })
        })
    }
}
