//! Tracks the state of the log, and checks that each new record is consistent with it.
//!
//! The writer and reader use the same code, so the reader rejects what the writer would never
//! write.

use std::collections::VecDeque;

use crate::raft::types::{EntryId, HardState, Index, SnapshotMeta};
use crate::storage::identity::Identity;

use super::record::{LogRecord, Start};

/// The state of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogState {
    pub(crate) hard_state: HardState,
    /// The snapshot or initial configuration after which the log begins.
    pub(crate) base: SnapshotMeta,
    /// The last entry.
    pub(crate) last: EntryId,
    /// The first segment still needed.
    pub(crate) keep_from: u64,
}

impl LogState {
    pub(crate) fn of_start(start: &Start) -> Self {
        Self {
            hard_state: start.hard_state,
            base: start.base.clone(),
            last: start.last,
            keep_from: start.keep_from,
        }
    }

    /// Builds the start record of the next segment. The caller sets `segment_bytes` once the file
    /// is known.
    pub(crate) fn start(&self, identity: Identity, previous_end_bytes: u64) -> Start {
        Start {
            identity,
            segment_bytes: 0,
            previous_end_bytes,
            keep_from: self.keep_from,
            hard_state: self.hard_state,
            base: self.base.clone(),
            last: self.last,
        }
    }

    /// Applies `record`, which is stored in `segment`. Fails if it contradicts the current state.
    pub(crate) fn apply(&mut self, record: &LogRecord, segment: u64) -> Result<(), &'static str> {
        match record {
            LogRecord::Start(_) => return Err("a segment has two start records"),
            LogRecord::HardState(next) => {
                if next.term < self.hard_state.term {
                    return Err("the term decreases");
                }
                if next.commit < self.hard_state.commit {
                    return Err("a log record lowers the commit index");
                }
                self.hard_state = *next;
            }
            LogRecord::Entry(entry) => {
                if entry.id.index <= self.base.last.index {
                    return Err("an entry's index is not above the base snapshot's index");
                }
                if entry.id.index.prev() > self.last.index {
                    return Err("entries are missing");
                }
                self.last = entry.id;
            }
            LogRecord::Snapshot(base) => {
                if base.last.index < self.base.last.index {
                    return Err("a log record lowers the snapshot index");
                }
                self.last = base.last;
                self.base = base.clone();
                self.keep_from = segment;
            }
            LogRecord::Release { base, keep_from } => {
                let within = self.base.last.index..=self.last.index;
                if !within.contains(&base.last.index) {
                    return Err("a snapshot covers entries that the log lacks");
                }
                if !(self.keep_from..=segment).contains(keep_from) {
                    return Err("a snapshot record discards log segments that are still needed");
                }
                self.base = base.clone();
                self.keep_from = *keep_from;
            }
        }
        Ok(())
    }
}

/// Tracks the size of the log after the base snapshot. It is accurate to about a megabyte, which is
/// enough to decide when a snapshot is due.
#[derive(Debug, Default)]
pub(crate) struct Volume {
    total_bytes: u64,
    /// Samples of the log's size, in ascending order. Each is an entry's index and the value of
    /// `total_bytes` before that entry was written.
    points: VecDeque<(Index, u64)>,
}

impl Volume {
    const STEP_BYTES: u64 = 1 << 20;

    /// Counts a written record group of `bytes`. `first` is the index of its first entry, if it has
    /// one.
    pub(super) fn add(&mut self, first: Option<Index>, bytes: u64) {
        if let Some(first) = first {
            while self.points.back().is_some_and(|(index, _)| *index >= first) {
                self.points.pop_back();
            }
            let due = self
                .points
                .back()
                .is_none_or(|(_, before)| self.total_bytes - before >= Self::STEP_BYTES);
            if due {
                self.points.push_back((first, self.total_bytes));
            }
        }
        self.total_bytes += bytes;
    }

    /// Stops counting the entries up to `base`, which a snapshot now covers.
    pub(crate) fn release(&mut self, base: Index) {
        while self.points.get(1).is_some_and(|(index, _)| index.prev() <= base) {
            self.points.pop_front();
        }
    }

    /// Stops counting all entries so far, because a received snapshot has replaced the log.
    pub(super) fn restart(&mut self) {
        self.points.clear();
    }

    /// The approximate size of the log after the base snapshot.
    pub(super) fn held_bytes(&self) -> u64 {
        self.points.front().map_or(0, |(_, before)| self.total_bytes - before)
    }
}
