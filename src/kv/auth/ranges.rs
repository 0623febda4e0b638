//! Unions of ranges of keys: stored for one role, and computed on the fly for the roles of a user.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

use crate::kv::store::key::Key;

/// Sorted key ranges that neither touch nor overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(Vec<Range>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Range {
    start: Bytes,
    /// None if the range has no end.
    end: Option<Bytes>,
}

impl Ranges {
    /// The union of ranges, each given by `key` and `range_end` as in requests.
    pub(super) fn new(ranges: impl Iterator<Item = (Bytes, Bytes)>) -> Self {
        let range = |(start, end): (Bytes, Bytes)| {
            let end = match &end[..] {
                [] => Some([&start[..], b"\0"].concat().into()),
                [0] => None,
                _ => Some(end),
            };
            Range { start, end }
        };
        let mut ranges: Vec<Range> = ranges.map(range).collect();
        ranges.sort_unstable_by(|left, right| left.start.cmp(&right.start));
        let mut union: Vec<Range> = Vec::new();
        for range in ranges {
            match union.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| *end >= range.start) => {
                    last.end = match (last.end.take(), range.end) {
                        (Some(left), Some(right)) => Some(left.max(right)),
                        (None, _) | (_, None) => None,
                    };
                }
                Some(_) | None => union.push(range),
            }
        }
        Self(union)
    }

    /// The range that contains `key`.
    fn around(&self, key: &[u8]) -> Option<&Range> {
        let behind = self.0.partition_point(|range| &range.start[..] <= key);
        let range = self.0.get(behind.checked_sub(1)?)?;
        range.end.as_ref().is_none_or(|end| key < &end[..]).then_some(range)
    }
}

/// The union of the ranges of several roles.
pub(super) struct Union<I>(pub(super) I);

impl<'a, I: Iterator<Item = &'a Ranges> + Clone> Union<I> {
    /// Finds a permitted range that contains `key`, searching all the roles.
    fn around(&self, key: &[u8]) -> Option<&'a Range> {
        self.0.clone().find_map(|ranges| ranges.around(key))
    }

    /// Follows adjoining key ranges upwards from `start`. Returns true on reaching an unbounded
    /// range, or a range end for which `is_enough` returns true. Returns false at a gap.
    fn reaches(&self, start: &[u8], is_enough: impl Fn(&[u8]) -> bool) -> bool {
        let mut found = self.around(start);
        while let Some(range) = found {
            match &range.end {
                Some(end) if !is_enough(end) => found = self.around(end),
                Some(_) | None => return true,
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
            let Some(range) = self.around(key.as_slice()) else { return false };
            let Some(end) = &range.end else { return true };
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

    proptest! {
        /// Earlier releases merge the ranges of all roles. Checking the roles separately must give
        /// the same result, because all members must agree on a permission.
        #[test]
        fn checking_roles_separately_permits_the_same_keys_as_merging_their_ranges(
            roles in vec(vec((key(), key()), 0..4), 0..4),
            requests in vec((key(), key()), 32),
        ) {
            let merged = Ranges::new(roles.iter().flatten().cloned());
            let roles: Vec<_> =
                roles.into_iter().map(|role| Ranges::new(role.into_iter())).collect();
            for (key, end) in requests {
                let expected = merged.around(&key).is_some_and(|range| match &end[..] {
                    [] => true,
                    [0] => range.end.is_none(),
                    _ if end > key => range.end.as_ref().is_none_or(|last| end <= last),
                    _ => range.start <= end,
                });
                let found = Union(roles.iter()).covers(&key, &end);
                prop_assert_eq!(found, expected, "{:?} to {:?}", key, end);
            }
        }
    }
}
