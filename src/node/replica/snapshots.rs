//! When a snapshot is due, which followers wait for one, and which received ones are removed.

use std::collections::BTreeMap;

use crate::node::client::reply::Replies;
use crate::raft::{Body, EntryId, Index, LogCacheLimits, Message, NodeId, SnapshotMeta};
use crate::testpoints::{Mark, mark};

use super::super::event::Effect;
use super::Replica;
use super::pending::Tick;

/// The state of this member's own snapshots.
#[derive(Debug, Default)]
pub(super) struct SnapshotWork {
    /// Log written since the last snapshot, in bytes.
    pub(super) log_bytes: u64,
    /// The size of the data, as last reported.
    pub(super) data_bytes: Option<u64>,
    /// `log_bytes` when the snapshot in progress began.
    pub(super) saving: Option<u64>,
    /// The last index of the latest one; 0 if there is none that can be read.
    pub(super) latest: Index,
    /// The snapshot in progress reaches at least this index.
    pub(super) saving_upto: Index,
    /// The followers that wait for a snapshot, each with the index that it must reach.
    pub(super) wanted_by: BTreeMap<NodeId, Index>,
    /// The disk is almost full: snapshots are made earlier, so that the log is shorter.
    pub(super) disk_space_short: bool,
    /// Failed snapshots since the last successful one.
    pub(super) failures: u32,
    /// No snapshot begins before this tick.
    pub(super) retry_at: Tick,
    /// The last entries of snapshots that arrived since the last flush. Once the core has taken one
    /// of them, that is removed from here.
    pub(super) received: Vec<EntryId>,
}

/// On an almost full disk, a snapshot is due after this fraction of the usual log.
const SHORT_PART: u64 = 16;

/// While no member is known to need old entries, the log in memory is this fraction of the data. It
/// serves followers that are a little behind when this member becomes their leader.
const UNNEEDED_PART: usize = 32;

/// A follower gets the latest snapshot if the log after it takes at most this fraction of the limit
/// in memory. The rest is for the writes during the transfer.
const RECENT_PART: usize = 4;

/// Maximum number of doublings of the retry delay, which starts from an election timeout.
const RETRY_DOUBLINGS_MAX: u32 = 6;

impl SnapshotWork {
    /// Whether a snapshot may become due by ticks alone.
    pub(super) fn is_retrying(&self) -> bool {
        self.failures > 0 || self.disk_space_short
    }

    /// A message arrived, which the core has not seen yet.
    pub(super) fn note_received(&mut self, message: &Message) {
        if let Body::InstallSnapshot { meta } = &message.body {
            self.received.push(meta.last);
        }
    }

    /// The log restarts after `last`.
    pub(super) fn taken(&mut self, last: EntryId) {
        if let Some(at) = self.received.iter().position(|received| *received == last) {
            self.received.swap_remove(at);
        }
    }
}

impl<T: Replies> Replica<T> {
    /// The size of the log since the latest snapshot, in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.snapshots.log_bytes
    }

    pub(super) fn snapshot_wanted(&mut self, peer: NodeId) {
        let SnapshotWork { latest, log_bytes, saving, saving_upto, .. } = self.snapshots;
        // The core repeats its request during a long transfer.
        let is_sending = latest > Index(0) && !self.snapshots.wanted_by.contains_key(&peer);
        if is_sending && self.is_snapshot_pending(peer) {
            self.effects.push(Effect::SendSnapshot { to: peer });
            return;
        }
        let recent_bytes = self.config.log_cache_limits.lagging_bytes_max / RECENT_PART;
        // With a halted state machine or a full disk, no later one may come.
        let is_recent = log_bytes <= recent_bytes as u64 || latest >= self.applied;
        let is_best = is_recent || self.snapshots.is_retrying();
        if self.log_continues(latest) && is_best {
            self.snapshots.wanted_by.remove(&peer);
            self.laggard_awaits(peer, latest);
            self.effects.push(Effect::SendSnapshot { to: peer });
            return;
        }
        mark(Mark::SnapshotAwaited);
        // A snapshot that began while the follower was away may end before the log begins.
        let is_in_progress = saving.is_some() && self.log_continues(saving_upto);
        let upto = if is_in_progress { saving_upto } else { self.applied };
        // A repeated request must not put the goal beyond the snapshot that is being written.
        let upto = *self.snapshots.wanted_by.entry(peer).or_insert(upto);
        self.laggard_awaits(peer, upto);
        self.save_snapshot();
    }

    /// Starts a new snapshot at once: sending the unreadable one would fail at the same offset for
    /// every peer.
    pub(super) fn snapshot_unreadable(&mut self, upto: Index) {
        if upto == self.snapshots.latest {
            self.snapshots.latest = Index(0);
            self.save_snapshot();
        }
    }

    /// The core ignores a snapshot that arrives when another member leads, or when the log already
    /// reaches its index. Its file may be as large as all data, and the next one needs the space.
    pub(super) fn remove_ignored_snapshots(&mut self) {
        let ignored = self.snapshots.received.drain(..);
        self.effects.extend(ignored.map(Effect::RemoveReceived));
    }

    /// The size of the data was reported.
    pub(super) fn data_is(&mut self, data_bytes: u64) {
        self.snapshots.data_bytes = Some(data_bytes);
        self.shrink_log();
        if self.snapshots.log_bytes > self.enough_log_bytes() {
            self.save_snapshot();
        }
    }

    /// The size of the log at which a snapshot is due. No more log is kept in memory either.
    fn enough_log_bytes(&self) -> u64 {
        let least = self.config.snapshot_log_bytes_min;
        let least = if self.snapshots.disk_space_short { least / SHORT_PART } else { least };
        least.max(self.snapshots.data_bytes.unwrap_or(u64::MAX))
    }

    /// Discards log in memory that no follower is likely to need.
    pub(super) fn shrink_log(&mut self) {
        let enough_bytes = usize::try_from(self.enough_log_bytes()).unwrap_or(usize::MAX);
        let LogCacheLimits { bytes_max, lagging_bytes_max } = self.config.log_cache_limits;
        let mut bytes_max = bytes_max.min(enough_bytes);
        if !self.raft.has_absent_follower() {
            bytes_max =
                bytes_max.min((enough_bytes / UNNEEDED_PART).max(self.config.raft.ready_bytes_max));
        }
        let needs = self.log_needs();
        self.raft.shrink_log_for(LogCacheLimits { bytes_max, lagging_bytes_max }, &needs);
    }

    /// A member that joined has an empty configuration before the first one in its log: a snapshot
    /// of such an index would have no members.
    pub(super) fn save_snapshot(&mut self) {
        let known = !self.raft.membership_at(self.applied).voters.is_empty();
        let rested = self.now >= self.snapshots.retry_at;
        // While the state machine is halted, one snapshot is enough.
        let same = self.halted_before().is_some() && self.applied <= self.snapshots.latest;
        if known && rested && !same && self.snapshots.saving.is_none() {
            self.snapshots.saving = Some(self.snapshots.log_bytes);
            self.snapshots.saving_upto = self.applied;
            self.effects.push(Effect::SaveSnapshot);
        }
    }

    /// Retries with backoff, because each attempt fills up a nearly full disk.
    pub(super) fn snapshot_failed(&mut self) {
        let work = &mut self.snapshots;
        work.saving = None;
        let doublings = work.failures.min(RETRY_DOUBLINGS_MAX);
        work.failures = work.failures.saturating_add(1);
        work.retry_at = self.now + (u64::from(self.config.raft.election_ticks_max) << doublings);
    }

    /// Repeats snapshots that failed or were postponed.
    pub(super) fn tick_snapshots(&mut self) {
        self.shrink_log();
        let due = self.snapshots.log_bytes > self.enough_log_bytes();
        if self.snapshots.is_retrying() && (due || !self.snapshots.wanted_by.is_empty()) {
            self.save_snapshot();
        }
    }

    pub(super) fn snapshot_saved(&mut self, meta: &SnapshotMeta) {
        (self.snapshots.failures, self.snapshots.retry_at) = (0, 0);
        if let Some(covered) = self.snapshots.saving.take() {
            self.snapshots.log_bytes = self.snapshots.log_bytes.saturating_sub(covered);
        }
        self.snapshots.latest = self.snapshots.latest.max(meta.last.index);
        let latest = self.snapshots.latest;
        let is_continued = self.log_continues(latest);
        let served =
            self.snapshots.wanted_by.extract_if(.., |_, upto| is_continued || *upto <= latest);
        self.effects.extend(served.map(|(to, _)| Effect::SendSnapshot { to }));
        if !self.snapshots.wanted_by.is_empty() {
            self.save_snapshot();
        }
    }
}
