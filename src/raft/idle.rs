//! Computes how many ticks an idle member can sleep.
//!
//! Between two heartbeats, most ticks only increase counters. The caller needs no timer for these:
//! it can pass them to the core together, before the next event. The computation is deliberately
//! rough: a member with any work in progress may skip no ticks.

use super::node::RaftNode;
use super::replication::progress::{Progress, ProgressState};
use super::role::{Follower, Leader, RoleState};
use super::types::NodeId;

impl RaftNode {
    /// How many of the next ticks have no effect, provided that no other input arrives.
    ///
    /// The result is at most one heartbeat interval. So if the process is suspended while it sleeps
    /// through these ticks, at most one interval is mistaken for silence of its peers. A follower
    /// that receives heartbeats on time wakes once per heartbeat.
    pub fn idle_ticks(&self) -> u32 {
        let ticks = match &self.role {
            RoleState::Follower(follower) => idle_ticks_of_follower(follower),
            RoleState::Leader(leader) => self.idle_ticks_of_leader(leader),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => 0,
        };
        ticks.min(self.config.heartbeat_ticks)
    }

    fn idle_ticks_of_leader(&self, leader: &Leader) -> u32 {
        let config = self.membership.current();
        let is_peer_idle = |(peer, progress): (&NodeId, &Progress)| {
            config.is_member(*peer) && self.is_peer_idle(progress)
        };
        let is_idle = leader.transfer.is_none()
            && !leader.reads.has_queued()
            && !leader.reads.is_narrow()
            && !config.is_joint()
            && config.is_member(self.config.id)
            && leader.peers.iter().all(is_peer_idle);
        // Wake in time for CheckQuorum. Use the configured election timeout rather than the one
        // lengthened by the failure detector, which can shrink during the sleep.
        let silence = self.quorum_contact_ticks().unwrap_or(u32::MAX);
        let to_silence = self.config.election_ticks_max.saturating_sub(silence);
        let to_heartbeat =
            self.config.heartbeat_ticks.saturating_sub(leader.heartbeat_elapsed_ticks);
        if is_idle { to_heartbeat.min(to_silence).saturating_sub(1) } else { 0 }
    }

    /// Whether the leader has nothing to send to a follower. That is so if all entries and the
    /// commit index were already sent, or if the leader is waiting for the reply to a probe.
    fn is_peer_idle(&self, progress: &Progress) -> bool {
        match progress.state() {
            ProgressState::Replicate(_) => {
                progress.next() > self.log.last().index
                    && progress.commit_sent >= self.log.committed()
            }
            ProgressState::Probe { unanswered } => unanswered.is_some(),
            ProgressState::Snapshot { .. } => false,
        }
    }
}

fn idle_ticks_of_follower(follower: &Follower) -> u32 {
    if follower.campaign_in_ticks.is_some() || follower.reads.pending() > 0 {
        return 0;
    }
    follower.timeout_ticks.saturating_sub(follower.elapsed_ticks).saturating_sub(1)
}
