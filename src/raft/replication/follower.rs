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
    /// Becomes a follower in the current term. `leader` is `None` if no leader is known yet.
    pub(crate) fn become_follower(&mut self, leader: Option<NodeId>) {
        let timeout_ticks = self.draw_election_timeout();
        let follower = Follower::new(leader, timeout_ticks, self.log.persisted());
        self.enter(RoleState::Follower(follower));
    }

    /// Follows `from` as the leader of this term. Returns false if the term already has a different
    /// leader (§5.2), in which case the message must be dropped.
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
            RoleState::Leader(_) => unreachable!("a leader accepted a second leader in its term"),
        }
        true
    }

    /// Appends the leader's entries if this log holds `prev`, and rejects them otherwise (§5.3).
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
        let should_ack =
            if entries.is_empty() { !self.is_commit_notice(prev.index, commit) } else { room > 0 };
        entries.truncate(room);
        let upto = Index(prev.index.0 + entries.len() as u64);
        self.splice(entries);
        // Send no acknowledgement if the append only updated the commit index. Also send none if
        // this member had no room for any of its entries, because the leader would resend them at
        // once.
        if should_ack {
            self.set_pending_ack(upto);
        }
        // Commit no further than `upto`: later entries have not been compared with the leader's
        // log.
        self.log.commit_to(commit.min(upto));
    }

    /// Whether an empty append after `prev` only raises the commit index, and so needs no reply.
    ///
    /// A probe can be mistaken for such an append, which is harmless. The leader resends the probe
    /// after a heartbeat. The resent probe no longer raises the commit index, so it gets a reply.
    fn is_commit_notice(&self, prev: Index, commit: Index) -> bool {
        let is_acknowledged =
            self.role.follower().is_some_and(|follower| follower.confirmed >= prev);
        is_acknowledged && commit.min(prev) > self.log.committed()
    }

    /// Whether any of the leader's entries `ids` contradicts an entry that is committed here. Raft
    /// rules that out (§5.4), unless a disk has lost synced data.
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

    /// Strips from an append the entries that are already committed here. They need no comparison,
    /// since the leader holds every committed entry (§5.4).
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

    /// Appends those of `entries` that the log lacks. The log is truncated only at a conflict.
    ///
    /// Example: member 2 has acknowledged entries 5 to 7 when a delayed append with only entry 5
    /// arrives. Truncating would drop entries 6 and 7, which leader 1 may have committed.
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
            // A truncated configuration is no longer in force. Example: leader 2 overwrites the
            // entry in which leader 1 promoted member 4, so 4 must stop counting as a voter.
            mutate!(ConfigOutlivesCut => let from = Index(u64::MAX));
            self.membership.truncate(from);
        }
        for entry in new {
            self.membership.append(&entry);
            self.log.append(entry);
        }
    }

    /// Schedules an acknowledgement up to `upto`, to be sent once those entries are durable.
    pub(super) fn set_pending_ack(&mut self, upto: Index) {
        if let Some(follower) = self.role.follower_mut() {
            follower.pending_ack = follower.pending_ack.max(Some(upto));
        }
    }

    /// Acknowledges the entries that match the leader's log and are durable.
    ///
    /// Example: if member 2 acknowledged entry 7 before its write ended, leader 1 would commit it.
    /// After a crash of 2, members 2 and 3 could elect a leader that lacks the entry.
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
        // Acknowledge a durable prefix without waiting for the rest. Under a steady stream of
        // appends, the newest entries are always still being written.
        if in_full || last > follower.confirmed {
            if !in_full {
                mark(Mark::ConfirmedInPart);
            }
            follower.confirmed = follower.confirmed.max(last);
            self.send(leader, Body::Appended { last });
        }
    }

    /// Adopts the commit index and the transfer target from a heartbeat, and replies.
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
        // Ignore a commit index beyond the log. A correct leader sends at most the index that this
        // member acknowledged, so this happens only if entries were lost or the leader is faulty.
        if commit <= self.log.last().index {
            self.log.commit_to(commit);
        }
        self.send(from, Body::HeartbeatReply { round });
    }

    /// Schedules an early pre-vote and refuses the forwarded reads, after the connection to the
    /// leader broke.
    pub(crate) fn leader_link_lost(&mut self) {
        let delay_ticks = self.rng.between(1, self.config.leader_lost_delay_ticks_max);
        let Some(follower) = self.role.follower_mut() else { return };
        follower.link_lost = true;
        let due = follower.campaign_in_ticks.map_or(delay_ticks, |due| due.min(delay_ticks));
        follower.campaign_in_ticks = Some(due);
        let reads = std::mem::take(&mut follower.reads).abandon();
        self.refuse_reads(reads, Refusal::NotLeader);
    }

    /// Advances a follower's timers by one tick, and starts a pre-vote if one is due.
    pub(crate) fn tick_follower(&mut self) {
        let read_ticks_max = self.forwarded_read_ticks_max();
        let is_syncing = self.awaits_hard_state();
        let Some(follower) = self.role.follower_mut() else { return };
        let lost_reads = follower.reads.tick(read_ticks_max);
        // While no leader is known, pause the election timer until term and vote are on disk. This
        // member sends its vote only after that write, and the candidate needs time to win with it.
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
