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
    /// Unbroken sequences of segments: the index before each, and its last segment.
    runs: Vec<(u64, Label)>,
}

#[derive(Clone, Debug)]
pub(super) struct Base {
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

impl Catalog {
    pub(super) fn new(history: History, segments: Vec<Name>, states: Vec<Name>) -> Self {
        let mut runs: Vec<(u64, Label)> = Vec::new();
        for Name { label, .. } in &segments {
            let mut start = label.previous_index();
            mutate!(MissingSegmentListed => start = 0);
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
        Self { history, bases: bases.collect(), segments, states, runs }
    }

    /// What can be restored, oldest first.
    pub fn ranges(&self) -> Vec<Range> {
        let chains = self.bases.chunk_by(|one, next| self.reach(one).end >= next.label.end);
        let range = |bases: &[Base]| Range {
            from: bases[0].label.moment(),
            to: self.reach(&bases[bases.len() - 1]).moment(),
        };
        chains.map(range).collect()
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

    /// The number of objects, and their size.
    pub(crate) fn size(&self) -> (usize, u64) {
        (self.names().count(), size_bytes(self.names()))
    }

    /// The ids of the keys in use.
    pub(crate) fn key_ids(&self) -> BTreeSet<u32> {
        self.names().map(|name| name.key_id).collect()
    }

    fn names(&self) -> impl Iterator<Item = &Name> {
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

    /// The objects that no restore to `cutoff_ms` or later needs. The newest base and its chain are
    /// never among them. Bases come first, so that an interrupted deletion shows no gap.
    pub(super) fn expired(&self, cutoff_ms: u64) -> impl Iterator<Item = &Name> {
        let older = self.bases.iter().take_while(|base| base.label.time_ms <= cutoff_ms);
        let kept = older.last().or(self.bases.first()).map(|base| base.parts[0].label);
        let newest = self.bases.last().map(|base| base.label);
        self.names().filter(move |name| {
            let Label { end, time_ms, count, kind, .. } = name.label;
            let Some(kept) = kept else { return false };
            match kind {
                Kind::Segment if Some(*name) == self.segments.last() => false,
                Kind::Segment => end < kept.end || (count == 0 && time_ms < cutoff_ms),
                Kind::Hash => end < kept.end,
                Kind::Part | Kind::Base => {
                    let is_used = |base: &Base| base.parts.binary_search(name).is_ok();
                    let is_abandoned = Some(name.label) < newest && !self.bases.iter().any(is_used);
                    name.label < kept || is_abandoned
                }
            }
        })
    }
}

pub(super) fn size_bytes<'a>(names: impl IntoIterator<Item = &'a Name>) -> u64 {
    names.into_iter().map(|name| u64::from(name.size_bytes)).sum()
}
