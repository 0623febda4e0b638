//! Pins: history that readers still need. Physical compaction keeps it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::sync::MutexExt;

/// The revisions that readers need, each with the number of those readers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins(Arc<Mutex<BTreeMap<i64, usize>>>);

impl Pins {
    /// Keeps the history that a read at `floor` or above needs, until the pin is dropped.
    pub(crate) fn pin(&self, floor: i64) -> Pin {
        let mut held = self.0.locked();
        *held.entry(floor).or_insert(0) += 1;
        Pin { pins: self.clone(), floor }
    }

    /// The lowest pinned revision.
    pub(crate) fn lowest(&self) -> Option<i64> {
        let held = self.0.locked();
        held.first_key_value().map(|(floor, _)| *floor)
    }
}

/// Keeps history for a reader. Belongs to one store: a store that replaces it has its own pins.
#[derive(Debug)]
pub(crate) struct Pin {
    pins: Pins,
    floor: i64,
}

impl Pin {
    /// Whether it is one of `pins`, and not one of a store that was replaced.
    pub(crate) fn is_of(&self, pins: &Pins) -> bool {
        Arc::ptr_eq(&self.pins.0, &pins.0)
    }
}

impl Clone for Pin {
    /// A further pin on the same history.
    fn clone(&self) -> Self {
        self.pins.pin(self.floor)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut held = self.pins.0.locked();
        if let Some(readers) = held.get_mut(&self.floor) {
            *readers -= 1;
            if *readers == 0 {
                held.remove(&self.floor);
            }
        }
    }
}
