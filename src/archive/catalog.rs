//! Works out from the object names which states a history can restore, and which objects have
//! expired. This module does no I/O.

use std::collections::BTreeSet;

use crate::testpoints::mutate;

use super::format::name::{History, Kind, Label, Name};
use super::time::Moment;

/// The objects of one history.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The history.
    pub history: History,
    /// The segments, sorted by log position.
    pub(super) segments: Vec<Name>,
    /// The parts of base snapshots and the store hashes, sorted by log position.
    pub(super) states: Vec<Name>,
    /// The complete base snapshots, oldest first.
    pub(super) bases: Vec<Base>,
    /// The histories that other clusters were seen writing at the same time as this one.
    pub(super) overlaps: Vec<History>,
    /// The unbroken sequences of segments. Each pair holds the log index just before the sequence,
    /// and the sequence's last segment.
    runs: Vec<(u64, Label)>,
}

/// A base snapshot whose parts are all in the archive.
#[derive(Clone, Debug)]
pub(super) struct Base {
    /// The label of the last part. That part is uploaded last, so it marks the snapshot as
    /// complete.
    pub(super) label: Label,
    pub(super) parts: Vec<Name>,
}

/// A span in which every revision can be restored. Between two ranges is a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The start of the range, which is its first base snapshot.
    pub from: Moment,
    /// The newest restorable state in the range.
    pub to: Moment,
}

/// The inputs for deciding whether a segment is older than the retention period.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub(super) struct Retention {
    pub(super) period_ms: u64,
    /// If two consecutive segment timestamps differ by more than this, the difference does not
    /// count towards a segment's age.
    pub(super) step_max_ms: u64,
    /// The age of the newest segment, by a monotonic clock.
    pub(super) newest_age_ms: u64,
}

impl Catalog {
    /// Builds the catalog. Both lists must be sorted, because the gap detection and the binary
    /// search for a part depend on the order.
    pub(super) fn new(history: History, segments: Vec<Name>, states: Vec<Name>) -> Self {
        let mut runs: Vec<(u64, Label)> = Vec::new();
        for Name { label, .. } in &segments {
            let mut start = label.previous_index();
            mutate!(MissingSegmentListed => start = 0);
            // Merge all runs that this segment touches. A later leader's segment may overlap
            // several runs, and so close the gaps between them.
            while let Some((earlier, _)) = runs.pop_if(|(_, last)| last.end.index >= start) {
                start = start.min(earlier);
            }
            runs.push((start, *label));
        }
        let parts: Vec<Name> =
            states.iter().copied().filter(|name| name.label.kind != Kind::Hash).collect();
        let upload = |name: &Name| (name.label.end, name.label.time_ms, name.label.writer);
        let bases = parts.chunk_by(|part, next| upload(part) == upload(next)).filter_map(|parts| {
            let label = parts.last()?.label;
            let is_whole = (0..).zip(parts).all(|(number, part)| part.label.count == number);
            (is_whole && label.kind == Kind::Base).then(|| Base { label, parts: parts.to_vec() })
        });
        Self { history, bases: bases.collect(), segments, states, overlaps: Vec::new(), runs }
    }

    /// The restorable ranges, oldest first.
    pub fn ranges(&self) -> Vec<Range> {
        let range = |bases: &[Base]| Range {
            from: bases[0].label.moment(),
            to: self.reach(&bases[bases.len() - 1]).moment(),
        };
        self.chains().map(range).collect()
    }

    /// The base snapshots, grouped by restorable range.
    pub(super) fn chains(&self) -> impl Iterator<Item = &[Base]> {
        self.bases.chunk_by(|base, next| self.reach(base).end >= next.label.end)
    }

    /// The label of the newest object, even if its state cannot be restored.
    pub(crate) fn end(&self) -> Option<Label> {
        self.segments.last().max(self.states.last()).map(|name| name.label)
    }

    /// Whether the history can be restored up to its newest object.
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

    /// The ids of the encryption keys that the objects use.
    pub(crate) fn key_ids(&self) -> BTreeSet<u32> {
        self.names().map(|name| name.key_id).collect()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.states.iter().chain(&self.segments)
    }

    /// The last archived object that can be replayed from the snapshot `base` without a gap.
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

    /// The newest segment that is older than the retention period, or `None` if no segment is that
    /// old.
    ///
    /// The age does not rely on a single clock reading. A running cluster uploads a segment at
    /// least once per heartbeat interval, so a segment's age is the sum of the differences between
    /// the consecutive timestamps after it. A difference above `step_max_ms` is a clock jump or an
    /// outage, and counts as zero.
    pub(super) fn horizon(&self, retention: Retention) -> Option<Label> {
        let mut age_ms = i128::from(retention.newest_age_ms);
        let mut later_ms = self.segments.last()?.label.time_ms;
        self.segments.iter().rev().map(|name| name.label).find(|label| {
            let next_ms = std::mem::replace(&mut later_ms, label.time_ms);
            if next_ms.abs_diff(label.time_ms) <= retention.step_max_ms {
                age_ms += i128::from(next_ms) - i128::from(label.time_ms);
            }
            age_ms >= retention.period_ms.into()
        })
    }

    /// The objects that are not needed to restore `horizon` or any later state. Base snapshots come
    /// first in the list, so that an interrupted deletion does not look like a gap.
    pub(super) fn expired(&self, horizon: Option<Label>) -> Vec<Name> {
        let Some(newest) = self.bases.last() else { return Vec::new() };
        let position = |label: Label| (label.end, label.time_ms);
        let is_old = |base: &&Base| Some(position(base.label)) <= horizon.map(position);
        // Keep the last base snapshot before `horizon`, the start of the retention period. A
        // restore to that point needs this snapshot.
        let oldest = self.bases.iter().rfind(is_old).unwrap_or(&self.bases[0]);
        let kept = oldest.parts[0].label;
        let is_expired = |name: &&Name| {
            let Label { end, count, kind, .. } = name.label;
            match kind {
                Kind::Segment if Some(*name) == self.segments.last() => false,
                Kind::Segment => end < kept.end || (count == 0 && Some(name.label) < horizon),
                Kind::Hash => end < kept.end,
                Kind::Part | Kind::Base => {
                    // Keep incomplete parts after the newest base snapshot: their upload may be in
                    // progress.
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

    /// Panics if deleting `expired` would break a restore from `oldest` or a later base snapshot.
    /// The objects may be the only copy, so a bug must end the process before it deletes them.
    fn assert_retained(&self, oldest: &Base, expired: &[Name]) {
        let rest = self.without(expired);
        assert_eq!(
            rest.segments.last(),
            self.segments.last(),
            "the last segment must be kept, because the next leader resumes from it"
        );
        for base in self.bases.iter().filter(|base| base.label >= oldest.label) {
            let is_whole = rest.bases.iter().any(|left| left.parts == base.parts);
            assert!(is_whole, "retention would delete the needed base snapshot {:?}", base.label);
            assert!(
                rest.chain(base).eq(self.chain(base)),
                "retention would delete needed segments after {:?}",
                base.label
            );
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
