//! What a run must have proved to pass, and the sentence that says what it has proved.

use super::probes::{Failover, Lack, Writes};
use super::wording::{seconds, thousands};
use crate::lab::faults::table::Kind;
use crate::lab::history::History;
use crate::lab::history::ledger::Audit;

const NO_LEADER_FAULT: &str = "no failover was tested, because no fault deposed the leader: add \
                               kill-instance or cut-off";

pub fn tested(failovers: &[Failover]) -> impl Iterator<Item = &Failover> {
    failovers.iter().filter(|failover| failover.lack.is_none())
}

/// Names the fault of an untested `failover`, and what is lacking.
pub fn lack(history: &History, failover: &Failover) -> Option<String> {
    let (number, title) = (failover.fault + 1, history.faults[failover.fault].title());
    Some(format!("at fault {number}, {title}, {}", failover.lack?.describe()))
}

/// Why the failovers do not earn a pass. One tested failover is enough. But a strict run must not
/// have a leader that may have worked on, or that stayed although its fault awaited a successor.
pub fn unproved_failover(
    history: &History,
    failovers: &[Failover],
    is_strict: bool,
) -> Option<String> {
    let is_suspect = |failover: &&Failover| match failover.lack {
        Some(Lack::Abdication) => true,
        Some(Lack::Successor) => {
            let fault = &history.faults[failover.fault];
            fault.awaits_goal() && fault.kind != Kind::Outside
        }
        Some(Lack::Leader | Lack::Standby) | None => false,
    };
    if history.needs_failover() && tested(failovers).next().is_none() {
        let first = failovers.first().and_then(|failover| lack(history, failover));
        let why = first.map(|why| format!("no failover was tested: {why}"));
        return Some(why.unwrap_or_else(|| NO_LEADER_FAULT.to_owned()));
    }
    let suspect = failovers.iter().find(is_suspect).filter(|_| is_strict)?;
    Some(format!("--strict needs each failover to be tested: {}", lack(history, suspect)?))
}

/// Why the writes do not earn a pass.
pub fn unproved_writes(history: &History, writes: Writes) -> Option<String> {
    let last_fault = history.faults.last().map_or(0, |fault| fault.from);
    match history.ledger.audits.last().filter(|audit| audit.began >= last_fault) {
        _ if !history.course.asks_write => None,
        _ if writes.acknowledged == 0 => Some("no write was acknowledged".to_owned()),
        Some(Audit { failure: Some(why), .. }) => Some(format!("the last read failed: {why}")),
        None if history.course.asks_read => Some("no read followed the last fault".to_owned()),
        _ => None,
    }
}

/// What the run has proved, or `None` if the lab was to look at neither failovers nor writes.
pub fn summary(history: &History, failovers: &[Failover], writes: Writes) -> Option<String> {
    let longest =
        seconds(tested(failovers).map(|failover| failover.took).max().unwrap_or_default());
    let of_failovers = match tested(failovers).count() {
        0 => "no tested failover".to_owned(),
        1 => format!("1 failover, in {longest}"),
        count => format!("{count} failovers, the longest {longest}"),
    };
    let Writes { acknowledged, lost, doubled, returned, is_checked } = writes;
    let of_lost = match lost {
        0 if returned > 0 => format!("{} missing under one leader", thousands(returned)),
        0 if is_checked => "none lost".to_owned(),
        0 => "not checked".to_owned(),
        _ => format!("{} lost", thousands(lost)),
    };
    let of_doubled = (doubled > 0).then(|| format!(", {} doubled", thousands(doubled)));
    let (count, plural) = (thousands(acknowledged), if acknowledged == 1 { "" } else { "s" });
    let of_writes =
        format!("{count} acknowledged write{plural}, {of_lost}{}", of_doubled.unwrap_or_default());
    let parts = [
        history.needs_failover().then_some(of_failovers),
        history.course.asks_write.then_some(of_writes),
    ];
    parts.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
}
