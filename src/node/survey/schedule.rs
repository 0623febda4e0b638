//! Schedules the surveys of each address: frequent while the cluster changes, and rare while it
//! does not. `docs/internals/survey.md` explains why rare surveys miss nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{Index, NodeId};
use crate::testpoints::mutate;

use super::report::{LogView, Outline, Report};
use super::types::Local;
use super::{SETTLE_MS, SLOW_INTERVAL_MS, SURVEY_INTERVAL_MS, SURVEY_RETRY_MS, Survey};

/// A survey that is to begin now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    /// The address to call.
    pub address: String,
    /// The index of the committed entry that the two sides compare.
    pub probe: Index,
}

/// The latest survey of one address.
#[derive(Debug)]
struct Target {
    asked_ms: u64,
    is_pending: bool,
    /// The process that answered the last survey. `None` if there was no answer.
    process: Option<u64>,
    /// The index at which the next survey compares the logs: the commit index when this survey
    /// began. A newer index could hide a conflict, because Raft may append matching entries once a
    /// partition heals.
    probe: Index,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    targets: BTreeMap<String, Target>,
    /// The peers to which this member has dialled a control connection that is open.
    connected: BTreeSet<NodeId>,
    own: Option<Outline>,
    /// Whether this member or a peer has changed since the survey schedule was last updated.
    has_news: bool,
    news_ms: u64,
    /// Whether neither this member nor a peer has changed for [`SETTLE_MS`].
    is_calm: bool,
}

impl Schedule {
    /// Records the end of a survey of `address`. `process` is the process that answered, if any.
    pub(super) fn on_outcome(&mut self, address: &str, process: Option<u64>) {
        if let Some(target) = self.targets.get_mut(address) {
            self.has_news |= target.process != process;
            target.is_pending = false;
            target.process = process;
        }
    }

    /// Whether this member calls the address that `sender` advertises, and has not found the sender
    /// there.
    pub(super) fn is_absent(&self, sender: &Report) -> bool {
        self.targets.get(&sender.address).is_some_and(|last| last.process != Some(sender.process))
    }

    pub(super) fn on_connection(&mut self, peer: NodeId, is_open: bool) {
        mutate!(DisconnectionUnsurveyed if !is_open => return);
        let was_open = self.connected.remove(&peer);
        self.connected.extend(is_open.then_some(peer));
        self.has_news |= was_open || is_open;
    }

    pub(super) fn on_news(&mut self) {
        self.has_news = true;
    }
}

impl Survey {
    /// Begins the surveys that are due. The caller reports the outcome of each.
    pub fn begin_due(&mut self, log: &LogView, now_ms: u64) -> Vec<Due> {
        let addresses = self.addresses(log);
        self.schedule.targets.retain(|address, _| addresses.contains(address));
        let mut due = Vec::new();
        for address in addresses {
            let last = self.schedule.targets.get(&address);
            let has_paused = |last: &Target| {
                let pause_ms = self.pause_ms(log, &address, last);
                !last.is_pending && pause_ms.is_some_and(|pause| last.asked_ms + pause <= now_ms)
            };
            if last.is_none_or(has_paused) {
                let process = last.and_then(|last| last.process);
                let probe = log.committed.index;
                let next = Target { asked_ms: now_ms, is_pending: true, process, probe };
                let last = self.schedule.targets.insert(address.clone(), next);
                due.push(Due { address, probe: last.map_or(probe, |last| last.probe) });
            }
        }
        due
    }

    /// Whether all addresses are surveyed at the slow interval, so that only an event can make a
    /// survey urgent.
    pub fn is_at_rest(&self, log: &LogView) -> bool {
        let is_slow = |(address, last): (&String, &Target)| {
            self.pause_ms(log, address, last).is_none_or(|pause| pause == SLOW_INTERVAL_MS)
        };
        self.schedule.is_calm && self.schedule.targets.iter().all(is_slow)
    }

    /// The time from the `last` survey of `address` to the next. None if no survey is needed.
    fn pause_ms(&self, log: &LogView, address: &str, last: &Target) -> Option<u64> {
        // Survey replicas at the slow interval, because there may be many. A replica still surveys
        // the voters at the usual interval, so an emptied voter learns that the replica has data.
        let is_there = |id| log.peers.get(&id).is_some_and(|known| known == address);
        if log.has_leader && log.config.replicas().any(is_there) {
            return Some(SLOW_INTERVAL_MS);
        }
        let is_calm = self.schedule.is_calm && !self.schedule.has_news;
        match last.process {
            None => Some(SURVEY_RETRY_MS),
            Some(_) if self.awaits_lineage(log) => Some(SURVEY_RETRY_MS),
            Some(process) if is_calm && process == self.settings.process => None,
            Some(process) if is_calm && self.is_steady(process) => Some(SLOW_INTERVAL_MS),
            Some(_) => Some(SURVEY_INTERVAL_MS),
        }
    }

    /// Whether this member would notice any change in the peer `process` without surveying it. This
    /// holds if a connection to the peer is open, and the peer's own surveys reach this member.
    fn is_steady(&self, process: u64) -> bool {
        let own = &self.settings;
        self.peers.of_process(process).is_some_and(|peer| {
            self.schedule.connected.contains(&peer.id)
                && peer.reached.contains(&own.id)
                && peer.answers.get(&own.id).is_some_and(|answers| answers.process == own.process)
        })
    }

    /// Whether `report` comes from an unknown process, or differs from the peer's last answer by
    /// more than the growth of its log.
    pub(super) fn is_news(&self, report: &Report) -> bool {
        mutate!(PeerNewsIgnored => return false);
        let known = self.peers.of_process(report.process);
        report.process != self.settings.process
            && known.is_none_or(|known| known.clone().outline() != report.clone().outline())
    }

    /// Switches to the slow survey interval after [`SETTLE_MS`] without changes, and back on a
    /// change.
    pub(super) fn update_schedule(&mut self, local: &Local) {
        let Local { now_ms, log, .. } = local;
        let is_settled = log.has_leader && self.rollback.is_none() && self.suspicions.is_empty();
        let own = is_settled.then(|| self.report(local).outline());
        let schedule = &mut self.schedule;
        let has_changed = !is_settled || own != schedule.own;
        if std::mem::take(&mut schedule.has_news) || has_changed {
            schedule.own = own;
            schedule.news_ms = *now_ms;
        }
        let was_calm = schedule.is_calm;
        schedule.is_calm = *now_ms >= schedule.news_ms + SETTLE_MS;
        if was_calm && !schedule.is_calm {
            // Surveys become frequent again. If an address was not surveyed recently, make its next
            // survey compare the logs at the current commit index, so that the latest entries are
            // checked.
            let is_old = |last: &&mut Target| last.asked_ms + SURVEY_INTERVAL_MS < *now_ms;
            for last in schedule.targets.values_mut().filter(is_old) {
                last.probe = log.committed.index;
            }
        }
    }
}
