//! Derives the member's [`Status`] from the engine, and publishes it for probes and metrics.

use std::sync::Arc;

use crate::node::status::Status;
use crate::node::status::readiness::Circumstances;
use crate::raft::Role;
use crate::storage::Disk;
use crate::telemetry::metrics::mirror;

use super::{Driver, PeerSender};

impl<S: PeerSender, D: Disk> Driver<S, D> {
    /// Publishes the status if it has changed. Between ticks, only urgent changes such as a new
    /// leader are published.
    pub(super) fn publish(&self, ticked: bool) {
        let last = self.status.borrow();
        let next = self.status_after(&last);
        let changed = if ticked { **last != next } else { next.is_urgent_since(&last) };
        // The borrow holds the read lock, which would block the publication.
        drop(last);
        if !changed {
            return;
        }
        let metrics = &self.metrics;
        metrics.has_leader.set(i64::from(next.leader.is_some()));
        metrics.is_leader.set(i64::from(next.role == Role::Leader));
        metrics.term.set(next.term.0.cast_signed());
        metrics.is_learner.set(i64::from(next.learner));
        metrics.apply_halted.set(i64::from(next.halted_before.is_some()));
        mirror(&metrics.committed_index, next.commit.0);
        mirror(&metrics.applied_index, next.applied.0);
        metrics.proposals_pending.set(i64::try_from(next.proposals_pending).unwrap_or(i64::MAX));
        next.publish(&self.status);
    }

    fn status_after(&self, last: &Status) -> Status {
        let raft = self.engine.raft();
        let seen = self.engine.seen();
        let (disk_hung, commit_stalled) = (self.engine.disk_hung(), self.engine.commit_stalled());
        let can_commit = !disk_hung && !commit_stalled;
        let (node_id, config) = (self.identity.node_id, raft.membership());
        // A node that joins has no configuration yet.
        let learner = config.learners.contains(&node_id) || config.voters.is_empty();
        let replica = config.is_replica(node_id);
        Status {
            node_id,
            cluster_id: self.identity.cluster_id,
            name: Arc::clone(&self.identity.name),
            role: seen.role,
            term: seen.term,
            leader: seen.leader,
            commit: raft.committed(),
            applied: self.engine.applied(),
            last_index: raft.last_index(),
            term_starts: last.term_starts.updated(raft),
            log_bytes: self.engine.log_bytes(),
            match_indexes: Arc::clone(&self.match_indexes),
            proposals_pending: self.engine.proposals_pending(),
            alive: true,
            has_lost_leader: self.engine.has_lost_leader(),
            lag: self.engine.lag(),
            circumstances: Circumstances::default(),
            leader_confirmed: seen.role == Role::Leader
                && can_commit
                && raft.quorum_contact_ticks().is_some_and(|silent| silent <= self.confirm_ticks),
            applied_at_start: self.engine.caught_up(),
            lacks_data: self.engine.lacks_data(),
            is_intact: self.engine.is_intact(),
            disk_stalled: self.engine.disk_stalled(),
            disk_hung,
            commit_stalled,
            halted_before: self.engine.halted_before(),
            shutting_down: self.engine.stopping(),
            learner,
            replica,
            removed: last.removed,
        }
    }
}
