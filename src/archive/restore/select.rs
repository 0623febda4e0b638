//! Selects the history from which a target is restored. This module does no I/O.

use std::time::Duration;

use crate::archive::catalog::{Catalog, Range};
use crate::archive::error::{Error, RestoreFailure};
use crate::archive::format::name::{History, Name};
use crate::kv::is_ahead_of_clock;

use super::target::Target;

/// A restore raises the revision by a multiple of this step. The step exceeds the number of
/// revisions that a cluster could have created after its last upload to the archive.
const BUMP_STEP: u64 = 1_000_000_000;

/// The range of an archived history, from its first object to its last. The range includes any
/// gaps. Otherwise a restore could select the wrong history when the right one is damaged.
#[derive(Clone, Copy)]
struct Span<'a> {
    catalog: &'a Catalog,
    range: Range,
}

impl<'a> Span<'a> {
    fn of(catalog: &'a Catalog) -> Option<Self> {
        let first = catalog.states.first().into_iter().chain(catalog.segments.first()).min()?;
        let range = Range { from: first.label.moment(), to: catalog.end()?.moment() };
        Some(Self { catalog, range })
    }

    fn has_base(self) -> bool {
        !self.catalog.bases.is_empty()
    }

    fn has_changes(self) -> bool {
        self.range.from.revision < self.range.to.revision
    }

    /// Whether there is evidence that two clusters wrote the two histories at the same time.
    fn overlaps(self, other: Self) -> bool {
        let (left, right) = (self.catalog, other.catalog);
        let (earlier, later) =
            if left.history < right.history { (left, right) } else { (right, left) };
        // Ignore a history with one object: a leader that is deposed just after it began a history
        // leaves a single empty segment.
        let has_data = |catalog: &Catalog| catalog.names().count() > 1;
        let is_noted =
            left.overlaps.contains(&right.history) || right.overlaps.contains(&left.history);
        let time = |name: &Name| name.label.time_ms;
        let is_interleaved = later.names().map(time).min() < earlier.names().map(time).max();
        left.history != right.history
            && has_data(left)
            && has_data(right)
            && (is_noted || is_interleaved)
    }

    /// Whether this history began after `other` had reached `revision`. This is normal in a
    /// restore: the first restored members begin a new history while the last member is still
    /// reading the archive.
    fn begins_after(self, other: Self, revision: i64) -> bool {
        let history = self.catalog.history;
        let first = self.catalog.segments.first().map(|name| name.label);
        let has_beginning =
            first.is_some_and(|first| first.count == 0 && first.writer == history.creator);
        has_beginning && history > other.catalog.history && self.range.from.revision >= revision
    }
}

/// Selects the history to restore from. `named` gives its full name or its number. Without `named`,
/// exactly one history must match `target`.
pub fn select<'a>(
    catalogs: &'a [Catalog],
    target: Target,
    named: Option<&str>,
) -> Result<&'a Catalog, RestoreFailure> {
    let mut all: Vec<Span<'_>> = catalogs.iter().filter_map(Span::of).collect();
    // Ignore an empty history if a complete history has the same sequence number. A leader that is
    // deposed during its first upload leaves such an empty history behind, and the next leader
    // reuses the number.
    let whole: Vec<_> = all.iter().filter(|span| span.has_base()).copied().collect();
    let has_twin = |stub: &Span<'_>| {
        let (stub_history, end) = (stub.catalog.history, stub.range.to.revision);
        whole.iter().any(|Span { catalog: Catalog { history, .. }, range }| {
            (history.number, history.cluster_id) == (stub_history.number, stub_history.cluster_id)
                && range.to.revision >= end
        })
    };
    all.retain(|span| span.has_base() || span.has_changes() || !has_twin(span));
    let newest = *all.iter().max_by_key(|span| span.range.to.time_ms).ok_or(Error::Empty)?;
    let mut candidates = all.clone();
    candidates.retain(|&Span { catalog: Catalog { history, .. }, range }| match (named, target) {
        (Some(name), _) => name == history.to_string() || name == history.number.to_string(),
        // The newest history is a candidate, but it may have begun by accident, on empty or
        // outdated disks. So an older history is a candidate too if it ends above the revision at
        // which the newest history begins.
        (None, Target::Latest) => {
            *history == newest.catalog.history || range.to.revision > newest.range.from.revision
        }
        (None, _) => target.is_within(&range),
    });
    // Drop each candidate history that has no base snapshot and no changes. Such a history adds no
    // restorable state.
    if target != Target::Latest && candidates.iter().any(|span| span.has_base()) {
        candidates.retain(|span| span.has_base() || span.has_changes());
    }
    let revision = match (named, target) {
        (None, Target::Revision(revision) | Target::Entry { revision, .. }) => Some(revision),
        _ => None,
    };
    // If a later history begins exactly at the target revision, prefer the earlier history. The
    // later one comes from a restore without a revision bump.
    candidates.dedup_by(|later, earlier| {
        earlier.has_base() && Some(later.range.from.revision) == revision
    });
    let (why, choices) = match candidates[..] {
        [only] if named.is_some() => return Ok(only.catalog),
        [only] => {
            let is_rival = |other: &Span<'_>| {
                only.overlaps(*other) && !revision.is_some_and(|at| other.begins_after(only, at))
            };
            if !all.iter().any(is_rival) {
                return Ok(only.catalog);
            }
            let is_choice =
                |span: &Span<'_>| std::ptr::eq(span.catalog, only.catalog) || is_rival(span);
            let why = "several clusters have written to this archive at the same time";
            (why, all.iter().copied().filter(is_choice).collect())
        }
        [] if named.is_some() => ("the archive has no history of this name", all),
        [] => {
            let ranges: Vec<Range> = catalogs.iter().flat_map(Catalog::ranges).collect();
            return Err(target.outside(&ranges));
        }
        _ => ("several histories match", candidates),
    };
    let line = |Span { catalog, range }: &Span<'_>| {
        format!("\n  {}: from {} to {}", catalog.history, range.from, range.to)
    };
    Err(Error::Ambiguous(why, choices.iter().map(line).collect()).into())
}

/// The other archived histories that were written at the same time as the history in `catalog`.
pub(crate) fn overlapping(catalogs: &[Catalog], catalog: &Catalog) -> Vec<History> {
    let overlaps = |other: &Span<'_>| Span::of(catalog).is_some_and(|span| span.overlaps(*other));
    catalogs.iter().filter_map(Span::of).filter(overlaps).map(|span| span.catalog.history).collect()
}

/// The amount by which a restore raises `revision`, so that the result exceeds every revision that
/// clients have seen in any archived history.
///
/// Returns `None` if the default bump `auto` has that effect, which it derives from the clock.
pub(crate) fn bump(catalogs: &[Catalog], revision: i64, now: Duration) -> Option<u64> {
    let highest = catalogs.iter().filter_map(Catalog::end).map(|label| label.end.revision).max();
    let highest = highest.unwrap_or(revision);
    let bump = (highest.abs_diff(revision) + BUMP_STEP / 2).next_multiple_of(BUMP_STEP);
    is_ahead_of_clock(highest, now).then_some(bump)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::format::name::{Kind, Label, Writer};
    use crate::archive::format::segment::Point;

    /// A history from revision 5 to `last`. All its objects have `number` as their timestamp.
    fn history(number: u32, creator: u32, has_base: bool, last: i64) -> Catalog {
        let name = |kind, revision: i64, count| {
            let end = Point { index: revision.cast_unsigned(), term: 1, revision };
            let writer = Writer(creator);
            let label = Label { end, time_ms: number.into(), writer, count, kind };
            Name { label, key_id: 0, checksum: 0, size_bytes: 0 }
        };
        let mut segments = vec![name(Kind::Segment, 5, 0)];
        segments.extend(
            (last > 5).then(|| name(Kind::Segment, last, (last - 5).unsigned_abs() as u32)),
        );
        let states = has_base.then(|| name(Kind::Base, 5, 0)).into_iter().collect();
        Catalog::new(History { number, cluster_id: 7, creator: Writer(creator) }, segments, states)
    }

    #[test]
    fn restore_skips_an_archived_history_only_if_it_has_no_changes_and_no_base_snapshot() {
        let stub = |number| history(number, 1, false, 5);
        let damaged = history(1, 1, false, 9);
        // `expected` is the creator of the selected history. The complete history has creator 2.
        for (other, number, target, named, expected) in [
            (stub(1), 1, Target::Revision(5), None, Some(2)),
            (stub(1), 1, Target::Revision(5), Some("1"), Some(2)),
            (stub(1), 1, Target::Latest, None, Some(2)),
            (stub(1), 2, Target::Revision(5), None, Some(2)),
            (damaged.clone(), 2, Target::Revision(5), None, None),
            (damaged, 2, Target::Revision(7), None, None),
            // The selection must fail if the newest history has no base snapshot yet. It must not
            // fall back to the older history.
            (stub(2), 1, Target::Latest, None, None),
        ] {
            let mut catalogs = [other, history(number, 2, true, 8)];
            catalogs.sort_by_key(|catalog| catalog.history);
            let chosen =
                select(&catalogs, target, named).ok().map(|catalog| catalog.history.creator.0);
            assert_eq!(chosen, expected, "{catalogs:?} {target}");
        }
    }
}
