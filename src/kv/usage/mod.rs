//! Reports which keys use the store's space: the sizes of keys and their history, as the quota
//! counts them.

mod children;
mod prefixes;
#[cfg(test)]
mod tests;

use std::ops::AddAssign;

use bytes::Bytes;

use super::read::answer::AnswerLost;
use super::store::Store;
use super::store::key_index::{self, Version};
use super::store::pins::Pin;
use super::store::revision::Revision;

pub(crate) use children::{Children, Grouping};
pub(crate) use prefixes::Prefixes;

/// The space that a set of keys uses in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The number of keys that exist (are not deleted).
    pub(crate) keys: u64,
    pub(crate) live_bytes: u64,
    /// The size of older versions and tombstones, which a compaction frees.
    pub(crate) history_bytes: u64,
    /// The revision of the last change.
    pub(crate) modified: i64,
}

impl Usage {
    fn of(version: &Version, is_newest: bool) -> Self {
        let is_live = is_newest && !version.is_tombstone();
        let bytes =
            Store::version_bytes(version.key(), version.value(), is_live && version.lease != 0);
        let (live_bytes, history_bytes) = if is_live { (bytes, 0) } else { (0, bytes) };
        Self { keys: is_live.into(), live_bytes, history_bytes, modified: version.main }
    }

    pub(crate) fn bytes(self) -> u64 {
        self.live_bytes + self.history_bytes
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, more: Self) {
        self.keys += more.keys;
        self.live_bytes += more.live_bytes;
        self.history_bytes += more.history_bytes;
        self.modified = self.modified.max(more.modified);
    }
}

/// Visits every version in a range of keys, in steps, as the store was when the scan began.
#[derive(Debug)]
pub(crate) struct UsageScan {
    /// The key at which the scan continues.
    key: Bytes,
    /// The last visited version of `key`. A step can end within a key, which may have millions of
    /// versions.
    visited: Option<Revision>,
    range_end: Bytes,
    revision: i64,
    compacted: i64,
    pin: Pin,
}

impl UsageScan {
    /// Begins a scan from `key` to `range_end`, which have the same meaning as in a range request.
    pub(crate) fn new(store: &Store, key: Bytes, range_end: Bytes) -> Self {
        let (revision, compacted) = (store.revision, store.compacted);
        Self { key, visited: None, range_end, revision, compacted, pin: store.pins.pin(compacted) }
    }

    /// Examines up to `budget` keys and versions, in the order of keys. True if none are left.
    /// Fails if a snapshot has replaced the store.
    pub(crate) fn step(
        &mut self,
        store: &Store,
        budget: usize,
        visit: &mut impl FnMut(&[u8], Usage),
    ) -> Result<bool, AnswerLost> {
        if !self.pin.is_of(&store.pins) {
            return Err(AnswerLost);
        }
        let Some(bounds) = key_index::bounds(&self.key, &self.range_end) else { return Ok(true) };
        let mut spent = 0;
        for (key, slot) in store.index.range(bounds) {
            let (key, record) = (key.as_slice(), store.index.record(*slot));
            let mut versions =
                record.retained_after(self.visited, self.compacted, self.revision).peekable();
            loop {
                if spent >= budget {
                    self.key = Bytes::copy_from_slice(key);
                    return Ok(false);
                }
                spent += 1;
                let Some(version) = versions.next() else { break };
                visit(key, Usage::of(version, versions.peek().is_none()));
                self.visited = Some(version.revision());
            }
            self.visited = None;
        }
        Ok(true)
    }
}

/// A write or a deletion of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyChange {
    pub(crate) revision: i64,
    /// The key's version after the change, or 0 for a deletion.
    pub(crate) version: i64,
}

impl Store {
    /// The last `limit` uncompacted changes of `key`, newest first. The list includes changes from
    /// before a deletion, which a client cannot find by following `mod_revision` backwards.
    pub(crate) fn changes_of(&self, key: &[u8], limit: usize) -> Vec<KeyChange> {
        let Some(record) = self.index.get(key) else { return Vec::new() };
        let skipped = record.upto(self.revision).saturating_sub(limit);
        // Binary search for the last revision that precedes the newest `limit` changes.
        let (mut low, mut high) = (0, self.revision);
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if record.upto(middle) <= skipped {
                low = middle;
            } else {
                high = middle;
            }
        }
        let versions =
            record.retained_after(Some(Revision::end_of(low)), self.compacted, self.revision);
        let mut changes: Vec<_> = versions
            .map(|change| KeyChange { revision: change.main, version: change.version })
            .collect();
        changes.reverse();
        changes.truncate(limit);
        changes
    }
}

/// The index just past the first slash at or after `start`, where a folder name ends. A leading
/// slash does not count.
fn folder_end(key: &[u8], start: usize) -> Option<usize> {
    let start = start.max(1);
    Some(start + key.get(start..)?.iter().position(|byte| *byte == b'/')? + 1)
}
