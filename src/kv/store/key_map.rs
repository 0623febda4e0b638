//! An ordered map of keys that takes little more memory than its entries.
//!
//! The nodes of the standard library's tree have a fixed size, and keys that arrive in order leave
//! them half empty: an entry of 28 bytes takes 64. Here the entries are in sorted lists, the
//! leaves, which grow in small steps. The standard tree holds one entry for each leaf.
//!
//! Each leaf counts its live entries, and records the last revision that created or deleted one. So
//! a range is counted by leaves instead of by keys, also at an older revision.
//!
//! Deliberately absent: merging leaves. A leaf shrinks as entries are removed, and is dropped when
//! it is empty.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use super::key::Key;

/// Maximum number of entries in a leaf. An insertion moves half of them on average.
const LEAF_MAX: usize = 128;

/// The capacity of a full leaf grows by this many entries.
const LEAF_GROWTH: usize = 8;

/// A range of keys.
pub(crate) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A value that may be a tombstone.
pub(crate) trait Liveness {
    fn is_live(&self) -> bool;
}

/// Values by key, in the order of the keys.
#[derive(Debug)]
pub(crate) struct KeyMap<V> {
    /// The leaves, indexed by their limit (an inclusive upper bound of their keys). A leaf's keys
    /// are greater than the previous leaf's limit. None of these leaves is empty.
    leaves: BTreeMap<Key, Leaf<V>>,
    /// The final leaf. It holds the keys above the upper bounds of all `leaves`.
    last: Leaf<V>,
    len: usize,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        let last = Leaf { keys: Vec::new(), values: Vec::new(), live: 0, changed: 0, written: 0 };
        Self { leaves: BTreeMap::new(), last, len: 0 }
    }
}

impl<V: Liveness> KeyMap<V> {
    /// The number of keys.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The entry of `key`. This needs half as many comparisons as a range query for one key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<(&Key, &V)> {
        let key = Key::new(key);
        let leaf = self.leaves.range::<Key, _>(&key..).next().map_or(&self.last, |(_, leaf)| leaf);
        leaf.keys.binary_search(&key).ok().map(|place| (&leaf.keys[place], &leaf.values[place]))
    }

    /// Sets the value of `key` at `revision` to the result of `next`, which receives the present
    /// value, if any.
    pub(crate) fn update(&mut self, key: &[u8], revision: i64, next: impl FnOnce(Option<&V>) -> V) {
        let key = Key::new(key);
        let leaf =
            self.leaves.range_mut::<Key, _>(&key..).next().map_or(&mut self.last, |(_, leaf)| leaf);
        match leaf.keys.binary_search(&key) {
            Ok(place) => leaf.set(place, next(Some(&leaf.values[place])), revision),
            Err(place) => {
                leaf.insert(place, key, next(None), revision);
                self.len += 1;
                if leaf.keys.len() == LEAF_MAX {
                    let lower = leaf.split();
                    let limit = lower.keys.last().expect("a split leaf is not empty").clone();
                    self.leaves.insert(limit, lower);
                }
            }
        }
    }

    /// Removes `key`, and returns its value. The key must not be live at any revision that can
    /// still be read.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let key = Key::new(key);
        let found = self.leaves.range_mut::<Key, _>(&key..).next();
        let (limit, leaf) = found.map_or((None, &mut self.last), |(at, leaf)| (Some(at), leaf));
        let value = leaf.remove(leaf.keys.binary_search(&key).ok()?);
        self.len -= 1;
        if let Some(limit) = limit.filter(|_| leaf.keys.is_empty()).cloned() {
            self.leaves.remove(&limit);
        }
        Some(value)
    }

    /// The entries in `bounds`, in order.
    pub(crate) fn range(
        &self,
        bounds: Bounds<'_>,
    ) -> impl Iterator<Item = (&Key, &V)> + use<'_, V> {
        self.range_at(bounds, i64::MIN)
    }

    /// Like [`range`](Self::range), but may skip entries that are not live at `revision`; see
    /// [`Span::entries_at`].
    pub(crate) fn range_at(
        &self,
        bounds: Bounds<'_>,
        revision: i64,
    ) -> impl Iterator<Item = (&Key, &V)> + use<'_, V> {
        let mut walk = Walk::new(bounds);
        let leaves = self.leaves.range::<Key, _>(walk.limits()).map(|(_, leaf)| leaf);
        let entries = leaves.chain([&self.last]).map_while(move |leaf| {
            Some(Span { leaf, places: walk.places(&leaf.keys)? }.entries_at(revision))
        });
        entries.flatten()
    }

    /// The entries in `bounds`, as one non-empty span per leaf. Only the first and the last leaf
    /// are searched for the bounds; the leaves between them are taken whole.
    pub(crate) fn spans(
        &self,
        bounds: Bounds<'_>,
    ) -> impl DoubleEndedIterator<Item = Span<'_, V>> + use<'_, V> {
        let (begin, end) = (bounds.0.map(Key::new), bounds.1.map(Key::new));
        let beyond = match &end {
            Bound::Included(last) => {
                self.leaves.range::<Key, _>((Bound::Excluded(last), Bound::Unbounded)).next()
            }
            Bound::Excluded(after) => self.leaves.range::<Key, _>(after..).next(),
            Bound::Unbounded => None,
        };
        let mut within = self.leaves.range::<Key, _>((begin, end)).map(|(_, leaf)| leaf);
        let mut walk = Walk::new(bounds);
        let mut searched = |leaf| Span::searched(leaf, &mut walk);
        let first = within.next().and_then(&mut searched);
        let last = searched(beyond.map_or(&self.last, |(_, leaf)| leaf));
        let whole = within.map(|leaf| Span { leaf, places: 0..leaf.keys.len() });
        first.into_iter().chain(whole).chain(last)
    }

    /// Replaces each value in `bounds`, except tombstones, with the result of calling `next` on it,
    /// in key order. The changes are recorded as made at `revision`.
    pub(crate) fn update_live(
        &mut self,
        bounds: Bounds<'_>,
        revision: i64,
        mut next: impl FnMut(&V) -> V,
    ) {
        let mut walk = Walk::new(bounds);
        let leaves = self.leaves.range_mut::<Key, _>(walk.limits()).map(|(_, leaf)| leaf);
        for leaf in leaves.chain([&mut self.last]) {
            let Some(places) = walk.places(&leaf.keys) else { return };
            if leaf.live == 0 {
                continue;
            }
            for place in places {
                if leaf.values[place].is_live() {
                    leaf.set(place, next(&leaf.values[place]), revision);
                }
            }
        }
    }
}

/// The entries of one leaf that are in a range.
pub(crate) struct Span<'a, V> {
    leaf: &'a Leaf<V>,
    places: Range<usize>,
}

impl<'a, V: Liveness> Span<'a, V> {
    fn searched(leaf: &'a Leaf<V>, walk: &mut Walk) -> Option<Self> {
        let places = walk.places(&leaf.keys).filter(|places| !places.is_empty())?;
        Some(Self { leaf, places })
    }

    /// The entries in order.
    pub(crate) fn entries(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a V)> + ExactSizeIterator + use<'a, V> {
        self.leaf.keys[self.places.clone()].iter().zip(&self.leaf.values[self.places.clone()])
    }

    /// The entries in order. If all keys of the leaf were already deleted at `revision`, yields
    /// only the first entry. A scan thus skips the other tombstones, but still gets a key from
    /// which it can resume.
    pub(crate) fn entries_at(
        mut self,
        revision: i64,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a V)> + use<'a, V> {
        if self.leaf.live == 0 && self.leaf.changed <= revision {
            self.places.end = self.places.end.min(self.places.start + 1);
        }
        self.entries()
    }

    /// An upper bound on the last revision that wrote any of the entries.
    pub(crate) fn last_write(&self) -> i64 {
        self.leaf.written
    }

    /// The number of live entries at `revision`. `None` if the stored count does not apply, because
    /// a later revision created or deleted a key in this leaf.
    pub(crate) fn live_at(&self, revision: i64) -> Option<usize> {
        let Leaf { values, live, changed, .. } = self.leaf;
        let is_whole = self.places.len() == values.len();
        (*changed <= revision)
            .then(|| if is_whole { *live } else { count_live(&values[self.places.clone()]) })
    }
}

fn count_live<V: Liveness>(values: &[V]) -> usize {
    values.iter().filter(|value| value.is_live()).count()
}

/// A sorted run of the map's entries. Keys and values are kept in separate lists, because `(key,
/// value)` pairs would waste memory on padding.
#[derive(Debug)]
struct Leaf<V> {
    keys: Vec<Key>,
    values: Vec<V>,
    /// The number of live values.
    live: usize,
    /// An upper bound on the last revision that created or deleted a key in this leaf.
    changed: i64,
    /// An upper bound on the last revision that created, updated or deleted a key in this leaf.
    written: i64,
}

impl<V: Liveness> Leaf<V> {
    fn note(&mut self, was_live: bool, is_live: bool, revision: i64) {
        self.written = self.written.max(revision);
        if was_live != is_live {
            self.live = self.live + usize::from(is_live) - usize::from(was_live);
            // Take the maximum, because a snapshot is loaded in key order, not in revision order.
            self.changed = self.changed.max(revision);
        }
    }

    fn set(&mut self, place: usize, value: V, revision: i64) {
        self.note(self.values[place].is_live(), value.is_live(), revision);
        self.values[place] = value;
    }

    fn insert(&mut self, place: usize, key: Key, value: V, revision: i64) {
        self.note(false, value.is_live(), revision);
        if self.keys.len() == self.keys.capacity() {
            self.keys.reserve_exact(LEAF_GROWTH);
            self.values.reserve_exact(LEAF_GROWTH);
        }
        self.keys.insert(place, key);
        self.values.insert(place, value);
    }

    fn remove(&mut self, place: usize) -> V {
        self.keys.remove(place);
        let value = self.values.remove(place);
        self.live -= usize::from(value.is_live());
        if self.keys.capacity() > 2 * self.keys.len() + LEAF_GROWTH {
            *self = self.take(self.keys.len());
        }
        value
    }

    /// Splits off the lower half.
    fn split(&mut self) -> Self {
        let lower = self.take(self.keys.len() / 2);
        *self = self.take(self.keys.len());
        lower
    }

    /// Moves the first `count` entries to a new leaf with exactly that capacity. A new allocation
    /// is needed because shrinking a `Vec` in place might not release any memory.
    fn take(&mut self, count: usize) -> Self {
        let values: Vec<V> = self.values.drain(..count).collect();
        let live = count_live(&values);
        self.live -= live;
        Self { keys: self.keys.drain(..count).collect(), values, live, ..*self }
    }
}

/// The remaining part of a range that is being read leaf by leaf.
struct Walk {
    /// The lower bound of the range. It is cleared after the first leaf, because all keys in later
    /// leaves are above it.
    begin: Bound<Key>,
    /// The upper bound of the range, or `None` once the last leaf of the range has been read.
    end: Option<Bound<Key>>,
}

impl Walk {
    fn new((begin, end): Bounds<'_>) -> Self {
        Self { begin: begin.map(Key::new), end: Some(end.map(Key::new)) }
    }

    /// The bounds that select, from `KeyMap::leaves`, the leaves that may overlap the range.
    fn limits(&self) -> (Bound<&Key>, Bound<&Key>) {
        (self.begin.as_ref(), Bound::Unbounded)
    }

    /// The index range of those `keys` that lie within the requested key range. `keys` belongs to
    /// the next leaf. Returns `None` once the key range is exhausted.
    fn places(&mut self, keys: &[Key]) -> Option<Range<usize>> {
        let end = self.end.as_ref()?;
        let from = match std::mem::replace(&mut self.begin, Bound::Unbounded) {
            Bound::Included(first) => keys.partition_point(|key| *key < first),
            Bound::Excluded(before) => keys.partition_point(|key| *key <= before),
            Bound::Unbounded => 0,
        };
        let is_within = |key: &Key| match end {
            Bound::Included(last) => key <= last,
            Bound::Excluded(after) => key < after,
            Bound::Unbounded => true,
        };
        if keys.last().is_none_or(is_within) {
            return Some(from..keys.len());
        }
        let count = keys[from..].partition_point(is_within);
        self.end = None;
        Some(from..from + count)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;

    impl Liveness for u32 {
        fn is_live(&self) -> bool {
            !self.is_multiple_of(2)
        }
    }

    /// The test key for `number`. Every third key is too long to be stored inline.
    fn key(number: u16) -> Vec<u8> {
        let tail: &[u8] = if number.is_multiple_of(3) { &[b'.'; 30] } else { &[] };
        [&number.to_be_bytes(), tail].concat()
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        let key = || (0..1000_u16).prop_map(key);
        let (included, excluded) =
            (key().prop_map(Bound::Included), key().prop_map(Bound::Excluded));
        prop_oneof![3 => included, 3 => excluded, 1 => Just(Bound::Unbounded)]
    }

    /// The total capacity of the leaves.
    fn total_capacity(map: &KeyMap<u32>) -> usize {
        map.leaves.values().chain([&map.last]).map(|leaf| leaf.keys.capacity()).sum()
    }

    proptest! {
        /// Inserts and removes runs of keys, so that leaves fill, split and become empty.
        #[test]
        fn key_map_behaves_like_btree_map(
            steps in prop::collection::vec(
                (0..1000_u16, 0..300_u16, 1..4_usize, any::<bool>(), bound(), bound()),
                1..20,
            ),
        ) {
            let (mut map, mut tree) = (KeyMap::<u32>::default(), BTreeMap::<Vec<u8>, u32>::new());
            for (first, count, stride, removes, begin, end) in steps {
                for key in (first..first + count).step_by(stride).map(key) {
                    prop_assert_eq!(map.get(&key).map(|(_, value)| value), tree.get(&key));
                    if removes {
                        prop_assert_eq!(map.remove(&key), tree.remove(&key));
                    } else {
                        map.update(&key, 0, |old| old.map_or(1, |old| old + 1));
                        *tree.entry(key).or_default() += 1;
                    }
                }
                let bounds = (begin.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
                let is_within = |key: &[u8]| RangeBounds::<[u8]>::contains(&bounds, key);
                map.update_live(bounds, 0, |value| value + 101);
                for (_, value) in tree.iter_mut().filter(|(key, _)| is_within(key)) {
                    *value += if value.is_live() { 101 } else { 0 };
                }
                let all = || tree.iter().map(|(key, value)| (key.as_slice(), value));
                let read = |bounds| map.range(bounds).map(|(key, value)| (key.as_slice(), value));
                prop_assert!(read(bounds).eq(all().filter(|(key, _)| is_within(key))));
                prop_assert!(read((Bound::Unbounded, Bound::Unbounded)).eq(all()));
                prop_assert_eq!(map.len(), tree.len());
            }
        }
    }

    #[test]
    fn key_map_wastes_little_capacity_for_any_insertion_order() {
        const COUNT: usize = 1 << 16;
        let orders: [fn(u16) -> u16; 3] = [|number| number, |number| !number, u16::reverse_bits];
        for order in orders {
            let mut map = KeyMap::default();
            (0..=u16::MAX).for_each(|number| map.update(&key(order(number)), 0, |_| 0));
            assert!(total_capacity(&map) <= COUNT + COUNT / 8, "{}", total_capacity(&map));
            for number in (0..=u16::MAX).filter(|number| !number.is_multiple_of(4)) {
                map.remove(&key(number));
            }
            assert!(total_capacity(&map) <= COUNT * 5 / 8, "{}", total_capacity(&map));
            for number in (0..=u16::MAX).step_by(4) {
                map.remove(&key(number));
            }
            assert!(map.leaves.is_empty() && total_capacity(&map) <= LEAF_GROWTH);
        }
    }
}
