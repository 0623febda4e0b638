//! Whether a member begins with a backup (`RAFT_RESTORE`), and at which revision (ADR 56).
//!
//! With the bump `auto`, each initial member proposes the revision of its clock, and all adopt the
//! highest. The cluster id depends on the revision, so members that disagree never share a log.

use std::ops::ControlFlow::{Break, Continue};

use crate::node::survey::Report;
use crate::start::cause::Cause;
use crate::start::directory::Log;
use crate::start::identity::{Bootstrap, Identity};
use crate::start::restore::{Plan, cluster_id};
use crate::start::round::{Answer, Question};
use crate::storage::{Ancestry, Fence, FenceReason, Newer, Reporter, RestorePoint};
use crate::testpoints::mutate;

use super::step::{ClusterAct, OpenAct, Rule, Rules, Search, Step, act};

/// The revision of a store that has never had a key.
const EMPTY_REVISION: i64 = 1;

impl Rules<'_> {
    /// An empty member is fenced by a peer that got `RAFT_RESTORE` first. That peer can rebuild
    /// nobody, so the member takes part in the restore once it has the variable too.
    pub(super) fn lift_fence_for_restore(&self, identity: &Identity) -> Rule<ClusterAct> {
        let own = &self.held.own;
        let may_restore = self.config.restore.is_some()
            && !identity.peers.is_empty()
            && own.rejoined.is_none()
            && !own.has_late_writes;
        let fence =
            own.fence.as_ref().filter(|one| may_restore && one.reason == FenceReason::Emptied);
        let Some(address) = fence.and_then(|one| one.reporter.as_ref()?.address.parse().ok())
        else {
            return Continue(());
        };
        let is_restoring =
            |one: &Report| one.names_backup && !one.has_history() && !one.has_quorum();
        if self.inquire(identity, &address)?.report().is_some_and(is_restoring) {
            return act(ClusterAct::Clear);
        }
        Continue(())
    }

    /// The fingerprint of the backup with which the cluster of an initial member begins. Until a
    /// directory has a history, the present settings decide, so that the operator can correct them.
    pub(super) fn plan_restore(
        &self,
        identity: &Identity,
        search: &Search,
    ) -> Rule<ClusterAct, Option<u64>> {
        let (config, own) = (self.config, &self.held.own);
        if config.restore.is_none() && own.owner.is_none() && own.has_staged_backup {
            return Break(Step::Refuse(Cause::HalfReplayed));
        }
        let is_foreign = own.owner.is_some_and(|owner| owner.node_id != identity.node_id());
        if config.restore.is_none() || own.has_history || is_foreign || search.is_plan_recorded {
            return Continue(own.restored_from);
        }
        let begun = own.restored_from.filter(|fingerprint| {
            own.accepted_by() == Some(cluster_id(identity.plain_cluster_id, *fingerprint))
        });
        if begun.is_some() && !config.restore_bump_is_auto {
            return Continue(begun);
        }
        let Some(plan) = search.plan else { return act(ClusterAct::ReadBackup) };
        if config.restore_bump_is_auto {
            self.agree_on_revision(identity, plan)?;
        }
        if begun == Some(plan.fingerprint()) {
            Continue(begun)
        } else {
            act(ClusterAct::Record(plan))
        }
    }

    fn agree_on_revision(&self, identity: &Identity, plan: Plan) -> Rule<ClusterAct> {
        let family = Some(identity.plain_cluster_id);
        let ancestry = Ancestry { restore: Some(plan.point), forces: Vec::new() };
        let inquiry = Report { family, ancestry, names_backup: true, ..identity.inquiry() };
        let question = Question::Reports { inquiry: Box::new(inquiry), listens: true };
        let answers = self.ask(question.clone(), &identity.others)?;
        let mut reports = self.reports(&question);
        reports.retain(|one| one.family == family && one.id != identity.node_id());
        let revision_of = |one: &Report| {
            Some(one.ancestry.restore.filter(|point| point.hash == plan.point.hash)?.revision)
        };
        let adopt =
            |revision| match (Plan { point: RestorePoint { revision, ..plan.point }, ..plan }) {
                same if same == plan => Continue(()),
                other => act(ClusterAct::Propose(other)),
            };
        for theirs in reports.iter().filter(|one| one.has_history()) {
            match revision_of(theirs) {
                Some(revision) if self.is_latecomer(identity, theirs) => return adopt(revision),
                None if !can_rebuild(theirs, identity) => {}
                // The variable is left from an earlier restore, and this member has lost its disk.
                Some(_) | None => return Break(Step::Fence(emptied(theirs, identity))),
            }
        }
        // Members that have restored the backup cannot change their revision, so they count first.
        let holders =
            |revision| reports.iter().filter(move |one| revision_of(one) == Some(revision));
        let rank =
            |&revision: &i64| (holders(revision).filter(|one| !one.is_inquiry()).count(), revision);
        let proposed =
            reports.iter().filter(|one| one.names_backup).filter_map(|one| revision_of(one));
        adopt(
            proposed.fold(plan.point.revision, |best, one| std::cmp::max_by_key(best, one, rank)),
        )?;

        let agrees = |id| holders(plan.point.revision).any(|one| one.id == id);
        let others = identity.peers.iter().filter(|peer| peer.id != identity.id);
        let missing: Vec<_> = others.filter(|peer| !agrees(peer.id.into())).collect();
        let do_most_agree = 2 * missing.len() < identity.peers.len();
        if self.formation(Some(identity)).allows(do_most_agree, missing.is_empty()) {
            return Continue(());
        }
        let lacking = answers.iter().filter(|(at, _)| missing.iter().any(|peer| peer.addr == **at));
        let failures =
            lacking.map(|(at, answer)| format!("{at}: {}", disagreement(answer, family)));
        Break(Step::Wait(Cause::Restoring { failures: failures.collect() }))
    }

    /// Whether the restore of `theirs` has gone ahead without this member, which has lost nothing.
    fn is_latecomer(&self, identity: &Identity, theirs: &Report) -> bool {
        let has_begun = self.held.own.accepted_by() == Some(theirs.cluster_id);
        theirs.ancestry.forces.is_empty() && (has_begun || !theirs.has_met(identity.node_id()))
    }

    /// The backup is written only into a blank directory. A cluster that has formed empty between
    /// two steps of a restore must not pass for the restored one.
    pub(super) fn restore(&mut self, cluster: &Bootstrap, log: &Log) -> Rule<OpenAct> {
        let names_backup = self.config.restore.is_some();
        match cluster.restore.filter(|_| log.is_blank) {
            Some(fingerprint) if names_backup => act(OpenAct::Restore(fingerprint)),
            Some(fingerprint) => Break(Step::Refuse(Cause::HalfRestored(fingerprint))),
            None if names_backup && self.held.own.has_history => {
                let is_empty =
                    log.lineage.family == Some(log.cluster_id) && log.revision <= EMPTY_REVISION;
                mutate!(IgnoredRestoreServed => let is_empty = false);
                if is_empty {
                    return Break(Step::Refuse(Cause::RestoreIgnored));
                }
                self.warnings.push(format!(
                    "RAFT_RESTORE has no effect: {} already has a member's data. To restore, move \
                     that directory away on all members",
                    self.config.data_dir.display()
                ));
                Continue(())
            }
            None => Continue(()),
        }
    }
}

/// Whether the cluster of `theirs` serves data, and has this member.
fn can_rebuild(theirs: &Report, identity: &Identity) -> bool {
    let is_empty = theirs.is_unused || (theirs.began_empty() && theirs.revision == EMPTY_REVISION);
    let is_listed =
        theirs.members.get(&identity.node_id()).is_some_and(|at| *at == identity.address);
    theirs.has_quorum() && is_listed && !is_empty
}

fn emptied(theirs: &Report, identity: &Identity) -> Fence {
    let contacts = theirs.members.values().filter(|at| **at != identity.address).cloned().collect();
    let reporter = Reporter { id: theirs.id, address: theirs.address.clone(), newer: Newer::There };
    Fence { reason: FenceReason::Emptied, contacts, reporter: Some(reporter) }
}

fn disagreement(answer: &Answer, family: Option<u64>) -> &'static str {
    match answer {
        Answer::Report(theirs) if theirs.has_history() => "it still has its data directory",
        Answer::Report(theirs) if !theirs.names_backup => "it lacks RAFT_RESTORE",
        Answer::Report(theirs) if theirs.family != family => {
            "it has another token, or other initial members"
        }
        Answer::Report(_) => "it has another backup or bump",
        Answer::Yes => "it refuses this member's certificate or secret",
        _ => "it is down, or its own log says what it waits for",
    }
}
