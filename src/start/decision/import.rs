//! Whether a member continues a stopped etcd cluster, and with whose copy of the data (ADR 34).

use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use crate::config::{ForceNewCluster, LastMember, NodeConfig};
use crate::etcd::data_dir::{Outcome, Position, Turn, is_outvoted};
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::start::cause::Cause;
use crate::start::import::decision::{Decision, Found, decide};
use crate::start::import::{EtcdCopy, ImportRecord, Reporter};
use crate::start::round::{Answer, Question};

use super::step::{IdentifyAct, ImportAct, Rule, Rules, Step, act};

/// How long a reverted member waits for its cluster to elect a leader, as after a reboot of all.
const ELECTION_WAIT: Duration = Duration::from_secs(15);

impl Rules<'_> {
    /// The record of a member that succeeds an etcd member, and `None` for any other.
    pub(super) fn import(&mut self) -> Rule<IdentifyAct, Option<ImportRecord>> {
        let directory = || self.config.etcd_data_dir.clone().unwrap_or_default();
        let files = &self.held.import;
        match decide(files.facts) {
            Decision::Skip => Continue(None),
            Decision::Forget if files.facts.own == Found::Nothing => Continue(None),
            Decision::Forget => act(IdentifyAct::ForgetImport),
            Decision::Import => act(IdentifyAct::Import(directory())),
            Decision::Repeat => {
                self.warnings
                    .push("an import of etcd's data was interrupted, and is repeated".into());
                act(IdentifyAct::Import(directory()))
            }
            Decision::Resume => Continue(files.record.clone()),
            Decision::ResumeEmpty => {
                self.warnings.push(Cause::ImportLost.explain(self.config));
                Continue(files.record.clone())
            }
            Decision::Refuse(why) => Break(Step::Refuse(Cause::of_conflict(why, files))),
        }
    }

    /// Compares this member's copy with the others', until one member has imported its own.
    pub(super) fn agree(&self, reporter: &Reporter) -> Rule<ImportAct, ImportAct> {
        let copy = &reporter.copy;
        let is_alone = match check_copy(self.config, copy) {
            Ok(is_alone) => is_alone,
            Err(cause) => return Break(Step::Refuse(*cause)),
        };
        let own = copy.offer;
        // A member that lags may know the present members only from its settings.
        let mut addresses: BTreeSet<HostPort> = self.config.other_members().into_iter().collect();
        let known = copy.members.iter().chain(&copy.voters).filter(|one| one.id != own.member_id);
        addresses.extend(known.filter_map(|member| member.address().parse().ok()));
        // An offer of a member that continues alone could complete the import of another.
        let question = Question::Copies { own: Box::new(reporter.clone()), offers: !is_alone };
        let (mut offers, mut failures, mut left) = (Vec::new(), Vec::new(), Vec::new());
        let (mut is_ahead, mut has_rival) = (false, false);
        for (address, answer) in self.ask(question, &Vec::from_iter(addresses))? {
            match answer {
                Answer::Offer(offer) if offer.cluster_id == own.cluster_id => {
                    // The way back gives members other ids than they had before the import.
                    let mut expected =
                        copy.voters.iter().filter(|one| one.address() == address.as_str());
                    if expected.any(|voter| voter.id != offer.member_id) {
                        has_rival = true;
                        failures.push(format!("{address}: it has the data of another member"));
                    }
                    offers.push(*offer);
                }
                Answer::Imported(outcome, theirs) if outcome.cluster_id == own.cluster_id => {
                    if !copy.is_after(outcome) {
                        return self.succeed(copy, outcome);
                    }
                    is_ahead = true;
                    left.push((theirs.as_ref().is_some_and(|one| supersedes(one, copy)), address));
                }
                Answer::Report(theirs) if copy.was_in(theirs) && supersedes(theirs, copy) => {
                    left.push((true, address));
                }
                Answer::Report(theirs) if copy.was_in(theirs) && may_revert(copy, theirs) => {
                    left.push((false, address));
                }
                Answer::Report(theirs) if !theirs.has_history() => {
                    failures.push(format!("{address}: it has no data"));
                }
                Answer::Silence(why) => failures.push(format!("{address}: {why}")),
                _ => {
                    has_rival = true;
                    failures.push(format!("{address}: it has the data of another cluster"));
                }
            }
        }
        let reverted = left.into_iter().max();
        let reverted =
            reverted.map(|(is_outdated, at)| Cause::Reverted { at: at.clone(), is_outdated });
        Break(match (own.turn(&copy.voters, &offers), reverted) {
            (_, Some(cause @ Cause::Reverted { is_outdated: false, .. }))
                if is_ahead && self.facts.waited < ELECTION_WAIT =>
            {
                Step::Wait(cause)
            }
            (_, Some(cause)) if is_ahead || is_alone => Step::Refuse(cause),
            _ if is_alone => Step::Act(ImportAct::Install { is_alone }),
            (Turn::Own, _) if is_outvoted(copy.committed, &copy.voters, &offers) => {
                Step::Refuse(Cause::Outvoted)
            }
            (Turn::Own, _) => Step::Act(ImportAct::Install { is_alone }),
            (Turn::Other, _) => Step::Wait(Cause::Importer { failures }),
            (Turn::Missing(_), Some(cause)) => Step::Wait(cause),
            (Turn::Missing(missing), None) => {
                let missing = missing.into_iter().cloned().collect();
                Step::Wait(Cause::NotMigrated { missing, failures, has_rival })
            }
        })
    }

    /// Another member has imported its copy, and sends the data to this one.
    fn succeed(&self, copy: &EtcdCopy, outcome: &Outcome) -> Rule<ImportAct, ImportAct> {
        match copy.record(outcome.clone()) {
            Some(record) => Continue(ImportAct::Follow(record)),
            None if self.config.pod.is_some() => Continue(ImportAct::Leave),
            None => Break(Step::Refuse(Cause::RemovedFromEtcd)),
        }
    }
}

/// Whether the cluster of `theirs` goes on, with all that is in the `copy`. A leader alone does not
/// show that: a member takes an election timeout to notice that its majority was reverted.
fn supersedes(theirs: &Report, copy: &EtcdCopy) -> bool {
    let committed = Position { term: theirs.committed.term.0, index: theirs.committed.index.0 };
    let has_all = theirs.cluster_id != copy.offer.cluster_id || committed >= copy.offer.last;
    theirs.has_leader == Some(true) && has_all
}

/// Whether the way back at the member that has sent `theirs` would give a copy like this one.
fn may_revert(copy: &EtcdCopy, theirs: &Report) -> bool {
    let is_member = copy.members.iter().any(|member| member.address() == theirs.address);
    theirs.cluster_id == copy.offer.cluster_id && theirs.has_history() && is_member
}

/// Whether this member imports its `copy` without the others. etcd's `--force-new-cluster` names
/// nobody, and on several members it would make several clusters, so it needs a confirmation.
pub(crate) fn check_copy(config: &NodeConfig, copy: &EtcdCopy) -> Result<bool, Box<Cause>> {
    if let Some(why) = copy.crossed(config) {
        return Err(Box::new(Cause::Crossed(why)));
    }
    let last @ Position { term, index } = copy.offer.last;
    let this = LastMember { node_id: config.node_id, cluster_id: copy.offer.cluster_id };
    let state = crc32c::crc32c([term, index].map(u64::to_le_bytes).as_flattened());
    match config.force_new_cluster.filter(|_| copy.members.len() > 1) {
        Some(asked) if asked == ForceNewCluster::ConfirmedFor(this, state) => Ok(true),
        Some(asked) if asked.member().is_none_or(|named| named == this) => {
            Err(Box::new(Cause::UnconfirmedImport { last, code: format!("{this}-{state:08x}") }))
        }
        Some(_) | None => Ok(false),
    }
}
