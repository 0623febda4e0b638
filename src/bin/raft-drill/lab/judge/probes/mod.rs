//! The rules that rest on the application's own answers to `--ready` and `--leads`.
//!
//! Each rule finds gaps: spans in which the application had no leader, was not ready, or had not
//! reconnected. A gap counts against the application only while recovery was possible.

mod conduct;
mod lanes;
mod leaders;
mod readiness;

use super::leased_keys::{LeasedKeys, NOTICED_WITHIN};
use super::{Case, Judgement, backoff_end};
use crate::lab::fault::{Kind, Ms};
use crate::lab::instance::Answers;
use crate::lab::times::Times;
use conduct::Conduct;
use std::ops::Range;

pub(super) use conduct::starts;
pub use lanes::{Lane, State, lanes};
pub use leaders::{OVERLAP_MAX, Takeover};
pub use readiness::Downtime;

/// The lease duration assumed if the application elects its leader without an etcd lease, so that
/// the lab cannot observe the expiry. This is twice the default of Kubernetes' leader election.
pub const UNSEEN_LEASE: Ms = 30_000;
/// The next fault waits at most this long for a lease to expire.
const LEASE_WAIT_MAX: Ms = 120_000;
/// The time in which an instance is expected to campaign again after its fault.
const REJOINING: Ms = 6000;
/// An outage of the application at the end of a run is ignored if it is shorter than this, because
/// it may be a single failed probe.
const BLIP: Ms = 2000;

/// A span in which the application had no leader, was not ready, or had not reconnected.
struct Gap {
    time: Range<Ms>,
    /// How much of this outage of the application counts towards its recovery timeout.
    counted: Ms,
    /// The longest that the application may take to recover. The lab reports a finding if `counted`
    /// exceeds this limit.
    allowed: Ms,
}

impl Gap {
    fn is_too_long(&self) -> bool {
        self.counted > self.allowed
    }
}

/// A [`Case`] with the instances' timelines, which the probe rules share.
pub(super) struct Inquiry<'c, 'r> {
    case: &'c Case<'r>,
    leased_keys: &'c LeasedKeys<'r>,
    /// Each instance's timeline, by instance index.
    conducts: Vec<Conduct>,
    /// The times in which some instance reported that it leads.
    led: Times,
    /// The times in which the cluster was available. Two kinds of period are excluded: client
    /// backoff after an outage, and faults that withhold keep-alives or watches.
    service: Times,
    /// The periods in which the cluster was available (see `service`), and some instance could have
    /// become the application's leader.
    chances: Times,
}

impl<'c, 'r> Inquiry<'c, 'r> {
    pub fn new(case: &'c Case<'r>, leased_keys: &'c LeasedKeys<'r>) -> Self {
        let record = case.record;
        let conducts = Conduct::of_all(record, record.end);
        let outages = record.faults.iter().filter(|fault| fault.kind.is_outage());
        let backoffs: Times =
            outages.filter_map(|fault| Some(fault.from..backoff_end(fault)?)).collect();
        let withheld =
            case.fault_times(|kind| matches!(kind, Kind::WithholdKeepAlives | Kind::Compact));
        let service = case.serving().without(&withheld).without(&backoffs);
        let chances = service.and(&Times::union(conducts.iter().map(|conduct| &conduct.able)));
        let led = Times::union(conducts.iter().map(|conduct| &conduct.leading));
        Self { case, leased_keys, conducts, led, service, chances }
    }

    pub fn judge(&self, judgement: &mut Judgement) {
        let is_leader_unknown = self.judge_leaders(judgement);
        self.judge_readiness(judgement);
        let is_unsettled = |gaps: Vec<Gap>| {
            gaps.iter().any(|gap| self.is_open(gap) && gap.time.start + BLIP < gap.time.end)
        };
        let doubts = self.doubtful_overlaps();
        judgement.unsettled = if !doubts.is_empty() {
            Some("two instances led at once while the cluster stalled: is this host too busy?")
        } else if is_leader_unknown || is_unsettled(self.leaderless_periods()) {
            Some("when the run ended, no instance was known to lead")
        } else {
            is_unsettled(self.downtimes()).then_some("when the run ended, --ready still failed")
        };
        judgement.notes.extend(doubts);
    }

    /// Whether the application's outage `gap` is still going on, and could still end within its
    /// time limit.
    fn is_open(&self, gap: &Gap) -> bool {
        let end = self.case.record.end;
        let is_alive = self.conducts.iter().any(|conduct| conduct.running.contains(end - 1));
        gap.time.end >= end && !gap.is_too_long() && is_alive
    }

    /// Whether waiting longer could change what the probes prove about the latest fault.
    pub fn is_pending(&self) -> bool {
        let record = self.case.record;
        let since = record.faults.last().map_or(0, |fault| fault.to);
        let is_outdated = |answers: &Answers| {
            answers.periods.last().is_some_and(|period| period.last.start < since)
        };
        // Allow a leaderless period some extra time, because the probes confirm that no instance
        // leads only after a delay.
        let leaderless_periods = self
            .leaderless_periods()
            .into_iter()
            .map(|gap| Gap { allowed: gap.allowed + BLIP, ..gap });
        let gaps = leaderless_periods.chain(self.downtimes());
        let of_instances =
            (self.absences().into_iter().chain(self.silent_starts())).map(|entry| entry.1);
        let is_waiting = record
            .instances
            .iter()
            .any(|instance| is_outdated(&instance.ready) || is_outdated(&instance.leads))
            || gaps.chain(of_instances).any(|gap| self.is_open(&gap))
            || self.has_young_overlap()
            || self.is_rejoining();
        is_waiting && record.end < since + LEASE_WAIT_MAX + self.case.limit
    }

    /// Whether the instance targeted by the latest fault has only just returned. The lab then waits
    /// a fixed time, because the instance's next campaign may produce two leaders.
    fn is_rejoining(&self) -> bool {
        let record = self.case.record;
        let Some(fault) = record.faults.last() else { return false };
        let life = fault.instance.and_then(|id| record.instances[id.index()].lives.last());
        life.is_some_and(|life| match (life.ended, life.served) {
            (None, Some(served)) => record.end < served.max(fault.to) + REJOINING,
            _ => record.end < fault.to + REJOINING,
        })
    }

    /// Builds the `Gap` for an outage of the application during `time`. Waits for a lease to expire
    /// are excused, and may split the outage into parts. Each part is measured by its overlap with
    /// the periods in `counting`. Only the longest result counts towards the timeout.
    fn gap(&self, time: Range<Ms>, counting: &Times, allowed: Ms) -> Gap {
        // Excuse the time in which the application had no leader and was waiting for a lease to
        // expire.
        let free = Times::from(time.clone()).without(&self.lease_waits(&time).without(&self.led));
        let counted = free.spans().map(|span| counting.within(&span).length()).max();
        Gap { time, counted: counted.unwrap_or_default(), allowed }
    }

    /// The periods in which a new application leader may have been waiting for an old key's lease
    /// to expire. Only two kinds of key count: keys put during a fault, and keys put no later than
    /// one recovery timeout after the start of `gap`.
    fn lease_waits(&self, gap: &Range<Ms>) -> Times {
        let (case, asks_leads) = (self.case, self.case.record.course.asks_leads);
        if asks_leads && self.leased_keys.all.is_empty() {
            return Times::from(gap.start..gap.start + UNSEEN_LEASE);
        }
        let waits = self.leased_keys.all.iter().filter_map(|leased_key| {
            let lease = self.leased_keys.leases.get(&leased_key.put.lease)?;
            let may_block = lease.is_kept()
                || leased_key.is_queued
                || asks_leads && lease.ttl() <= LEASE_WAIT_MAX;
            let at = leased_key.put.at;
            let is_early = at <= gap.start + case.limit || case.is_disturbed(at);
            let end = leased_key.end.map_or(case.record.end, |end| end.at + NOTICED_WITHIN);
            (may_block && is_early).then(|| lease.renewed.sent.max(at)..end)
        });
        waits.collect()
    }
}
