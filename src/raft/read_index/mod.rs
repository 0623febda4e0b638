//! Linearizable reads without a log entry (ReadIndex, thesis §6.4).
//!
//! The leader records its commit index, then confirms that it still leads: a quorum must reply to a
//! heartbeat that was sent afterwards. Each round of heartbeats has a number that is never reused
//! in a term, so a late or repeated reply confirms its own round and older ones, never a later one.
//! Reads that arrive meanwhile share the next round, which does not wait for a slow one.
//!
//! A round goes only to the quorum that confirmed the last round first. If that quorum is slow, the
//! round is extended to all voters (ADR 59).
//!
//! A forwarded read needs no round if its follower and the leader are a quorum, as two of three
//! are. The request left the follower after the read began, and in the leader's term. So it shows
//! what a reply to a heartbeat would: the follower had not voted for a later leader by then.
//!
//! A new leader does not know the commit index of its predecessors until it has committed an entry
//! of its own term; until then reads wait. There are no lease reads: they depend on clocks.

pub(crate) mod pending_reads;

use crate::testpoints::{Mark, mark, mutate};

use super::message::{Body, Refusal};
use super::node::RaftNode;
use super::quorum;
use super::ready::ReadState;
use super::types::{Index, NodeId, RequestId, Term};

/// A forwarded read is dropped after this many election timeouts. The limit is generous because a
/// late reply over a slow link is still valid. If the request was lost, the caller retries long
/// before this limit.
const FORWARDED_READ_TIMEOUTS: u32 = 32;

impl RaftNode {
    /// Requests a read index: once the state machine has applied it, a linearizable read may be
    /// answered. The outcome comes in `Ready.reads` or `Ready.refused`, under `id`.
    pub fn read_index(&mut self, id: RequestId) {
        let admitted = match self.role.reachable_leader() {
            Some(leader) => self.forward_read(leader, id),
            None => self.admit_read(id),
        };
        if let Err(why) = admitted {
            self.out.refused.push((id, why));
        }
        self.assert_invariants();
    }

    fn forward_read(&mut self, leader: NodeId, id: RequestId) -> Result<(), Refusal> {
        let follower = self.role.follower_mut().ok_or(Refusal::NotLeader)?;
        if !follower.reads.has_room(id, self.config.reads_pending_max) {
            return Err(Refusal::Busy);
        }
        follower.reads.add(id);
        self.send(leader, Body::ReadIndex { id });
        Ok(())
    }

    fn admit_read(&mut self, id: RequestId) -> Result<(), Refusal> {
        let leader = self.role.leader_mut().ok_or(Refusal::NotLeader)?;
        leader.admit_read(id, self.config.reads_pending_max)
    }

    /// Handles a read that a follower forwarded. A duplicate of an answered request is answered
    /// again.
    pub(super) fn handle_read_index(&mut self, from: NodeId, id: RequestId) {
        if self.is_confirmed_by(from) {
            mark(Mark::ReadConfirmedByRequest);
            self.release_read(id, self.log.committed());
        } else if let Err(why) = self.admit_read(id) {
            self.send(from, Body::Refused { ids: vec![id], why });
        }
    }

    /// The read index for a request that `follower` sent in `term`, or `None` if it cannot be given
    /// without a round of heartbeats.
    pub(crate) fn read_index_confirmed_by(&self, follower: NodeId, term: Term) -> Option<Index> {
        (term == self.term && self.is_confirmed_by(follower)).then(|| self.log.committed())
    }

    /// Whether a read that `follower` forwarded in this term can be answered with the commit index
    /// at once. The request itself confirms the leadership if leader and follower form a quorum.
    fn is_confirmed_by(&self, follower: NodeId) -> bool {
        let serves = self.role.leader().is_some_and(|leader| leader.transfer.is_none());
        let agrees = |voter| voter == self.config.id || voter == follower;
        // Leader and follower must form a quorum. Example: of five voters, leader 1 and follower 2
        // do not. Members 3, 4 and 5 may have elected another leader and committed newer writes.
        let is_quorum = quorum::is_quorum(self.membership.current(), agrees);
        mutate!(ReadConfirmedByMinority => let is_quorum = true);
        // A replica has no vote, so its request confirms nothing. Example: replica 4 may still
        // follow member 1 after 2 and 3 have elected a new leader.
        mutate!(ReplicaConfirmsRead if self.membership.current().is_replica(follower)
            => let is_quorum = true);
        serves && is_quorum && self.has_own_commit()
    }

    /// Whether an entry of the current term is committed. Until then, a new leader's commit index
    /// may be too old for reads (§8, thesis §6.4).
    ///
    /// Example: leader 1 commits entry 7, answers the client and crashes. The new leader 2 holds
    /// the entry, but its commit index is still 6, so a read at that index would miss the write.
    fn has_own_commit(&self) -> bool {
        mutate!(ReadBeforeCommit => return true);
        self.log.term_at(self.log.committed()) == Some(self.term)
    }

    /// Completes a forwarded read with the leader's `index`. The reply is valid however late it
    /// comes, since the leadership was confirmed after the read began.
    pub(super) fn handle_read_index_reply(&mut self, from: NodeId, id: RequestId, index: Index) {
        if let Some(follower) = self.role.follower_mut()
            && follower.leader == Some(from)
            && follower.reads.remove(id)
        {
            self.out.reads.push(ReadState { id, index });
        }
    }

    /// Starts a heartbeat round for the queued reads, or extends a slow round to all voters. Does
    /// nothing until the leader has committed an entry of its own term.
    pub(super) fn start_read_round(&mut self) {
        let committed = self.log.committed();
        let own_commit = self.has_own_commit();
        let Some(leader) = self.role.leader_mut() else { return };
        if !own_commit {
            if leader.reads.pending() > 0 {
                mark(Mark::ReadBeforeFirstCommit);
            }
            return;
        }
        let asked = leader.reads.widen_if_slow();
        if leader.reads.start(committed).is_some() {
            self.send_read_round(&[]);
            self.release_reads();
        } else if let Some(asked) = asked {
            self.send_read_round(&asked);
        }
    }

    /// Sends the heartbeats of the latest ReadIndex round to the voters chosen for it, except those
    /// already `asked`.
    fn send_read_round(&mut self, asked: &[NodeId]) {
        let Some(leader) = self.role.leader() else { return };
        let is_due = |voter: &NodeId| leader.reads.asks(*voter) && !asked.contains(voter);
        let voters: Vec<NodeId> = self.other_voters().filter(is_due).collect();
        for voter in voters {
            self.send_heartbeat(voter);
        }
    }

    /// Releases the pending reads whose heartbeat round a quorum has confirmed.
    ///
    /// Example: leader 1 is partitioned, and members 2 and 3 commit writes in a new term. If member
    /// 1 did not wait for a quorum, it would serve stale data.
    pub(super) fn release_reads(&mut self) {
        let Some(leader) = self.role.leader_mut() else { return };
        let own_round = leader.reads.round();
        let id = self.config.id;
        let confirmed = quorum::reached(self.membership.current(), |voter| {
            if voter == id { own_round } else { leader.round_confirmed(voter) }
        });
        mutate!(ReadUnconfirmed => let confirmed = Some(own_round));
        let Some(confirmed) = confirmed else { return };
        if confirmed == own_round {
            let replied = leader.peers.iter().filter(|(_, peer)| peer.round_confirmed == own_round);
            leader.reads.note_fastest(replied.map(|(id, _)| *id));
        }
        for (id, index) in leader.reads.confirmed(confirmed) {
            self.release_read(id, index);
        }
    }

    /// Delivers the read index to the member that requested it, which may be this one.
    fn release_read(&mut self, id: RequestId, index: Index) {
        if id.origin == self.config.id {
            self.out.reads.push(ReadState { id, index });
            return;
        }
        self.send(id.origin, Body::ReadIndexReply { id, index });
    }

    /// Refuses `reads`, and notifies the member that requested each.
    pub(super) fn refuse_reads(&mut self, reads: Vec<RequestId>, why: Refusal) {
        for id in reads {
            if id.origin == self.config.id {
                self.out.refused.push((id, why));
            } else {
                self.send(id.origin, Body::Refused { ids: vec![id], why });
            }
        }
    }

    /// How long a forwarded read may stay unanswered.
    pub(super) fn forwarded_read_ticks_max(&self) -> u32 {
        self.config.election_ticks_max * FORWARDED_READ_TIMEOUTS
    }
}
