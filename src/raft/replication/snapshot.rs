//! Snapshots for followers that need discarded parts of the log (§7).
//!
//! The core handles only the metadata of a snapshot. The caller transfers the content, checks it
//! before it passes `InstallSnapshot` to the core, and loads it into the state machine. The leader
//! requests the transfer of a snapshot once and waits for the caller's report. Since the report may
//! be lost, it probes the follower regularly, and finally requests a snapshot again. If snapshots
//! to a follower fail repeatedly (its disk may be full), the delay between them grows: each attempt
//! costs disk and network in proportion to the state.

use crate::raft::message::Body;
use crate::raft::node::RaftNode;
use crate::raft::types::{Index, NodeId, SnapshotMeta};
use crate::testpoints::{Mark, mark, mutate};

use super::progress::{Progress, ProgressState};

/// A snapshot is requested again if its outcome is not reported within this many election timeouts.
const SNAPSHOT_RETRY_TIMEOUTS: u32 = 32;

/// How much memory applied entries may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogCacheLimits {
    /// Maximum bytes of log entries to keep in memory when no reachable follower needs the oldest
    /// ones.
    pub bytes_max: usize,
    /// Maximum bytes of log entries to keep in memory while a reachable follower still needs them.
    /// At least `bytes_max`.
    pub lagging_bytes_max: usize,
}

impl RaftNode {
    /// Reports the end of a snapshot transfer to `peer`. The snapshot covers the log up to `upto`,
    /// and `ok` says whether it arrived completely. The follower acknowledges it separately.
    pub fn snapshot_sent(&mut self, peer: NodeId, ok: bool, upto: Index) {
        let last = self.log.last().index;
        let timeout_ticks = self.config.election_ticks_max;
        let Some(progress) = self.role.progress_mut(peer) else { return };
        match progress.state() {
            ProgressState::Snapshot { .. } => {
                if ok {
                    progress.snapshot_arrived();
                } else {
                    mark(Mark::SnapshotFailed);
                    progress.snapshot_failed(timeout_ticks);
                }
                let reached = if ok { upto.min(last) } else { Index(0) };
                progress.probe_from(reached.max(progress.matched()).next());
                // Pause until the follower's next reply, so that a failing snapshot transfer is not
                // retried in a tight loop.
                progress.pause();
            }
            ProgressState::Probe { .. } | ProgressState::Replicate(_) => {}
        }
        self.assert_invariants();
    }

    /// Advances the snapshot timers by one tick. Probes each follower that awaits a snapshot once
    /// per election timeout, and gives up on a transfer whose outcome is never reported.
    pub(super) fn tick_snapshots(&mut self) {
        let timeout_ticks = self.config.election_ticks_max;
        let Some(leader) = self.role.leader_mut() else { return };
        let mut to_probe = Vec::new();
        for (id, progress) in &mut leader.peers {
            let next = progress.matched().next();
            progress.snapshot_rest_ticks = progress.snapshot_rest_ticks.saturating_sub(1);
            if let ProgressState::Snapshot { waited_ticks } = progress.state_mut() {
                *waited_ticks += 1;
                if *waited_ticks >= timeout_ticks * SNAPSHOT_RETRY_TIMEOUTS {
                    progress.probe_from(next);
                } else if *waited_ticks % timeout_ticks == 0 {
                    to_probe.push(*id);
                }
            }
        }
        // Probe with an empty append. A follower that has installed the snapshot acknowledges it,
        // and a rejection is ignored.
        let (prev, commit) = (self.log.base(), self.log.committed());
        for id in to_probe {
            self.send(id, Body::Append { prev, entries: Vec::new(), commit });
        }
    }

    /// Handles a fully received snapshot. If this member has already committed the snapshot's last
    /// entry, or has that entry in its log, the log is kept. Otherwise the snapshot replaces it.
    pub(crate) fn handle_install_snapshot(&mut self, meta: SnapshotMeta) {
        let last = meta.last;
        let stale = last.index <= self.log.committed();
        mutate!(StaleSnapshot => let stale = false);
        let held = self.log.holds(last);
        mutate!(SnapshotCutsLog => let held = false);
        if stale {
            mark(Mark::StaleSnapshotIgnored);
            // Ignore a snapshot of entries that are already committed here. Example: member 3 has
            // applied and compacted 90 entries. A delayed snapshot up to 50 would undo them.
            self.set_pending_ack(self.log.committed());
        } else if held {
            mark(Mark::SnapshotHeldAlready);
            // The log already contains the snapshot's last entry, so keep the log and only advance
            // the commit index (§7). Example: member 3 has acknowledged entry 60. Installing a
            // snapshot up to 50 would drop ten entries that leader 1 counts on.
            self.log.commit_to(last.index);
            self.set_pending_ack(last.index);
        } else {
            mark(Mark::SnapshotReplacesLog);
            // Replace both the log and the membership. Example: if member 4 joined within the
            // compacted entries, the snapshot is how member 3 learns that a quorum now takes three
            // votes.
            self.log.restore(last);
            mutate!(SnapshotKeepsMembership => return self.set_pending_ack(last.index));
            self.membership.restore(meta.config);
            self.set_pending_ack(last.index);
        }
    }

    /// Discards a bounded number of applied entries, oldest first, to bring the log within
    /// `limits`.
    ///
    /// Entries that a reachable follower lacks are kept, up to the larger limit. Otherwise the
    /// follower would need a snapshot, and under steady writes another one as soon as the first
    /// arrived.
    ///
    /// `needs` lists followers, each with the last index of the snapshot that it has or is
    /// receiving. Later entries are kept even if that follower is unresponsive.
    pub(crate) fn shrink_log(&mut self, limits: LogCacheLimits, needs: &[(NodeId, Index)]) {
        let base = self.log.base().index;
        let held = self.least_held(needs);
        let lacking = held.is_some_and(|held| held <= base);
        let bytes_max = if lacking { limits.lagging_bytes_max } else { limits.bytes_max };
        let Some(compactable) = self.log.compactable_to(bytes_max) else {
            return;
        };
        if lacking {
            mark(Mark::LaggardGivenUp);
        }
        let upto = held.filter(|_| !lacking).map_or(compactable, |held| compactable.min(held));
        if upto < compactable {
            mark(Mark::LogKeptForLaggard);
        }
        self.compact(upto);
    }

    /// Whether this member leads, and a follower other than a replica is unreachable. That follower
    /// will need entries when it returns.
    pub(crate) fn has_absent_follower(&self) -> bool {
        let silent_max = self.config.election_ticks_max;
        self.awaited_followers().any(|(_, progress)| progress.ticks_since_contact >= silent_max)
    }

    /// The followers for which a leader keeps its log: all but the replicas (permanent learners).
    ///
    /// Example: replica 4 lags behind on a slow link. No quorum will need it, so leader 1 frees the
    /// memory and sends it a snapshot later.
    fn awaited_followers(&self) -> impl Iterator<Item = (&NodeId, &Progress)> {
        let followers = self.role.leader().into_iter().flat_map(|leader| &leader.peers);
        followers.filter(|(id, _)| {
            mutate!(LogKeptForReplica => return true);
            !self.membership.current().is_replica(**id)
        })
    }

    /// Whether this member leads, and `peer` waits for a snapshot.
    pub(crate) fn awaits_snapshot(&self, peer: NodeId) -> bool {
        let state = self.role.progress(peer).map(Progress::state);
        matches!(state, Some(ProgressState::Snapshot { .. }))
    }

    /// Bytes of the log in memory.
    pub(crate) fn log_bytes(&self) -> usize {
        self.log.bytes()
    }

    /// Whether this member leads, and has heard from `peer` within an election timeout.
    pub(crate) fn is_in_touch(&self, peer: NodeId) -> bool {
        let silent_ticks = self.role.progress(peer).map(|progress| progress.ticks_since_contact);
        silent_ticks.is_some_and(|ticks| ticks < self.config.election_ticks_max)
    }

    /// The highest index up to which the log can be discarded without dropping entries that a
    /// follower needs. Only followers that are reachable or listed in `needs` count.
    fn least_held(&self, needs: &[(NodeId, Index)]) -> Option<Index> {
        let held = |(peer, progress): (&NodeId, &Progress)| {
            let matched = progress.matched();
            let need = needs.iter().find(|(id, _)| id == peer).map(|(_, upto)| matched.max(*upto));
            need.or_else(|| self.is_in_touch(*peer).then_some(matched))
        };
        self.awaited_followers().filter_map(held).min()
    }

    /// Discards entries up to `upto`, all of them applied. A follower that lacks one of them will
    /// need a snapshot.
    pub fn compact(&mut self, upto: Index) {
        self.log.compact(upto);
        self.membership.compact(upto.min(self.log.base().index));
        self.assert_invariants();
    }
}
