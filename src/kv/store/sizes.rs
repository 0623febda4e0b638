//! The sizes of a store that the quota and the memory limit look at.

use crate::testpoints::mutate;

use super::revision::Revision;
use super::version::Cost;
use super::{Store, lease_index};

/// Every backup and snapshot in progress copies the users and roles: at most this many copies.
const AUTH_COPIES: u64 = 8;

/// The history that a compaction has discarded, and that is still in memory.
#[derive(Debug, Default)]
pub(in crate::kv) struct Discarded {
    pub(super) all: Cost,
    /// The part that only the next compaction frees: the tombstones of the compacted revision.
    pub(super) tombstones: Cost,
    /// The first change that has not been counted.
    pub(in crate::kv) next: Option<Revision>,
}

impl Discarded {
    /// Counts the versions that the change of a key at `at` has made unreadable.
    pub(in crate::kv) fn count(
        &mut self,
        record: &super::KeyVersions,
        at: Revision,
        compacted: i64,
    ) {
        // A tombstone was counted at its own change.
        if let Some(before) = record.before(at).filter(|before| !before.is_tombstone()) {
            self.all += before.cost();
        }
        if let Some(tombstone) = record.exactly(at).filter(|version| version.is_tombstone()) {
            self.all += tombstone.cost();
            if at.main == compacted {
                self.tombstones += tombstone.cost();
                self.tombstones += Cost::of_entry(tombstone.key());
            }
        }
    }

    /// A later compaction lets the remaining tombstones go.
    pub(in crate::kv) fn release_tombstones(&mut self) {
        self.tombstones = Cost::default();
    }

    pub(in crate::kv) fn note_freed(&mut self, freed: Cost) {
        self.all -= freed;
    }
}

/// What a store holds, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// What the quota counts: readable keys and history, leases, users and roles. It depends on
    /// neither readers nor physical compaction, so it is equal on all members.
    pub(crate) used: u64,
    /// Compacted history that waits for a reader, or for physical compaction.
    pub(crate) held: u64,
    /// The memory beyond both: the allocator's rounding, copies of long keys, the tombstones that
    /// deleting every key would add, and the overhead.
    pub(crate) extra_memory: u64,
    /// The memory that does not grow with the size of the keys: tables of leases, copies of users,
    /// the tombstones of the compacted revision, and unused slots.
    pub(crate) overhead: u64,
    /// The part of the overhead that the next compaction frees.
    pub(crate) tombstones: u64,
    /// Whether `used` still includes a part of what the last compaction has discarded.
    pub(crate) is_shrinking: bool,
}

impl Store {
    pub(crate) fn sizes(&self) -> Sizes {
        let Discarded { all, tombstones, .. } = self.discarded;
        let held = all.size_bytes - tombstones.size_bytes;
        let used = self.size_in_use_bytes() - all.size_bytes;
        mutate!(TombstonesCounted => let used = used + tombstones.size_bytes);
        mutate!(HeldHistoryCounted => let used = used + held);
        let overhead = self.leases.len() as u64 * lease_index::EXTRA_MEMORY_BYTES
            + self.auth.size_bytes() * AUTH_COPIES
            + self.auth.uncounted_bytes()
            + tombstones.memory_bytes
            + self.index.size_bytes().1;
        let extra_memory = self.index.extra_memory_bytes(all) + overhead;
        let is_shrinking = self.next_uncounted().is_some();
        Sizes {
            used,
            held,
            extra_memory,
            overhead,
            tombstones: tombstones.memory_bytes,
            is_shrinking,
        }
    }
}
