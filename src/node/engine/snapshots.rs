//! Decides when to write a snapshot, when to send one to a follower, and when to delete a received
//! one.

use crate::node::client::reply::Replies;
use crate::raft::{Body, EntryId, Index, LogCacheLimits, Message, NodeId, SnapshotMeta};
use crate::testpoints::{Mark, mark};

use super::super::event::Effect;
use super::Engine;
use super::pending::Tick;

/// The state of this member's own snapshots.
#[derive(Debug, Default)]
pub(super) struct SnapshotWork {
    /// Log written since the last snapshot, in bytes.
    pub(super) log_bytes: u64,
    /// The size of the data, as last reported.
    pub(super) data_bytes: Option<u64>,
    /// The sizes when the current snapshot began. `None` if none is being written.
    pub(super) saving: Option<Covered>,
    /// The size of the data in the latest snapshot.
    pub(super) latest_bytes: u64,
    /// The last index of the latest snapshot; 0 if there is no readable snapshot.
    pub(super) latest: Index,
    /// The disk is almost full: snapshots are made earlier, so that the log is shorter.
    pub(super) disk_space_short: bool,
    /// Failed snapshots since the last successful one.
    pub(super) failures: u32,
    /// No snapshot begins before this tick.
    pub(super) retry_at: Tick,
    /// The last entry of each snapshot that arrived since the last flush, and that the core has not
    /// accepted.
    pub(super) received: Vec<EntryId>,
}

/// What a snapshot takes the place of, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Covered {
    log_bytes: u64,
    data_bytes: u64,
}

/// On an almost full disk, the minimum log size for a snapshot is divided by this.
const SHORT_PART: u64 = 16;

/// While no follower is known to need old entries, only about `data size / UNNEEDED_PART` bytes of
/// log stay in memory. These entries serve slightly lagging followers if this member becomes
/// leader.
const UNNEEDED_PART: usize = 32;

/// Maximum number of doublings of the retry delay, which starts from an election timeout.
const RETRY_DOUBLINGS_MAX: u32 = 6;

/// A snapshot that is being written, or that is waiting for its retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueSnapshot {
    /// The last index of the snapshot to be replaced.
    pub(crate) after: Index,
    pub(crate) data_bytes: u64,
}

impl SnapshotWork {
    /// Whether a snapshot may become due merely because time passes: after a failed snapshot, or
    /// while disk space is short.
    pub(super) fn is_retrying(&self) -> bool {
        self.failures > 0 || self.disk_space_short
    }

    /// Records the snapshot in `message`, if any. Called before the core sees the message.
    pub(super) fn note_received(&mut self, message: &Message) {
        if let Body::InstallSnapshot { meta } = &message.body {
            self.received.push(meta.last);
        }
    }

    /// Records that the core has accepted the received snapshot that ends at `last`.
    pub(super) fn taken(&mut self, last: EntryId) {
        if let Some(at) = self.received.iter().position(|received| *received == last) {
            self.received.swap_remove(at);
        }
    }
}

impl<T: Replies> Engine<T> {
    /// Sets the sizes of the latest snapshot and of the data at the start. With them, a member that
    /// starts on a full disk knows whether a new snapshot would free space.
    #[must_use]
    pub(crate) fn with_sizes(mut self, snapshot_bytes: u64, data_bytes: u64) -> Self {
        self.snapshots.latest_bytes = snapshot_bytes;
        self.snapshots.data_bytes = Some(data_bytes);
        self
    }

    /// The size of the log since the latest snapshot, in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.snapshots.log_bytes
    }

    /// The snapshot that this member has yet to complete, if any.
    pub(crate) fn due_snapshot(&self) -> Option<DueSnapshot> {
        let SnapshotWork { saving, failures, latest, data_bytes, .. } = self.snapshots;
        let is_due = saving.is_some() || (failures > 0 && self.is_snapshot_due());
        is_due.then(|| DueSnapshot { after: latest, data_bytes: data_bytes.unwrap_or(0) })
    }

    /// Handles the Raft core's request to send `peer` a snapshot. A replica must wait in a queue,
    /// unless its snapshot transfer is already running. For any other member, the transfer starts
    /// at once.
    pub(super) fn snapshot_wanted(&mut self, peer: NodeId) {
        mark(Mark::SnapshotAwaited);
        if !self.is_replica(peer) || self.is_being_sent_snapshot(peer) {
            return self.send_snapshot(peer);
        }
        if !self.snapshot_turns.contains(&peer) {
            self.snapshot_turns.push(peer);
        }
        self.serve_next_replica();
    }

    /// Starts sending a snapshot of the applied state to `peer`. The later log entries follow the
    /// snapshot.
    pub(super) fn send_snapshot(&mut self, peer: NodeId) {
        // Report a failure if the applied state cannot be sent yet, as on a new leader that is
        // still loading a snapshot itself. The core will retry.
        if self.applied == Index(0) || !self.log_continues(self.applied) || !self.knows_members() {
            self.raft.snapshot_sent(peer, false, Index(0));
            return;
        }
        // Record a new attempt only once: the core repeats its request during a long transfer.
        if !self.is_snapshot_pending(peer) {
            self.laggard_awaits(peer, self.applied);
        }
        self.effects.push(Effect::SendSnapshot { to: peer });
    }

    /// Starts a new snapshot at once if the latest one is unreadable, because the next start would
    /// fail to load it.
    pub(super) fn snapshot_unreadable(&mut self, upto: Index) {
        if upto == self.snapshots.latest {
            self.snapshots.latest = Index(0);
            self.save_snapshot();
        }
    }

    /// Removes the files of received snapshots that the core ignored, because the next snapshot
    /// needs the disk space. The core ignores a snapshot if its sender no longer leads, or if the
    /// log already reaches its index.
    pub(super) fn remove_ignored_snapshots(&mut self) {
        let ignored = self.snapshots.received.drain(..);
        self.effects.extend(ignored.map(Effect::RemoveReceived));
    }

    /// Records the size of the data, trims the log in memory, and starts a snapshot if one is due.
    pub(super) fn set_data_bytes(&mut self, data_bytes: u64) {
        self.snapshots.data_bytes = Some(data_bytes);
        if self.applied == self.snapshots.latest {
            // This is how the size of a received snapshot becomes known.
            self.snapshots.latest_bytes = self.snapshots.latest_bytes.max(data_bytes);
        }
        self.shrink_log();
        if self.is_snapshot_due() {
            self.save_snapshot();
        }
    }

    /// Whether a snapshot would free enough of the disk to be worth its cost.
    ///
    /// On an almost full disk, the deleted data in the latest snapshot counts too. Example: a
    /// snapshot of 100 MB fills the disk, and a client deletes all keys. The log stays short
    /// because writes are refused, so its size alone would never make the next snapshot due.
    fn is_snapshot_due(&self) -> bool {
        let SnapshotWork { log_bytes, latest_bytes, data_bytes, disk_space_short, .. } =
            self.snapshots;
        let deleted_bytes = latest_bytes.saturating_sub(data_bytes.unwrap_or(u64::MAX));
        let freed_bytes = log_bytes + if disk_space_short { deleted_bytes } else { 0 };
        freed_bytes > self.enough_log_bytes()
    }

    /// The size of the log at which a snapshot is due. It also limits the log kept in memory.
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
        if !self.raft.has_absent_follower() && !self.has_replica_catching_up() {
            bytes_max =
                bytes_max.min((enough_bytes / UNNEEDED_PART).max(self.config.raft.ready_bytes_max));
        }
        let needs = self.log_needs();
        self.raft.shrink_log(LogCacheLimits { bytes_max, lagging_bytes_max }, &needs);
    }

    /// Whether the applied configuration has voters, which a snapshot requires. A member that
    /// joined has an empty configuration until it applies the first one in its log.
    fn knows_members(&self) -> bool {
        !self.raft.membership_at(self.applied).voters.is_empty()
    }

    pub(super) fn save_snapshot(&mut self) {
        let is_backoff_over = self.now >= self.snapshots.retry_at;
        // Skip the snapshot if the state machine has halted and its state is already saved.
        let same = self.halted_before().is_some() && self.applied <= self.snapshots.latest;
        if self.knows_members() && is_backoff_over && !same && self.snapshots.saving.is_none() {
            let SnapshotWork { log_bytes, data_bytes, .. } = self.snapshots;
            self.snapshots.saving =
                Some(Covered { log_bytes, data_bytes: data_bytes.unwrap_or(0) });
            self.effects.push(Effect::SaveSnapshot);
        }
    }

    /// Schedules the retry of a failed snapshot. It backs off, because each attempt fills up a
    /// nearly full disk.
    pub(super) fn snapshot_failed(&mut self) {
        let work = &mut self.snapshots;
        work.saving = None;
        let doublings = work.failures.min(RETRY_DOUBLINGS_MAX);
        work.failures = work.failures.saturating_add(1);
        work.retry_at = self.now + (u64::from(self.config.raft.election_ticks_max) << doublings);
    }

    /// Repeats snapshots that failed or were postponed.
    pub(super) fn tick_snapshots(&mut self) {
        self.serve_next_replica();
        self.shrink_log();
        if self.snapshots.is_retrying() && self.is_snapshot_due() && self.takes_part() {
            self.save_snapshot();
        }
    }

    pub(super) fn snapshot_saved(&mut self, meta: &SnapshotMeta) {
        self.snapshots.failures = 0;
        self.snapshots.retry_at = 0;
        if let Some(covered) = self.snapshots.saving.take() {
            self.snapshots.log_bytes = self.snapshots.log_bytes.saturating_sub(covered.log_bytes);
            self.snapshots.latest_bytes = covered.data_bytes;
        }
        self.snapshots.latest = self.snapshots.latest.max(meta.last.index);
    }
}
