//! Replication (§5.3): a leader makes every follower's log match its own.
//!
//! Inputs only move cursors. Messages are made when the caller takes its
//! [`Ready`](super::ready::Ready), so proposals that arrived together leave in one append per
//! follower. Appends leave while the leader's own disk writes (thesis §10.2.1); the leader counts
//! its own copy of an entry once it is durable.
//!
//! A new commit index is sent at once, in an empty append if necessary, because clients and watches
//! on the followers are waiting for it.

pub(crate) mod commit;
pub(crate) mod follower;
pub(crate) mod progress;
pub(crate) mod proposal;
pub(crate) mod snapshot;

use crate::testpoints::{Mark, mark, mutate};

use super::config::Config;
use super::log::Log;
use super::message::Body;
use super::node::RaftNode;
use super::role::{Leader, RoleState};
use super::types::{Entry, EntryId, Index, NodeId, Payload};

use progress::{Progress, ProgressState};

impl RaftNode {
    /// Makes this member the leader, after a quorum voted for it (§5.2).
    pub(super) fn become_leader(&mut self) {
        let next = self.log.last().index.next();
        let others = self.membership.current().members();
        let id = self.config.id;
        let leader = Leader::new(others.into_iter().filter(|peer| *peer != id), next);
        assert!(self.term_leader.is_none(), "a term has one leader");
        self.term_leader = Some(id);
        self.elections_unanswered = 0;
        self.enter(RoleState::Leader(leader));
        // Append an empty entry, which commits the entries of earlier terms with it (§5.4.2, §8).
        // Example: leader 2 inherits the uncommitted entry 7 from leader 1. Without the empty
        // entry, entry 7 and all reads would wait until some client writes.
        let noop = self.next_entry(Payload::Noop);
        mutate!(NoopForgotten => return);
        self.log.append(noop);
    }

    /// Advances a leader's timers by one tick, and does the work that is due.
    pub(super) fn tick_leader(&mut self) {
        let silent_max = self.election_ticks_max();
        let Some(leader) = self.role.leader_mut() else { return };
        for (id, progress) in &mut leader.peers {
            progress.ticks_since_contact =
                progress.ticks_since_contact.saturating_add(1).min(silent_max + 1);
            if self.membership.current().learners.contains(id) {
                progress.catch_up.tick(silent_max);
            }
        }
        let heartbeat_due = leader.tick(self.config.heartbeat_ticks);
        if self.step_down_without_quorum() {
            return;
        }
        self.tick_transfer();
        self.tick_snapshots();
        self.advance_change();
        self.drop_removed_peers();
        if heartbeat_due {
            self.broadcast_heartbeat();
        }
    }

    /// Counts a tick that the leader missed, and sends heartbeats if they are due (see
    /// [`RaftNode::tick_late`]).
    pub(super) fn tick_leader_late(&mut self) {
        let Some(leader) = self.role.leader_mut() else { return };
        for progress in leader.peers.values_mut() {
            progress.missed_ticks = progress.missed_ticks.saturating_add(1);
        }
        if leader.tick(self.config.heartbeat_ticks) {
            self.broadcast_heartbeat();
        }
    }

    fn broadcast_heartbeat(&mut self) {
        let Some(leader) = self.role.leader_mut() else { return };
        for progress in leader.peers.values_mut() {
            progress.loss_checked = false;
        }
        let peers: Vec<NodeId> = leader.peers.keys().copied().collect();
        for peer in peers {
            self.send_heartbeat(peer);
        }
    }

    /// Sends a heartbeat. Its commit index is at most what `peer` is known to hold.
    ///
    /// Example: leader 1 has committed entry 7, while member 3 still holds a different entry 7 from
    /// an old term. A heartbeat compares no logs, so commit index 7 would make member 3 apply the
    /// wrong entry.
    pub(super) fn send_heartbeat(&mut self, peer: NodeId) {
        let Some(leader) = self.role.leader_mut() else { return };
        let Some(progress) = leader.peers.get_mut(&peer) else {
            return;
        };
        let commit = progress.matched().min(self.log.committed());
        mutate!(HeartbeatCommitsAll => let commit = self.log.committed());
        progress.commit_sent = progress.commit_sent.max(commit);
        let round = leader.reads.round();
        let successor = leader.successor();
        let leader_log = self.log_extent();
        self.send(peer, Body::Heartbeat { commit, round, successor, leader_log });
    }

    /// Handles the acknowledgement that follower `from` holds the log up to `last`.
    pub(super) fn handle_appended(&mut self, from: NodeId, last: Index) {
        // Ignore an acknowledgement beyond the leader's log, which no correct follower sends.
        if last > self.log.last().index {
            return;
        }
        let base = self.log.base().index;
        if let Some(progress) = self.heard_from(from) {
            progress.confirm(last, base);
            self.advance_commit();
            self.promote_when_due(from);
            self.advance_transfer(from, false);
        }
    }

    /// Handles a rejected append: follower `from` lacks the entry at `prev`, so the leader probes
    /// further back.
    pub(super) fn handle_rejected(&mut self, from: NodeId, prev: Index, hint: EntryId) {
        // Find the leader's last entry that could match, given the follower's hint (§5.3).
        let limit = EntryId { term: hint.term, index: hint.index.min(prev) };
        let possible = self.log.highest_possible(limit);
        if let Some(progress) = self.heard_from(from) {
            let is_current = progress.reject(prev, possible.index);
            mark(if is_current { Mark::ProbeMovesBack } else { Mark::StaleRejection });
        }
    }

    /// Handles a heartbeat reply, by which `from` confirms this leader for read round `round`.
    pub(super) fn handle_heartbeat_reply(&mut self, from: NodeId, round: u64) {
        let Some(leader) = self.role.leader() else { return };
        if round > leader.reads.round() {
            return;
        }
        let Some(progress) = self.heard_from(from) else {
            return;
        };
        if progress.round_confirmed < round {
            progress.round_confirmed = round;
            self.release_reads();
        }
        self.detect_loss(from);
        self.promote_when_due(from);
        self.advance_transfer(from, true);
    }

    /// Checks whether appends to `peer` were lost, by sending an empty append that follows the last
    /// entry sent. The peer rejects it if it lacks that entry (see `progress`).
    ///
    /// The check runs at most once per heartbeat interval: read rounds cause many heartbeat
    /// replies, and a missing acknowledgement is usually just in flight.
    fn detect_loss(&mut self, peer: NodeId) {
        let last = self.log.last().index;
        let Some(progress) = self.role.progress_mut(peer) else { return };
        if std::mem::replace(&mut progress.loss_checked, true) {
            return;
        }
        let sent = match progress.state() {
            ProgressState::Probe { unanswered: Some(sent) } => *sent,
            ProgressState::Replicate(_) if progress.matched() < last => progress.next().prev(),
            ProgressState::Probe { unanswered: None }
            | ProgressState::Replicate(_)
            | ProgressState::Snapshot { .. } => return,
        };
        if sent < self.log.base().index {
            progress.probe_from(progress.matched().next());
            return;
        }
        let prev = self.log.id_at(sent);
        let commit = self.log.committed();
        self.send(peer, Body::Append { prev, entries: Vec::new(), commit });
    }

    /// Sends to each follower as much as its progress allows.
    pub(super) fn replicate(&mut self) {
        let Some(leader) = self.role.leader_mut() else { return };
        let mut messages = Vec::new();
        for (peer, progress) in &mut leader.peers {
            let wants_snapshot = replicate_to(progress, &self.log, &self.config, |body| {
                messages.push((*peer, body));
            });
            if wants_snapshot {
                self.out.snapshots_wanted.push(*peer);
            }
        }
        for (peer, body) in messages {
            self.send(peer, body);
        }
    }

    /// Goes back to probing `peer` after its connection broke, since appends in flight may be lost.
    pub(super) fn follower_link_lost(&mut self, peer: NodeId) {
        if let Some(progress) = self.role.progress_mut(peer) {
            progress.link_lost();
        }
    }
}

/// Sends the entries that one follower lacks, as far as the in-flight limits allow. Returns true if
/// the follower needs a snapshot instead.
fn replicate_to(
    progress: &mut Progress,
    log: &Log,
    config: &Config,
    mut send: impl FnMut(Body),
) -> bool {
    let (last, commit) = (log.last().index, log.committed());
    loop {
        let idle = progress.next() > last;
        let wait = match progress.state() {
            ProgressState::Probe { unanswered } => unanswered.is_some(),
            ProgressState::Replicate(_) if idle => progress.commit_sent >= commit,
            ProgressState::Replicate(window) => {
                let full = window.is_full(config.inflight_messages_max, config.inflight_bytes_max);
                if full {
                    mark(Mark::WindowFull);
                }
                full
            }
            ProgressState::Snapshot { .. } => true,
        };
        if wait {
            return false;
        }
        let prev = progress.next().prev();
        if prev < log.base().index {
            if progress.ticks_since_contact > config.election_ticks_max {
                // Postpone the snapshot until the unresponsive peer replies again.
                mark(Mark::SnapshotPostponed);
                progress.pause();
                return false;
            }
            if progress.snapshot_rest_ticks > 0 {
                mark(Mark::SnapshotRested);
                progress.pause();
                return false;
            }
            progress.await_snapshot();
            return true;
        }
        let entries = log.slice(progress.next(), last, config.append_bytes_max);
        let bytes = entries.iter().map(Entry::size_bytes).sum();
        let upto = entries.last().map_or(prev, |entry| entry.id.index);
        progress.sent(upto, bytes);
        progress.commit_sent = commit;
        send(Body::Append { prev: log.id_at(prev), entries, commit });
    }
}
