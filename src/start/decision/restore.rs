//! Whether a member begins with a backup (`RAFT_RESTORE`), and at which revision (ADR 56).
//!
//! With the bump `auto`, each initial member proposes a revision derived from its clock, and all
//! adopt the highest, unless it is ahead of their own clocks. The cluster id depends on the
//! revision, so members that disagree never share a log.

use std::ops::ControlFlow::{Break, Continue};

use crate::node::survey::{Report, restored_cluster_id};
use crate::start::cause::Cause;
use crate::start::directory::Log;
use crate::start::identity::{Bootstrap, Identity};
use crate::start::restore::Plan;
use crate::start::round::{Answer, Question};
use crate::storage::{Ancestry, Fence, FenceReason, Newer, Reporter, RestorePoint};
use crate::testpoints::mutate;

use super::step::{ClusterAct, OpenAct, Rule, Rules, Search, Step, act};

/// The revision of a store that has never had a key.
const EMPTY_REVISION: i64 = 1;

impl Rules<'_> {
    /// Unfences an empty member if the peer that it expects data from is itself waiting to restore
    /// a backup.
    ///
    /// Example: member 2 gets `RAFT_RESTORE` first, so empty member 1 fences itself and waits to be
    /// rebuilt. Member 2 has no quorum to do that. Once member 1 has the variable too, it must take
    /// part in the restore.
    pub(super) fn lift_fence_for_restore(&self, identity: &Identity) -> Rule<ClusterAct> {
        let own = &self.held.own;
        let may_restore = self.config.restore.is_some()
            && !identity.peers.is_empty()
            && own.rejoined.is_none()
            && !own.has_late_writes;
        let fence =
            own.fence.as_ref().filter(|fence| may_restore && fence.reason == FenceReason::Emptied);
        let Some(address) = fence.and_then(|fence| fence.reporter.as_ref()?.address.parse().ok())
        else {
            return Continue(());
        };
        let is_restoring =
            |report: &Report| report.names_backup && !report.has_history() && !report.has_quorum();
        if self.inquire(identity, &address)?.report().is_some_and(is_restoring) {
            return act(ClusterAct::Clear);
        }
        Continue(())
    }

    /// Plans the restore at an initial member, and returns the fingerprint of its backup, if any.
    /// The plan follows the current settings until the directory has a history, so that the
    /// operator can correct them.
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
            own.accepted_by() == Some(restored_cluster_id(identity.plain_cluster_id, *fingerprint))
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

    /// Waits until enough initial members propose the same revision for the same backup.
    fn agree_on_revision(&self, identity: &Identity, plan: Plan) -> Rule<ClusterAct> {
        let family = Some(identity.plain_cluster_id);
        let ancestry = Ancestry { restore: Some(plan.point), forces: Vec::new() };
        let inquiry = Report { family, ancestry, names_backup: true, ..identity.inquiry() };
        let question = Question::Reports { inquiry: Box::new(inquiry), listens: true };
        let answers = self.ask(question.clone(), &identity.others)?;
        let mut reports = self.reports(&question);
        reports.retain(|report| report.family == family && report.id != identity.node_id());
        let revision_of = |report: &Report| {
            Some(report.ancestry.restore.filter(|point| point.hash == plan.point.hash)?.revision)
        };
        let adopt =
            |revision| match (Plan { point: RestorePoint { revision, ..plan.point }, ..plan }) {
                same if same == plan => Continue(()),
                other => act(ClusterAct::Propose(other)),
            };
        for report in reports.iter().filter(|report| report.has_history()) {
            match revision_of(report) {
                // Adopt the revision of a restore that the peers have completed. Example: members 1
                // and 2 have restored the backup and serve, and member 3 starts an hour later.
                Some(revision) if self.is_latecomer(identity, report) => return adopt(revision),
                // This peer's data do not come from the backup, and its cluster cannot rebuild this
                // member. Ignore the peer.
                None if !can_rebuild(report, identity) => {}
                // Rejoin instead of restoring. Example: member 3 loses its disk months after a
                // restore, with `RAFT_RESTORE` still set. Members 1 and 2 have newer data.
                Some(_) | None => return Break(Step::Fence(emptied(report, identity))),
            }
        }
        // A proposal from the future would make the next restore lower the revision. Earlier
        // proposals are normal, because each member proposes once, at its start.
        let limit = plan.revision_limit(self.facts.unix_time);
        let is_ahead = |report: &&&Report| {
            mutate!(FastClockFollowed => return false);
            report.is_inquiry() && revision_of(report).is_some_and(|revision| revision > limit)
        };
        if let Some(Report { id, address, .. }) = reports.iter().find(is_ahead) {
            return Break(Step::Wait(Cause::ClockAhead { id: *id, address: address.clone() }));
        }
        // Prefer the revision that most members have already restored, because they cannot change
        // it. Break a tie by the highest revision. Example: member 2 has restored at revision 40,
        // so member 1 drops its proposal of 50.
        let holders =
            |revision| reports.iter().filter(move |report| revision_of(report) == Some(revision));
        let rank = |&revision: &i64| {
            (holders(revision).filter(|report| !report.is_inquiry()).count(), revision)
        };
        let proposed = reports
            .iter()
            .filter(|report| report.names_backup)
            .filter_map(|report| revision_of(report));
        adopt(
            proposed.fold(plan.point.revision, |best, next| std::cmp::max_by_key(best, next, rank)),
        )?;

        let agrees = |id| holders(plan.point.revision).any(|report| report.id == id);
        let others = identity.peers.iter().filter(|peer| peer.id != identity.id);
        let missing: Vec<_> = others.filter(|peer| !agrees(peer.id.into())).collect();
        let do_most_agree = 2 * missing.len() < identity.peers.len();
        if self.formation(Some(identity)).allows(do_most_agree, missing.is_empty()) {
            return Continue(());
        }
        let lacking = answers.iter().filter(|(at, _)| missing.iter().any(|peer| peer.addr == **at));
        let failures =
            lacking.map(|(at, answer)| format!("{at}: {}", disagreement(answer, family, plan)));
        Break(Step::Wait(Cause::Restoring { failures: failures.collect() }))
    }

    /// Whether this member is merely late for a restore that the sender of `report` has completed.
    /// A member that already ran in the restored cluster, and then lost its directory, does not
    /// count.
    fn is_latecomer(&self, identity: &Identity, report: &Report) -> bool {
        let has_begun = self.held.own.accepted_by() == Some(report.cluster_id);
        report.ancestry.forces.is_empty() && (has_begun || !report.has_met(identity.node_id()))
    }

    /// Restores the backup if the directory is blank. Otherwise `RAFT_RESTORE` is ignored with a
    /// warning. Exception: if the directory's cluster began empty and never had a key, the start is
    /// refused.
    ///
    /// Example: members 1 and 2 are wiped for a restore, restart before the variable is set, and
    /// form an empty cluster. The operator must not mistake that for the restored cluster.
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
                     the contents of that directory away on all members",
                    self.config.data_dir.display()
                ));
                Continue(())
            }
            None => Continue(()),
        }
    }
}

/// Whether the cluster that sent `report` has data and a quorum, and lists this member.
fn can_rebuild(report: &Report, identity: &Identity) -> bool {
    let is_empty = report.is_unused || (report.began_empty() && report.revision == EMPTY_REVISION);
    let is_listed =
        report.members.get(&identity.node_id()).is_some_and(|at| *at == identity.address);
    report.has_quorum() && is_listed && !is_empty
}

fn emptied(report: &Report, identity: &Identity) -> Fence {
    let contacts = report.contacts(identity.address.as_str());
    let reporter = Reporter { id: report.id, address: report.address.clone(), newer: Newer::There };
    Fence { reason: FenceReason::Emptied, contacts, reporter: Some(reporter) }
}

fn disagreement(answer: &Answer, family: Option<u64>, plan: Plan) -> &'static str {
    let has_same_backup = |report: &Report| {
        report.ancestry.restore.is_some_and(|point| point.hash == plan.point.hash)
    };
    match answer {
        Answer::Report(report) if report.has_history() => {
            "that member still has its data directory"
        }
        Answer::Report(report) if !report.names_backup => "that member lacks RAFT_RESTORE",
        Answer::Report(report) if report.family != family => {
            "that member has a different cluster token or different initial members"
        }
        Answer::Report(report) if has_same_backup(report) => {
            "that member proposes another revision: compare the clocks, and see its log"
        }
        Answer::Report(_) => "that member has a different backup file or revision bump",
        Answer::Yes => "that member refuses this member's certificate or secret",
        _ => "that member is down, or still starting: see its log",
    }
}
