//! The numbers that `--write` has sent, and what `--read` has shown of them.

use super::instance::{InstanceId, Ms};
use std::collections::{BTreeMap, BTreeSet};

/// The environment variable that passes a number to `--write`.
pub const WRITE_VARIABLE: &str = "LAB_NUMBER";
/// A write whose outcome is still open after this time is given up.
pub const WRITE_WITHIN: Ms = 10_000;
/// An instance counts as acknowledging for this long after an acknowledgement.
pub const RECENT: Ms = 2000;
/// A store that only lags may show writes out of order if they were acknowledged within this time.
const REORDERING: Ms = 1000;

pub type Number = u64;
/// How often each number occurs in the output of `--read`.
pub type Counts = BTreeMap<Number, usize>;

/// One write. Each has a number of its own, and the lab never repeats a write.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub number: Number,
    pub instance: InstanceId,
    pub sent: Ms,
    pub reply: Reply,
    pub fate: Fate,
    /// A leader that lacked this number although it had later ones, and has not shown it since.
    pub hole: Option<Hole>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hole {
    /// The index of the first audit that missed the number.
    pub audit: usize,
    pub reader: InstanceId,
}

/// The output of `--read` at one instance.
pub struct Reading {
    pub reader: InstanceId,
    pub counts: Counts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Pending,
    Acknowledged(Ms),
    /// The write failed or timed out, so its number may be stored or not.
    Unknown,
}

/// What the audits have shown of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Unchecked,
    /// The store had numbers of an earlier run, so a read proves nothing about this number.
    Ambiguous,
    Stored,
    /// The number is acknowledged, and has been missing since the audit with this index.
    Lost(usize),
    /// The number has been stored more than once since the audit with this index.
    Doubled(usize),
}

/// One comparison of the acknowledged numbers with the output of `--read`.
#[derive(Clone, Debug)]
pub struct Audit {
    pub began: Ms,
    /// Why the audit proves nothing.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The writes, ordered by number and so by the time at which they were sent.
    pub entries: Vec<Entry>,
    pub audits: Vec<Audit>,
    /// The highest number that has been sent, or that the store had from an earlier run.
    highest: Number,
    /// For each instance, how its latest unacknowledged write ended.
    pub refusals: BTreeMap<InstanceId, String>,
}

impl Entry {
    pub fn acknowledged(&self) -> Option<Ms> {
        if let Reply::Acknowledged(at) = self.reply { Some(at) } else { None }
    }

    /// Whether an audit that began at `began` must find this number.
    fn is_due(&self, began: Ms) -> bool {
        self.fate != Fate::Ambiguous && self.acknowledged().is_some_and(|at| at <= began)
    }
}

impl Ledger {
    /// Adds a write with a new number, and returns its index.
    pub fn send(&mut self, instance: InstanceId, sent: Ms) -> usize {
        self.highest += 1;
        let (number, reply, fate) = (self.highest, Reply::Pending, Fate::Unchecked);
        self.entries.push(Entry { number, instance, sent, reply, fate, hole: None });
        self.entries.len() - 1
    }

    pub fn sent_since(&self, since: Ms) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.sent < since)..]
    }

    /// Whether the application has acknowledged a write that was sent at or after `since`.
    pub fn has_served_since(&self, since: Ms) -> bool {
        self.sent_since(since).iter().any(|entry| entry.acknowledged().is_some())
    }

    /// The acknowledgements at or after `since`, each with its time, in no particular order.
    pub fn acknowledgements(&self, since: Ms) -> impl Iterator<Item = (Ms, InstanceId)> {
        let entries = self.sent_since(since.saturating_sub(WRITE_WITHIN)).iter();
        let all = entries.filter_map(|entry| Some((entry.acknowledged()?, entry.instance)));
        all.filter(move |(at, _)| *at >= since)
    }

    /// The instances that have acknowledged a write shortly before `now`.
    pub fn acknowledgers(&self, now: Ms) -> BTreeSet<InstanceId> {
        let recent = self.acknowledgements(now.saturating_sub(RECENT));
        recent.filter(|(at, _)| *at <= now).map(|(_, id)| id).collect()
    }

    /// How many numbers `counts` lacks that are due at `began`, and that no earlier audit missed.
    pub fn newly_missing(&self, began: Ms, counts: &Counts) -> usize {
        let due = self.entries.iter().filter(|entry| entry.is_due(began));
        due.filter(|entry| !matches!(entry.fate, Fate::Lost(_)))
            .filter(|entry| !counts.contains_key(&entry.number))
            .count()
    }

    /// Continues above the numbers of an earlier run, if `counts` has any. No write may have been
    /// sent since the read began, or its number could not be told from those.
    pub fn skip_earlier_run(&mut self, counts: &Counts) {
        if let Some(highest) = counts.keys().next_back().filter(|number| **number > self.highest) {
            self.highest = *highest;
            self.entries.iter_mut().for_each(|entry| entry.fate = Fate::Ambiguous);
        }
    }

    /// Records an audit. The latest successful audit decides each number's fate, so a number that
    /// returns is not lost. But only the same reader closes a hole, because another leader may
    /// merely have other data.
    pub fn add_audit(&mut self, began: Ms, result: Result<Reading, String>) {
        let index = self.audits.len();
        self.audits.push(Audit { began, failure: result.as_ref().err().cloned() });
        let Ok(Reading { reader, counts }) = result else { return };
        let shown = self.entries.iter().filter(|entry| counts.contains_key(&entry.number));
        let newest = shown.filter_map(Entry::acknowledged).max().unwrap_or_default();
        for entry in &mut self.entries {
            let since = entry.hole.map_or(index, |hole| hole.audit);
            entry.fate = match (counts.get(&entry.number), entry.fate) {
                (_, Fate::Ambiguous) | (Some(2..), Fate::Doubled(_)) | (None, Fate::Lost(_)) => {
                    entry.fate
                }
                (Some(2..), _) => Fate::Doubled(index),
                (Some(_), _) => Fate::Stored,
                (None, _) if entry.is_due(began) => Fate::Lost(since),
                (None, _) => Fate::Unchecked,
            };
            let is_overtaken = entry.acknowledged().is_some_and(|at| at + REORDERING < newest);
            entry.hole = match entry.fate {
                Fate::Lost(audit) => entry.hole.or(is_overtaken.then_some(Hole { audit, reader })),
                _ => entry.hole.filter(|hole| hole.reader != reader),
            };
        }
    }
}

impl Audit {
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::Fate::{Ambiguous, Doubled, Lost, Stored, Unchecked};
    use super::*;

    /// The numbers 1 and 2 are acknowledged at 1 s, 3 has failed, and 4 is acknowledged at 9 s.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        let early = Reply::Acknowledged(1000);
        for reply in [early, early, Reply::Unknown, Reply::Acknowledged(9000)] {
            let index = ledger.send(InstanceId::FIRST, 0);
            ledger.entries[index].reply = reply;
        }
        ledger
    }

    fn counts(numbers: &[Number]) -> Counts {
        let count = |number| numbers.iter().filter(|other| *other == number).count();
        numbers.iter().map(|number| (*number, count(number))).collect()
    }

    fn reading(reader: usize, numbers: &[Number]) -> Reading {
        Reading { reader: InstanceId::from_index(reader), counts: counts(numbers) }
    }

    #[test]
    fn only_the_leader_that_lacked_a_number_closes_its_hole() {
        let (all, holed, lagging) = (&[1, 2, 4][..], &[1, 4][..], &[1][..]);
        for (name, reads, fate, has_hole) in [
            ("it catches up", &[(0, holed), (0, all)][..], Stored, false),
            ("another leader has the number", &[(0, holed), (1, all)], Stored, true),
            ("it lacked the later numbers too", &[(0, lagging), (1, all)], Stored, false),
            (
                "it leads again, without the number",
                &[(0, holed), (1, all), (0, holed)],
                Lost(0),
                true,
            ),
            ("it leads again, with the number", &[(0, holed), (1, all), (0, all)], Stored, false),
        ] {
            let mut ledger = ledger();
            for (reader, numbers) in reads {
                ledger.add_audit(9000, Ok(reading(*reader, numbers)));
            }
            let entry = ledger.entries[1];
            assert_eq!((entry.fate, entry.hole.is_some()), (fate, has_hole), "{name}");
        }
    }

    #[test]
    fn latest_audit_decides_the_fate_of_each_number() {
        for (name, reads, expected) in [
            ("all is stored", &[&[1, 2, 3, 4][..]][..], [Stored; 4]),
            ("no other number is due", &[&[1, 2]], [Stored, Stored, Unchecked, Unchecked]),
            ("one is missing", &[&[1]], [Stored, Lost(0), Unchecked, Unchecked]),
            ("it stays missing", &[&[1], &[]], [Lost(1), Lost(0), Unchecked, Unchecked]),
            ("it returns", &[&[1], &[1, 2]], [Stored, Stored, Unchecked, Unchecked]),
            (
                "copies",
                &[&[1, 1, 2], &[1, 1, 2, 3, 3]],
                [Doubled(0), Stored, Doubled(1), Unchecked],
            ),
            ("a failed write goes", &[&[1, 2, 3], &[1, 2]], [Stored, Stored, Unchecked, Unchecked]),
            ("a later stranger", &[&[1, 2], &[1, 900]], [Stored, Lost(1), Unchecked, Unchecked]),
        ] {
            let mut ledger = ledger();
            for read in reads {
                ledger.add_audit(5000, Ok(reading(0, read)));
                ledger.add_audit(5000, Err(String::new()));
                ledger.audits.pop();
            }
            let fates: Vec<Fate> = ledger.entries.iter().map(|entry| entry.fate).collect();
            assert_eq!(fates, expected, "{name}");
        }
    }

    #[test]
    fn numbers_continue_above_those_of_an_earlier_run() {
        for (read, expected, fate) in [([1, 1, 4], 5, Doubled(0)), ([1, 1, 900], 901, Ambiguous)] {
            let mut ledger = ledger();
            ledger.skip_earlier_run(&counts(&read));
            ledger.add_audit(5000, Ok(reading(0, &read)));
            assert_eq!(ledger.entries[0].fate, fate);
            let index = ledger.send(InstanceId::FIRST, 6000);
            assert_eq!(ledger.entries[index].number, expected);
        }
    }

    #[test]
    fn audit_waits_only_for_numbers_that_no_earlier_audit_has_missed() {
        let mut ledger = ledger();
        assert_eq!(ledger.newly_missing(5000, &counts(&[1])), 1);
        ledger.add_audit(5000, Ok(reading(0, &[1])));
        assert_eq!([5000, 9000].map(|began| ledger.newly_missing(began, &counts(&[1]))), [0, 1]);
    }
}
