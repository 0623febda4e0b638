//! Leadership transfer (thesis §3.10).
//!
//! The leader stops accepting requests, brings the target's log up to date, and orders the target
//! to campaign at once (`TimeoutNow`). Pending reads are still answered if a quorum confirms their
//! round.
//!
//! The target skips the pre-vote, and sets the `transfer` flag in its vote requests. The flag alone
//! would let any host depose a live leader, so the leader's heartbeats name the target, and members
//! honour the flag only from that candidate.
//!
//! If no election follows within an election timeout, the leader resumes its work. The next time
//! that it chooses a target, it prefers a different one.

use thiserror::Error;

use crate::raft::message::Body;
use crate::raft::node::RaftNode;
use crate::raft::role::{RoleState, Transfer};
use crate::raft::types::NodeId;
use crate::testpoints::{Mark, mark, mutate};

use super::Campaign;

/// Why no transfer began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TransferError {
    /// This member does not lead.
    #[error("not the leader")]
    NotLeader,
    /// The target of the leadership transfer is not a voter.
    #[error("member {0} is not a voter")]
    NotVoter(NodeId),
    /// The target leads already.
    #[error("member {0} leads already")]
    AlreadyLeader(NodeId),
    /// No other voter was heard from within an election timeout.
    #[error("no other voter is in touch")]
    NoTarget,
}

impl RaftNode {
    /// Transfers leadership to `to`, or to the most caught-up voter that was heard from lately. A
    /// call with another target replaces the first. Success shows as a change of the `SoftState`.
    pub fn transfer_leadership(&mut self, to: Option<NodeId>) -> Result<(), TransferError> {
        let target = match to {
            Some(target) => target,
            None => self.best_target()?,
        };
        let Some(leader) = self.role.leader_mut() else {
            return Err(TransferError::NotLeader);
        };
        if target == self.config.id {
            return Err(TransferError::AlreadyLeader(target));
        }
        if !self.membership.current().voters.contains(&target) {
            return Err(TransferError::NotVoter(target));
        }
        if leader.transfer.as_ref().is_none_or(|transfer| transfer.target != target) {
            leader.transfer = Some(Transfer { target, elapsed_ticks: 0, ordered: false });
            if let Some(progress) = leader.peers.get_mut(&target) {
                progress.resume();
            }
            self.advance_transfer(target, false);
        }
        self.assert_invariants();
        Ok(())
    }

    /// The most caught-up other voter that was heard from within an election timeout. Targets of
    /// failed attempts are skipped, unless there is no other choice.
    fn best_target(&mut self) -> Result<NodeId, TransferError> {
        let Some(leader) = self.role.leader_mut() else {
            return Err(TransferError::NotLeader);
        };
        let config = self.membership.current();
        let in_touch = leader.peers.iter().filter(|(id, progress)| {
            config.voters.contains(id)
                && progress.ticks_since_contact < self.config.election_ticks_min
        });
        // Break ties by the lowest id, so that the choice is deterministic.
        let best = in_touch.max_by_key(|(id, progress)| {
            (
                !leader.targets_failed.contains(id),
                progress.matched(),
                std::cmp::Reverse(progress.ticks_since_contact),
                std::cmp::Reverse(**id),
            )
        });
        let best = best.map(|(id, _)| *id).ok_or(TransferError::NoTarget)?;
        if leader.targets_failed.contains(&best) {
            leader.targets_failed.clear();
        }
        Ok(best)
    }

    /// Sends `TimeoutNow` to `peer` if it is the target of the leadership transfer and has the
    /// whole log. With `again`, sends it even if it was sent before, since it may have been lost.
    ///
    /// Example: if target 3 campaigned while it lacked an entry that members 1 and 2 hold, it would
    /// depose leader 1 and then lose the election.
    pub(crate) fn advance_transfer(&mut self, peer: NodeId, again: bool) {
        let last = self.log.last().index;
        let Some(leader) = self.role.leader_mut() else { return };
        let Some(transfer) = &mut leader.transfer else {
            return;
        };
        let caught_up = leader.peers.get(&peer).is_some_and(|peer| peer.matched() == last);
        mutate!(TransferTooEarly => let caught_up = true);
        if transfer.target == peer && caught_up && (again || !transfer.ordered) {
            transfer.ordered = true;
            // Send the other voters a heartbeat first. They refuse to vote for the transfer target
            // until a heartbeat has announced it.
            let voters: Vec<NodeId> = self.other_voters().filter(|voter| *voter != peer).collect();
            for voter in voters {
                self.send_heartbeat(voter);
            }
            self.send(peer, Body::TimeoutNow);
        }
    }

    /// Whether the leader of this term has named `candidate` as the target of its transfer.
    ///
    /// Example: leader 1 transfers to member 2. Member 3 must not be able to depose the leader just
    /// by setting the `transfer` flag in a vote request of its own.
    pub(super) fn is_successor(&self, candidate: NodeId) -> bool {
        mutate!(SuccessorUnnamed => return true);
        let successor = match &self.role {
            RoleState::Follower(follower) => follower.successor,
            RoleState::Leader(leader) => leader.successor(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
        };
        successor == Some(candidate)
    }

    /// Advances the timer of the leadership transfer, and aborts the transfer after an election
    /// timeout.
    pub(crate) fn tick_transfer(&mut self) {
        let ticks_max = self.config.election_ticks_max;
        let Some(leader) = self.role.leader_mut() else { return };
        if let Some(transfer) = &mut leader.transfer {
            transfer.elapsed_ticks += 1;
            if transfer.elapsed_ticks >= ticks_max {
                mark(Mark::TransferTimedOut);
                leader.targets_failed.insert(transfer.target);
                leader.transfer = None;
            }
        }
    }

    /// Starts an election at once, if the order comes from this member's leader and this member can
    /// lead. For example, member 2 ignores an order from member 3 while it follows member 1.
    pub(crate) fn handle_timeout_now(&mut self, from: NodeId) {
        let follower = self.role.follower();
        let follows = follower.is_some_and(|follower| follower.leader == Some(from));
        mutate!(StaleTimeoutNow => let follows = true);
        if follows && self.promotable() && self.halt.is_none() {
            self.start_election(Campaign::Transfer);
        } else {
            mark(Mark::TimeoutNowIgnored);
        }
    }
}
