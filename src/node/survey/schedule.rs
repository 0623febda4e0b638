//! When each address is surveyed: often while anything changes, and rarely while nothing does.
//! `docs/internals/survey.md` explains why the slow pace misses nothing.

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
    /// The entry to compare.
    pub probe: Index,
}

/// The latest survey of one address.
#[derive(Debug)]
struct Target {
    asked_ms: u64,
    is_pending: bool,
    /// The process that answered last. None after a silence.
    process: Option<u64>,
    /// The commit index at that survey. When a partition heals, Raft may be faster than the next
    /// survey, so the entry to compare is the last one from before the partition's end.
    probe: Index,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    targets: BTreeMap<String, Target>,
    /// The peers to which this member has dialled a control connection that is open.
    connected: BTreeSet<NodeId>,
    own: Option<Outline>,
    /// Something has changed since the last update.
    has_news: bool,
    news_ms: u64,
    /// There was no news for [`SETTLE_MS`].
    is_calm: bool,
}

impl Schedule {
    /// The survey of `address` has ended, with an answer of `process` or with none.
    pub(super) fn on_outcome(&mut self, address: &str, process: Option<u64>) {
        if let Some(target) = self.targets.get_mut(address) {
            self.has_news |= target.process != process;
            (target.is_pending, target.process) = (false, process);
        }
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
                let (process, probe) = (last.and_then(|last| last.process), log.committed.index);
                let next = Target { asked_ms: now_ms, is_pending: true, process, probe };
                let last = self.schedule.targets.insert(address.clone(), next);
                due.push(Due { address, probe: last.map_or(probe, |last| last.probe) });
            }
        }
        due
    }

    /// Whether every address has the slow pace, so that only an event can make a survey urgent.
    pub fn is_at_rest(&self, log: &LogView) -> bool {
        let is_slow = |(address, last): (&String, &Target)| {
            self.pause_ms(log, address, last).is_none_or(|pause| pause == SLOW_INTERVAL_MS)
        };
        self.schedule.is_calm && self.schedule.targets.iter().all(is_slow)
    }

    /// The time from the `last` survey of `address` to the next. None if no survey is needed.
    fn pause_ms(&self, log: &LogView, address: &str, last: &Target) -> Option<u64> {
        // Each member surveys all others, which would keep a cluster with many replicas busy. A
        // replica surveys the voters at the usual pace, so an emptied voter hears of its data.
        let is_there = |id| log.peers.get(&id).is_some_and(|known| known == address);
        if log.has_leader && log.config.replicas().any(is_there) {
            return Some(SLOW_INTERVAL_MS);
        }
        let is_calm = self.schedule.is_calm && !self.schedule.has_news;
        match last.process {
            None => Some(SURVEY_RETRY_MS),
            Some(process) if is_calm && process == self.settings.process => None,
            Some(process) if is_calm && self.is_steady(process) => Some(SLOW_INTERVAL_MS),
            Some(_) => Some(SURVEY_INTERVAL_MS),
        }
    }

    /// Whether this member would hear of any change at `process` without asking: a connection shows
    /// the end of that process, and its calls arrive here.
    fn is_steady(&self, process: u64) -> bool {
        let own = &self.settings;
        self.peers.of_process(process).is_some_and(|peer| {
            self.schedule.connected.contains(&peer.id)
                && peer.reached.contains(&own.id)
                && peer.answers.get(&own.id).is_some_and(|one| one.process == own.process)
        })
    }

    /// Whether `theirs` says more than the last answer of a peer, apart from the growth of its log.
    pub(super) fn is_news(&self, theirs: &Report) -> bool {
        mutate!(PeerNewsIgnored => return false);
        let known = self.peers.of_process(theirs.process);
        theirs.process != self.settings.process
            && known.is_none_or(|known| known.clone().outline() != theirs.clone().outline())
    }

    /// Decides whether the member is calm.
    pub(super) fn update_schedule(&mut self, local: &Local) {
        let Local { now_ms, log, .. } = local;
        let is_settled = log.has_leader && self.rollback.is_none() && self.forced.is_none();
        let own = is_settled.then(|| self.report(local).outline());
        let schedule = &mut self.schedule;
        let has_changed = !is_settled || own != schedule.own;
        if std::mem::take(&mut schedule.has_news) || has_changed {
            (schedule.own, schedule.news_ms) = (own, *now_ms);
        }
        let was_calm = schedule.is_calm;
        schedule.is_calm = *now_ms >= schedule.news_ms + SETTLE_MS;
        if was_calm && !schedule.is_calm {
            // After a long pause, the old probe would leave the latest entries uncompared.
            let is_old = |last: &&mut Target| last.asked_ms + SURVEY_INTERVAL_MS < *now_ms;
            for last in schedule.targets.values_mut().filter(is_old) {
                last.probe = log.committed.index;
            }
        }
    }
}
