//! How long this member can sleep: see [`RaftNode::idle_ticks`](crate::raft::RaftNode::idle_ticks).

use crate::node::client::reply::Replies;
use crate::testpoints::{Mark, mark};

use super::{CatchUp, Engine};

impl<T: Replies> Engine<T> {
    /// How many of the next ticks have no effect if no other event comes before them. Valid after
    /// [`flush`](Self::flush).
    pub fn idle_ticks(&self) -> u32 {
        let requests = self.pending_proposals.count()
            + self.reads.count()
            + self.transfers.count()
            + self.leases.awaiting_checkpoint.count();
        let paces = !self.laggards.is_empty() || !self.pacer.is_empty();
        let works = !self.in_flight.is_empty() || self.snapshots.is_retrying() || paces;
        let settled = self.seen.leader.is_some()
            && self.catch_up == CatchUp::Done
            && self.membership.is_settled(self.raft.is_removed())
            && self.halted_before().is_none();
        if requests > 0 || works || !settled || self.stopping || self.stalls.awaits_progress() {
            return 0;
        }
        let ticks = self.raft.idle_ticks().min(self.leases.idle_ticks(self.now));
        if ticks > 0 {
            mark(Mark::Idle);
        }
        ticks
    }
}
