//! Per-connection state that requests share. It is freed when the last request releases it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use crate::os::sync::MutexExt;

use super::ConnectionId;

#[derive(Debug)]
pub(super) struct PerConnection<T>(Mutex<Table<T>>);

#[derive(Debug)]
struct Table<T> {
    entries: BTreeMap<ConnectionId, Weak<T>>,
    /// The table size that triggers the next removal of dead entries. It is set to twice the number
    /// of live entries, which amortises the cost.
    sweep_at: usize,
}

impl<T> PerConnection<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Table { entries: BTreeMap::new(), sweep_at: 0 }))
    }

    pub(super) fn get(&self, connection: ConnectionId) -> Option<Arc<T>> {
        self.0.locked().entries.get(&connection)?.upgrade()
    }

    /// Returns the state of `connection`, creating it with `new` if needed. Without a `connection`,
    /// returns new state that is not shared.
    pub(super) fn get_or(
        &self,
        connection: Option<ConnectionId>,
        new: impl FnOnce() -> T,
    ) -> Arc<T> {
        let Some(connection) = connection else { return Arc::new(new()) };
        let mut table = self.0.locked();
        if let Some(known) = table.entries.get(&connection).and_then(Weak::upgrade) {
            return known;
        }
        if table.entries.len() >= table.sweep_at {
            table.entries.retain(|_, state| state.strong_count() > 0);
            table.sweep_at = 2 * table.entries.len();
        }
        let state = Arc::new(new());
        table.entries.insert(connection, Arc::downgrade(&state));
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_connection_table_drops_entries_that_are_no_longer_referenced() {
        let states = PerConnection::new();
        let held = states.get_or(Some(ConnectionId(0)), || 7);
        for id in 1..100 {
            assert_eq!(*states.get_or(Some(ConnectionId(id)), || id), id);
        }
        assert!(Arc::ptr_eq(&held, &states.get_or(Some(ConnectionId(0)), || 8)));
        assert!(states.0.locked().entries.len() <= 2);
    }
}
