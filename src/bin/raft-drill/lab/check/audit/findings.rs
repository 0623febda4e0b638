//! Words what an audit has found.

use super::view::Limits;
use super::{Harm, Spell};
use crate::lab::check::{Audit, Finding, Rule, seconds, thousands};
use crate::lab::faults::Action;
use crate::lab::history::{History, InstanceId, fault_at};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const NUMBERS_SHOWN: usize = 5;
const GROUPS_SHOWN: usize = 8;

const WRONG_PROBES: &str = "Does --read print all that --write stores, does --write fail when it \
     is refused (curl needs --fail), and is $LAB_NUMBER in single quotes?";
const DEPOSED: &str = "The instance acknowledged writes while the others could not reach it. Let \
     it acknowledge only what a majority, or every possible successor, has stored.";
const UNSYNCED: &str = "The application acknowledged writes before it had synced them to a disk. \
     Let it sync each write, and the folder of each new file, before it acknowledges.";
const CRASH_OF_MANY: &str = "The instances that were left, if any, did not have these writes. To \
     outlast such a fault, each instance must store a write on its disk before it acknowledges.";
const NEVER_LISTED: &str = "The application acknowledged writes before it had stored them. \
     Acknowledge a write only once every possible successor can read it.";

impl Audit {
    pub fn findings(&self, history: &History, limits: Limits) -> Vec<Finding> {
        let [all, lost, doubled, vanished] =
            [self.acknowledged, self.lost.len(), self.doubled.len(), self.vanished.len()]
                .map(thousands);
        let of_lost = format!("--read lacks {lost} of {all} acknowledged numbers.");
        let of_doubled = format!("--read shows {doubled} of the numbers more than once.");
        let of_vanished = format!("--read listed {vanished} numbers, and later did not.");
        let vanished = of_harms(history, Rule::WriteVanished, &self.vanished, of_vanished);
        let found = [
            of_harms(history, Rule::WriteLost, &self.lost, of_lost),
            of_harms(history, Rule::WriteDoubled, &self.doubled, of_doubled),
            vanished.map(|it| Finding { doubt: Some("the writes were never acknowledged"), ..it }),
            self.of_differences(history),
            self.of_staleness(history, limits),
        ];
        let unreadable = self.unreadable.iter().map(|(spell, why)| {
            let what =
                format!("For {}, the instance served, but --read {why}.", seconds(spell.length()));
            let doubt = Some("the lab cannot tell what the instance had");
            Finding { doubt, ..of_spell(history, Rule::ReadFailed, spell, what) }
        });
        found.into_iter().flatten().chain(unreadable).collect()
    }

    /// `instances-differ`: instances that serve still list different numbers after the recovery.
    fn of_differences(&self, history: &History) -> Option<Finding> {
        let at = self.differences.iter().filter_map(|difference| difference.since).min()?;
        let counts = self.differences.iter().map(|difference| {
            let [length, lacks] = [difference.length, difference.lacks].map(thousands);
            format!("{} lists {length} and lacks {lacks}", history.name_of(difference.instance))
        });
        let what = format!(
            "After the recovery, --read shows different numbers at instances that serve: {}.",
            counts.collect::<Vec<_>>().join("; ")
        );
        let lacking = self.differences.iter().filter(|difference| difference.lacks > 0);
        let names = names(history, lacking.map(|difference| difference.instance));
        let advice = fault_at(history, at).is_none().then_some(WRONG_PROBES);
        Some(Finding { advice, ..Finding::without_call(Rule::InstancesDiffer, &names, at, what) })
    }

    /// `stale-read`: an instance that serves lacks acknowledged numbers, either for longer than the
    /// recovery timeout while it could catch up, or for longer than the user allows at any time.
    fn of_staleness(&self, history: &History, limits: Limits) -> Option<Finding> {
        let spell = self.staleness.excess.as_ref()?;
        let limit = match limits.staleness.filter(|_| limits.is_too_stale(spell)) {
            Some(max) => format!("--max-staleness-s allows {} s", max as f64 / 1000.0),
            None => "Only a higher --max-staleness-s allows more than the recovery timeout".into(),
        };
        let what = format!(
            "For {}, the instance served, but --read lacked numbers that were acknowledged before \
             the read began; the last such read lacked {} of them. {limit}.",
            seconds(spell.length()),
            thousands(spell.lacks)
        );
        Some(of_spell(history, Rule::StaleRead, spell, what))
    }
}

fn of_spell(history: &History, rule: Rule, spell: &Spell, what: String) -> Finding {
    Finding::without_call(rule, &history.name_of(spell.instance), spell.time.start, what)
}

fn names(history: &History, instances: impl Iterator<Item = InstanceId>) -> String {
    let instances: BTreeSet<_> = instances.collect();
    let names: Vec<_> = instances.into_iter().map(|id| history.name_of(id)).collect();
    names.join(if names.len() > 2 { ", " } else { " and " })
}

/// `write-lost`, `write-doubled` or `write-vanished`: one finding for all `harms`, which leads with
/// the fault that did the most.
fn of_harms(history: &History, rule: Rule, harms: &[Harm], summary: String) -> Option<Finding> {
    let mut groups = BTreeMap::<Option<usize>, Vec<&Harm>>::new();
    for harm in harms {
        groups.entry(harm.fault).or_default().push(harm);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| Reverse(group.len()));
    let fault_of = |group: &[&Harm]| group[0].fault.map(|id| &history.faults[id]);
    let sentences = groups.iter().take(GROUPS_SHOWN).map(|group| {
        let when = fault_of(group).map(|fault| format!("At {}", history.mention(fault)));
        let is_acknowledged = group.iter().all(|harm| harm.entry.is_acknowledged);
        let numbers = group.iter().take(NUMBERS_SHOWN).map(|harm| harm.entry.number.to_string());
        let more = (group.len() > NUMBERS_SHOWN).then(|| "…".to_owned());
        let fate = match group.iter().filter(|harm| harm.was_listed).count() {
            _ if rule != Rule::WriteLost => String::new(),
            0 => " They were never listed.".to_owned(),
            all if all == group.len() => " They were listed, and vanished.".to_owned(),
            some => format!(
                " {} were listed, and vanished. The rest were never listed.",
                thousands(some)
            ),
        };
        format!(
            "{}: {}, {} {} ({}).{fate}",
            when.as_deref().unwrap_or("Before the first fault"),
            thousands(group.len()),
            if is_acknowledged { "acknowledged by" } else { "sent to" },
            names(history, group.iter().map(|harm| harm.entry.instance)),
            numbers.chain(more).collect::<Vec<_>>().join(", ")
        )
    });
    let what = [summary].into_iter().chain(sentences).collect::<Vec<_>>().join(" ");
    let worst = groups.first()?;
    let mostly = |holds: &dyn Fn(&Harm) -> bool| {
        2 * worst.iter().filter(|it| holds(it)).count() > worst.len()
    };
    // A write that is never listed although no fault is near says more about the probes.
    let lacks_all =
        harms.iter().any(|it| it.fault.is_none()) && harms.iter().all(|it| !it.was_listed);
    let (at, advice) = match fault_of(worst) {
        None => (worst[0].entry.sent, Some(WRONG_PROBES)),
        Some(fault) => {
            let is_deposed = |Harm { entry, .. }: &Harm| {
                fault.hits(entry.instance)
                    && entry.ended > fault.from
                    && !fault.kind.keeps_instance_down()
            };
            let of_fault = match fault.kind.action() {
                Some(Action::CutPower) if history.are_too_many(fault.instances.len()) => {
                    Some(UNSYNCED)
                }
                Some(Action::Kill | Action::Stop) if fault.instances.len() > 1 => {
                    Some(CRASH_OF_MANY)
                }
                _ => mostly(&is_deposed).then_some(DEPOSED),
            };
            let advice = lacks_all.then_some(WRONG_PROBES).or(of_fault);
            let advice = advice.or(mostly(&|harm| !harm.was_listed).then_some(NEVER_LISTED));
            (
                worst[0].entry.sent.clamp(fault.from, fault.to),
                advice.filter(|_| rule == Rule::WriteLost),
            )
        }
    };
    let names = names(history, worst.iter().map(|harm| harm.entry.instance));
    Some(Finding { advice, ..Finding::without_call(rule, &names, at, what) })
}
