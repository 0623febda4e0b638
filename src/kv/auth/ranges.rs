//! Unions of ranges of keys: stored for one role, and computed on the fly for the roles of a user.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use crate::kv::store::key::Key;

/// Key ranges that neither touch nor overlap: the end of each, by its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(BTreeMap<Bytes, End>);

/// The end of a range. Ends sort by how far they reach.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Never,
}

impl End {
    /// Whether the range ends only after `key`.
    fn is_beyond(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Never => true,
        }
    }

    /// Whether the range overlaps or touches a later one that begins at `start`.
    fn reaches(&self, start: &[u8]) -> bool {
        match self {
            Self::Before(end) => start <= &end[..],
            Self::Never => true,
        }
    }
}

/// A range of keys.
#[derive(Clone, Debug)]
pub(super) struct Range {
    start: Bytes,
    end: End,
}

impl Range {
    /// The range from `key` to `range_end`, as in requests.
    pub(super) fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match &range_end[..] {
            [] => End::Before([&key[..], b"\0"].concat().into()),
            [0] => End::Never,
            _ => End::Before(range_end.clone()),
        };
        Self { start: key.clone(), end }
    }

    pub(super) fn ends_after(&self, key: &[u8]) -> bool {
        self.end.is_beyond(key)
    }
}

impl FromIterator<Range> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range>>(ranges: I) -> Self {
        let mut union = Self::default();
        ranges.into_iter().for_each(|range| union.insert(range));
        union
    }
}

impl Ranges {
    /// Adds `range` to the union.
    pub(super) fn insert(&mut self, Range { mut start, mut end }: Range) {
        if !end.is_beyond(&start) {
            return;
        }
        if let Some((earlier, _)) = self.last_from(&start).filter(|(_, end)| end.reaches(&start)) {
            start = earlier.clone();
        }
        while let Some((next, _)) = self.0.range::<Bytes, _>(&start..).next()
            && end.reaches(next)
            && let Some(next_end) = self.0.remove(&next.clone())
        {
            end = end.max(next_end);
        }
        self.0.insert(start, end);
    }

    /// Takes `range`, which was inserted, out of the union, except where other ranges cover it.
    /// `others_from` lists those that begin between a key and the end of `range`, in the order of
    /// their starts. So only ranges that were merged with `range` are read.
    pub(super) fn remove<I: Iterator<Item = Range>>(
        &mut self,
        range: &Range,
        others_from: impl FnOnce(&Bytes) -> I,
    ) {
        let Some((start, end)) = self.last_from(&range.start) else { return };
        if !range.ends_after(&range.start) {
            return;
        }
        let (start, end) = (start.clone(), end.clone());
        self.0.remove(&start);
        self.insert(Range { start: start.clone(), end: End::Before(range.start.clone()) });
        if let End::Before(after) = &range.end {
            self.insert(Range { start: after.clone(), end });
        }
        for other in others_from(&start) {
            let covers_the_rest = other.end >= range.end;
            if other.end.is_beyond(&range.start) {
                self.insert(other);
            }
            if covers_the_rest {
                break;
            }
        }
    }

    /// The last range that begins at or before `key`.
    fn last_from(&self, key: &[u8]) -> Option<(&Bytes, &End)> {
        self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    /// The end of the range that contains `key`.
    fn around(&self, key: &[u8]) -> Option<&End> {
        self.last_from(key).map(|(_, end)| end).filter(|end| end.is_beyond(key))
    }
}

/// The union of the ranges of several roles.
pub(super) struct Union<I>(pub(super) I);

impl<'a, I: Iterator<Item = &'a Ranges> + Clone> Union<I> {
    /// Finds the end of a permitted range that contains `key`, searching all the roles.
    fn around(&self, key: &[u8]) -> Option<&'a End> {
        self.0.clone().find_map(|ranges| ranges.around(key))
    }

    /// Follows adjoining key ranges upwards from `start`. Returns true on reaching an unbounded
    /// range, or a range end for which `is_enough` returns true. Returns false at a gap.
    fn reaches(&self, start: &[u8], is_enough: impl Fn(&[u8]) -> bool) -> bool {
        let mut found = self.around(start);
        while let Some(end) = found {
            match end {
                End::Before(end) if !is_enough(end) => found = self.around(end),
                End::Before(_) | End::Never => return true,
            }
        }
        false
    }

    /// Whether the union covers the whole range from `key` to `range_end`, as in requests.
    pub(super) fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        match range_end {
            [] => self.around(key).is_some(),
            [0] => self.reaches(key, |_| false),
            end if end > key => self.reaches(key, |reached| end <= reached),
            // The range is empty or inverted. As in etcd, it is permitted if one contiguous range
            // of the union contains both of its ends.
            end => self.reaches(end, |reached| key < reached),
        }
    }

    /// Whether the union covers all `keys`. The time is proportional to the number of ranges, not
    /// of keys.
    pub(super) fn covers_all(&self, keys: &BTreeSet<Key>) -> bool {
        let mut next = keys.first();
        while let Some(key) = next {
            let Some(end) = self.around(key.as_slice()) else { return false };
            let End::Before(end) = end else { return true };
            let rest = (Bound::Included(&end[..]), Bound::Unbounded);
            next = keys.range::<[u8], _>(rest).next();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        vec(0..4_u8, 0..3).prop_map(Bytes::from)
    }

    fn union(ranges: &[(Bytes, Bytes)]) -> Ranges {
        ranges.iter().map(|(key, range_end)| Range::new(key, range_end)).collect()
    }

    /// Whether one of `ranges` contains `key`.
    fn contain(ranges: &[(Bytes, Bytes)], key: &Bytes) -> bool {
        ranges.iter().any(|(start, end)| match &end[..] {
            [] => start == key,
            [0] => start <= key,
            _ => start <= key && key < end,
        })
    }

    #[test]
    fn removal_reads_at_most_one_of_many_separate_or_enclosed_ranges() {
        let own = |nth: usize| (Bytes::from(format!("k{nth:04}")), Bytes::new());
        let separate: BTreeSet<_> = (0..1000).map(own).collect();
        let enclosed = separate.iter().cloned().chain([("k".into(), "l".into())]).collect();
        for mut all in [separate, enclosed] {
            let mut ranges = union(&all.iter().cloned().collect::<Vec<_>>());
            let (removed, read) = (own(500), std::cell::Cell::new(0));
            all.remove(&removed);
            ranges.remove(&Range::new(&removed.0, &removed.1), |start| {
                let others = all.range((start.clone(), Bytes::new())..own(501));
                others
                    .inspect(|_| read.update(|read| read + 1))
                    .map(|(key, end)| Range::new(key, end))
            });
            assert!(read.get() <= 1, "{read:?}");
            assert_eq!(ranges, union(&all.into_iter().collect::<Vec<_>>()));
        }
    }

    proptest! {
        #[test]
        fn union_contains_the_keys_of_its_ranges_and_no_others(
            ranges in vec((key(), key()), 0..6),
            keys in vec(key(), 32),
        ) {
            let union = union(&ranges);
            for key in keys {
                prop_assert_eq!(union.around(&key).is_some(), contain(&ranges, &key), "{:?}", key);
            }
        }

        /// Earlier releases merge the ranges of all roles. Checking the roles separately must give
        /// the same result, because all members must agree on a permission.
        #[test]
        fn checking_roles_separately_permits_the_same_keys_as_merging_their_ranges(
            roles in vec(vec((key(), key()), 0..4), 0..4),
            requests in vec((key(), key()), 32),
        ) {
            let merged = union(&roles.concat());
            let roles: Vec<_> = roles.iter().map(|role| union(role)).collect();
            for (key, end) in requests {
                let around = merged.last_from(&key).filter(|(_, last)| last.is_beyond(&key));
                let expected = around.is_some_and(|(start, last)| match &end[..] {
                    [] => true,
                    [0] => *last == End::Never,
                    _ if end > key => last.reaches(&end),
                    _ => *start <= end,
                });
                let found = Union(roles.iter()).covers(&key, &end);
                prop_assert_eq!(found, expected, "{:?} to {:?}", key, end);
            }
        }
    }
}
