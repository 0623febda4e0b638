//! Evaluates the report of another process: names the [`relation`], looks up the [`response`], and
//! carries that response out. Only this file gives the member a [`Verdict`].

use crate::storage::{Fence, Newer, Reporter};

use super::meeting::Meeting;
use super::relation::{Observations, Relation, relation};
use super::report::Report;
use super::response::{self, Response};
use super::types::{Finding, Local, ReportSource, Verdict};
use super::{Rollback, SETTLE_MS, Survey};

/// How long a suspicion lasts before it fences the member. The peer that can disprove it may just
/// be restarting.
const DISPROOF_WAIT_MS: u64 = 5000;

/// A pending decision to fence this member for a restored cluster. The decision waits, because that
/// cluster may be a mere drill.
#[derive(Debug)]
pub(super) struct Suspicion {
    fence: Fence,
    since_ms: u64,
    latest_ms: u64,
}

impl Survey {
    /// Evaluates the survey report of another process. The caller must capture this member's state
    /// (`local`) after the report arrived. Both must describe the log entry at the same probe
    /// index.
    pub fn on_report(
        &mut self,
        local: &Local,
        from: ReportSource,
        sender: &Report,
    ) -> Option<Finding> {
        if let ReportSource::Asked(address) = from {
            self.schedule.on_outcome(address, Some(sender.process));
        }
        let is_news = self.is_news(sender);
        let finding = self.evaluate(local, from, sender);
        if is_news || finding.is_some() {
            self.schedule.on_news();
        }
        finding
    }

    /// Where the sender of a report runs. A copy of a member's settings advertises that member's
    /// address, so naming that address would point the operator at the wrong machine.
    pub(crate) fn locate<'a>(&self, from: ReportSource<'a>, sender: &'a Report) -> &'a str {
        match from {
            ReportSource::Called { origin } if self.schedule.is_absent(sender) => origin,
            ReportSource::Called { .. } | ReportSource::Asked(_) => &sender.address,
        }
    }

    fn evaluate(&mut self, local: &Local, from: ReportSource, sender: &Report) -> Option<Finding> {
        let asked = match from {
            ReportSource::Asked(address) => Some(address),
            ReportSource::Called { .. } => None,
        };
        if let Some(address) = asked {
            self.forget_answer(address);
        }
        if self.verdict.is_some() || sender.process == self.settings.process {
            return None;
        }
        let own = asked.map_or_else(|| self.report(local), |address| self.request(local, address));
        let meeting = Meeting { own: &own, sender, asked };
        let location = self.locate(from, sender);
        let is_rival = self.rivals.on_report(&meeting, location, local.now_ms);
        self.note_addresses(&meeting, local.now_ms);
        let observed = Observations {
            is_shadowed: meeting.is_at_listed_address()
                && self.clones.on_answer(&own, sender, local.log.config_index),
            is_stranded: local.now_ms >= SETTLE_MS && own.is_starting && own.reached.is_empty(),
        };
        let relation = relation(&meeting, &self.settings, observed);
        if matches!(relation, Relation::SameHistory | Relation::Ahead) {
            self.note_newcomer(local, &meeting);
        }
        let finding = if meeting.is_witness(&self.settings) {
            self.respond(relation, &meeting, local.now_ms)
        } else {
            let finding = response::to_hearsay(relation);
            let is_usurper = own.is_apart_from(sender) && location != sender.address;
            if finding == Some(Finding::Unconfirmed) || (is_usurper && sender.has_history()) {
                self.claimants.record(sender.process, from.address(), local.now_ms);
            }
            finding
        };
        match finding {
            Some(Finding::Stranger | Finding::Unconfirmed) if is_rival => Some(Finding::Rival),
            None if sender.is_rolled_back && own.knows(sender) => Some(Finding::RolledBack),
            other => other,
        }
    }

    /// Carries out the response to a witness.
    fn respond(&mut self, relation: Relation, meeting: &Meeting, now_ms: u64) -> Option<Finding> {
        let Meeting { own, sender, .. } = *meeting;
        if relation == Relation::OlderHistory {
            self.superseded_by = Some(sender.superseded_by.unwrap_or(sender.founded_ms));
        }
        match response::to_witness(relation, own.is_unused) {
            Response::Ignore => {}
            Response::Log(finding) => return Some(finding),
            Response::Cooperate => return self.cooperate(meeting, now_ms),
            Response::Leave => self.verdict = Some(Verdict::Removed),
            Response::Stop(reason) => self.verdict = Some(Verdict::Fenced(meeting.fence(reason))),
            Response::StopForRebuild(reason) => {
                let (fence, committed) = (meeting.fence(reason), sender.committed);
                self.rollback.get_or_insert(Rollback { fence, committed, confirmed_ms: None });
                return self.cooperate(meeting, now_ms);
            }
            Response::StopUnlessServing(reason) => {
                let fence = meeting.fence(reason);
                let new = Suspicion { fence, since_ms: now_ms, latest_ms: now_ms };
                self.suspicions.entry(sender.cluster_id).or_insert(new).latest_ms = now_ms;
                return Some(Finding::Rival);
            }
        }
        None
    }

    /// Gives the verdict that has become due since the last report, if any.
    pub(super) fn conclude(&mut self, local: &Local) {
        let is_disproved = local.log.has_leader || !self.peers.are_all_starting();
        let is_current = |suspicion: &Suspicion| local.now_ms - suspicion.latest_ms <= SETTLE_MS;
        self.suspicions.retain(|_, suspicion| !is_disproved && is_current(suspicion));
        if self.verdict.is_none() {
            self.verdict = self.due_fence(local).map(Verdict::Fenced);
        }
    }

    fn due_fence(&self, local: &Local) -> Option<Fence> {
        let log = &local.log;
        // Raft's messages from a recognised peer show a contradiction without any report.
        if let Some(id) = log.contradicted_by
            && let Response::Stop(reason) =
                response::to_witness(Relation::ContradictingLeader, local.is_unused())
        {
            let address = log.peers.get(&id).cloned();
            let reporter = address.map(|address| Reporter { id, address, newer: Newer::There });
            return Some(Fence { reason, contacts: Vec::new(), reporter });
        }
        if let Some(first) = self.suspicions.values().min_by_key(|suspicion| suspicion.since_ms) {
            let has_lasted = first.latest_ms - first.since_ms >= DISPROOF_WAIT_MS;
            return has_lasted.then(|| first.fence.clone());
        }
        let rollback = self.rollback.as_ref().filter(|rollback| rollback.confirmed_ms.is_some())?;
        self.peers.can_rebuild(self.settings.id, log).then(|| rollback.fence.clone())
    }

    /// Records whether the cluster that has answered uses an address of this cluster, or has left
    /// this member out.
    fn note_addresses(&mut self, meeting: &Meeting, now_ms: u64) {
        let Meeting { own, sender, asked } = *meeting;
        let Some(address) = asked.filter(|_| !meeting.is_disregarded(&self.settings)) else {
            return;
        };
        let is_listed = meeting.is_at_listed_address() || meeting.is_listed_by_sender();
        if is_listed && own.is_apart_from(sender) {
            self.displaced_ms = Some(now_ms);
        }
        // Another cluster id counts only at an empty member that has not found its own cluster.
        let is_unexpected = if sender.cluster_id == own.cluster_id {
            !sender.lists(own.id)
        } else {
            !own.has_history() && !self.cluster_exists
        };
        if sender.has_leader && is_unexpected {
            self.left_out_at = Some(address.to_owned());
        }
    }
}
