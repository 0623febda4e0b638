//! What other threads know of a store without its lock.

use std::sync::{Arc, Mutex};

use crate::os::sync::MutexExt;

use super::store::Store;
use super::store::sizes::Sizes;
use super::types::AlarmKind;

/// The revision and the sizes of a store. Clones share the values.
#[derive(Clone, Debug, Default)]
pub struct StoreFigures(Arc<Mutex<Figures>>);

#[derive(Debug, Default)]
struct Figures {
    revision: i64,
    size_bytes: u64,
    sizes: Sizes,
    has_space_alarm: bool,
    is_unused: bool,
}

impl StoreFigures {
    /// The [revision](Store::revision) of the store.
    pub fn revision(&self) -> i64 {
        self.0.locked().revision
    }

    /// The [size](Store::size_bytes) of the store.
    pub fn size_bytes(&self) -> u64 {
        self.0.locked().size_bytes
    }

    /// The [sizes](Store::sizes) of the store, and whether the alarm `NOSPACE` is active.
    pub(crate) fn space(&self) -> (Sizes, bool) {
        let figures = self.0.locked();
        (figures.sizes, figures.has_space_alarm)
    }

    /// Whether the store [is unused](Store::is_unused).
    pub(crate) fn is_unused(&self) -> bool {
        self.0.locked().is_unused
    }

    pub(super) fn follow(&self, store: &Store) {
        let figures = Figures {
            revision: store.revision(),
            size_bytes: store.size_bytes(),
            sizes: store.sizes(),
            has_space_alarm: store.alarms().any(|(alarm, _)| alarm.kind == AlarmKind::NoSpace),
            is_unused: store.is_unused(),
        };
        *self.0.locked() = figures;
    }
}
