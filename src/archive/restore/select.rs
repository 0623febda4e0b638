//! The choice of the history that a target means. No I/O.

use std::time::Duration;

use crate::archive::catalog::{Catalog, Range};
use crate::archive::error::{Error, RestoreFailure};
use crate::archive::format::name::{History, Name};
use crate::kv::is_ahead_of_clock;

use super::target::Target;

/// More revisions than any cluster makes between its last upload and its end.
const BUMP_STEP: u64 = 1_000_000_000;

/// A history from its first object to its last. That includes the gaps, because damage to one
/// history must not select another.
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

    /// Whether two clusters wrote the two histories at the same time, as far as anything shows.
    fn overlaps(self, other: Self) -> bool {
        let (one, two) = (self.catalog, other.catalog);
        let (earlier, later) = if one.history < two.history { (one, two) } else { (two, one) };
        // A leader that was deposed as it began a history leaves a single empty segment.
        let has_data = |catalog: &Catalog| catalog.names().count() > 1;
        let is_noted = one.overlaps.contains(&two.history) || two.overlaps.contains(&one.history);
        let time = |name: &Name| name.label.time_ms;
        let is_interleaved = later.names().map(time).min() < earlier.names().map(time).max();
        one.history != two.history && has_data(one) && has_data(two) && (is_noted || is_interleaved)
    }

    /// Whether this history began after `other` had reached `revision`. A restored cluster's first
    /// members begin such a history while its last member still reads the archive.
    fn begins_after(self, other: Self, revision: i64) -> bool {
        let history = self.catalog.history;
        let first = self.catalog.segments.first().map(|name| name.label);
        let has_beginning =
            first.is_some_and(|first| first.count == 0 && first.writer == history.founder);
        has_beginning && history > other.catalog.history && self.range.from.revision >= revision
    }
}

/// The history to restore from: the one that is `named`, in full or by its number, or else the only
/// one that `target` can mean.
pub fn select<'a>(
    catalogs: &'a [Catalog],
    target: Target,
    named: Option<&str>,
) -> Result<&'a Catalog, RestoreFailure> {
    let mut all: Vec<Span<'_>> = catalogs.iter().filter_map(Span::of).collect();
    // A leader that is deposed during its first upload leaves a history without data, and the next
    // leader takes the same number.
    let whole: Vec<_> = all.iter().filter(|span| span.has_base()).copied().collect();
    let has_twin = |stub: &Span<'_>| {
        let (own, end) = (stub.catalog.history, stub.range.to.revision);
        whole.iter().any(|Span { catalog: Catalog { history, .. }, range }| {
            (history.number, history.cluster_id) == (own.number, own.cluster_id)
                && range.to.revision >= end
        })
    };
    all.retain(|span| span.has_base() || span.has_changes() || !has_twin(span));
    let newest = *all.iter().max_by_key(|span| span.range.to.time_ms).ok_or(Error::Empty)?;
    let mut meant = all.clone();
    meant.retain(|&Span { catalog: Catalog { history, .. }, range }| match (named, target) {
        (Some(name), _) => name == history.to_string() || name == history.number.to_string(),
        // A history that begins below the end of another may be an accident: lost or old disks.
        (None, Target::Latest) => {
            *history == newest.catalog.history || range.to.revision > newest.range.from.revision
        }
        (None, _) => target.is_within(&range),
    });
    // A history without a base and without a change has no state that another one lacks.
    if target != Target::Latest && meant.iter().any(|span| span.has_base()) {
        meant.retain(|span| span.has_base() || span.has_changes());
    }
    let revision = match (named, target) {
        (None, Target::Revision(revision) | Target::Entry { revision, .. }) => Some(revision),
        _ => None,
    };
    // A cluster that was restored without a bump begins at the target.
    meant.dedup_by(|later, earlier| {
        earlier.has_base() && Some(later.range.from.revision) == revision
    });
    let (why, choices) = match meant[..] {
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
        [] if named.is_some() => ("no history has this name", all),
        [] => {
            let ranges: Vec<Range> = catalogs.iter().flat_map(Catalog::ranges).collect();
            return Err(target.outside(&ranges));
        }
        _ => ("several histories fit", meant),
    };
    let line = |Span { catalog, range }: &Span<'_>| {
        format!("\n  {}: from {} to {}", catalog.history, range.from, range.to)
    };
    Err(Error::Ambiguous(why, choices.iter().map(line).collect()).into())
}

/// The histories that were written at the same time as that of `catalog`.
pub(crate) fn overlapping(catalogs: &[Catalog], catalog: &Catalog) -> Vec<History> {
    let overlaps = |other: &Span<'_>| Span::of(catalog).is_some_and(|own| own.overlaps(*other));
    catalogs.iter().filter_map(Span::of).filter(overlaps).map(|span| span.catalog.history).collect()
}

/// A bump that takes `revision` beyond every revision that a client of any history has seen.
/// `None` stands for `auto`, if the number would pass the clock: a later `auto` would then be
/// lower.
pub(crate) fn bump(catalogs: &[Catalog], revision: i64, now: Duration) -> Option<u64> {
    let highest = catalogs.iter().filter_map(Catalog::end).map(|label| label.end.revision).max();
    let highest = highest.unwrap_or(revision);
    let bump = (highest.abs_diff(revision) + BUMP_STEP / 2).next_multiple_of(BUMP_STEP);
    let passes_clock = is_ahead_of_clock(revision.saturating_add_unsigned(bump), now)
        && !is_ahead_of_clock(highest, now);
    (!passes_clock).then_some(bump)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::format::name::{Kind, Label, Writer};
    use crate::archive::format::segment::Point;

    /// A history from revision 5 to `last`, which is written at the time `number`.
    fn history(number: u32, founder: u32, has_base: bool, last: i64) -> Catalog {
        let name = |kind, revision: i64, count| {
            let (end, writer) =
                (Point { index: revision.cast_unsigned(), term: 1, revision }, Writer(founder));
            let label = Label { end, time_ms: number.into(), writer, count, kind };
            Name { label, key_id: 0, checksum: 0, size_bytes: 0 }
        };
        let mut segments = vec![name(Kind::Segment, 5, 0)];
        segments.extend(
            (last > 5).then(|| name(Kind::Segment, last, (last - 5).unsigned_abs() as u32)),
        );
        let states = has_base.then(|| name(Kind::Base, 5, 0)).into_iter().collect();
        Catalog::new(History { number, cluster_id: 7, founder: Writer(founder) }, segments, states)
    }

    #[test]
    fn only_an_empty_history_without_a_base_is_passed_over() {
        let (stub, damaged) = (|number| history(number, 1, false, 5), history(1, 1, false, 9));
        // The founder of the chosen history. That of the whole history is 2.
        for (other, number, target, named, expected) in [
            (stub(1), 1, Target::Revision(5), None, Some(2)),
            (stub(1), 1, Target::Revision(5), Some("1"), Some(2)),
            (stub(1), 1, Target::Latest, None, Some(2)),
            (stub(1), 2, Target::Revision(5), None, Some(2)),
            (damaged.clone(), 2, Target::Revision(5), None, None),
            (damaged, 2, Target::Revision(7), None, None),
            // A new cluster whose base is still to come is no reason to restore the old one.
            (stub(2), 1, Target::Latest, None, None),
        ] {
            let mut catalogs = [other, history(number, 2, true, 8)];
            catalogs.sort_by_key(|catalog| catalog.history);
            let chosen = select(&catalogs, target, named).ok().map(|one| one.history.founder.0);
            assert_eq!(chosen, expected, "{catalogs:?} {target}");
        }
    }
}
