//! What a run must have proved to pass, and the sentence that says what it has proved.

use super::probes::{Failover, Lack, Survival, Turn};
use super::{Audit, Judgement, seconds, thousands};
use crate::lab::faults::{Group, Kind};
use crate::lab::history::{Cue, Fault, History, InstanceId, Ms};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const NO_LEADER_FAULT: &str = "no failover was tested, because no fault deposed the leader: add \
                               kill-instance:leader to --scenario";
const ONLY_PAIRS: &str = "no failover was tested, because the two faults of a `successor` count \
                          as none: add kill-instance:leader to --scenario";
const IDLE_DISKS: &str = "no fault of disks had an effect, because the instances wrote nothing to \
                          their volumes: name the folder of their data with --data-folder";

/// The verdict names at most this many different faults from which the application has recovered.
const NAMED_MAX: usize = 3;
/// Reports omit a shorter part of a pause that is not the application's.
pub const DELAY_SHOWN: Ms = 250;
/// A run has reached the rate of `--write-rate` if it comes this close.
const RATE_SHARE_MIN: f64 = 0.8;

pub fn tested(failovers: &[Failover]) -> impl Iterator<Item = &Failover> {
    failovers.iter().filter(|failover| failover.lack.is_none())
}

/// Names the fault of an untested `failover`, and what is lacking.
pub fn lack(history: &History, failover: &Failover) -> Option<String> {
    let fault = history.mention(&history.faults[failover.fault]);
    Some(format!("at {fault}, {}", failover.lack?.describe()))
}

/// Why the faults of instances do not earn a pass. A run needs a tested failover, or else faults
/// that the application has survived. A good failover hides no doubtful one.
pub fn unproved_failover(history: &History, judgement: &Judgement) -> Option<String> {
    let Judgement { failovers, turns, survivals, .. } = judgement;
    if let Some(turn) = turns.iter().find(|turn| !turn.is_survived) {
        let fault = history.mention(&history.faults[turn.fault]);
        return Some(format!("no write succeeded until the end of {fault}: let it last longer"));
    }
    if let Some(survival) = survivals.iter().find(|survival| !survival.is_proved) {
        let fault = history.mention(&history.faults[survival.fault]);
        return Some(format!("the run ended before the application had recovered from {fault}"));
    }
    if owes_failover(history, judgement) && tested(failovers).next().is_none() {
        let first = failovers.first().and_then(|failover| lack(history, failover));
        let why = first.map(|why| format!("no failover was tested: {why}"));
        let has_pair = history.faults.iter().any(Fault::is_paired);
        return why.or_else(|| Some(if has_pair { ONLY_PAIRS } else { NO_LEADER_FAULT }.into()));
    }
    let is_doubtful = |failover: &&Failover| match (failover.lack, &history.faults[failover.fault])
    {
        (Some(Lack::Abdication), _) => true,
        (Some(Lack::Successor), fault) => fault.awaits_goal() && fault.kind != Kind::Outside,
        (Some(Lack::Standby | Lack::Deposition | Lack::Leader) | None, _) => false,
    };
    lack(history, failovers.iter().find(is_doubtful)?)
}

/// Whether only a failover could earn the pass.
fn owes_failover(history: &History, judgement: &Judgement) -> bool {
    history.needs_failover() && judgement.turns.is_empty() && judgement.survivals.is_empty()
}

/// Why the faults of disks have proved nothing. One idle disk is no reason, because an arbiter or
/// an empty shard may have nothing to write.
pub fn idle_disks(history: &History) -> Option<String> {
    let mut faults = history.faults.iter().filter(|it| it.kind.row().group == Group::Disks);
    (faults.next()?.is_idle && faults.all(|fault| fault.is_idle)).then(|| IDLE_DISKS.to_owned())
}

/// Why the list of `--read` cannot be judged, if it is a page.
pub fn page(audit: &Audit) -> Option<String> {
    Some(format!(
        "--read lists only {} numbers, however many are acknowledged, so its list is a page or \
         is cut short: let --read print all stored numbers. If the list is only a copy that \
         is renewed rarely, give a --max-staleness-s above that time",
        thousands(audit.page?)
    ))
}

/// Whether the reads have decided about all writes that a fault may have harmed.
pub fn is_checked(history: &History, audit: &Audit) -> bool {
    let healed = history.healed().unwrap_or(Ms::MAX);
    audit.checked_until >= Some(healed.min(history.end))
}

/// Why the writes do not earn a pass.
pub fn unproved_writes(history: &History, audit: &Audit) -> Option<String> {
    if history.course.asks_write && history.ledger.acknowledged(0).next().is_none() {
        return Some("no write was acknowledged".to_owned());
    }
    let unread = || match audit.unreadable.last() {
        Some((spell, why)) => {
            format!("the last reads failed: for {}, --read {why}", history.name_of(spell.instance))
        }
        None => "no read has checked the writes since the last fault".to_owned(),
    };
    (history.course.asks_read && !is_checked(history, audit)).then(unread)
}

/// A note on the instances that no fault has hit, although any of them may be the one that matters.
pub fn spared(history: &History, turns: &[Turn]) -> Option<String> {
    let is_hit = |id| turns.iter().any(|turn| history.faults[turn.fault].hits(id));
    let spared = history.numbered().filter(|(id, _)| !turns.is_empty() && !is_hit(*id));
    let names = spared.map(|(id, _)| history.name_of(id)).reduce(|all, one| all + ", " + &one)?;
    Some(format!("Not tested: the loss of {names}; no leader is known, so each may be it."))
}

/// A note if no instance has reached the rate of `--write-rate` in any second.
pub fn missed_rate(history: &History) -> Option<String> {
    let (rate, mut counts) = (history.course.write_rate?, BTreeMap::<_, usize>::new());
    for entry in history.ledger.acknowledged(0) {
        *counts.entry((entry.instance, entry.sent / 1000)).or_default() += 1;
    }
    let best =
        counts.into_values().max().filter(|best| (*best as f64) < RATE_SHARE_MIN * rate.floor())?;
    Some(format!(
        "Not tested: --write-rate {rate}, because no instance acknowledged more than {} in a \
         second.",
        counted(best, "write")
    ))
}

/// What the run has proved, or `None` if the lab was to look at neither failovers nor writes.
pub fn summary(history: &History, judgement: &Judgement) -> Option<String> {
    let Judgement { failovers, turns, survivals, downtimes, audit, .. } = judgement;
    let takeover = longest(tested(failovers).map(|it| it.took - it.delay..it.took));
    let of_failovers = match (tested(failovers).count(), takeover) {
        (1, Some(time)) => Some(format!("1 failover, in {time}")),
        (count, Some(time)) => Some(format!("{count} failovers, the longest {time}")),
        (_, None) => owes_failover(history, judgement).then(|| "no tested failover".into()),
    };
    let pauses = downtimes.iter().flatten().map(|it| it.own..it.own + it.with_lab);
    let pause = longest(pauses).unwrap_or_else(|| seconds(0));
    let covered = coverage(history, turns).into_iter().chain(recoveries(history, survivals));
    let of_turns = covered.reduce(|first, second| format!("{first}; {second}"));
    let is_measured = downtimes.iter().any(Option::is_some);
    let has_shortage = super::probes::shortages(history).spans().next().is_some();
    let beside = if has_shortage { " beyond the forced outage" } else { "" };
    let of_pause =
        (of_turns.is_some() && is_measured).then(|| format!("longest pause {pause}{beside}"));
    let of_lost = match audit.lost.len() {
        0 if !audit.differences.is_empty() => "missing at some instances".to_owned(),
        0 if is_checked(history, audit) => "none lost".to_owned(),
        0 => "not checked".to_owned(),
        lost => format!("{} lost", thousands(lost)),
    };
    let doubled = Some(audit.doubled.len()).filter(|count| *count > 0);
    let of_doubled = doubled.map_or_default(|count| format!(", {} doubled", thousands(count)));
    let of_writes =
        format!("{}, {of_lost}{of_doubled}", counted(audit.acknowledged, "acknowledged write"));
    let of_staleness = audit.staleness.longest.map(|time| {
        format!(
            "{}, staleness up to {}",
            counted(audit.staleness.reads, "stale read"),
            seconds(time)
        )
    });
    let parts = [
        of_failovers,
        of_turns,
        of_pause,
        history.course.asks_write.then_some(of_writes),
        of_staleness,
    ];
    parts.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
}

/// The longest of some times, each of which ranges from without the lab's own delay to with it.
fn longest(times: impl Iterator<Item = Range<Ms>>) -> Option<String> {
    let time = times.reduce(|all, one| all.start.max(one.start)..all.end.max(one.end))?;
    let delayed =
        format!(" to {} (the lab's own delay may explain the difference)", seconds(time.end));
    Some(seconds(time.start) + if time.end >= time.start + DELAY_SHOWN { &delayed } else { "" })
}

fn counted(count: usize, thing: &str) -> String {
    format!("{} {thing}{}", thousands(count), if count == 1 { "" } else { "s" })
}

/// The faults after which the application has served again, as in "back after power-cut all".
fn recoveries(history: &History, survivals: &[Survival]) -> Option<String> {
    let title = |survival: &Survival| history.faults[survival.fault].title();
    // A fault that was played twice is named only if the application was back both times.
    let is_back =
        |it: &&Survival| survivals.iter().all(|other| other.is_proved || title(other) != title(it));
    let proved = || survivals.iter().filter(is_back);
    let titles: BTreeSet<String> = proved().map(title).collect();
    let faults = match titles.len() {
        ..=NAMED_MAX => titles.into_iter().reduce(|all, title| all + ", " + &title)?,
        _ => format!("{} faults of instances", proved().count()),
    };
    Some(format!("back after {faults}"))
}

/// What the `turns` have done to which instances, as in "each of 3 instances killed for 30 s".
fn coverage(history: &History, turns: &[Turn]) -> Option<String> {
    let faults = || turns.iter().map(|turn| &history.faults[turn.fault]);
    let length = |fault: &Fault| {
        let planned = if let Cue::Turn(least) = fault.cue { least } else { Ms::MAX };
        (fault.to - fault.from).min(fault.duration.unwrap_or(planned)) / 100 * 100
    };
    let firsts =
        faults().filter(|it| faults().all(|other| other.kind != it.kind || other.id >= it.id));
    let kinds = firsts.map(|first| {
        let alike = || faults().filter(|fault| fault.kind == first.kind);
        let hit: BTreeSet<InstanceId> = alike().filter_map(Fault::instance).collect();
        let who = if hit.len() == history.instances.len() {
            format!("each of {} instances", hit.len())
        } else {
            hit.into_iter().map(|id| history.name_of(id)).collect::<Vec<_>>().join(", ")
        };
        ((who, alike().map(length).min().unwrap_or_default()), first.kind.participle())
    });
    let kinds: Vec<_> = kinds.collect();
    let phrases = kinds.chunk_by(|first, second| first.0 == second.0).map(|alike| {
        let ((who, time), verbs) = (&alike[0].0, alike.iter().map(|(_, verb)| *verb));
        format!("{who} {} for {} s", verbs.collect::<Vec<_>>().join(" and "), *time as f64 / 1000.0)
    });
    phrases.reduce(|first, second| format!("{first}, and {second}"))
}
