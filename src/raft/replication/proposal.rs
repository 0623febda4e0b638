//! Proposals: how commands get into the log (§5.3, §8), on the leader or through a follower.
//!
//! Only the leader appends. A follower forwards proposals and recognises their entries when they
//! are applied. Messages may be repeated, so the leader keeps the highest sequence that it has
//! handled per origin and term: no proposal is appended twice, and a refused one stays refused. A
//! refusal guarantees that the proposal will never take effect, so only a member that can know that
//! sends one. Otherwise there is no reply, and the change of leader shows the origin that the
//! outcome is unknown.

use crate::raft::message::{Body, Refusal};
use crate::raft::node::RaftNode;
use crate::raft::types::{Entry, EntryId, NodeId, Payload, Proposal, RequestId};
use crate::testpoints::{Mark, mark, mutate};

/// Reserves room for the leader's own proposals, so that leases expire on time under any load.
/// These proposals may exceed `uncommitted_bytes_max` by the fraction `1 / RESERVED_PART`.
const RESERVED_PART: usize = 8;

impl RaftNode {
    /// Appends commands to the log if this member leads, else forwards them to the leader. Refused
    /// proposals are reported in `Ready.refused`. The caller learns the outcome of the others when
    /// it applies their entries.
    pub fn propose(&mut self, proposals: Vec<Proposal>) {
        if let Some(leader) = self.role.reachable_leader() {
            if !proposals.is_empty() {
                self.send(leader, Body::Propose { proposals });
            }
        } else if let Some((ids, why)) =
            self.append_proposals(proposals, self.config.uncommitted_bytes_max)
        {
            self.out.refused.extend(ids.into_iter().map(|id| (id, why)));
        }
        self.assert_invariants();
    }

    /// Appends commands that originate in the leader, such as lease expiries. They are never
    /// forwarded. Refused commands come back in `Ready.refused`.
    pub(crate) fn propose_as_leader(&mut self, proposals: Vec<Proposal>) {
        let bytes_max = self.config.uncommitted_bytes_max;
        let with_reserve = bytes_max.saturating_add(bytes_max / RESERVED_PART);
        if let Some((ids, why)) = self.append_proposals(proposals, with_reserve) {
            self.out.refused.extend(ids.into_iter().map(|id| (id, why)));
        }
        self.assert_invariants();
    }

    /// Appends or refuses the proposals that a follower forwarded in this term.
    pub(crate) fn handle_propose(&mut self, from: NodeId, proposals: Vec<Proposal>) {
        if !self.forwards.is_complete() {
            mark(Mark::ProposalUnanswered);
            return;
        }
        let proposals = self.forwards.fresh_proposals(from, proposals);
        // Proposals forwarded by replicas (permanent learners) may fill only half of
        // `uncommitted_bytes_max`. This leaves room for clients that are connected to voters.
        let part = if self.membership.current().is_replica(from) { 2 } else { 1 };
        let bytes_max = self.config.uncommitted_bytes_max / part;
        if let Some((ids, why)) = self.append_proposals(proposals, bytes_max)
            && !ids.is_empty()
        {
            self.send(from, Body::Refused { ids, why });
        }
    }

    /// Reports to the caller that the leader refused requests which this member had forwarded.
    pub(crate) fn handle_refused(&mut self, ids: Vec<RequestId>, why: Refusal) {
        let own_id = self.config.id;
        for id in ids.into_iter().filter(|id| id.origin == own_id) {
            if let Some(follower) = self.role.follower_mut() {
                follower.reads.remove(id);
            }
            self.out.refused.push((id, why));
        }
    }

    /// Appends proposals in order, if this member leads, until the unapplied entries reach
    /// `bytes_max`. Returns the ids of any refused proposals, and the reason.
    fn append_proposals(
        &mut self,
        proposals: Vec<Proposal>,
        bytes_max: usize,
    ) -> Option<(Vec<RequestId>, Refusal)> {
        let ids_of =
            |proposals: Vec<Proposal>| proposals.iter().map(|proposal| proposal.id).collect();
        let Some(leader) = self.role.leader() else {
            return Some((ids_of(proposals), Refusal::NotLeader));
        };
        // Refuse proposals during a leadership transfer. Example: if leader 1 replicated a new
        // entry to member 3 after sending `TimeoutNow` to member 2, both would refuse to vote for
        // 2.
        let transferring = leader.transfer.is_some();
        mutate!(ProposeInTransfer => let transferring = false);
        if transferring {
            mark(Mark::ProposalInTransfer);
            return Some((ids_of(proposals), Refusal::Transferring));
        }
        let mut proposals = proposals.into_iter();
        while let Some(proposal) = proposals.next() {
            let id = proposal.id;
            let entry = self.next_entry(Payload::Command(proposal));
            let waiting = self.log.unapplied_bytes();
            let total = waiting.saturating_add(entry.size_bytes());
            if waiting > 0 && total > bytes_max {
                // Refuse all later proposals too, even small ones, so that each member's proposals
                // stay in order.
                let ids =
                    std::iter::once(id).chain(proposals.map(|proposal| proposal.id)).collect();
                return Some((ids, Refusal::Busy));
            }
            self.log.append(entry);
        }
        None
    }

    /// Builds an entry with `payload`, the next free log index and the current term.
    pub(crate) fn next_entry(&self, payload: Payload) -> Entry {
        Entry { id: EntryId { term: self.term, index: self.log.last().index.next() }, payload }
    }
}
