//! What one history can restore, and what has expired, as the names of its objects show. No I/O.

use std::collections::BTreeSet;

use crate::testpoints::mutate;

use super::format::name::{History, Kind, Label, Name};
use super::time::Moment;

/// The objects of one history.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The history.
    pub history: History,
    /// In order.
    pub(super) segments: Vec<Name>,
    /// Parts of bases, and hashes, in order.
    pub(super) states: Vec<Name>,
    /// The complete bases, oldest first.
    pub(super) bases: Vec<Base>,
    /// The histories that this one's leaders have seen being written.
    pub(super) overlaps: Vec<History>,
    /// Unbroken sequences of segments: the index before each, and its last segment.
    runs: Vec<(u64, Label)>,
}

/// A snapshot of which every part is in the archive.
#[derive(Clone, Debug)]
pub(super) struct Base {
    /// That of the last part, which is uploaded last and so marks the base as complete.
    pub(super) label: Label,
    pub(super) parts: Vec<Name>,
}

/// A span in which every revision can be restored. Between two ranges is a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// Its first base.
    pub from: Moment,
    /// Its end.
    pub to: Moment,
}

/// What decides the age of a segment.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub(super) struct Retention {
    pub(super) period_ms: u64,
    /// The longest step between the stamps of two segments that counts as elapsed time.
    pub(super) step_max_ms: u64,
    /// The age of the newest segment, by a monotonic clock.
    pub(super) newest_age_ms: u64,
}

impl Catalog {
    /// Both lists must be in order: the runs and the search for a part depend on that.
    pub(super) fn new(history: History, segments: Vec<Name>, states: Vec<Name>) -> Self {
        let mut runs: Vec<(u64, Label)> = Vec::new();
        for Name { label, .. } in &segments {
            let mut start = label.previous_index();
            mutate!(MissingSegmentListed => start = 0);
            // A later leader's segment may reach back over several runs, and so close their gaps.
            while let Some((earlier, _)) = runs.pop_if(|(_, last)| last.end.index >= start) {
                start = start.min(earlier);
            }
            runs.push((start, *label));
        }
        let parts: Vec<Name> =
            states.iter().copied().filter(|name| name.label.kind != Kind::Hash).collect();
        let upload = |name: &Name| (name.label.end, name.label.time_ms, name.label.writer);
        let bases = parts.chunk_by(|one, next| upload(one) == upload(next)).filter_map(|parts| {
            let label = parts.last()?.label;
            let is_whole = (0..).zip(parts).all(|(number, part)| part.label.count == number);
            (is_whole && label.kind == Kind::Base).then(|| Base { label, parts: parts.to_vec() })
        });
        Self { history, bases: bases.collect(), segments, states, overlaps: Vec::new(), runs }
    }

    /// What can be restored, oldest first.
    pub fn ranges(&self) -> Vec<Range> {
        let range = |bases: &[Base]| Range {
            from: bases[0].label.moment(),
            to: self.reach(&bases[bases.len() - 1]).moment(),
        };
        self.chains().map(range).collect()
    }

    /// The bases of each range.
    pub(super) fn chains(&self) -> impl Iterator<Item = &[Base]> {
        self.bases.chunk_by(|one, next| self.reach(one).end >= next.label.end)
    }

    /// The newest state that any object stands for, even if it cannot be restored.
    pub(crate) fn end(&self) -> Option<Label> {
        self.segments.last().max(self.states.last()).map(|name| name.label)
    }

    /// Whether the newest range extends to the newest object.
    pub(crate) fn restores_its_end(&self) -> bool {
        let reached = self.bases.last().map(|base| self.reach(base).end);
        reached.is_some() && reached == self.end().map(|label| label.end)
    }

    /// The cluster that wrote the history.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.history.cluster_id
    }

    /// The number of objects, and their size.
    pub(crate) fn size(&self) -> (usize, u64) {
        (self.names().count(), size_bytes(self.names()))
    }

    /// The ids of the keys in use.
    pub(crate) fn key_ids(&self) -> BTreeSet<u32> {
        self.names().map(|name| name.key_id).collect()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.states.iter().chain(&self.segments)
    }

    /// The last object that a replay from `base` reaches.
    pub(super) fn reach(&self, base: &Base) -> Label {
        let index = base.label.end.index;
        let run = self.runs.iter().find(|(start, last)| (*start..=last.end.index).contains(&index));
        run.map_or(base.label, |(_, last)| base.label.max(*last))
    }

    /// The segments that a replay from `base` reads.
    pub(super) fn chain(&self, base: &Base) -> impl Iterator<Item = &Name> + use<'_> {
        let (after, last) = (base.label.end.index, self.reach(base).end.index);
        self.segments.iter().filter(move |Name { label, .. }| {
            label.count > 0 && label.end.index > after && label.end.index <= last
        })
    }

    /// The newest segment that is older than the retention. None if the history is younger.
    ///
    /// No single clock decides that. A running cluster stamps a segment at least every heartbeat,
    /// so the age of a segment is the sum of the steps from stamp to stamp after it. A step beyond
    /// `step_max_ms` is a jump of a clock or an outage, and counts for nothing.
    pub(super) fn horizon(&self, retention: Retention) -> Option<Label> {
        let mut age_ms = i128::from(retention.newest_age_ms);
        let mut later_ms = self.segments.last()?.label.time_ms;
        self.segments.iter().rev().map(|name| name.label).find(|label| {
            let earlier_ms = std::mem::replace(&mut later_ms, label.time_ms);
            if earlier_ms.abs_diff(label.time_ms) <= retention.step_max_ms {
                age_ms += i128::from(earlier_ms) - i128::from(label.time_ms);
            }
            age_ms >= retention.period_ms.into()
        })
    }

    /// The objects that no restore to `horizon` or later needs. Bases come first, so that an
    /// interrupted deletion shows no gap.
    pub(super) fn expired(&self, horizon: Option<Label>) -> Vec<Name> {
        let Some(newest) = self.bases.last() else { return Vec::new() };
        let position = |label: Label| (label.end, label.time_ms);
        let is_old = |base: &&Base| Some(position(base.label)) <= horizon.map(position);
        // A restore to the horizon itself begins at the last base before it.
        let oldest = self.bases.iter().rfind(is_old).unwrap_or(&self.bases[0]);
        let kept = oldest.parts[0].label;
        let is_expired = |name: &&Name| {
            let Label { end, count, kind, .. } = name.label;
            match kind {
                Kind::Segment if Some(*name) == self.segments.last() => false,
                Kind::Segment => end < kept.end || (count == 0 && Some(name.label) < horizon),
                Kind::Hash => end < kept.end,
                Kind::Part | Kind::Base => {
                    // Parts after the newest base may belong to an upload in progress.
                    let is_used = |base: &Base| base.parts.binary_search(name).is_ok();
                    let is_abandoned = name.label < newest.label && !self.bases.iter().any(is_used);
                    name.label < kept || is_abandoned
                }
            }
        };
        let expired: Vec<Name> = self.names().filter(is_expired).copied().collect();
        self.assert_retained(oldest, &expired);
        expired
    }

    /// Deleted objects may be the only copy, so a wrong rule must end the process instead.
    fn assert_retained(&self, oldest: &Base, expired: &[Name]) {
        let rest = self.without(expired);
        assert_eq!(rest.segments.last(), self.segments.last(), "a leader resumes from this one");
        for base in self.bases.iter().filter(|base| base.label >= oldest.label) {
            let is_whole = rest.bases.iter().any(|left| left.parts == base.parts);
            assert!(is_whole, "the base {:?} is within the retention", base.label);
            assert!(rest.chain(base).eq(self.chain(base)), "the chain of {:?} is cut", base.label);
        }
    }

    /// The catalog after the deletion of `deleted`.
    pub(super) fn without(&self, deleted: &[Name]) -> Self {
        let deleted: BTreeSet<&Name> = deleted.iter().collect();
        let rest = |names: &[Name]| {
            names.iter().filter(|name| !deleted.contains(name)).copied().collect::<Vec<_>>()
        };
        Self::new(self.history, rest(&self.segments), rest(&self.states))
    }
}

pub(super) fn size_bytes<'a>(names: impl IntoIterator<Item = &'a Name>) -> u64 {
    names.into_iter().map(|name| u64::from(name.size_bytes)).sum()
}
