//! The changes that a filter and a window select. `log` lists them, and `undo` takes them back.

use std::cell::Cell;

use chrono::{Datelike, NaiveDate};

use crate::archive::{
    self, Catalog, Change, Error, KeyChange, Moment, Range, RestoreFailure, Restored, Target,
    Window,
};

use super::criteria::{AbsentUsers, user_word};
use super::filter::{Filter, TypoDetector};
use super::listed::Listed;
use super::text::{Refusal, remark};

/// Numbers that look like a Unix time in seconds: the years 2020 to 2100.
const UNIX_TIMES: std::ops::Range<i64> = 1_577_836_800..4_102_444_800;
const YEARS: std::ops::Range<i32> = 2020..2100;

pub(super) struct Selection {
    pub(super) gaps: Vec<(Moment, Moment)>,
    /// The store after the last change that was replayed.
    pub(super) state: Option<Restored>,
    /// Hints about the parts of the filter that matched nothing, with suggested corrections.
    pub(super) hints: Vec<String>,
}

/// The keys of one change that the filter admits.
pub(super) struct ChangedKeys {
    pub(super) selected: Vec<KeyChange>,
    /// The changes that `--deletions` or `--by` exclude. An undo must keep them.
    pub(super) unselected: Vec<KeyChange>,
}

impl Listed<'_> {
    /// Returns the history that contains the window's end, or else the newest history, and its
    /// archived range. Fails if the window is reversed or outside that range.
    pub(super) fn history_of(
        &self,
        window: Window,
        history: Option<&str>,
    ) -> Result<(&Catalog, Range), Refusal> {
        let select = |target| archive::select(&self.catalogs, target, history);
        let catalog = match window.until.map(select) {
            None | Some(Err(RestoreFailure { error: Error::Outside(_), .. })) => {
                select(Target::Latest)
            }
            Some(chosen) => chosen,
        }?;
        let (Some(first), Some(end)) = (catalog.ranges().first().copied(), catalog.end()) else {
            return Err(RestoreFailure::from(Error::NoBase(catalog.history.to_string())).into());
        };
        let known = Range { from: first.from, to: end.moment() };
        let history = self.describe(catalog);
        remark(&format!("{history} has the changes after {} up to {}", known.from, known.to));
        check(window, known).map_err(Refusal::needs_attention)?;
        Ok((catalog, known))
    }

    /// Visits each change within `window` that has keys in `filter`, with those keys.
    pub(super) async fn select(
        &self,
        catalog: &Catalog,
        (window, filter): (Window, &Filter),
        mut visit: impl FnMut(&Change<'_>, ChangedKeys),
    ) -> Result<Selection, RestoreFailure> {
        let (read, mut typos) = (Cell::new(0), TypoDetector::of(filter));
        let mut absent_users = AbsentUsers::of(&filter.criteria);
        let visit = &mut |change: &Change<'_>| {
            let keys = change.keys().inspect(|changed| typos.observe(&changed.key));
            let user = user_word(change.user.as_deref());
            let (selected, unselected): (Vec<_>, Vec<_>) = keys
                .filter(|changed| filter.admits(&changed.key))
                .partition(|changed| filter.criteria.selects(&user, changed));
            if !selected.is_empty() || !unselected.is_empty() {
                absent_users.observe(&user);
                visit(change, ChangedKeys { selected, unselected });
            }
        };
        let progress = &mut |bytes, _| read.set(bytes);
        let replay = archive::changes(&self.archive, catalog, window, self.limits, progress, visit);
        let (gaps, state) = tokio::select! {
            replayed = replay => replayed?,
            never = self.archive.report_waits(|| read.get(), remark) => match never {},
        };
        let hints = typos.hints().into_iter().chain(absent_users.hints()).collect();
        Ok(Selection { gaps, state, hints })
    }

    /// Returns ` --history NAME` for `catalog`, or an empty string if the archive has only one
    /// history.
    pub(super) fn history_flag(&self, catalog: &Catalog) -> String {
        if self.catalogs.len() > 1 {
            format!(" --history {}", catalog.history)
        } else {
            String::new()
        }
    }
}

/// Refuses a window that is reversed or outside the archived range. An empty result would wrongly
/// suggest that nothing changed.
fn check(Window { since, until }: Window, known: Range) -> Result<(), String> {
    for (flag, target) in [("--since", since), ("--until", until)] {
        let outside = target.filter(|target| !target.is_within(&known));
        if let Some(hint) = outside.and_then(time_hint) {
            return Err(format!("{flag}: {hint}"));
        }
    }
    let is_reversed = match (since, until) {
        (Some(Target::Revision(since)), Some(Target::Revision(until))) => since > until,
        (Some(Target::Time(since)), Some(Target::Time(until))) => since > until,
        _ => false,
    };
    match (since, until) {
        _ if is_reversed => Err("--since is later than --until: swap them".to_owned()),
        (Some(since), _) if since.compare(known.to).is_gt() => Err(format!(
            "{since} is later than the archive's end. A write takes some seconds to reach the \
             archive: repeat the command, or choose an earlier point"
        )),
        (_, Some(until)) if until.compare(known.from).is_le() => Err(format!(
            "the archive has no change as early as {until}. `raft-node archive list` shows what \
             other histories have"
        )),
        _ => Ok(()),
    }
}

/// If an unarchived revision looks like a date or a Unix time, returns a hint on how to write it as
/// a time.
pub(super) fn time_hint(target: Target) -> Option<String> {
    let Target::Revision(number) = target else { return None };
    let digits = number.to_string();
    let date = NaiveDate::parse_from_str(&digits, "%Y%m%d").ok();
    let date = date.filter(|date| digits.len() == "20261227".len() && YEARS.contains(&date.year()));
    let seconds = [number, number / 1000].into_iter().find(|value| UNIX_TIMES.contains(value));
    let spelling = (date.map(|date| format!("a date, write {date}")))
        .or(seconds.map(|seconds| format!("a Unix time, write @{seconds}")))?;
    Some(format!(
        "a plain number is a revision, and the archive has no revision {number}. For {spelling}"
    ))
}

/// The flags that select exactly these revisions, with a leading space.
pub(super) fn revision_flags(first: i64, last: i64) -> String {
    if first == last {
        format!(" --revision {first}")
    } else {
        format!(" --since {first} --until {last}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Target::{Revision, Time};

    #[test]
    fn selecting_changes_fails_when_the_whole_window_lies_outside_the_archived_range() {
        let known = |first, last| Range {
            from: Moment { revision: first, time_ms: 1000 },
            to: Moment { revision: last, time_ms: 2000 },
        };
        let (plain, bumped) = (known(10, 20), known(2_000_000_000, 2_000_000_020));
        for (known, since, until, expected) in [
            (plain, Some(Revision(20)), Some(Revision(99)), ""),
            (plain, Some(Time(0)), Some(Time(9000)), ""),
            (plain, Some(Revision(1)), Some(Revision(11)), ""),
            (plain, Some(Revision(21)), None, "later than the archive's end"),
            (plain, Some(Time(2001)), None, "later than the archive's end"),
            (plain, None, Some(Revision(10)), "as early as"),
            (plain, None, Some(Time(999)), "as early as"),
            (plain, Some(Revision(15)), Some(Revision(14)), "swap"),
            (plain, Some(Revision(1_798_000_000)), None, "@1798000000"),
            (plain, None, Some(Revision(1_798_000_000_123)), "@1798000000"),
            (plain, None, Some(Revision(20_261_227)), "2026-12-27"),
            (plain, None, Some(Revision(99_999_999)), ""),
            (known(10, 30_000_000), None, Some(Revision(20_261_227)), ""),
            (bumped, Some(Revision(1_798_000_000)), None, "@1798000000"),
            (bumped, Some(Revision(2_000_000_005)), None, ""),
        ] {
            let why = check(Window { since, until }, known).err().unwrap_or_default();
            assert!(why.contains(expected) && why.is_empty() == expected.is_empty(), "{why}");
        }
    }
}
