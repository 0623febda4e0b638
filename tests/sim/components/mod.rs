//! Randomised tests of single components: the store, the disk, and some rules of the Raft core.
//! Each test quickly detects the mutants (deliberate bugs) of its component.

pub mod callers;
pub mod disk;
pub mod leases;
pub mod pair;
pub mod poison;
pub mod quorum;
pub mod rebuild;
pub mod store;
pub mod users;

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_node::testpoints::{self, Mark, Mutant};

/// How a test detected ("killed") a mutant.
#[derive(Clone, Debug)]
pub struct Kill {
    /// The seed that exposed the mutant.
    pub seed: u64,
    /// The observed failure.
    pub how: String,
}

/// Bugs of the store.
pub const STORE: &[Mutant] = &[
    Mutant::RevisionNotBumped,
    Mutant::RevisionPerOperation,
    Mutant::TxnReadsItsEnd,
    Mutant::TxnUnchecked,
    Mutant::CompactNewest,
    Mutant::CompactedOffByOne,
    Mutant::FutureAnswered,
    Mutant::TombstoneReadable,
    Mutant::CreationForgotten,
    Mutant::RangeEndIncluded,
    Mutant::ImportForgetsCompaction,
    Mutant::RevisionByKeys,
    Mutant::TombstoneCompacted,
];

/// Bugs of the log and the snapshots on disk.
pub const DISK: &[Mutant] = &[
    Mutant::WalSyncSkipped,
    Mutant::SegmentNameUnsynced,
    Mutant::SnapshotUnsynced,
    Mutant::SnapshotNameUnsynced,
    Mutant::DamageTakenForTear,
    Mutant::ChainUnchecked,
    Mutant::TailNotBlanked,
    Mutant::FoundNotRewritten,
    Mutant::SpareNotZeroed,
    Mutant::StaleSnapshotAdopted,
];

/// Bugs in the leader's checks before it changes the voters. The full simulation misses these bugs,
/// because they show only if crashed members are never restarted.
pub const QUORUM: &[Mutant] = &[Mutant::QuorumGivenUp, Mutant::MovedCounted];

/// Bugs in the handling of undecodable commands and snapshots.
pub const POISON: &[Mutant] = &[Mutant::PoisonProposed, Mutant::SnapshotUnread];

/// Bugs in lease expiry. They show only if one leader proposes an expiry that another leader
/// decided, which never happens in the full simulation.
pub const LEASES: &[Mutant] = &[Mutant::StaleExpiryTaken];

/// Bugs in how a member recognises a peer.
pub const CALLERS: &[Mutant] = &[
    Mutant::AnyCallerRecorded,
    Mutant::LaterDirectoryRefused,
    Mutant::OldDirectoryCounted,
    Mutant::DirectoryUnchecked,
    Mutant::FirstClaimBelieved,
];

/// Bugs of a member that lost its disk. They show only if the member is rebuilt from the first log
/// entry, which is rare in the full simulation.
pub const REBUILD: &[Mutant] = &[Mutant::OldRequestsClaimed];

/// Bugs in permission checks.
pub const USERS: &[Mutant] = &[
    Mutant::PermissionUnapplied,
    Mutant::AuthRevisionStale,
    Mutant::WatchOutlivesPermission,
    Mutant::CompareUnguarded,
];

/// The coverage marks of the store and the disk.
pub const MARKS: &[Mark] = &[
    Mark::CompactedRefused,
    Mark::FutureRefused,
    Mark::TxnRefused,
    Mark::CompactionHeld,
    Mark::CompactionResumed,
    Mark::TombstoneSwept,
    Mark::ReadRestarted,
    Mark::ExportAbandoned,
    Mark::ChangesLost,
    Mark::TornTailCut,
    Mark::UnbegunSegment,
    Mark::LogRestarted,
    Mark::SegmentRolled,
    Mark::UrgentSegment,
    Mark::SpareAllocated,
    Mark::SpareRecycled,
    Mark::GroupMasked,
    Mark::SnapshotReplaced,
    Mark::LateSnapshotIgnored,
    Mark::SnapshotAbandoned,
];

/// Tests the mutant's component with up to `seeds` seeds, until a seed exposes the mutant. Returns
/// `None` if no seed does, or if no component test covers the mutant.
pub fn killed(mutant: Mutant, seeds: u64) -> Option<Kill> {
    let check: fn(u64) -> Result<(), String> = if STORE.contains(&mutant) {
        store::check
    } else if DISK.contains(&mutant) {
        disk::check
    } else if QUORUM.contains(&mutant) {
        quorum::check
    } else if POISON.contains(&mutant) {
        poison::check
    } else if CALLERS.contains(&mutant) {
        callers::check
    } else if REBUILD.contains(&mutant) {
        rebuild::check
    } else if LEASES.contains(&mutant) {
        leases::check
    } else if USERS.contains(&mutant) {
        users::check
    } else {
        return None;
    };
    testpoints::set_mutant(Some(mutant));
    let killed = (0..seeds).find_map(|seed| {
        // A failed assertion inside the store or the log also kills the mutant.
        let outcome = catch_unwind(AssertUnwindSafe(|| check(seed)));
        let how = outcome.unwrap_or_else(|panic| Err(panic_message(panic.as_ref()))).err()?;
        Some(Kill { seed, how })
    });
    testpoints::set_mutant(None);
    if let Some(Kill { seed, how }) = &killed {
        // The kill counts only if the same seed passes without the mutant.
        check(*seed)
            .unwrap_or_else(|what| panic!("fails without {mutant:?} too: {what}; with it: {how}"));
    }
    killed
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    format!("panic: {}", text.unwrap_or_default())
}

/// Random numbers from a seed (`SplitMix64`).
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator. The same seed gives the same numbers.
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x2545_f491_4f6c_dd1d))
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// True with a probability of one in `times`.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// A random element of `items`.
    pub fn of<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize].clone()
    }
}
