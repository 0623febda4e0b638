//! Notices that writes have stopped although the members still hear each other (ADR 60).
//!
//! | state | evidence | consequence |
//! |---|---|---|
//! | the disk is *stalled* | a write takes much longer than recent ones (`in_flight`) | a leader transfers leadership |
//! | the disk is *hung* | a stall outlasts the request timeout | the member is not ready, and answers no heartbeat |
//! | the *commit is stalled* | entries have waited for the request timeout, and none was committed | the member is not ready |
//!
//! A hung follower thus counts in no quorum: a leader that is left with too few others steps down.
//! The third rule covers every other cause. It deposes no leader, because the leader may be sending
//! the snapshot that restores its quorum.

use crate::node::client::reply::Replies;
use crate::raft::{Body, Index, Message};

use super::Engine;

#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The commit index at the last tick.
    commit: Index,
    /// For how many ticks entries have waited behind `commit`.
    commit_wait_ticks: u32,
}

impl<T: Replies> Engine<T> {
    /// Whether a batch has waited for the disk for too long.
    pub fn disk_stalled(&self) -> bool {
        self.in_flight.is_stalled(self.config.disk_stall_ticks)
    }

    /// Whether the disk has been stalled for so long that requests time out.
    pub(crate) fn disk_hung(&self) -> bool {
        let is_late = self.in_flight.longest_wait_ticks() > u64::from(self.config.request_ticks);
        is_late && self.disk_stalled()
    }

    /// Whether entries have waited for so long that requests time out, although there is a leader.
    /// A member with a hung disk cannot tell: it takes no entries, while the others may commit.
    pub(crate) fn commit_stalled(&self) -> bool {
        let is_late = self.stalls.commit_wait_ticks > self.config.request_ticks;
        is_late && self.awaits_commit() && !self.disk_hung()
    }

    fn awaits_commit(&self) -> bool {
        let commit = self.raft.committed();
        commit == self.stalls.commit
            && commit < self.raft.last_index()
            && self.seen.leader.is_some()
    }

    pub(super) fn tick_commit_wait(&mut self) {
        let waited_ticks = self.stalls.commit_wait_ticks.saturating_add(1);
        self.stalls.commit_wait_ticks = if self.awaits_commit() { waited_ticks } else { 0 };
        self.stalls.commit = self.raft.committed();
    }

    /// Whether this member withholds `message` because its disk is hung.
    ///
    /// Example: the disks of members 2 and 3 hang. If both still answered heartbeats, member 1
    /// would go on leading, and would look healthy while every write fails.
    pub(super) fn withholds(&self, message: &Message) -> bool {
        matches!(message.body, Body::HeartbeatReply { .. }) && self.disk_hung()
    }
}
