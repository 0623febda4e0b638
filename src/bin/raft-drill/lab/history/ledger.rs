//! The numbers that `--write` has sent, and what `--read` has listed.

use super::{InstanceId, Log, Ms};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An instance counts as acknowledging for this long after an acknowledgement.
const RECENT: Ms = 2000;

pub type Number = u64;

/// One write. Each has a number of its own, and the lab never repeats a write. If a writer
/// acknowledges a write that the lab has given up, a second entry replaces the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub number: Number,
    pub instance: InstanceId,
    pub sent: Ms,
    pub ended: Ms,
    /// Without an acknowledgement, the number may be stored or not.
    pub is_acknowledged: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    pub instance: InstanceId,
    pub began: Ms,
    pub ended: Ms,
    pub result: Result<Listing, Refusal>,
}

/// How a list differs from the same instance's previous list. So a read takes no more memory as the
/// list grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub length: usize,
    pub added: Vec<Number>,
    pub removed: Vec<Number>,
    /// The numbers that occur twice, and did not before.
    pub doubled: Vec<Number>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The words after `--read`, such as "gave no answer".
    pub wording: String,
    /// Whether the read succeeded, but printed no list of numbers.
    pub is_malformed: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The writes, ordered by their ends.
    pub entries: Log<Entry>,
    /// The reads, ordered by their ends. Those of one instance never overlap.
    pub reads: Log<Read>,
    /// A read proves nothing about a lower number, because the store has data of an earlier run.
    pub first_number: Number,
    /// For each instance, how its latest unacknowledged write ended.
    pub refusals: BTreeMap<InstanceId, String>,
}

impl Listing {
    /// The difference between two lists in ascending order.
    pub fn between(previous: &[Number], list: &[Number]) -> Self {
        let mut listing = Self { length: list.len(), ..Self::default() };
        let mut earlier = previous.chunk_by(Number::eq).peekable();
        for copies in list.chunk_by(Number::eq) {
            while let Some(gone) = earlier.next_if(|old| old[0] < copies[0]) {
                listing.removed.push(gone[0]);
            }
            let count = earlier.next_if(|old| old[0] == copies[0]).map_or(0, <[_]>::len);
            listing.added.extend((count == 0).then_some(copies[0]));
            listing.doubled.extend((count < 2 && copies.len() > 1).then_some(copies[0]));
        }
        listing.removed.extend(earlier.map(|gone| gone[0]));
        listing
    }
}

impl Ledger {
    /// The writes that were acknowledged at or after `since`, in that order.
    pub fn acknowledged(&self, since: Ms) -> impl DoubleEndedIterator<Item = &Entry> + Clone {
        self.entries.after(move |entry| entry.ended < since).filter(|entry| entry.is_acknowledged)
    }

    /// Whether the application has acknowledged a write that was sent at or after `since`.
    pub fn has_served_since(&self, since: Ms) -> bool {
        self.acknowledged(since).any(|entry| entry.sent >= since)
    }

    /// The instances that have acknowledged a write shortly before `at`.
    pub fn acknowledgers(&self, at: Ms) -> BTreeSet<InstanceId> {
        let recent = self.acknowledged(at.saturating_sub(RECENT));
        recent.take_while(|entry| entry.ended <= at).map(|entry| entry.instance).collect()
    }

    /// The successful reads, each with its list.
    pub fn listings(&self) -> impl Iterator<Item = (&Read, &Listing)> {
        self.reads.iter().filter_map(|read| Some((read, read.result.as_ref().ok()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_has_what_changed_since_the_previous_list() {
        let found = Listing::between(&[1, 2, 2, 3, 5, 9], &[2, 2, 3, 3, 4, 6, 6]);
        let (added, removed, doubled) = (vec![4, 6], vec![1, 5, 9], vec![3, 6]);
        assert_eq!(found, Listing { length: 7, added, removed, doubled });
    }
}
