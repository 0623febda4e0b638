//! Sets of time spans, with union, intersection and difference.

use super::Ms;
use std::ops::Range;

/// Spans of time that are in order, not empty, and do not touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times(Vec<Range<Ms>>);

impl FromIterator<Range<Ms>> for Times {
    fn from_iter<I: IntoIterator<Item = Range<Ms>>>(spans: I) -> Self {
        let mut spans: Vec<_> = spans.into_iter().collect();
        spans.sort_by_key(|span| span.start);
        Self::of_ordered(spans)
    }
}

impl From<Range<Ms>> for Times {
    fn from(span: Range<Ms>) -> Self {
        std::iter::once(span).collect()
    }
}

impl Times {
    /// Joins `spans` that are ordered by their starts, and keeps no list of them all.
    pub fn of_ordered(spans: impl IntoIterator<Item = Range<Ms>>) -> Self {
        let mut joined: Vec<Range<Ms>> = Vec::new();
        for span in spans.into_iter().filter(|span| !span.is_empty()) {
            match joined.last_mut().filter(|last| span.start <= last.end) {
                Some(last) => last.end = last.end.max(span.end),
                None => joined.push(span),
            }
        }
        Self(joined)
    }

    pub fn union<'t>(all: impl IntoIterator<Item = &'t Self>) -> Self {
        all.into_iter().flat_map(Self::spans).collect()
    }

    pub fn spans(&self) -> impl DoubleEndedIterator<Item = Range<Ms>> + use<'_> {
        self.0.iter().cloned()
    }

    pub fn within(&self, time: &Range<Ms>) -> Self {
        let later = &self.0[self.0.partition_point(|span| span.end <= time.start)..];
        let overlapping = later.iter().take_while(|span| span.start < time.end);
        overlapping.map(|span| span.start.max(time.start)..span.end.min(time.end)).collect()
    }

    pub fn and(&self, other: &Self) -> Self {
        self.0.iter().flat_map(|span| other.within(span).0).collect()
    }

    pub fn without(&self, other: &Self) -> Self {
        let starts = std::iter::once(0).chain(other.0.iter().map(|span| span.end));
        let ends = other.0.iter().map(|span| span.start).chain([Ms::MAX]);
        self.and(&starts.zip(ends).map(|(start, end)| start..end).collect())
    }

    pub fn length(&self) -> Ms {
        self.0.iter().map(|span| span.end - span.start).sum()
    }

    /// How much of `time` these spans cover.
    pub fn during(&self, time: Range<Ms>) -> Ms {
        self.within(&time).length()
    }

    /// The time at which `length` of these spans have passed since `from`.
    pub fn after(&self, from: Ms, mut length: Ms) -> Option<Ms> {
        self.within(&(from..Ms::MAX)).spans().find_map(|span| {
            let at = Some(span.start + length).filter(|at| *at <= span.end);
            length = length.saturating_sub(span.end - span.start);
            at
        })
    }

    /// The latest time from which more than `length` of these spans lie before `end`.
    pub fn rewind(&self, end: Ms, mut length: Ms) -> Option<Ms> {
        self.within(&(0..end)).spans().rev().find_map(|span| {
            let at = span.end.checked_sub(length + 1).filter(|at| *at >= span.start);
            length = length.saturating_sub(span.end - span.start);
            at
        })
    }

    pub fn contains(&self, at: Ms) -> bool {
        self.within(&(at..at + 1)).length() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_operations_on_time_spans_give_the_same_results_as_on_bitsets() {
        let of_bits = |bits: u64| -> Times {
            (0..6).rev().filter(|at| bits >> at & 1 == 1).map(|at| at..at + 1).collect()
        };
        for (left_bits, right_bits) in
            (0..64).flat_map(|left_bits| (0..64).map(move |right_bits| (left_bits, right_bits)))
        {
            let (left, right) = (of_bits(left_bits), of_bits(right_bits));
            assert_eq!(left.and(&right), of_bits(left_bits & right_bits));
            assert_eq!(left.without(&right), of_bits(left_bits & !right_bits));
            assert_eq!(Times::union([&left, &right]), of_bits(left_bits | right_bits));
            assert_eq!(left.after(1, 2), (1..7).find(|at| left.during(1..*at) == 2));
            let is_beyond_two = |at: &Ms| left.within(&(*at..5)).length() > 2;
            assert_eq!(left.rewind(5, 2), (0..5).rfind(is_beyond_two));
            assert_eq!(
                (left.length(), left.contains(2)),
                (left_bits.count_ones().into(), left_bits & 4 != 0)
            );
        }
    }
}
