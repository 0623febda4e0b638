//! Tracks which key changes each client has learned of, through a watch or a read. The data are
//! indexed, because a run may have many thousands of watches.

use super::Case;
use crate::lab::history::{Change, History, Keys, Ms};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

/// A map from key ranges to values, which can find all ranges that contain a key.
struct Ranges<'r, T> {
    /// The ranges, grouped by the prefix that all keys of a range share.
    stems: HashMap<&'r [u8], BTreeMap<&'r Keys, T>>,
}

impl<T> Default for Ranges<'_, T> {
    fn default() -> Self {
        Self { stems: HashMap::new() }
    }
}

impl<'r, T: Default> Ranges<'r, T> {
    fn entry(&mut self, keys: &'r Keys) -> &mut T {
        let end = if keys.end.is_empty() { &keys.key } else { &keys.end };
        let common = keys.key.iter().zip(end).take_while(|(left, right)| left == right).count();
        // The end of a prefix is that prefix with its last byte raised by one.
        let is_prefix = end.len() == common + 1
            && keys.key.get(common).is_some_and(|last| last.checked_add(1) == Some(end[common]));
        let length = if keys.end == [0] { 0 } else { common + usize::from(is_prefix) };
        self.stems.entry(&keys.key[..length]).or_default().entry(keys).or_default()
    }

    fn containing<'s>(&'s self, key: &'s [u8]) -> impl Iterator<Item = (&'r Keys, &'s T)> {
        let stems = (0..=key.len()).rev().filter_map(|length| self.stems.get(&key[..length]));
        stems.flatten().filter(|(keys, _)| keys.contains(key)).map(|(keys, value)| (*keys, value))
    }
}

/// Maps each of the key `ranges` to the changes within it, in revision order.
pub fn changes_by_keys<'r>(
    history: &'r History,
    ranges: impl Iterator<Item = &'r Keys>,
) -> BTreeMap<&'r Keys, Vec<&'r Change>> {
    let (mut index, mut changes) = (Ranges::<()>::default(), BTreeMap::new());
    for keys in ranges {
        index.entry(keys);
        changes.insert(keys, Vec::new());
    }
    for change in history.etcd.changes.iter().take_while(|_| !index.stems.is_empty()) {
        for (keys, ()) in index.containing(&change.key) {
            changes.entry(keys).or_default().push(change);
        }
    }
    changes
}

/// The watch events and reads that were received for one key range.
#[derive(Default)]
struct Observations {
    /// When each revision was first delivered.
    events: HashMap<i64, Ms>,
    /// For each read, in order: its send time, and the highest revision read up to then.
    reads: Vec<(Ms, i64)>,
}

impl Observations {
    fn add_read(&mut self, sent: Ms, revision: i64) {
        let highest = self.reads.last().map_or(revision, |(_, earlier)| revision.max(*earlier));
        self.reads.push((sent, highest));
    }

    fn has(&self, revision: i64, by: Ms) -> bool {
        let reads = &self.reads[..self.reads.partition_point(|(sent, _)| *sent <= by)];
        self.events.get(&revision).is_some_and(|at| *at <= by)
            || reads.last().is_some_and(|(_, highest)| *highest >= revision)
    }
}

#[derive(Default)]
pub struct Knowledge<'r> {
    clients: HashMap<&'r str, Ranges<'r, Observations>>,
    /// The reads of all clients together.
    anyone: Ranges<'r, Observations>,
}

impl<'r> Knowledge<'r> {
    pub fn new(case: &Case<'r>) -> Self {
        let mut this = Self::default();
        let mut reads: Vec<_> =
            case.calls.values().flatten().copied().filter(|call| !call.reads.is_empty()).collect();
        reads.sort_by_key(|call| call.sent);
        let listings = reads.iter().filter(|call| !call.is_count);
        let listed: BTreeSet<_> =
            listings.flat_map(|call| call.reads.iter().map(|keys| (&call.client, keys))).collect();
        for call in reads {
            // Ignore a count-only read if the client reads the same range's values at other times.
            // Such a client needs the values, and a count does not update them.
            let informs = |keys: &&Keys| !call.is_count || !listed.contains(&(&call.client, *keys));
            for keys in call.reads.iter().filter(informs) {
                let ranges = this.clients.entry(&call.client).or_default();
                ranges.entry(keys).add_read(call.sent, call.revision);
                this.anyone.entry(keys).add_read(call.sent, call.revision);
            }
        }
        for watch in case.etcd.watches.iter() {
            let observed = this.clients.entry(&watch.client).or_default().entry(&watch.keys);
            for (revision, at) in watch.delivered.iter() {
                let first = observed.events.entry(*revision).or_insert(*at);
                *first = (*first).min(*at);
            }
        }
        this
    }

    /// Whether `client` has learned of `change` by the time `by`.
    pub fn knows(&self, client: &str, change: &Change, by: Ms) -> bool {
        self.clients.get(client).is_some_and(|ranges| {
            ranges.containing(&change.key).any(|(_, observed)| observed.has(change.revision, by))
        })
    }

    /// Whether any client had seen `change`, or a later state of its key, in a read. Only reads up
    /// to the time `by` count.
    pub fn was_read(&self, change: &Change, by: Ms) -> bool {
        self.anyone.containing(&change.key).any(|(_, observed)| observed.has(change.revision, by))
    }

    /// Whether any client has read `key` at exactly `revision`, since the time `from`.
    pub fn was_read_at(&self, key: &[u8], revision: i64, from: Ms) -> bool {
        self.anyone.containing(key).any(|(_, Observations { reads, .. })| {
            let since = &reads[reads.partition_point(|(sent, _)| *sent < from)..];
            since.binary_search_by_key(&revision, |(_, highest)| *highest).is_ok()
        })
    }

    /// Whether any client has read `key` during `time`.
    pub fn was_read_during(&self, key: &[u8], time: &Range<Ms>) -> bool {
        self.anyone.containing(key).any(|(_, Observations { reads, .. })| {
            let since = &reads[reads.partition_point(|(sent, _)| *sent < time.start)..];
            since.first().is_some_and(|(sent, _)| time.contains(sent))
        })
    }

    /// How often `client` has read `key` since the time `from`.
    pub fn reads_since(&self, client: &str, key: &[u8], from: Ms) -> usize {
        let since = |(_, observed): (&Keys, &Observations)| {
            observed.reads.len() - observed.reads.partition_point(|(sent, _)| *sent < from)
        };
        self.clients.get(client).map_or(0, |ranges| ranges.containing(key).map(since).sum())
    }
}
