//! The sizes of a store that are compared with the quota and the memory limit.

use crate::testpoints::mutate;

use super::revision::Revision;
use super::version::Cost;
use super::{Store, lease_index};

/// The maximum number of copies of the users and roles. Each backup or snapshot in progress holds
/// one.
const AUTH_COPIES: u64 = 8;

/// The history that a compaction has discarded, and that is still in memory.
#[derive(Debug, Default)]
pub(in crate::kv) struct Discarded {
    pub(super) all: Cost,
    /// The size and memory of the tombstones written at the compacted revision. They stay until the
    /// next compaction.
    pub(super) tombstones: Cost,
    /// The first compacted change whose discarded bytes have not been added to `all` yet.
    pub(in crate::kv) next: Option<Revision>,
}

impl Discarded {
    /// Adds the cost of the versions that become unreadable when the change at `at` is compacted.
    pub(in crate::kv) fn count(
        &mut self,
        record: &super::KeyVersions,
        at: Revision,
        compacted: i64,
    ) {
        // Skip a preceding tombstone: it was already counted with the deletion that wrote it.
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

    /// Resets the cost of retained tombstones. A new compaction calls this, because it frees the
    /// tombstones that the previous compaction had to keep.
    pub(in crate::kv) fn release_tombstones(&mut self) {
        self.tombstones = Cost::default();
    }

    pub(in crate::kv) fn note_freed(&mut self, freed: Cost) {
        self.all -= freed;
    }
}

/// The memory use of a store, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// The size that counts toward the quota: readable keys and history, leases, users and roles.
    /// It depends on neither readers nor physical compaction, so it is equal on all members.
    pub(crate) used: u64,
    /// Compacted history that is still in memory, because a reader has pinned it or physical
    /// compaction has not reached it yet.
    pub(crate) held: u64,
    /// The memory in addition to `used` and `held`: the allocator's rounding, copies of long keys,
    /// a reserve for one tombstone per key, and `overhead`.
    pub(crate) extra_memory: u64,
    /// The memory that does not grow with the size of the keys: tables of leases, copies of users,
    /// the tombstones of the compacted revision, and unused slots.
    pub(crate) overhead: u64,
    /// The memory of the compacted revision's tombstones. It is included in `overhead`, and the
    /// next compaction frees it.
    pub(crate) tombstones: u64,
    /// Whether `used` will still drop, because the bytes discarded by the last compaction have not
    /// all been subtracted yet.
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
