//! Evaluates the survey report of another process, and decides whether this member must stop.

use std::collections::BTreeSet;

use crate::raft::NodeId;
use crate::storage::{Fence, FenceReason, Reporter};
use crate::testpoints::mutate;

use super::report::Report;
use super::types::{Finding, Local, ReportSource, Verdict};
use super::{Rollback, SETTLE_MS, Survey, Suspicion, compare, same_cluster, succession};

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
        if sender.is_inquiry() {
            if awaits_restore(&own, sender) {
                self.fence(FenceReason::Emptied, &own, sender);
            }
            return None;
        }
        let is_rival = self.rivals.on_report(&own, sender, local.now_ms);
        match self.on_member(local, asked, &own, sender) {
            Some(Finding::Stranger) if is_rival => Some(Finding::Rival),
            finding => finding,
        }
    }

    /// Evaluates the report of a member of any cluster. `asked` is the address at which the sender
    /// answered, or `None` if the sender called this member.
    fn on_member(
        &mut self,
        local: &Local,
        asked: Option<&str>,
        own: &Report,
        sender: &Report,
    ) -> Option<Finding> {
        let (caller, receiver) = if asked.is_some() { (own, sender) } else { (sender, own) };
        let is_listed = caller.targets.contains(&receiver.id);
        let non_member = same_cluster::are_apart(own, sender).then_some(Finding::Stranger);
        if sender.id == own.id {
            return self.on_own_id(own, sender, asked.is_some() && is_listed).or(non_member);
        }
        // Ignore a leaderless sender whose log ends at or before the end of the imported etcd log.
        // A revert to etcd keeps terms and indexes, so that sender has nothing newer. Example: a
        // cluster is reverted to etcd and migrated again. Member 3's directory from the first
        // migration must not stop member 1.
        let is_older = self.settings.imported.is_some_and(|end| sender.last <= end);
        if is_older && non_member.is_some() && sender.has_history() && !sender.has_quorum() {
            return non_member;
        }
        // An empty member that could form a cluster accepts evidence from any address that it
        // surveys. It has no data to lose, and must not form a second cluster.
        let may_form = !self.settings.initial.is_empty();
        let is_asked = asked.is_some() && !own.has_history() && (is_listed || may_form);
        // A member without client data also accepts evidence from a forced or restored successor
        // cluster that no longer lists it. Example: member 1 forces a new cluster and removes
        // members 2 and 3. If members 2 and 3 return empty, member 1's report keeps them from
        // forming the old cluster again.
        let is_of_family = sender.family == Some(own.cluster_id) && sender.has_history();
        let is_successor =
            sender.has_left(own) || (is_of_family && sender.cluster_id != own.cluster_id);
        let is_succeeded = may_form && own.is_unused && is_successor;
        mutate!(SuccessorUnheard => let is_succeeded = false);
        let is_heeded = is_asked || is_succeeded;
        if is_listed && non_member.is_some() {
            self.displaced_ms = Some(local.now_ms);
        }
        if let Some(address) = asked.filter(|_| self.is_left_out(own, sender)) {
            self.left_out_at = Some(address.to_owned());
        }
        if !own.targets.is_empty() && sender.is_unrecorded_successor_of(own) {
            return self.on_reason(FenceReason::ClusterLeft, own, sender, local.now_ms);
        }
        // The sender is not known to belong to this cluster. Its report can stop this member only
        // if an operator split the two clusters by forcing a new cluster.
        if !is_heeded && !same_cluster::are_compared(caller, receiver) {
            let reason = FenceReason::ClusterLeft;
            let is_left = succession::are_parted_by_force(own, sender)
                && compare::reason_to_stop(own, sender) == Some(reason);
            return if is_left {
                self.on_reason(reason, own, sender, local.now_ms)
            } else {
                non_member
            };
        }
        // From here on, keep the surveyed address (`asked`) only if it is the sender's address in
        // the member list.
        let asked = asked.filter(|_| is_listed);
        if asked.is_some() && self.clones.on_answer(own, sender) {
            self.fence(FenceReason::Cloned, own, sender);
            return None;
        }
        if self.is_removed(own, sender, is_listed) {
            self.verdict = Some(Verdict::Removed);
            return None;
        }
        if let Some(reason) = compare::reason_to_stop(own, sender) {
            return self.on_reason(reason, own, sender, local.now_ms);
        }
        if self.settings.is_launched && compare::is_emptied_initial_member(own, sender) {
            self.fence(FenceReason::Emptied, own, sender);
            return None;
        }
        if own.cluster_id == sender.cluster_id && compare::reason_to_stop(sender, own).is_some() {
            return sender.has_history().then_some(Finding::OtherHistory);
        }
        if non_member.is_some() || sender.superseded_by.is_some() {
            return non_member;
        }
        if self.led_ms.is_none() && is_newcomer(local, own, sender) {
            self.peers.on_newcomer(sender, local.now_ms);
        }
        let recreated = asked.and_then(|address| self.on_peer(address, own, sender));
        self.on_same_history(local, own, sender).or(recreated)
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

    /// Evaluates a report whose sender uses this member's id, and so may be a clone. This process
    /// is fenced if the sender has the same directory id and answers at this member's address.
    fn on_own_id(
        &mut self,
        own: &Report,
        sender: &Report,
        is_at_own_address: bool,
    ) -> Option<Finding> {
        mutate!(CloneUnnoticed => return None);
        let is_related =
            own.cluster_id == sender.cluster_id || own.has_left(sender) || sender.has_left(own);
        if !is_related || own.directory != sender.directory {
            return None;
        }
        if is_at_own_address {
            let is_left = sender.has_left(own);
            let reason = if is_left { FenceReason::ClusterLeft } else { FenceReason::Cloned };
            self.fence(reason, own, sender);
        }
        Some(Finding::Clone)
    }

    fn is_removed(&self, own: &Report, sender: &Report, is_listed: bool) -> bool {
        // Believe a reported removal only if the sender is a listed peer. The exception is a sole
        // initial member, because it lists no peers.
        let is_peer = is_listed || self.settings.initial.len() == 1;
        let is_own_history = own.is_unused || own.shares_a_directory(sender);
        own.cluster_id == sender.cluster_id
            && sender.removed.contains(&own.id)
            && (is_peer && is_own_history)
    }

    fn on_reason(
        &mut self,
        reason: FenceReason,
        own: &Report,
        sender: &Report,
        now_ms: u64,
    ) -> Option<Finding> {
        let stop = if own.is_unused { FenceReason::Emptied } else { reason };
        // A forced cluster may come from a mere copy of a volume. So delay fencing this member,
        // unless that cluster answers at a member's address. Example: a drill forces a new cluster
        // from a copy of member 1 on another host. Members 2 and 3 continue if the real member 1
        // answers, and otherwise stop after `ORIGINAL_WAIT_MS`.
        let may_be_copy = own.has_history() && own.targets.is_empty();
        mutate!(ForcedCopyObeyed => let may_be_copy = false);
        if let Some(force) = sender.ancestry.force_from(own.cluster_id).filter(|_| may_be_copy) {
            if !self.is_original_here(force.by, sender) {
                let since_ms = self.forced.as_ref().map_or(now_ms, |known| known.since_ms);
                let original = force.by;
                let fence = fence(stop, own, sender);
                self.forced = Some(Suspicion { original, fence, since_ms, latest_ms: now_ms });
            }
            return Some(Finding::Forced);
        }
        if reason == FenceReason::Superseded {
            self.superseded_by = Some(sender.superseded_by.unwrap_or(sender.founded_ms));
        }
        self.fence(stop, own, sender);
        None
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

    fn on_same_history(&mut self, local: &Local, own: &Report, sender: &Report) -> Option<Finding> {
        self.cluster_exists |= sender.has_history();
        self.learn_ancestry(&sender.ancestry);
        if !own.has_history() && sender.has_history() && self.must_ask_again(local, own, sender) {
            self.fence(FenceReason::Emptied, own, sender);
            return None;
        }
        if compare::logs_differ(own, sender) {
            if sender.leads {
                self.fence(FenceReason::Contradicted, own, sender);
            }
            return own.leads.then_some(Finding::Contradicts);
        }
        self.learn_founding_time_and_family(own, sender);
        if self.rollback.is_none() && compare::is_rolled_back(own, sender) {
            let fence = fence(FenceReason::RolledBack, own, sender);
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

    fn fence(&mut self, reason: FenceReason, own: &Report, reporter: &Report) {
        self.verdict = Some(Verdict::Fenced(fence(reason, own, reporter)));
    }
}

/// Whether the sender is an initial member that waits to restore a backup, while this member of the
/// same cluster family holds no client data.
///
/// Example: members 1 and 2 form an empty cluster between two steps of a restore. When member 3
/// starts with `RAFT_RESTORE`, they are fenced.
fn awaits_restore(own: &Report, sender: &Report) -> bool {
    let is_listed = own.members.get(&sender.id) == Some(&sender.address);
    sender.names_backup && sender.family == Some(own.cluster_id) && is_listed && own.is_unused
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
