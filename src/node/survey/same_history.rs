//! Evaluates the report of a peer in this member's history: learns from it, and compares the logs.

use crate::storage::FenceReason;
use crate::testpoints::mutate;

use super::meeting::Meeting;
use super::report::Report;
use super::types::{Finding, Local};
use super::{Rollback, SETTLE_MS, Survey, compare};

impl Survey {
    pub(super) fn on_same_history(&mut self, local: &Local, meeting: &Meeting) -> Option<Finding> {
        let Meeting { own, sender, .. } = *meeting;
        if self.led_ms.is_none() && is_newcomer(local, own, sender) {
            self.peers.on_newcomer(sender, local.now_ms);
        }
        let recreated =
            meeting.listed_address().and_then(|address| self.on_peer(address, own, sender));
        self.compare_logs(local, meeting).or(recreated)
    }

    /// Records the survey response of a peer that shares this member's history, and that answered
    /// at its listed address.
    fn on_peer(&mut self, address: &str, own: &Report, sender: &Report) -> Option<Finding> {
        if !compare::logs_differ(own, sender) {
            self.peers.on_answer(address, sender);
        }
        if sender.has_history() {
            self.empty.remove(&sender.id);
        } else {
            self.empty.insert(sender.id);
        }
        let is_forming = !own.has_history() && !self.settings.initial.is_empty();
        let is_new = own.directory_of(sender.id).is_some_and(|known| known != sender.directory);
        let has_lost_data = self.cluster_exists && !sender.has_history();
        mutate!(RecreatedRefused => return None);
        (is_forming && is_new && !has_lost_data).then_some(Finding::Recreated)
    }

    fn compare_logs(&mut self, local: &Local, meeting: &Meeting) -> Option<Finding> {
        let Meeting { own, sender, .. } = *meeting;
        self.cluster_exists |= sender.has_history();
        self.learn_ancestry(&sender.ancestry);
        if !own.has_history() && sender.has_history() && self.must_ask_again(local, own, sender) {
            self.stop(FenceReason::Emptied, meeting);
            return None;
        }
        if compare::logs_differ(own, sender) {
            if sender.leads {
                self.stop(FenceReason::Contradicted, meeting);
            }
            return own.leads.then_some(Finding::Contradicts);
        }
        self.learn_founding_time_and_family(own, sender);
        if self.rollback.is_none() && compare::is_rolled_back(own, sender) {
            let fence = meeting.fence(FenceReason::RolledBack);
            self.rollback =
                Some(Rollback { fence, committed: sender.committed, confirmed_ms: None });
        }
        let is_member =
            sender.answers.get(&own.id).is_some_and(|answers| answers.process == own.process);
        mutate!(CloneRebuilt => let is_member = true);
        if let Some(Rollback { confirmed_ms: confirmed @ None, .. }) = &mut self.rollback
            && is_member
        {
            *confirmed = Some(local.now_ms);
            // This member's disk was rolled back. Discard the peers' earlier reports, because their
            // disks may have been rolled back too.
            self.peers.forget_reports();
            return Some(Finding::Ahead);
        }
        (sender.is_rolled_back && own.knows(sender)).then_some(Finding::RolledBack)
    }

    /// Whether this empty member has to ask to rejoin in order to get the sender's data.
    fn must_ask_again(&self, local: &Local, own: &Report, sender: &Report) -> bool {
        // If the sole initial member is empty while a peer has data, it has lost its disk.
        if !self.settings.initial.is_empty() {
            return self.settings.initial.len() == 1;
        }
        mutate!(StrandedWaits => return false);
        // A joining member repeats its join request if all peers that it knows are gone, because it
        // does not follow an unknown leader. Example: members 1 to 3 accept member 4. Before member
        // 4 gets any data, they are replaced by members 5 to 7. When member 5 calls, member 4 asks
        // to join again.
        let is_stranded = local.now_ms >= SETTLE_MS
            && self.led_ms.is_none()
            && self.peers.is_empty()
            && !local.log.peers.contains_key(&sender.id);
        is_stranded && sender.knows(own) && sender.may_have_leader()
    }
}

/// Whether the sender joined this cluster so recently that this member's log does not list it yet.
fn is_newcomer(local: &Local, own: &Report, sender: &Report) -> bool {
    let config = &local.log.config;
    own.has_history()
        && sender.may_campaign_as_learner()
        && !(config.is_member(sender.id) || config.removed.contains(&sender.id))
        && own.shares_a_directory(sender)
        && !compare::logs_differ(own, sender)
}
