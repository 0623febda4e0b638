//! Picks what the application has printed about a fault from its routine output.

use crate::lab::history::{Fault, History, Ms, Roster};
use std::collections::{BTreeMap, BTreeSet};

/// A line is routine if its source has printed a similar one within this time before the fault.
const ROUTINE_WITHIN: Ms = 3000;
/// An instance may react for this long after a fault, for example by a rollback.
const AFTERMATH: Ms = 15_000;

/// The source of `line`, such as a container, and the rest of the line.
pub fn split<'l>(history: &History, line: &'l str) -> (&'l str, &'l str) {
    let parts = line.split_once(": ").filter(|_| history.roster != Roster::Whole);
    parts.unwrap_or(("the application", line))
}

/// What similar lines have in common: their words without a digit.
fn pattern(text: &str) -> String {
    let words = text.split(|c: char| !c.is_alphanumeric());
    words.filter(|word| !word.contains(char::is_numeric)).collect()
}

/// The lines from the start of `fault` until a while after its end, or until the next fault. Of
/// similar lines, only the first is there, and routine lines are left out.
pub fn lines<'h>(history: &'h History, fault: &Fault) -> Vec<&'h (Ms, String)> {
    let next = history.faults.iter().find(|next| next.from > fault.to);
    let end = next.map_or(history.end, |next| next.from).min(fault.to + AFTERMATH);
    let time = fault.from.saturating_sub(ROUTINE_WITHIN)..end;
    let mut seen = BTreeSet::new();
    let is_news = |(at, line): &&'h (Ms, String)| {
        let (source, text) = split(history, line);
        !text.is_empty() && seen.insert((source, pattern(text))) && *at >= fault.from
    };
    history.output.iter().filter(|(at, _)| time.contains(at)).filter(is_news).collect()
}

/// The [`lines`] of each source.
pub fn by_source<'h>(history: &'h History, fault: &Fault) -> BTreeMap<&'h str, Vec<(Ms, &'h str)>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (at, line) in lines(history, fault) {
        let (source, text) = split(history, line);
        all.entry(source).or_default().push((*at, text));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::faults::Kind;

    #[test]
    fn news_of_a_fault_are_the_first_lines_of_each_kind_that_a_source_did_not_print_before() {
        let output = [
            (1000, "db1: elected in term 1", false),
            (9000, "db1: connection 7 accepted", false),
            (10_500, "db1: connection 8 accepted", false),
            (10_600, "db2: connection 9 accepted", true),
            (11_000, "db1: no heartbeat from 10.0.0.2", true),
            (12_000, "db1: no heartbeat from 10.0.0.3", false),
            (21_000, "db1: elected in term 3", true),
            (26_000, "db1: killed by the next fault", false),
        ];
        let faults = [(10_000, 20_000), (25_000, 30_000)];
        let history = History {
            roster: Roster::Started,
            end: 60_000,
            faults: faults.map(|(from, to)| Fault::sample(Kind::Isolate, None, from, to)).into(),
            output: output.iter().map(|(at, line, _)| (*at, (*line).to_owned())).collect(),
            ..History::default()
        };
        let shown = lines(&history, &history.faults[0]).into_iter().map(|(at, _)| *at);
        assert!(shown.eq(output.iter().filter(|row| row.2).map(|row| row.0)));
        assert_eq!(
            by_source(&history, &history.faults[0])["db2"],
            [(10_600, "connection 9 accepted")]
        );
    }
}
