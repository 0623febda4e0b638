//! Evaluates the survey report of another process: names the [`relation`], looks up the
//! [`response`], and carries that response out.

use crate::raft::NodeId;
use crate::storage::{Fence, FenceReason};

use super::meeting::Meeting;
use super::relation::{Relation, relation};
use super::report::Report;
use super::response::{Disproof, Response, response};
use super::types::{Finding, Local, ReportSource, Verdict};
use super::{Survey, Suspicion};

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

    fn evaluate(&mut self, local: &Local, from: ReportSource, sender: &Report) -> Option<Finding> {
        let asked = match from {
            ReportSource::Asked(address) => Some(address),
            ReportSource::Called => None,
        };
        if let Some(address) = asked {
            self.forget_answer(address);
        }
        if self.verdict.is_some() || sender.process == self.settings.process {
            return None;
        }
        let own = asked.map_or_else(|| self.report(local), |address| self.request(local, address));
        let meeting = Meeting { own: &own, sender, asked };
        let is_rival = self.rivals.on_report(&meeting, local.now_ms);
        self.note_addresses(&meeting, local.now_ms);
        if meeting.listed_address().is_some() && self.clones.on_answer(&own, sender) {
            self.stop(FenceReason::Cloned, &meeting);
            return None;
        }
        let relation = relation(&meeting, &self.settings);
        if relation == Relation::OlderHistory {
            self.superseded_by = Some(sender.superseded_by.unwrap_or(sender.founded_ms));
        }
        match response(relation, &meeting) {
            Response::Ignore => None,
            Response::Log(Finding::Stranger) if is_rival => Some(Finding::Rival),
            Response::Log(finding) => Some(finding),
            Response::Cooperate => self.on_same_history(local, &meeting),
            Response::Leave => {
                self.verdict = Some(Verdict::Removed);
                None
            }
            Response::Stop(reason) => {
                self.stop(reason, &meeting);
                None
            }
            Response::StopUnless(disproof, reason) => {
                self.suspect(meeting.fence(reason), disproof, sender, local.now_ms);
                Some(match disproof {
                    Disproof::OriginalRuns(_) => Finding::Forced,
                    Disproof::ClusterServes => Finding::Rival,
                })
            }
        }
    }

    /// Records whether the sender's cluster uses an address of this cluster, or has left this
    /// member out.
    fn note_addresses(&mut self, meeting: &Meeting, now_ms: u64) {
        let Meeting { own, sender, asked } = *meeting;
        if meeting.is_disregarded(&self.settings) {
            return;
        }
        if meeting.is_listed() && own.is_apart_from(sender) {
            self.displaced_ms = Some(now_ms);
        }
        if let Some(address) = asked.filter(|_| self.is_left_out(own, sender)) {
            self.left_out_at = Some(address.to_owned());
        }
    }

    /// Whether the sender serves a cluster that does not expect this member. If the cluster ids
    /// differ, this is true only for an empty member that has not found its own cluster.
    fn is_left_out(&self, own: &Report, sender: &Report) -> bool {
        let is_unexpected = if sender.cluster_id == own.cluster_id {
            !sender.may_list(own.id)
        } else {
            !own.has_history() && !self.cluster_exists
        };
        sender.has_leader == Some(true) && is_unexpected
    }

    /// Prepares the `fence`, unless its reason is disproved already.
    fn suspect(&mut self, fence: Fence, disproof: Disproof, sender: &Report, now_ms: u64) {
        let is_disproved = match disproof {
            Disproof::OriginalRuns(original) => self.is_original_here(original, sender),
            Disproof::ClusterServes => !self.peers.are_all_starting(),
        };
        if !is_disproved {
            let since_ms = self.suspicion.as_ref().map_or(now_ms, |known| known.since_ms);
            self.suspicion = Some(Suspicion { disproof, fence, since_ms, latest_ms: now_ms });
        }
    }

    /// Whether the member `original`, which seems to have forced the sender's cluster, still takes
    /// part in this cluster. If so, only a copy of its volume was forced.
    ///
    /// Normally, one past answer from `original` is enough, because the sender may keep running.
    /// Example: a forced copy of member 1 has removed member 2. A later restart of the real member
    /// 1 must not stop member 2.
    ///
    /// A current answer is required only if the sender is the copy itself, and lists this member.
    /// Such a copy stops by itself while the original runs.
    fn is_original_here(&self, original: NodeId, sender: &Report) -> bool {
        if original == self.settings.id {
            self.led_ms.is_some()
        } else if original == sender.id && sender.may_list(self.settings.id) {
            self.peers.get(original).is_some()
        } else {
            self.clones.answers().contains_key(&original)
        }
    }
}
