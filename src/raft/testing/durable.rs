//! A member's simulated disk, for tests. It holds the state that survives a crash and is read at a
//! restart.

use crate::raft::config::Restored;
use crate::raft::ready::Persist;
use crate::raft::types::{Configuration, Entry, EntryId, HardState, Index, SnapshotMeta};

use super::invariants::configuration_in;
#[cfg(feature = "sim")]
use super::state_encoding::StateEncoder;

/// Term, vote, snapshot and log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durable {
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// The snapshot after which the log begins.
    pub base: SnapshotMeta,
    /// The log.
    pub entries: Vec<Entry>,
}

impl Durable {
    /// The disk of a new member.
    pub fn new(config: Configuration) -> Self {
        let base = SnapshotMeta { last: EntryId::default(), config };
        Self { hard_state: HardState::default(), base, entries: Vec::new() }
    }

    /// The last entry of the log.
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base.last, |entry| entry.id)
    }

    /// The entry at `index`, if it is in the log.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.0.checked_sub(self.base.last.index.0 + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Whether the entry with this id is in the log, or covered by the snapshot.
    pub fn holds(&self, id: EntryId) -> bool {
        id.index <= self.base.last.index || self.entry(id.index).is_some_and(|entry| entry.id == id)
    }

    /// The latest membership in the log.
    pub fn configuration(&self) -> &Configuration {
        self.entries.iter().rev().find_map(configuration_in).unwrap_or(&self.base.config)
    }

    /// Writes `batch` to this disk.
    pub fn write(&mut self, batch: &Persist) {
        self.hard_state = batch.hard_state;
        if let Some(meta) = &batch.snapshot {
            self.base = meta.clone();
            self.entries.clear();
        }
        let Some(first) = batch.entries.first() else { return };
        assert!(first.id.index <= self.last().index.next(), "a gap in the log on disk");
        assert!(first.id.index > self.base.last.index, "rewrites what the snapshot holds");
        self.entries.retain(|entry| entry.id.index < first.id.index);
        self.entries.extend_from_slice(&batch.entries);
    }

    /// Saves a snapshot up to `meta.last`, which must be in this log, and drops the entries it
    /// covers.
    pub fn save_snapshot(&mut self, meta: SnapshotMeta) {
        self.entries.retain(|entry| entry.id.index > meta.last.index);
        self.base = meta;
    }

    /// The state with which a member restarts.
    pub fn restored(&self) -> Restored {
        Restored {
            hard_state: self.hard_state,
            base: self.base.clone(),
            entries: self.entries.clone(),
            applied: self.base.last.index,
            rejoined_in: None,
        }
    }

    /// Encodes this state for the model checker, which uses it to recognise visited states.
    #[cfg(feature = "sim")]
    pub fn encode(&self, out: &mut StateEncoder<'_>) {
        out.hard_state(&self.hard_state);
        out.snapshot(&self.base);
        out.list_of(self.entries.iter(), StateEncoder::entry);
    }
}
