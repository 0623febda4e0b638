//! A follower (§5.2, §5.3): it appends the leader's entries and acknowledges them once they are
//! durable.
//!
//! Acknowledgements are cumulative: `pending_ack` is the highest index up to which the log matches
//! the leader's, and the follower acknowledges as much of it as is durable. So batches that become
//! durable together are acknowledged by one message.

use crate::raft::message::{Body, Refusal};
use crate::raft::node::RaftNode;
use crate::raft::notice::{Cause, Notice};
use crate::raft::role::{Follower, RoleState};
use crate::raft::types::{Entry, EntryId, Index, NodeId};
use crate::testpoints::{Mark, mark, mutate};

impl RaftNode {
    /// Follows `leader`, or none yet, in the present term.
    pub(crate) fn become_follower(&mut self, leader: Option<NodeId>) {
        let timeout_ticks = self.draw_election_timeout();
        let follower = Follower::new(leader, timeout_ticks, self.log.persisted());
        self.enter(RoleState::Follower(follower));
    }

    /// `from` claims to lead this term. False if another member does (§5.2): the message is
    /// dropped.
    pub(crate) fn accept_leader(&mut self, from: NodeId) -> bool {
        if self.term_leader.is_some_and(|leader| leader != from) {
            return false;
        }
        self.term_leader = Some(from);
        self.pre_votes_refused = 0;
        self.elections_unanswered = 0;
        self.reset_skipped_campaigns();
        match &mut self.role {
            RoleState::Follower(follower) if follower.leader == Some(from) => {
                if !follower.link_lost {
                    self.detector.observe(follower.elapsed_ticks, &self.config);
                }
                follower.heard();
            }
            RoleState::Follower(_) | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                self.become_follower(Some(from));
            }
            RoleState::Leader(_) => unreachable!("a leader is the leader of its term"),
        }
        true
    }

    /// Entries from the leader (§5.3).
    pub(crate) fn handle_append(
        &mut self,
        from: NodeId,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: Index,
    ) {
        let committed = self.log.committed();
        let overlap = entries.iter().map(|entry| entry.id).take_while(|id| id.index <= committed);
        if self.is_contradicted_by(from, std::iter::once(prev).chain(overlap)) {
            return;
        }
        let (prev, mut entries) = self.skip_committed(prev, entries);
        if !self.log.holds(prev) {
            let hint = self.log.highest_possible(prev);
            self.send(from, Body::Rejected { prev: prev.index, hint });
            return;
        }
        let room = self.room_for(&entries);
        let confirms =
            if entries.is_empty() { !self.is_commit_notice(prev.index, commit) } else { room > 0 };
        entries.truncate(room);
        let upto = Index(prev.index.0 + entries.len() as u64);
        self.splice(entries);
        // An acknowledgement without progress would make the leader send the same again at once.
        if confirms {
            self.set_pending_ack(upto);
        }
        // Entries after `upto` have not been compared with the leader's log.
        self.log.commit_to(commit.min(upto));
    }

    /// Whether an empty append after `prev` only raises the commit index, and so needs no reply. If
    /// it was meant as a probe, the leader repeats it after a heartbeat, without that effect.
    fn is_commit_notice(&self, prev: Index, commit: Index) -> bool {
        let is_acknowledged = self.role.follower().is_some_and(|own| own.confirmed >= prev);
        is_acknowledged && commit.min(prev) > self.log.committed()
    }

    /// Whether any of `ids`, which are in the log of the leader `from`, contradicts what is
    /// committed here. Raft rules that out (§5.4), unless a disk has lost what it had confirmed.
    pub(crate) fn is_contradicted_by(
        &mut self,
        from: NodeId,
        mut ids: impl Iterator<Item = EntryId>,
    ) -> bool {
        let committed = self.committed_id();
        let differs = |id: EntryId| {
            id.index < committed.index && self.log.term_at(id.index).is_some_and(|t| t != id.term)
        };
        let Some(entry) = ids.find(|id| id.contradicts(committed) || differs(*id)) else {
            return false;
        };
        self.out.note(Notice::Contradicted { leader: from, entry, committed });
        true
    }

    /// Removes from an append the entries that are committed here, which the leader of this term
    /// has as well (§5.4).
    fn skip_committed(&self, prev: EntryId, mut entries: Vec<Entry>) -> (EntryId, Vec<Entry>) {
        let committed = self.log.committed();
        let Some(excess) = committed.0.checked_sub(prev.index.0).filter(|excess| *excess > 0)
        else {
            return (prev, entries);
        };
        mark(Mark::CommittedSkipped);
        let excess = usize::try_from(excess).unwrap_or(usize::MAX).min(entries.len());
        (self.log.id_at(committed), entries.split_off(excess))
    }

    /// Makes the log continue with `entries`, of which it may hold some already. Only a conflict
    /// truncates it: a late message may contain less than the log holds.
    fn splice(&mut self, mut entries: Vec<Entry>) {
        let held = self.log.count_held(&entries);
        mutate!(CutMatching => let held = 0);
        let new = entries.split_off(held);
        let Some(first) = new.first() else { return };
        let from = first.id.index;
        if from <= self.log.last().index {
            mark(Mark::ConflictTruncate);
            self.log.truncate(from);
            if let Some(follower) = self.role.follower_mut() {
                follower.confirmed = follower.confirmed.min(from.prev());
                follower.pending_ack =
                    follower.pending_ack.map(|pending_ack| pending_ack.min(from.prev()));
            }
            mutate!(ConfigOutlivesCut => let from = Index(u64::MAX));
            self.membership.truncate(from);
        }
        for entry in new {
            self.membership.append(&entry);
            self.log.append(entry);
        }
    }

    /// The log matches the leader's up to `upto`: to be acknowledged once that is durable.
    pub(super) fn set_pending_ack(&mut self, upto: Index) {
        if let Some(follower) = self.role.follower_mut() {
            follower.pending_ack = follower.pending_ack.max(Some(upto));
        }
    }

    /// Acknowledges to the leader as much as is durable.
    pub(crate) fn send_pending_ack(&mut self) {
        let persisted = self.log.persisted();
        let Some(follower) = self.role.follower_mut() else { return };
        let (Some(leader), Some(pending_ack)) = (follower.leader, follower.pending_ack) else {
            return;
        };
        let last = pending_ack.min(persisted);
        mutate!(AckUndurable => let last = pending_ack);
        let in_full = last == pending_ack;
        if in_full {
            follower.pending_ack = None;
        }
        // Partial acknowledgements are needed: in a steady stream of appends, some entry is never
        // durable yet.
        if in_full || last > follower.confirmed {
            if !in_full {
                mark(Mark::ConfirmedInPart);
            }
            follower.confirmed = follower.confirmed.max(last);
            self.send(leader, Body::Appended { last });
        }
    }

    /// A heartbeat, with the commit index.
    pub(crate) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        round: u64,
        successor: Option<NodeId>,
    ) {
        if let Some(follower) = self.role.follower_mut() {
            follower.successor = successor;
        }
        // The leader sends no more than this member acknowledged; an index beyond the log is stale.
        if commit <= self.log.last().index {
            self.log.commit_to(commit);
        }
        self.send(from, Body::HeartbeatReply { round });
    }

    /// The connection to the leader broke.
    pub(crate) fn leader_link_lost(&mut self) {
        let delay_ticks = self.rng.between(1, self.config.leader_lost_delay_ticks_max);
        let Some(follower) = self.role.follower_mut() else { return };
        follower.link_lost = true;
        let due = follower.campaign_in_ticks.map_or(delay_ticks, |due| due.min(delay_ticks));
        follower.campaign_in_ticks = Some(due);
        let reads = std::mem::take(&mut follower.reads).abandon();
        self.refuse_reads(reads, Refusal::NotLeader);
    }

    /// A tick of a follower.
    pub(crate) fn tick_follower(&mut self) {
        let read_ticks_max = self.forwarded_read_ticks_max();
        let is_syncing = self.awaits_hard_state();
        let Some(follower) = self.role.follower_mut() else { return };
        let lost_reads = follower.reads.tick(read_ticks_max);
        // No candidate or leader can have this member's answer before its term and vote are
        // durable, so their silence means nothing yet.
        if is_syncing && follower.leader.is_none() {
            return self.refuse_reads(lost_reads, Refusal::NotLeader);
        }
        follower.elapsed_ticks += 1;
        let timeout_ticks = self.detector.stretched(follower.timeout_ticks, &self.config);
        let timed_out = follower.elapsed_ticks >= timeout_ticks;
        let cause = match (timed_out, follower.link_lost) {
            (true, _) => Cause::ElectionTimeout,
            (false, true) => Cause::ConnectionLost,
            (false, false) => Cause::NotElected,
        };
        let mut campaign_due = false;
        if let Some(ticks) = &mut follower.campaign_in_ticks {
            *ticks = ticks.saturating_sub(1);
            campaign_due = *ticks == 0;
        }
        self.refuse_reads(lost_reads, Refusal::NotLeader);
        if timed_out || campaign_due {
            self.election_timeout(cause);
        }
    }
}
