//! Decides whether a member imports a stopped etcd cluster, and whose copy of the data is used (ADR
//! 34).

use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use crate::config::{Config, ForceNewCluster, LastMember};
use crate::etcd::data_dir::{Offer, Outcome, Position, Turn, is_outvoted};
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::start::cause::Cause;
use crate::start::import::decision::{Decision, Found, decide};
use crate::start::import::{EtcdCopy, ImportRecord, Responder};
use crate::start::round::{Answer, Question};

use super::step::{IdentifyAct, ImportAct, Rule, Rules, Step, act};

/// How long a member that was reverted to etcd waits for its former cluster to elect a leader,
/// for example after all machines have rebooted.
const ELECTION_WAIT: Duration = Duration::from_secs(15);

/// The other members' answers about their copies of etcd's data, sorted by kind.
#[derive(Default)]
struct OtherCopies<'a> {
    /// The descriptions of the data that other members of the same etcd cluster hold.
    offers: Vec<Offer>,
    /// The addresses that reported no usable copy of etcd's data, each with the reason.
    failures: Vec<String>,
    former_peers: Vec<FormerPeer<'a>>,
    /// Whether a peer still runs raft-node on an earlier import. This member's etcd files are newer
    /// than that import.
    has_older_import: bool,
    /// Whether some address answered with the data of another cluster or member.
    has_rival: bool,
}

/// A peer that stayed on raft-node when this member was reverted to etcd.
struct FormerPeer<'a> {
    address: &'a HostPort,
    /// Whether the peer's cluster has a leader and holds all the data in this member's etcd files.
    supersedes_copy: bool,
}

impl Rules<'_> {
    /// Starts an import if one is due. Otherwise returns the record of the completed import, or
    /// `None` if the member does not continue an etcd cluster.
    pub(super) fn import(&mut self) -> Rule<IdentifyAct, Option<ImportRecord>> {
        let directory = || self.config.etcd_data_dir.clone().unwrap_or_default();
        let files = &self.held.import;
        match decide(files.facts) {
            Decision::Skip => Continue(None),
            Decision::Forget if files.facts.own == Found::Nothing => Continue(None),
            Decision::Forget => act(IdentifyAct::ForgetImport),
            Decision::Import => act(IdentifyAct::Import(directory())),
            Decision::Repeat => {
                self.warnings.push(
                    "an import of etcd's data was interrupted, so the import starts again".into(),
                );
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

    /// Compares this member's copy of etcd's data with the other members' copies, and decides
    /// whether to import it, follow another member's import, wait or refuse.
    pub(super) fn agree(&self, responder: &Responder) -> Rule<ImportAct, ImportAct> {
        let copy = &responder.copy;
        let is_alone = match check_copy(self.config, copy) {
            Ok(is_alone) => is_alone,
            Err(cause) => return Break(Step::Refuse(*cause)),
        };
        let OtherCopies { offers, failures, former_peers, has_older_import, has_rival } =
            self.ask_for_copies(responder, is_alone)?;
        let former_peer =
            former_peers.into_iter().max_by_key(|peer| (peer.supersedes_copy, peer.address));
        let is_outdated = former_peer.as_ref().is_some_and(|peer| peer.supersedes_copy);
        let reverted =
            former_peer.map(|peer| Cause::Reverted { at: peer.address.clone(), is_outdated });
        let awaits_election = has_older_import && !is_outdated && self.facts.waited < ELECTION_WAIT;
        let turn = copy.offer.turn(&copy.voters, &offers);
        Break(match (turn, reverted) {
            // Wait briefly before refusing the import, because the advice to the operator depends
            // on whether this member's former raft-node cluster has a leader. Example: member 1 was
            // reverted to etcd, all machines reboot, and members 2 and 3 are still electing.
            (_, Some(cause)) if awaits_election => Step::Wait(cause),
            // Refuse the import while the former raft-node cluster still runs. Example: only member
            // 1 was reverted to etcd, and is migrated again. Its import would compete with
            // members 2 and 3.
            (_, Some(cause)) if has_older_import || is_alone => Step::Refuse(cause),
            // The operator has confirmed that this member imports without the others.
            _ if is_alone => Step::Act(ImportAct::Install { is_alone }),
            // Refuse the longest log if most voters lack its committed entries. Example: members 2
            // and 3 were restored from a backup, and member 1 was forgotten. Importing member 1's
            // log would undo the restore.
            (Turn::Own, _) if is_outvoted(copy.committed, &copy.voters, &offers) => {
                Step::Refuse(Cause::Outvoted)
            }
            // All voters have described their copies of etcd's data. This member's copy is the
            // best, so import it.
            (Turn::Own, _) => Step::Act(ImportAct::Install { is_alone }),
            // All voters have described their copies of etcd's data, and another member's copy is
            // the best. Wait for that member's import.
            (Turn::Other, _) => Step::Wait(Cause::Importer { failures }),
            // Some voters have not described their etcd data, and one peer was not reverted to
            // etcd with this member. Wait, and name that peer as the cause.
            (Turn::Missing(_), Some(cause)) => Step::Wait(cause),
            // Wait until all voters, not only a majority, have described their etcd data. Example:
            // members 1 and 2 are migrated while member 3 still runs etcd, so neither imports yet.
            (Turn::Missing(missing), None) => {
                let missing = missing.into_iter().cloned().collect();
                Step::Wait(Cause::NotMigrated { missing, failures, has_rival })
            }
        })
    }

    /// Asks the other members for their copies of etcd's data. Returns early with the next step if
    /// one of them has already completed the import.
    fn ask_for_copies(
        &self,
        responder: &Responder,
        is_alone: bool,
    ) -> Rule<ImportAct, OtherCopies<'_>> {
        let copy = &responder.copy;
        let Offer { cluster_id, member_id, .. } = copy.offer;
        // Ask the configured peers too: a lagging member's log may lack the current members.
        let mut addresses: BTreeSet<HostPort> = self.config.other_members().into_iter().collect();
        let known = copy.members.iter().chain(&copy.voters).filter(|member| member.id != member_id);
        addresses.extend(known.filter_map(|member| member.address().parse().ok()));
        // A member that imports alone does not offer its etcd data to its peers. Otherwise the
        // peers would have offers from all voters, and could start their own import as a second
        // cluster.
        let question = Question::Copies { own: Box::new(responder.clone()), offers: !is_alone };
        let mut others = OtherCopies::default();
        for (address, answer) in self.ask(question, &Vec::from_iter(addresses))? {
            match answer {
                // The peer waits to import the same etcd cluster.
                Answer::Offer(offer) if offer.cluster_id == cluster_id => {
                    // Check that the peer has the member id that the local files list for its
                    // address. A revert to etcd changes the ids, so they can differ if only one
                    // of the two members was reverted.
                    let mut expected =
                        copy.voters.iter().filter(|voter| voter.address() == address.as_str());
                    if expected.any(|voter| voter.id != offer.member_id) {
                        others.has_rival = true;
                        others
                            .failures
                            .push(format!("{address}: that member has the data of another member"));
                    }
                    others.offers.push(*offer);
                }
                // The peer has already imported this etcd cluster. Get the data from that peer,
                // unless the local etcd files are newer than its import.
                Answer::Imported(outcome, report) if outcome.cluster_id == cluster_id => {
                    if !copy.is_after(outcome) {
                        return Break(self.follow_import(copy, outcome));
                    }
                    others.has_older_import = true;
                    let supersedes_copy =
                        report.as_ref().is_some_and(|report| supersedes(report, copy));
                    others.former_peers.push(FormerPeer { address, supersedes_copy });
                }
                // This member once ran in the peer's cluster. That cluster still serves, and has
                // all of this member's data.
                Answer::Report(report) if copy.was_in(report) && supersedes(report, copy) => {
                    others.former_peers.push(FormerPeer { address, supersedes_copy: true });
                }
                // This member once ran in the peer's cluster. That cluster has no leader, or lacks
                // some of this member's data.
                Answer::Report(report) if copy.was_in(report) && may_revert(copy, report) => {
                    others.former_peers.push(FormerPeer { address, supersedes_copy: false });
                }
                // The peer runs raft-node on an empty directory.
                Answer::Report(report) if !report.has_history() => {
                    others.failures.push(format!("{address}: that member has no data"));
                }
                // The peer is unreachable, or still runs etcd.
                Answer::Silence(why) => others.failures.push(format!("{address}: {why}")),
                // The peer belongs to an unrelated cluster.
                _ => {
                    others.has_rival = true;
                    others
                        .failures
                        .push(format!("{address}: that member has the data of another cluster"));
                }
            }
        }
        Continue(others)
    }

    /// Chooses the step after a peer has completed the import: follow that peer, unless the local
    /// member was removed from etcd's cluster.
    fn follow_import(&self, copy: &EtcdCopy, outcome: &Outcome) -> Step<ImportAct> {
        match copy.record(outcome.clone()) {
            Some(record) => Step::Act(ImportAct::Follow(record)),
            None if self.config.pod.is_some() => Step::Act(ImportAct::Leave),
            None => Step::Refuse(Cause::RemovedFromEtcd),
        }
    }
}

/// Whether the cluster that sent `report` has a leader and holds all the data in `copy`.
///
/// A leader alone is not enough. Example: members 1 and 2 are reverted to etcd. Member 3 may
/// lack their last writes, but still reports a leader until its election timeout.
fn supersedes(report: &Report, copy: &EtcdCopy) -> bool {
    let committed = Position { term: report.committed.term.0, index: report.committed.index.0 };
    let has_all = report.cluster_id != copy.offer.cluster_id || committed >= copy.offer.last;
    report.has_leader && has_all
}

/// Whether the sender of `report`, if it were reverted to etcd, would be in the same etcd
/// cluster as `copy`.
fn may_revert(copy: &EtcdCopy, report: &Report) -> bool {
    let is_member = copy.members.iter().any(|member| member.address() == report.address);
    report.cluster_id == copy.offer.cluster_id && report.has_history() && is_member
}

/// Checks that `copy` belongs to this member, and returns whether the member imports it alone.
///
/// Importing alone needs a confirmation code. Example: members 1, 2 and 3 share a flag file with
/// `--force-new-cluster`. Without a code that names one member, they would become three clusters.
pub(crate) fn check_copy(config: &Config, copy: &EtcdCopy) -> Result<bool, Box<Cause>> {
    if let Some(why) = copy.crossed(config) {
        return Err(Box::new(Cause::Crossed(why)));
    }
    let last @ Position { term, index } = copy.offer.last;
    let this = LastMember { node_id: config.node_id, cluster_id: copy.offer.cluster_id };
    let state = crc32c::crc32c([term, index].map(u64::to_le_bytes).as_flattened());
    match config.force_new_cluster.filter(|_| copy.members.len() > 1) {
        // The confirmation code names this member and the current end of its log.
        Some(asked) if asked == ForceNewCluster::ConfirmedFor(this, state) => Ok(true),
        // The confirmation code is missing or out of date. Fail with an error that contains the
        // current code.
        Some(asked) if asked.member().is_none_or(|named| named == this) => {
            Err(Box::new(Cause::UnconfirmedImport { last, code: format!("{this}-{state:08x}") }))
        }
        // Do not import alone: the confirmation code names another member or cluster, the variable
        // is unset, or there are no other members.
        Some(_) | None => Ok(false),
    }
}
