//! Statistics of the store that other threads can read without taking the store's lock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::os::sync::MutexExt;

use super::alarm::Alarms;
use super::store::Store;
use super::store::counts::OperationCounts;
use super::store::sizes::Sizes;
use super::types::{Alarm, AlarmKind};

/// The revision, the sizes and the alarms of a store. Clones share the values.
#[derive(Clone, Debug, Default)]
pub struct StoreFigures(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    figures: Mutex<Figures>,
    /// Outside the lock, because every request reads this flag.
    has_corrupt_alarm: AtomicBool,
}

#[derive(Debug, Default)]
struct Figures {
    summary: StoreSummary,
    alarms: Alarms,
    has_space_alarm: bool,
    is_unused: bool,
}

/// The store's counters, all taken at the same moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoreSummary {
    /// The log index of the last command.
    pub(crate) applied: u64,
    pub(crate) revision: i64,
    pub(crate) compacted_revision: i64,
    pub(crate) size_bytes: u64,
    pub(crate) sizes: Sizes,
    pub(crate) live_keys: usize,
    pub(crate) leases: usize,
    /// The operation counts. Reads since the last write are not included yet.
    pub(crate) operations: OperationCounts,
}

impl StoreFigures {
    /// The [revision](Store::revision) of the store.
    pub fn revision(&self) -> i64 {
        self.0.figures.locked().summary.revision
    }

    /// The [size](Store::size_bytes) of the store.
    pub fn size_bytes(&self) -> u64 {
        self.0.figures.locked().summary.size_bytes
    }

    pub(crate) fn summary(&self) -> StoreSummary {
        self.0.figures.locked().summary
    }

    /// The [sizes](Store::sizes) of the store, and whether the alarm `NOSPACE` is active.
    pub(crate) fn space(&self) -> (Sizes, bool) {
        let figures = self.0.figures.locked();
        (figures.summary.sizes, figures.has_space_alarm)
    }

    /// The [alarms](Store::alarms) of the store.
    pub(crate) fn alarms(&self) -> Vec<(Alarm, bool)> {
        self.0.figures.locked().alarms.iter().collect()
    }

    /// Whether the data of `member` [may be corrupt](Store::is_corrupt).
    pub(crate) fn is_corrupt(&self, member: u64) -> bool {
        self.0.has_corrupt_alarm.load(Ordering::Relaxed)
            && self.0.figures.locked().alarms.is_corrupt(member)
    }

    /// Whether the store [is unused](Store::is_unused).
    pub(crate) fn is_unused(&self) -> bool {
        self.0.figures.locked().is_unused
    }

    pub(super) fn follow(&self, store: &Store, applied: u64) {
        let summary = StoreSummary {
            applied,
            revision: store.revision(),
            compacted_revision: store.compacted_revision(),
            size_bytes: store.size_bytes(),
            sizes: store.sizes(),
            live_keys: store.live_keys(),
            leases: store.lease_count(),
            operations: store.operations(),
        };
        let figures = Figures {
            summary,
            alarms: store.alarms.clone(),
            has_space_alarm: store.alarms().any(|(alarm, _)| alarm.kind == AlarmKind::NoSpace),
            is_unused: store.is_unused(),
        };
        *self.0.figures.locked() = figures;
        let has_corrupt_alarm =
            store.alarms.iter().any(|(alarm, _)| alarm.kind == super::AlarmKind::Corrupt);
        self.0.has_corrupt_alarm.store(has_corrupt_alarm, Ordering::Relaxed);
    }
}
