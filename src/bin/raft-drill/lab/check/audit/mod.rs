//! The one checker of all reads. It compares what each instance has listed with what the
//! application has acknowledged.
//!
//! Only an instance that serves must list a number, and it may take the recovery timeout to catch
//! up. So a standby may lag, and an eventually consistent store passes if it converges in time.

mod findings;
mod view;

use crate::lab::history::{Entry, Fault, History, InstanceId, Ms, Read, Times, fault_at};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub use view::{Duty, Limits, Spell, Staleness};
use view::{Numbers, Slot, View};

/// A thawed leader may still acknowledge writes for this long after its fault.
pub const AFTER_FAULT: Ms = 3000;
/// A list that ends this close to the start of a fault has probably been stopped by that fault.
const NEAR: Ms = 2000;
/// The usual sizes of a page are multiples of this.
const ROUND: usize = 50;

/// A write whose number is lost, doubled, or has vanished.
#[derive(Clone, Copy, Debug)]
pub struct Harm {
    pub entry: Entry,
    /// The id of the fault that did the harm, or `None` before the first fault.
    pub fault: Option<usize>,
    /// Whether an instance has listed the number while it served.
    pub was_listed: bool,
}

/// How one of the serving instances differs from the others.
#[derive(Clone, Copy, Debug)]
pub struct Difference {
    pub instance: InstanceId,
    pub length: usize,
    /// How many numbers the instance lacks that another one lists.
    pub lacks: usize,
    pub since: Option<Ms>,
}

#[derive(Default)]
pub struct Audit {
    /// The acknowledged writes. After a successful check, only those that it has covered.
    pub acknowledged: usize,
    pub lost: Vec<Harm>,
    pub doubled: Vec<Harm>,
    /// The numbers without an acknowledgement that were listed, and then were not.
    pub vanished: Vec<Harm>,
    /// Each instance that serves at the end, if any of them differ.
    pub differences: Vec<Difference>,
    /// The reads that lacked numbers other than the lost and the differing ones.
    pub staleness: Staleness,
    /// Each instance that failed all reads for the recovery timeout, with the last failure.
    pub unreadable: Vec<(Spell, String)>,
    /// The length at which the list has stopped growing. Such a list proves no loss.
    pub page: Option<usize>,
    /// Each write that was acknowledged before this time is either listed by all instances that
    /// serve, or judged. `None` if no instance serves and can be read.
    pub checked_until: Option<Ms>,
}

/// The views of all instances, at the time of the latest read that counts.
struct Views<'v> {
    history: &'v History,
    numbers: &'v Numbers<'v>,
    all: Vec<View<'v>>,
    /// The time to recover.
    limit: Ms,
    /// A number is gone once it has been missing for this long. A store that has proved to lag
    /// beyond the `limit` gets more time, because its writes are late and not lost.
    patience: Ms,
}

impl Audit {
    /// `duties` has one entry for each instance.
    pub fn new(history: &History, duties: &[Duty], limits: Limits) -> Self {
        let (ledger, all) = (&history.ledger, history.ledger.acknowledged(0));
        if !history.course.asks_read {
            return Self { acknowledged: all.count(), ..Self::default() };
        }
        let numbers = &Numbers::new(ledger);
        let replay = |ignored: &BTreeSet<usize>| {
            let view =
                |(id, _)| View::new(id, &duties[InstanceId::index(id)], numbers, ignored, limits);
            let (all, limit): (Vec<_>, _) =
                (history.numbered().map(view).collect(), limits.recovery);
            let lag = all.iter().map(|view| view.lag).filter(|lag| *lag > limit).max();
            Views { history, numbers, all, limit, patience: limit + lag.unwrap_or_default() }
        };
        let views = replay(&BTreeSet::new());
        let (mut audit, gone) = views.audit();
        let is_covered = |entry: &&Entry| {
            audit
                .checked_until
                .is_none_or(|at| at == 0 || entry.ended < at && entry.number >= ledger.first_number)
        };
        audit.acknowledged = all.filter(is_covered).count().max(audit.lost.len());
        if audit.page.is_none() {
            // The first views go before the second come, because each has a slot for every number.
            let first = gone.is_empty().then_some(views.all);
            for view in first.unwrap_or_else(|| replay(&gone).all) {
                audit.staleness.add(view.staleness);
            }
        }
        audit
    }

    /// Whether further reads could change the result for the writes before `cutoff`.
    pub fn is_pending(&self, cutoff: Ms) -> bool {
        self.checked_until.is_some_and(|checked| checked < cutoff)
    }
}

impl Views<'_> {
    /// The audit without its staleness, and the indexes of the lost and the differing numbers.
    fn audit(&self) -> (Audit, BTreeSet<usize>) {
        let unreadable = |view: &View| Some((view.unreadable.clone()?, view.refusal.to_owned()));
        let unreadable = self.all.iter().filter_map(unreadable).collect();
        let mut audit = Audit { unreadable, ..Audit::default() };
        let latest = self.all.iter().filter_map(|view| Some(view.term.as_ref()?.end)).max();
        let witnesses: Vec<&View> = self.readable_at(latest.unwrap_or_default()).collect();
        audit.page = self.page(&witnesses);
        audit.doubled = self.doubled(audit.page);
        if audit.page.is_some() {
            return (audit, BTreeSet::new());
        }
        audit.checked_until = self.readable_at(self.history.end).map(|it| self.checked(it)).min();

        let mut lost = self.lost_under_former_leaders(&witnesses);
        let mut gone: BTreeSet<usize> = lost.keys().copied().collect();
        let mut vanished: BTreeSet<usize> =
            self.all.iter().flat_map(|it| it.dropped.clone()).collect();
        for view in &witnesses {
            let (instance, length) = (view.id, view.length);
            let mut difference = Difference { instance, length, lacks: 0, since: None };
            for (index, since) in self.overdue(view) {
                if witnesses.iter().any(|other| matches!(other.slots[index], Slot::Listed(_))) {
                    difference.lacks += 1;
                    let since =
                        if let Slot::Missing(first) = view.slots[index] { first } else { since };
                    difference.since = Some(since.min(difference.since.unwrap_or(since)));
                } else if self.entry(index).is_acknowledged {
                    lost.insert(index, self.sighting(index));
                } else {
                    vanished.insert(index);
                }
                gone.insert(index);
            }
            audit.differences.push(difference);
        }
        let differ = audit.differences.iter().any(|difference| difference.lacks > 0);
        audit.differences.retain(|_| differ);
        vanished.retain(|index| !self.entry(*index).is_acknowledged);
        audit.vanished = vanished.iter().map(|at| self.loss(*at, self.sighting(*at))).collect();
        audit.lost = lost.into_iter().map(|(index, alive)| self.loss(index, alive)).collect();
        (audit, gone)
    }

    fn entry(&self, index: usize) -> &Entry {
        self.numbers.entries[index].expect("a view knows only writes that have ended")
    }

    /// The latest read that listed the number, at any instance that served.
    fn sighting(&self, index: usize) -> Option<Ms> {
        self.all.iter().filter_map(|view| view.sightings[index]).max()
    }

    /// The instances that serve `at` this time, and have not been given up as unreadable.
    fn readable_at(&self, at: Ms) -> impl Iterator<Item = &View<'_>> {
        self.all.iter().filter(move |view| {
            view.duty.serving.contains(at)
                && view.failing.as_ref().is_none_or(|spell| spell.counted <= self.limit)
        })
    }

    /// The numbers that the instance has lacked for longer than the recovery timeout, and since
    /// when. A number without an acknowledgement is due once another instance has listed it.
    fn overdue(&self, view: &View) -> impl Iterator<Item = (usize, Ms)> {
        let before = view.overdue_before(&view.duty.clock, self.patience);
        let since = move |index: usize| match view.slots[index] {
            Slot::Listed(_) => None,
            Slot::Missing(_) => view.lacks_since(index),
            Slot::Absent => {
                let shown = self.all.iter().filter_map(|other| match other.slots[index] {
                    Slot::Listed(since) => other.sightings[index].and(Some(since)),
                    _ => other.sightings[index],
                });
                Some(shown.min()?.max(view.sightings[index].max(Some(view.term.as_ref()?.start))?))
            }
        };
        let lacking = (0..view.slots.len()).filter_map(move |index| Some((index, since(index)?)));
        lacking.filter(move |(_, since)| Some(*since) <= before)
    }

    /// The numbers that an instance lacked for too long while it alone served, and has never listed
    /// since. The application had lost them, even if a later leader has them again. Each comes with
    /// the time until which it was listed.
    fn lost_under_former_leaders(&self, witnesses: &[&View]) -> BTreeMap<usize, Option<Ms>> {
        let mut lost = BTreeMap::new();
        for view in self.all.iter().filter(|view| witnesses.iter().all(|it| it.id != view.id)) {
            let others = self.all.iter().filter(|other| other.id != view.id);
            let alone = view.duty.clock.without(&Times::union(others.map(|it| &it.duty.serving)));
            let before = view.overdue_before(&alone, self.patience);
            for index in view.lacking() {
                if let Some(since) = view.lacks_since(index).filter(|since| Some(*since) <= before)
                {
                    lost.insert(index, self.sighting(index).map(|at| at.min(since)));
                }
            }
        }
        lost
    }

    /// The time of the oldest acknowledgement about which the instance has not decided yet.
    fn checked(&self, view: &View) -> Ms {
        let before = view.overdue_before(&view.duty.clock, self.patience);
        let open = view.lacking().filter(|index| view.lacks_since(*index) > before);
        let read = view.term.as_ref().map_or(0, |term| term.end);
        open.map(|index| self.entry(index).ended).fold(read, Ms::min)
    }

    /// Finds the fault that took a number which was listed until `alive`, or never.
    fn loss(&self, index: usize, alive: Option<Ms>) -> Harm {
        let (history, entry) = (self.history, *self.entry(index));
        let next = |time: Range<Ms>| history.faults.iter().find(|it| time.contains(&it.from));
        let fault = if let Some(alive) = alive {
            // While the last instance to list the number serves, only its own reads show a loss.
            let last = self.all.iter().max_by_key(|view| view.sightings[index]).expect("it listed");
            let until = last.duty.serving.spans().find(|term| term.contains(&alive));
            let shows_loss = |read: &&Read| {
                let is_after = until.as_ref().is_none_or(|term| read.began > term.end);
                let serves = self.all[read.instance.index()].duty.serving.contains(read.began);
                read.began > alive
                    && read.result.is_ok()
                    && serves
                    && (is_after || read.instance == last.id)
            };
            let gone = history.ledger.reads.after(|read| read.ended <= alive).find(shows_loss);
            next(alive..gone.map_or(alive, |read| read.ended)).or(fault_at(history, alive))
        } else {
            let current = fault_at(history, entry.ended);
            let touches = |fault: &&Fault| {
                entry.sent <= fault.to + AFTER_FAULT
                    && (fault.instances.is_empty() || fault.hits(entry.instance))
                    || entry.sent <= fault.to
            };
            // A fault that hits the instance just after the write is a likelier cause than one that
            // does not hit it, if the two overlap, or if the other had ended before the write.
            let is_likelier = |later: &&Fault| {
                let is_hit = |fault: &Fault| fault.hits(entry.instance);
                let has_ended = current.is_some_and(|fault| fault.to < entry.sent);
                (later.offset.is_some() || has_ended)
                    && is_hit(later)
                    && !current.is_some_and(is_hit)
            };
            let likelier = next(entry.ended..entry.ended + NEAR).filter(is_likelier);
            likelier
                .or(current.filter(touches))
                .or(next(entry.ended..entry.ended + self.limit))
                .or(current)
        };
        Harm { entry, fault: fault.map(|fault| fault.id), was_listed: alive.is_some() }
    }

    /// Each number that any read has listed twice. A `page` may end within a number, which then
    /// looks like another.
    fn doubled(&self, page: Option<usize>) -> Vec<Harm> {
        let mut all = BTreeMap::new();
        let listings = self.history.ledger.listings();
        for (read, listing) in listings.take_while(|(_, it)| page.is_none_or(|max| it.length < max))
        {
            let fault = fault_at(self.history, read.began).map(|fault| fault.id);
            for (index, entry) in listing.doubled.iter().filter_map(|it| self.numbers.find(*it)) {
                all.entry(index).or_insert(Harm { entry: *entry, fault, was_listed: true });
            }
        }
        all.into_values().collect()
    }

    /// The length of the list, if all `witnesses` have kept that length for the recovery timeout,
    /// although numbers were acknowledged. Either no list was ever longer, or new numbers push the
    /// old ones out. A list that a fault has stopped is no page.
    fn page(&self, witnesses: &[&View]) -> Option<usize> {
        let length = Some(witnesses.first()?.length).filter(|length| *length > 0)?;
        let longest = self.history.ledger.listings().map(|(_, listing)| listing.length).max()?;
        let is_paged = |view: &&View| {
            let listed =
                (0..view.slots.len()).filter(|at| matches!(view.slots[*at], Slot::Listed(_)));
            let newest = listed.map(|index| self.entry(index).ended).max().unwrap_or_default();
            let is_stopped = self.history.faults.iter().any(|it| it.from.abs_diff(newest) < NEAR);
            let missing = self.overdue(view).map(|(index, _)| self.entry(index));
            let missing = missing.filter(|it| it.is_acknowledged).map(|it| it.ended).max();
            let is_full = length == longest && missing > Some(newest);
            let slides = missing.is_some() && newest > view.length_since + NEAR;
            view.length == length
                && Some(view.length_since) <= view.overdue_before(&view.duty.clock, self.patience)
                && (is_full && (!is_stopped || length.is_multiple_of(ROUND)) || slides)
        };
        witnesses.iter().all(is_paged).then_some(length)
    }
}
