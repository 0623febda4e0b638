//! The rules that rest on the application's own answers to `--ready`, `--leads`, `--write` and
//! `--read`.
//!
//! Each rule finds gaps: spans in which the application had no leader, was not ready, or had not
//! reconnected. A gap counts against the application only while recovery was possible.

mod allowance;
mod conduct;
mod durability;
mod failovers;
mod handovers;
mod lanes;
mod leaders;
mod pauses;
mod readiness;

use super::Judgement;
use crate::lab::etcd::rules::Case;
use crate::lab::etcd::rules::leased_keys::LeasedKeys;
use crate::lab::faults::table::Kind;
use crate::lab::history::instance::{Answers, InstanceId, Ms};
use crate::lab::history::times::Times;
use conduct::Conduct;
use std::ops::Range;

pub use allowance::allowance;
pub use conduct::starts;
pub use durability::Writes;
pub use failovers::{Failover, Lack};
pub use lanes::{Lane, Mark, State, lanes, marks};
pub use readiness::Downtime;

/// The next fault waits at most this long for a lease to expire.
const LEASE_WAIT_MAX: Ms = 120_000;
/// The time in which an instance is expected to campaign again after its fault.
const REJOINING: Ms = 6000;
/// An outage of the application at the end of a run is ignored if it is shorter than this, because
/// it may be a single failed probe.
const BLIP: Ms = 2000;
/// The time that a deposed leader gets to step down. The session of etcd's Go client checks once a
/// second.
pub const OVERLAP_MAX: Ms = 2000;

/// Whether and when an application instance took over as leader after a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// The instance began to lead this long after the fault began.
    By(InstanceId, Ms),
    /// There was still no leader at the start of the next fault, or at the end of the run.
    Never,
}

/// A span in which the application had no leader, was not ready, or had not reconnected.
pub struct Gap {
    time: Range<Ms>,
    /// How much of this outage of the application counts towards its recovery timeout.
    counted: Ms,
    /// The longest that the application may take to recover. The lab reports a finding if `counted`
    /// exceeds this limit.
    allowed: Ms,
}

impl Gap {
    /// Only the part of `time` that is in `counting` counts against the application.
    fn new(time: Range<Ms>, counting: &Times, allowed: Ms) -> Self {
        Self { counted: counting.within(&time).length(), time, allowed }
    }

    fn is_too_long(&self) -> bool {
        self.counted > self.allowed
    }
}

/// A [`Case`] with the instances' timelines, which the probe rules share.
pub struct Inquiry<'c, 'r> {
    case: &'c Case<'r>,
    leased_keys: &'c LeasedKeys<'r>,
    /// Each instance's timeline, by instance index.
    conducts: Vec<Conduct>,
    /// The times in which some instance reported that it leads.
    led: Times,
    /// The times in which the cluster was available, and no fault withheld keep-alives or watches.
    service: Times,
    /// The periods in which the cluster was available (see `service`), and some instance could have
    /// become the application's leader.
    chances: Times,
    /// How long the application may be without a leader.
    allowance: Ms,
    pauses: Vec<Range<Ms>>,
}

impl<'c, 'r> Inquiry<'c, 'r> {
    pub fn new(case: &'c Case<'r>, leased_keys: &'c LeasedKeys<'r>) -> Self {
        let history = case.history;
        let conducts = Conduct::of_all(history, history.end);
        let withheld =
            case.fault_times(|kind| matches!(kind, Kind::WithholdKeepAlives | Kind::Compact));
        let service = case.serving().without(&withheld);
        let chances = service.and(&Times::union(conducts.iter().map(|conduct| &conduct.able)));
        let led = Times::union(conducts.iter().map(|conduct| &conduct.leading));
        let allowance = allowance(history, case.limit);
        let pauses = pauses::pauses(history);
        Self { case, leased_keys, conducts, led, service, chances, allowance, pauses }
    }

    pub fn judge(&self, judgement: &mut Judgement) {
        let is_leader_unknown = self.judge_leaders(judgement);
        self.judge_readiness(judgement);
        let history = self.case.history;
        judgement.writes = Writes::of(history);
        judgement.tally.has_audit = judgement.writes.is_checked;
        judgement.findings.extend(durability::findings(history, judgement.writes));
        judgement.findings.extend(self.long_pauses().chain(self.handover_warnings()));
        judgement.failovers = self.failovers();
        let is_unsettled = |gaps: Vec<Gap>| {
            gaps.iter().any(|gap| self.is_open(gap) && gap.time.start + BLIP < gap.time.end)
        };
        let doubts = self.doubtful_overlaps();
        judgement.unsettled = if !doubts.is_empty() {
            Some("two instances led at once while the cluster stalled: is this host too busy?")
        } else if is_leader_unknown || is_unsettled(self.leaderless_periods()) {
            Some("when the run ended, no instance was known to lead")
        } else if is_unsettled(self.open_pause().into_iter().collect()) {
            Some("when the run ended, --write still failed")
        } else {
            is_unsettled(self.downtimes()).then_some("when the run ended, --ready still failed")
        };
        judgement.notes.extend(doubts);
    }

    /// Whether the application's outage `gap` is still going on, and could still end within its
    /// time limit.
    fn is_open(&self, gap: &Gap) -> bool {
        let end = self.case.history.end;
        let is_alive = self.conducts.iter().any(|conduct| conduct.running.contains(end - 1));
        gap.time.end >= end && !gap.is_too_long() && is_alive
    }

    /// Whether waiting longer could change what the probes prove about the latest fault.
    pub fn is_pending(&self) -> bool {
        let history = self.case.history;
        let since = history.faults.last().map_or(0, |fault| fault.to);
        let is_outdated = |answers: &Answers| {
            answers.periods.last().is_some_and(|period| period.last.start < since)
        };
        // Allow a leaderless period some extra time, because the probes confirm that no instance
        // leads only after a delay.
        let leaderless_periods = self
            .leaderless_periods()
            .into_iter()
            .map(|gap| Gap { allowed: gap.allowed + BLIP, ..gap });
        let gaps = leaderless_periods.chain(self.downtimes()).chain(self.open_pause());
        let of_instances =
            (self.absences().into_iter().chain(self.silent_starts())).map(|entry| entry.1);
        let is_waiting = history
            .instances
            .iter()
            .any(|instance| is_outdated(&instance.ready) || is_outdated(&instance.leads))
            || gaps.chain(of_instances).any(|gap| self.is_open(&gap))
            || self.has_young_overlap()
            || self.is_rejoining();
        is_waiting && history.end < since + LEASE_WAIT_MAX + self.case.limit
    }

    /// Whether the instance targeted by the latest fault has only just returned. The lab then waits
    /// a fixed time, because the instance's next campaign may produce two leaders.
    fn is_rejoining(&self) -> bool {
        let history = self.case.history;
        let Some(fault) = history.faults.last() else { return false };
        let life = fault.instance.and_then(|id| history.instances[id.index()].lives.last());
        life.is_some_and(|life| match (life.ended, history.joined(life)) {
            (None, Some(joined)) => history.end < joined.max(fault.to) + REJOINING,
            _ => history.end < fault.to + REJOINING,
        })
    }
}
