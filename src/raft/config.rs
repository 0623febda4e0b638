//! The inputs of a new node: its settings, and the state that was restored from disk.
//!
//! Time is counted in ticks, whose length the caller chooses.

use std::collections::BTreeMap;

use super::types::{
    Configuration, DirectoryId, Entry, HardState, Index, NodeId, Payload, SnapshotMeta, Term,
};

/// The settings of one member. They need not agree across a cluster, but the election timeouts
/// should.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// This member.
    pub id: NodeId,
    /// The id of this member's data directory.
    pub directory_id: DirectoryId,
    /// The interval between heartbeats.
    pub heartbeat_ticks: u32,
    /// The shortest election timeout. Candidates are refused for this long after a leader's
    /// message.
    pub election_ticks_min: u32,
    /// The longest election timeout. After this long, a leader without a quorum steps down, and a
    /// leadership transfer is aborted.
    pub election_ticks_max: u32,
    /// The longest random delay between losing the connection to the leader and starting a
    /// pre-vote. The shortest is one tick.
    pub leader_lost_delay_ticks_max: u32,
    /// Maximum bytes of entries in one `Append`, unless a single entry is larger.
    pub append_bytes_max: usize,
    /// Maximum number of `Append`s in flight to one follower.
    pub inflight_messages_max: usize,
    /// No more entries are sent to a follower while this many bytes of them are in flight.
    pub inflight_bytes_max: usize,
    /// Maximum bytes of unapplied entries on a leader; beyond it, proposals are refused. If all
    /// entries are applied, a proposal of any size is accepted. Entries count until they are
    /// applied, so a slow disk or state machine also gives clients backpressure.
    pub uncommitted_bytes_max: usize,
    /// Maximum number of reads that may wait for a read index, including reads forwarded by
    /// followers.
    pub reads_pending_max: usize,
    /// Maximum bytes of committed entries in one `Ready`, unless a single entry is larger. The
    /// state machine gets no more entries while it still has this many bytes to apply.
    pub ready_bytes_max: usize,
    /// The configured addresses of the initial members. A membership change adds them to the log.
    pub addresses: BTreeMap<NodeId, String>,
    /// Addresses that replace those in the log. A member listed here or in `addresses` is accepted
    /// as part of the cluster, even if the log does not list it (see `standing`).
    pub address_overrides: BTreeMap<NodeId, String>,
    /// The seed of this node's random numbers.
    pub seed: u64,
}

impl Config {
    /// Panics if the settings contradict each other. That would be a bug, because the caller must
    /// validate them first.
    pub(super) fn assert_sound(&self) {
        assert!(self.heartbeat_ticks >= 1, "heartbeat_ticks must be positive");
        assert!(
            self.heartbeat_ticks < self.election_ticks_min,
            "the heartbeat interval must be shorter than the election timeout"
        );
        assert!(self.election_ticks_min <= self.election_ticks_max, "timeout range is empty");
        assert!(
            self.election_ticks_max <= u32::MAX / 64,
            "multiples of election_ticks_max must not overflow"
        );
        assert!(
            self.leader_lost_delay_ticks_max >= 1,
            "leader_lost_delay_ticks_max must be positive"
        );
        assert!(self.inflight_messages_max >= 1, "inflight_messages_max must be positive");
        assert!(self.inflight_bytes_max >= 1, "inflight_bytes_max must be positive");
        assert!(self.ready_bytes_max >= 1, "ready_bytes_max must be positive");
    }
}

/// The state that was restored from disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Term, vote and commit index from the last complete batch. The node clamps the commit index
    /// to the end of the log.
    pub hard_state: HardState,
    /// The entry after which the log in memory begins, and the configuration at that point. On a
    /// first start, these are index 0, term 0, and the initial members.
    pub base: SnapshotMeta,
    /// The durable entries, consecutive from `base.last.index + 1`.
    pub entries: Vec<Entry>,
    /// The last entry that the state machine holds; at least `base.last.index`.
    pub applied: Index,
    /// The term in which this member rejoins after losing its data directory, if it lost one. It is
    /// at least the term of the rejoin entry (see `rejoin`).
    pub rejoined_in: Option<Term>,
}

impl Restored {
    /// The membership in force: the last that the log holds, committed or not.
    pub fn membership(&self) -> &Configuration {
        let last = self.entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Config(config) => Some(&**config),
            Payload::Noop | Payload::Command(_) => None,
        });
        last.unwrap_or(&self.base.config)
    }
}
