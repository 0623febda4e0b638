//! Replays the reads of one instance, and follows which numbers the instance has.

use crate::lab::history::{Entry, History, InstanceId, Ledger, Ms, Number, Read, Times};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

/// The writes that the reads can judge, by their numbers.
pub struct Numbers<'h> {
    pub ledger: &'h Ledger,
    /// `None` for a write that has not ended yet.
    pub entries: Vec<Option<&'h Entry>>,
}

impl<'h> Numbers<'h> {
    pub fn new(ledger: &'h Ledger) -> Self {
        let mut entries = Vec::new();
        for entry in ledger.entries.iter() {
            if let Some(index) = entry.number.checked_sub(ledger.first_number) {
                entries.resize(entries.len().max(index as usize + 1), None);
                entries[index as usize] = Some(entry);
            }
        }
        Self { ledger, entries }
    }

    /// The index and the write of `number`, unless the lab has not sent that number.
    pub fn find(&self, number: Number) -> Option<(usize, &'h Entry)> {
        let index = number.checked_sub(self.ledger.first_number)? as usize;
        Some((index, (*self.entries.get(index)?)?))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Slot {
    /// The number is not listed, and need not be.
    Absent,
    /// The number has been listed since this time.
    Listed(Ms),
    /// The number is acknowledged, and has been missing since this time.
    Missing(Ms),
}

/// When an instance must answer rightly, and when it can.
pub struct Duty {
    /// The times in which the instance leads or acknowledges. Otherwise it may refuse, or lag.
    pub serving: Times,
    /// The times in which nothing keeps the instance from catching up.
    pub clock: Times,
}

/// A time in which an instance served, and answered wrongly or not at all.
#[derive(Clone, Debug)]
pub struct Spell {
    pub instance: InstanceId,
    pub time: Range<Ms>,
    /// The part of `time` in which the instance could have recovered.
    pub counted: Ms,
    /// The most numbers that a read lacked.
    pub lacks: usize,
}

impl Spell {
    pub fn length(&self) -> Ms {
        self.time.end - self.time.start
    }

    /// Keeps in `first` the spell that began first, as far as it has lasted.
    fn replace_if_first(self, first: &mut Option<Self>) {
        let order = |spell: &Self| (spell.time.start, Reverse(spell.time.end));
        *first = first.take().into_iter().chain([self]).min_by_key(order);
    }
}

/// How long an instance that serves may lack an acknowledged number.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The time to catch up, which counts only while the instance can do so.
    pub recovery: Ms,
    /// The user's limit, for which all time counts. With 0, no read may be stale.
    pub staleness: Option<Ms>,
}

impl Limits {
    /// A user who allows more staleness than the recovery timeout `limit` allows a slower recovery.
    pub fn of(history: &History, limit: Ms) -> Self {
        let staleness = history.course.staleness_max;
        Self { recovery: limit.max(staleness.unwrap_or_default()), staleness }
    }

    pub fn is_too_stale(self, spell: &Spell) -> bool {
        self.staleness.is_some_and(|max| max == 0 || spell.length() > max)
    }
}

#[derive(Default)]
pub struct Staleness {
    /// How many reads lacked a number that was acknowledged before they began.
    pub reads: usize,
    pub longest: Option<Ms>,
    /// The first spell beyond a limit.
    pub excess: Option<Spell>,
}

impl Staleness {
    pub fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.longest = self.longest.max(other.longest);
        if let Some(spell) = other.excess {
            spell.replace_if_first(&mut self.excess);
        }
    }
}

pub struct View<'v> {
    pub id: InstanceId,
    pub duty: &'v Duty,
    limits: Limits,
    /// The state of each number in the latest list, by the number's index.
    pub slots: Vec<Slot>,
    missing: BTreeSet<(Ms, usize)>,
    /// From the first to the last successful read of the instance's latest time of serving.
    pub term: Option<Range<Ms>>,
    /// Whether the latest read was in that term.
    is_in_term: bool,
    /// For each number, the latest read that listed it while the instance served.
    pub sightings: Vec<Option<Ms>>,
    /// The numbers that went from one read to the next, while the instance served.
    pub dropped: BTreeSet<usize>,
    pub staleness: Staleness,
    /// The failures of all reads since the latest success, while the instance served.
    pub failing: Option<Spell>,
    /// The first such failures that outlasted the time to recover, and the latest words.
    pub unreadable: Option<Spell>,
    pub refusal: &'v str,
    pub length: usize,
    pub length_since: Ms,
    /// The longest time after which the instance has gained a number that it lacked.
    pub lag: Ms,
}

impl<'v> View<'v> {
    /// The numbers at the `ignored` indexes are never missing.
    pub fn new(
        id: InstanceId,
        duty: &'v Duty,
        numbers: &Numbers<'v>,
        ignored: &BTreeSet<usize>,
        limits: Limits,
    ) -> Self {
        let count = numbers.entries.len();
        let mut view = Self {
            id,
            duty,
            limits,
            slots: vec![Slot::Absent; count],
            missing: BTreeSet::new(),
            term: None,
            is_in_term: false,
            sightings: vec![None; count],
            dropped: BTreeSet::new(),
            staleness: Staleness::default(),
            failing: None,
            unreadable: None,
            refusal: "",
            length: 0,
            length_since: 0,
            lag: 0,
        };
        let is_owed =
            |index: usize, entry: &Entry| entry.is_acknowledged && !ignored.contains(&index);
        let mut acknowledged = numbers.ledger.acknowledged(0).peekable();
        for read in numbers.ledger.reads.iter().filter(|read| read.instance == id) {
            let time = read.began..read.ended + 1;
            let is_serving = duty.serving.within(&time) == time.into();
            view.is_in_term &= is_serving;
            view.failing.take_if(|_| !is_serving || read.result.is_ok());
            let listing = match &read.result {
                Ok(listing) => listing,
                Err(refusal) if is_serving => {
                    view.fail(read, &refusal.wording);
                    continue;
                }
                Err(_) => continue,
            };
            let added = || listing.added.iter().filter_map(|number| numbers.find(*number));
            let oldest = added().filter_map(|(index, _)| view.lacks_since(index)).min();
            if let Some((since, term)) = oldest.zip(view.term.as_ref().filter(|_| view.is_in_term))
            {
                view.lag = view.lag.max(duty.clock.during(since..term.end));
            }
            added().for_each(|(index, _)| view.set(index, Slot::Listed(read.began)));
            for (index, entry) in listing.removed.iter().filter_map(|it| numbers.find(*it)) {
                view.note_sighting(index);
                view.dropped.extend(view.is_in_term.then_some(index));
                let is_due = is_owed(index, entry) && entry.ended < read.began;
                view.set(index, if is_due { Slot::Missing(read.began) } else { Slot::Absent });
            }
            while let Some(entry) = acknowledged.next_if(|entry| entry.ended < read.began) {
                let due = numbers.find(entry.number).filter(|(index, _)| is_owed(*index, entry));
                if let Some((index, _)) = due.filter(|(at, _)| view.slots[*at] == Slot::Absent) {
                    view.set(index, Slot::Missing(entry.ended));
                }
            }
            if std::mem::replace(&mut view.length, listing.length) != listing.length {
                view.length_since = read.began;
            }
            if is_serving {
                view.serve(read.began);
            }
        }
        (0..count).for_each(|index| view.note_sighting(index));
        view
    }

    fn set(&mut self, index: usize, slot: Slot) {
        if let Slot::Missing(since) = std::mem::replace(&mut self.slots[index], slot) {
            self.missing.remove(&(since, index));
        }
        if let Slot::Missing(since) = slot {
            self.missing.insert((since, index));
        }
    }

    fn note_sighting(&mut self, index: usize) {
        if let (Slot::Listed(since), Some(term)) = (self.slots[index], &self.term)
            && since <= term.end
        {
            self.sightings[index] = Some(term.end);
        }
    }

    fn spell(&self, time: Range<Ms>) -> Spell {
        let counted = self.duty.clock.within(&time).length();
        Spell { instance: self.id, time, counted, lacks: self.missing.len() }
    }

    fn fail(&mut self, read: &Read, wording: &'v str) {
        let since = self.failing.as_ref().map_or(read.began, |spell| spell.time.start);
        let spell = self.spell(since..read.ended);
        if spell.counted > self.limits.recovery {
            spell.clone().replace_if_first(&mut self.unreadable);
            self.refusal = wording;
        }
        self.failing = Some(spell);
    }

    /// Judges the list of a read that began `at` a time of serving.
    fn serve(&mut self, at: Ms) {
        let start = self.term.as_ref().filter(|_| self.is_in_term).map_or(at, |term| term.start);
        (self.term, self.is_in_term) = (Some(start..at), true);
        if let Some((since, _)) = self.missing.first() {
            let spell = self.spell(start.max(*since)..at);
            let is_excess =
                spell.counted > self.limits.recovery || self.limits.is_too_stale(&spell);
            let longest = Some(spell.length());
            self.staleness.add(Staleness { reads: 1, longest, excess: is_excess.then_some(spell) });
        }
    }

    /// Since when the instance has lacked the acknowledged number in its latest term.
    pub fn lacks_since(&self, index: usize) -> Option<Ms> {
        let Slot::Missing(since) = self.slots[index] else { return None };
        Some(since.max(self.term.as_ref()?.start))
    }

    /// The indexes of the acknowledged numbers that the instance lacks.
    pub fn lacking(&self) -> impl Iterator<Item = usize> {
        self.missing.iter().map(|(_, index)| *index)
    }

    /// What has been missing since this time, or longer, has had the `limit` on that `clock` until
    /// the last read of the latest term.
    pub fn overdue_before(&self, clock: &Times, limit: Ms) -> Option<Ms> {
        clock.rewind(self.term.as_ref()?.end, limit)
    }
}
