//! Unions of ranges of keys, for the permissions of several roles.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

use crate::kv::store::key::Key;

/// Ranges in order, which neither touch nor overlap.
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
        ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        let mut union: Vec<Range> = Vec::new();
        for range in ranges {
            match union.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| *end >= range.start) => {
                    last.end = match (last.end.take(), range.end) {
                        (Some(one), Some(other)) => Some(one.max(other)),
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

    /// Whether the union covers the whole range from `key` to `range_end`, as in requests.
    pub(super) fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        match range_end {
            [] => self.around(key).is_some(),
            [0] => self.around(key).is_some_and(|range| range.end.is_none()),
            end if end > key => self
                .around(key)
                .is_some_and(|range| range.end.as_ref().is_none_or(|last| end <= &last[..])),
            // The range is empty. As in etcd, both ends must be in one range of the union.
            end => self.around(key).is_some_and(|range| &range.start[..] <= end),
        }
    }

    /// Whether the union covers all `keys`. The time is proportional to the number of ranges, not
    /// of keys.
    pub(super) fn cover_all(&self, keys: &BTreeSet<Key>) -> bool {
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
