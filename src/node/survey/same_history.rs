//! Learns from the report of a peer in this member's history.

use crate::testpoints::mutate;

use super::meeting::Meeting;
use super::report::Report;
use super::types::{Finding, Local};
use super::{Rollback, Survey};

impl Survey {
    pub(super) fn cooperate(&mut self, meeting: &Meeting, now_ms: u64) -> Option<Finding> {
        let Meeting { own, sender, asked } = *meeting;
        let listed = asked.filter(|_| meeting.is_at_listed_address());
        let recreated = listed.and_then(|address| self.on_peer(address, own, sender));
        self.cluster_exists |= sender.has_history();
        self.learn_ancestry(&sender.ancestry);
        self.learn_founding_time_and_family(own, sender);
        let is_member =
            sender.answers.get(&own.id).is_some_and(|answers| answers.process == own.process);
        mutate!(CloneRebuilt => let is_member = true);
        if let Some(Rollback { confirmed_ms: confirmed @ None, .. }) = &mut self.rollback
            && is_member
        {
            *confirmed = Some(now_ms);
            // This member's disk was rolled back. Discard the peers' earlier reports, because their
            // disks may have been rolled back too.
            self.peers.forget_reports();
            return Some(Finding::Ahead);
        }
        recreated
    }

    /// Records the answer of a peer at its listed address.
    fn on_peer(&mut self, address: &str, own: &Report, sender: &Report) -> Option<Finding> {
        self.peers.on_answer(address, sender);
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

    /// Records a sender that joined this cluster so recently that this member's log does not list
    /// it yet. The sender need not be a witness, because it can only delay the first election.
    pub(super) fn note_newcomer(&mut self, local: &Local, meeting: &Meeting) {
        let Meeting { own, sender, .. } = *meeting;
        let config = &local.log.config;
        let is_known = config.is_member(sender.id) || config.removed.contains(&sender.id);
        if own.is_starting && own.has_history() && !is_known && own.shares_a_directory(sender) {
            self.peers.on_newcomer(sender, local.now_ms);
        }
    }
}
