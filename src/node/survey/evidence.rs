//! Evaluates the report of another process.

use std::collections::BTreeSet;

use crate::raft::NodeId;
use crate::storage::{Ancestry, Fence, FenceReason, Reporter};
use crate::testpoints::mutate;

use super::report::Report;
use super::types::{Finding, Local, ReportSource, Verdict};
use super::{Rollback, SETTLE_MS, Survey, Suspicion, compare, reporter, succession};

impl Survey {
    /// Another process has sent its report. `local` was taken after that, with its probe.
    pub fn on_report(
        &mut self,
        local: &Local,
        from: ReportSource,
        theirs: &Report,
    ) -> Option<Finding> {
        if let ReportSource::Asked(address) = from {
            self.schedule.on_outcome(address, Some(theirs.process));
        }
        let is_news = self.is_news(theirs);
        let finding = self.evaluate(local, from, theirs);
        if is_news || finding.is_some() {
            self.schedule.on_news();
        }
        finding
    }

    fn evaluate(&mut self, local: &Local, from: ReportSource, theirs: &Report) -> Option<Finding> {
        let asked = match from {
            ReportSource::Asked(address) => Some(address),
            ReportSource::Called => None,
        };
        if let Some(address) = asked {
            self.forget_answer(address);
        }
        if self.verdict.is_some() || theirs.process == self.settings.process {
            return None;
        }
        let own = asked.map_or_else(|| self.report(local), |address| self.request(local, address));
        if theirs.is_inquiry() {
            if awaits_restore(&own, theirs) {
                self.fence(FenceReason::Emptied, &own, theirs);
            }
            return None;
        }
        let is_rival = self.rivals.on_report(&own, theirs, local.now_ms);
        match self.on_member(local, asked, &own, theirs) {
            Some(Finding::Stranger) if is_rival => Some(Finding::Rival),
            finding => finding,
        }
    }

    /// The sender is a member of some cluster, and has answered at the `asked` address or called.
    fn on_member(
        &mut self,
        local: &Local,
        asked: Option<&str>,
        own: &Report,
        theirs: &Report,
    ) -> Option<Finding> {
        let (caller, receiver) = if asked.is_some() { (own, theirs) } else { (theirs, own) };
        let is_listed = caller.targets.contains(&receiver.id);
        let stranger = same_cluster::are_apart(own, theirs).then_some(Finding::Stranger);
        if theirs.id == own.id {
            return self.on_own_id(own, theirs, asked.is_some() && is_listed).or(stranger);
        }
        // The way back keeps terms and indexes, so a member from before it shows nothing newer.
        let is_older = self.settings.imported.is_some_and(|end| theirs.last <= end);
        if is_older && stranger.is_some() && theirs.has_history() && !theirs.has_quorum() {
            return stranger;
        }
        // An empty member has nothing to lose. Before it forms a cluster, any place that it asks
        // can show that one exists.
        let may_form = !self.settings.initial.is_empty();
        let is_asked = asked.is_some() && !own.has_history() && (is_listed || may_form);
        // A forced or restored successor of its cluster has removed it, and so lists it no longer.
        let is_of_family = theirs.family == Some(own.cluster_id) && theirs.has_history();
        let is_successor =
            theirs.has_left(own) || (is_of_family && theirs.cluster_id != own.cluster_id);
        let is_succeeded = may_form && own.is_unused && is_successor;
        mutate!(SuccessorUnheard => let is_succeeded = false);
        let is_heeded = is_asked || is_succeeded;
        if is_listed && stranger.is_some() {
            self.displaced_ms = Some(local.now_ms);
        }
        if let Some(address) = asked.filter(|_| self.is_left_out(own, theirs)) {
            self.left_out_at = Some(address.to_owned());
        }
        if !own.targets.is_empty() && succession::is_unrecorded_successor(own, theirs) {
            return self.on_reason(FenceReason::ClusterLeft, own, theirs, local.now_ms);
        }
        if !is_heeded && !same_cluster::are_compared(caller, receiver) {
            let reason = FenceReason::ClusterLeft;
            let is_left = succession::are_parted_by_force(own, theirs)
                && compare::reason_to_stop(own, theirs) == Some(reason);
            return if is_left {
                self.on_reason(reason, own, theirs, local.now_ms)
            } else {
                stranger
            };
        }
        // From here on `asked` is the address that this member has for the sender.
        let asked = asked.filter(|_| is_listed);
        if asked.is_some() && self.clones.on_answer(own, theirs) {
            self.fence(FenceReason::Cloned, own, theirs);
            return None;
        }
        if self.is_removed(own, theirs, is_listed) {
            self.verdict = Some(Verdict::Removed);
            return None;
        }
        if let Some(reason) = compare::reason_to_stop(own, theirs) {
            return self.on_reason(reason, own, theirs, local.now_ms);
        }
        if self.settings.is_launched && compare::is_emptied_initial_member(own, theirs) {
            self.fence(FenceReason::Emptied, own, theirs);
            return None;
        }
        if own.cluster_id == theirs.cluster_id && compare::reason_to_stop(theirs, own).is_some() {
            return theirs.has_history().then_some(Finding::OtherHistory);
        }
        if stranger.is_some() || theirs.superseded_by.is_some() {
            return stranger;
        }
        if self.led_ms.is_none() && is_newcomer(local, own, theirs) {
            self.peers.on_newcomer(theirs, local.now_ms);
        }
        let recreated = asked.and_then(|address| self.on_peer(address, own, theirs));
        self.on_same_history(local, own, theirs).or(recreated)
    }

    /// Whether the sender serves a cluster that does not expect this member. Only an empty member
    /// that knows no cluster of its own may be meant for one with another id.
    fn is_left_out(&self, own: &Report, theirs: &Report) -> bool {
        let is_unexpected = if theirs.cluster_id == own.cluster_id {
            !theirs.may_list(own.id)
        } else {
            !own.has_history() && !self.cluster_exists
        };
        theirs.has_leader == Some(true) && is_unexpected
    }

    /// `is_at_own_address`: the sender answers where this member should be.
    fn on_own_id(
        &mut self,
        own: &Report,
        theirs: &Report,
        is_at_own_address: bool,
    ) -> Option<Finding> {
        mutate!(CloneUnnoticed => return None);
        let is_related =
            own.cluster_id == theirs.cluster_id || own.has_left(theirs) || theirs.has_left(own);
        if !is_related || own.directory != theirs.directory {
            return None;
        }
        if is_at_own_address {
            let is_left = theirs.has_left(own);
            let reason = if is_left { FenceReason::ClusterLeft } else { FenceReason::Cloned };
            self.fence(reason, own, theirs);
        }
        Some(Finding::Clone)
    }

    fn is_removed(&self, own: &Report, theirs: &Report, is_listed: bool) -> bool {
        // A sole founder lists nobody.
        let is_peer = is_listed || self.settings.initial.len() == 1;
        let is_own_history = own.is_unused || own.shares_a_directory(theirs);
        own.cluster_id == theirs.cluster_id
            && theirs.removed.contains(&own.id)
            && (is_peer && is_own_history)
    }

    fn on_reason(
        &mut self,
        reason: FenceReason,
        own: &Report,
        theirs: &Report,
        now_ms: u64,
    ) -> Option<Finding> {
        let stop = if own.is_unused { FenceReason::Emptied } else { reason };
        // A successor that answers at the address of a member is no copy.
        let may_be_copy = own.has_history() && own.targets.is_empty();
        mutate!(ForcedCopyObeyed => let may_be_copy = false);
        if let Some(force) = theirs.ancestry.force_from(own.cluster_id).filter(|_| may_be_copy) {
            if !self.is_original_here(force.by, theirs) {
                let since_ms = self.forced.as_ref().map_or(now_ms, |known| known.since_ms);
                let (original, fence) = (force.by, fence(stop, own, theirs));
                self.forced = Some(Suspicion { original, fence, since_ms, latest_ms: now_ms });
            }
            return Some(Finding::Forced);
        }
        if reason == FenceReason::Superseded {
            self.superseded_by = Some(theirs.superseded_by.unwrap_or(theirs.origin_ms));
        }
        self.fence(stop, own, theirs);
        None
    }

    /// Whether the `original` of a forced member takes part in this cluster. A forced copy that
    /// lists this member stops itself while its original runs. Any other sender may stay for long,
    /// so one answer of the original counts for the life of this process.
    fn is_original_here(&self, original: NodeId, theirs: &Report) -> bool {
        if original == self.settings.id {
            self.led_ms.is_some()
        } else if original == theirs.id && theirs.may_list(self.settings.id) {
            self.peers.get(original).is_some()
        } else {
            self.clones.answers().contains_key(&original)
        }
    }

    /// All members of a cluster have one ancestry, so a member copies any record that says more.
    fn learn_ancestry(&mut self, theirs: &Ancestry) {
        mutate!(ForceNotReplicated => return);
        let own = &mut self.settings.lineage.ancestry;
        own.restore = own.restore.or(theirs.restore);
        let detail = |one: &Ancestry| (one.forces.len(), one.forces.last().map(|last| last.at_ms));
        if detail(theirs) > detail(own) {
            own.forces.clone_from(&theirs.forces);
        }
    }

    /// A member of this history has answered at its address.
    fn on_peer(&mut self, address: &str, own: &Report, theirs: &Report) -> Option<Finding> {
        if !compare::logs_differ(own, theirs) {
            self.peers.on_answer(address, theirs);
        }
        if theirs.has_history() {
            self.empty.remove(&theirs.id);
        } else {
            self.empty.insert(theirs.id);
        }
        let is_forming = !own.has_history() && !self.settings.initial.is_empty();
        let is_new = own.directory_of(theirs.id).is_some_and(|known| known != theirs.directory);
        let has_lost_data = self.cluster_exists && !theirs.has_history();
        mutate!(RecreatedRefused => return None);
        (is_forming && is_new && !has_lost_data).then_some(Finding::Recreated)
    }

    fn on_same_history(&mut self, local: &Local, own: &Report, theirs: &Report) -> Option<Finding> {
        self.cluster_exists |= theirs.has_history();
        self.learn_ancestry(&theirs.ancestry);
        if !own.has_history() && theirs.has_history() && self.must_ask_again(local, own, theirs) {
            self.fence(FenceReason::Emptied, own, theirs);
            return None;
        }
        if compare::logs_differ(own, theirs) {
            if theirs.leads {
                self.fence(FenceReason::Contradicted, own, theirs);
            }
            return own.leads.then_some(Finding::Contradicts);
        }
        if own.knows(theirs) && theirs.knows(own) {
            let lineage = &mut self.settings.lineage;
            lineage.origin_ms = own.origin_ms.min(theirs.origin_ms);
            mutate!(FamilyNotLearned if !own.is_initial_member => return None);
            lineage.family = own.family.or(theirs.family);
        }
        if self.rollback.is_none() && compare::is_rolled_back(own, theirs) {
            let fence = fence(FenceReason::RolledBack, own, theirs);
            self.rollback =
                Some(Rollback { fence, committed: theirs.committed, confirmed_ms: None });
        }
        let is_member = theirs.answers.get(&own.id).is_some_and(|one| one.process == own.process);
        mutate!(CloneRebuilt => let is_member = true);
        if let Some(Rollback { confirmed_ms: confirmed @ None, .. }) = &mut self.rollback
            && is_member
        {
            *confirmed = Some(local.now_ms);
            // The peers may have been rolled back too, since their last answers.
            self.peers.forget_reports();
            return Some(Finding::Ahead);
        }
        (theirs.is_rolled_back && own.knows(theirs)).then_some(Finding::RolledBack)
    }

    /// Whether this empty member gets the data of `theirs` only by asking to rejoin.
    fn must_ask_again(&self, local: &Local, own: &Report, theirs: &Report) -> bool {
        // The sole founder is empty but a peer has data: the founder lost its disk.
        if !self.settings.initial.is_empty() {
            return self.settings.initial.len() == 1;
        }
        mutate!(StrandedWaits => return false);
        // The members that it knows were replaced, and it follows no member that it does not know.
        let is_stranded = local.now_ms >= SETTLE_MS
            && self.led_ms.is_none()
            && self.peers.is_empty()
            && !local.log.peers.contains_key(&theirs.id);
        is_stranded && theirs.knows(own) && theirs.has_leader != Some(false)
    }

    fn fence(&mut self, reason: FenceReason, own: &Report, reporter: &Report) {
        self.verdict = Some(Verdict::Fenced(fence(reason, own, reporter)));
    }
}

/// Whether the sender is an initial member that waits to restore a backup with this unused one.
fn awaits_restore(own: &Report, theirs: &Report) -> bool {
    let is_listed = own.members.get(&theirs.id) == Some(&theirs.address);
    theirs.names_backup && theirs.family == Some(own.cluster_id) && is_listed && own.is_unused
}

/// Whether the sender has joined this history after the end of this member's log.
fn is_newcomer(local: &Local, own: &Report, theirs: &Report) -> bool {
    let config = &local.log.config;
    own.has_history()
        && theirs.has_leader.is_some()
        && !(config.is_member(theirs.id) || config.removed.contains(&theirs.id))
        && own.shares_a_directory(theirs)
        && !compare::logs_differ(own, theirs)
}

fn fence(reason: FenceReason, own: &Report, reporter: &Report) -> Fence {
    let mut contacts: BTreeSet<&String> = reporter.members.values().collect();
    if contacts.is_empty() {
        contacts.extend(&reporter.addresses);
    }
    contacts.remove(&own.address);
    let newer = compare::newer(reason, own, reporter);
    let reporter = Reporter { id: reporter.id, address: reporter.address.clone(), newer };
    Fence { reason, contacts: contacts.into_iter().cloned().collect(), reporter: Some(reporter) }
}
