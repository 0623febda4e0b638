//! Compaction: discarding history, in two parts.
//!
//! The logical part is a command: from then on, revisions below it cannot be read on any member.
//! The physical part frees memory, in steps between commands, except for history that an earlier
//! reader still needs. Its progress differs between members and affects nothing but memory. Like
//! etcd it keeps what a read at exactly the compacted revision returns, and a tombstone of exactly
//! that revision (etcd #19179), which a watch that starts there must receive.
//!
//! A step iterates over the list of changes, not over the keys. Each change up to the target has
//! replaced the previous version of its key, so that version can be discarded.
//!
//! A second cursor runs ahead over the same list, ignores pins, and only counts the discarded
//! bytes. The quota excludes those bytes, so neither a slow reader nor the remaining tombstones
//! keep a store over its quota.

use crate::testpoints::{Mark, mark, mutate};

use super::error::Error;
use super::store::Store;
use super::store::revision::Revision;
use super::store::revision_log::Change;

impl Store {
    /// Logical compaction: makes the revisions below `revision` unreadable. As in etcd, compacting
    /// to the same revision twice is an error.
    pub(super) fn compact(&mut self, revision: i64) -> Result<(), Error> {
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        self.compacted = revision;
        self.discarded.release_tombstones();
        Ok(())
    }

    /// Whether compacted history still occupies memory.
    pub(crate) fn compaction_pending(&self) -> bool {
        self.changes.first() < self.compacted
            || self.changes.get(self.next_at(self.compacted)).is_some()
    }

    /// Revokes the pins that block physical compaction. Returns false if there are none.
    pub(super) fn revoke_oldest_pins(&mut self) -> bool {
        let is_reached = |pin: &i64| *pin < self.compacted && *pin <= self.changes.first();
        self.pins.lowest().filter(is_reached).map(|pin| self.pins.revoke_upto(pin)).is_some()
    }

    /// The next compacted change whose discarded bytes are not yet subtracted from the
    /// [sizes](Self::sizes).
    pub(super) fn next_uncounted(&self) -> Option<(Revision, Change)> {
        let at = self.discarded.next.unwrap_or(Revision { main: self.changes.first(), sub: 0 });
        self.changes.get(at).filter(|_| at.main <= self.compacted).map(|change| (at, change))
    }

    /// Adds up the bytes that the compaction discards, examining up to `budget` changes. Returns
    /// true when all are counted. Given the same budget as `sweep_step`, this counts each version
    /// before `sweep_step` frees it.
    fn count_step(&mut self, budget: usize) -> bool {
        for _ in 0..budget {
            let Some((at, change)) = self.next_uncounted() else { return true };
            if let Change::Of(number) = change {
                let record = self.index.numbered(number).expect("a listed change has a record");
                self.discarded.count(record, at, self.compacted);
            }
            let is_last = at.sub as usize + 1 == self.changes.count(at.main);
            let next = Revision { sub: at.sub + 1, ..at };
            self.discarded.next =
                Some(if is_last { Revision { main: at.main + 1, sub: 0 } } else { next });
        }
        false
    }

    /// One step of physical compaction: examines up to `budget` changes and, once all are done,
    /// defragments the remaining versions. Returns true if nothing is left to do now. History that
    /// readers have pinned is freed later.
    pub(super) fn compact_step(&mut self, budget: usize) -> bool {
        let before_bytes = self.size_in_use_bytes();
        let is_counted = self.count_step(budget);
        let is_swept = self.sweep_step(budget);
        self.defrag.note_freed(before_bytes - self.size_in_use_bytes());
        is_counted && is_swept && self.defrag.step(&mut self.index, budget)
    }

    fn sweep_step(&mut self, budget: usize) -> bool {
        let target = self.pins.lowest().map_or(self.compacted, |pin| pin.min(self.compacted));
        if target < self.compacted {
            mark(Mark::CompactionHeld);
        }
        if self.swept.main == target && self.swept.sub > 0 {
            mark(Mark::CompactionResumed);
        }
        for _ in 0..budget {
            match self.changes.front() {
                Some((at, change)) if at.main < target => {
                    if let Change::Of(number) = change {
                        self.discarded.note_freed(self.index.trim(number, at, true));
                    }
                    self.changes.pop();
                    continue;
                }
                Some(_) | None => {}
            }
            // Keep the changes of the target revision in the list, because a watch may start there.
            // The next compaction removes that revision's tombstones.
            let tombstone_too = false;
            mutate!(TombstoneCompacted => let tombstone_too = true);
            let at = self.next_at(target);
            let Some(change) = self.changes.get(at) else {
                return true;
            };
            if let Change::Of(number) = change {
                self.discarded.note_freed(self.index.trim(number, at, tombstone_too));
            }
            self.swept = Revision { main: target, sub: at.sub + 1 };
        }
        false
    }

    /// The next change of revision `main` that physical compaction examines.
    fn next_at(&self, main: i64) -> Revision {
        Revision { main, sub: if self.swept.main == main { self.swept.sub } else { 0 } }
    }
}
