//! Whether a member continues alone (`RAFT_FORCE_NEW_CLUSTER`, ADR 22).
//!
//! The operator confirms the step with a code that names the member, its cluster and the state of
//! its log. The member refuses if its cluster was already forced elsewhere, or if it reaches a
//! quorum of the voters, itself included. A refusal invalidates the code.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};

use crate::config::{ForceNewCluster, LastMember, Peer};
use crate::net::address::HostPort;
use crate::node::survey::{Lineage, Report};
use crate::raft::NodeId;
use crate::start::cause::Cause;
use crate::start::directory::Log;
use crate::start::error::NewClusterError;
use crate::start::identity::Identity;
use crate::start::round::{Answer, Question};
use crate::testpoints::mutate;

use super::step::{OpenAct, Rule, Rules, Step, act};

impl Rules<'_> {
    /// Whether `RAFT_FORCE_NEW_CLUSTER` applies to this member of `cluster_id`, either as a
    /// confirmation code or as a request to print one.
    pub(super) fn is_to_force(&self, identity: &Identity, cluster_id: u64) -> bool {
        let this = LastMember { node_id: identity.id, cluster_id };
        let applies = |asked: ForceNewCluster| match asked {
            ForceNewCluster::Unconfirmed => true,
            ForceNewCluster::Confirmed(named) => named == this,
            // A confirmation code with a checksum applies only if the member has printed a code
            // while using this data directory. Otherwise the code was meant for an earlier
            // directory.
            ForceNewCluster::ConfirmedFor(named, _) => {
                named == this && self.held.own.has_force_nonce
            }
        };
        self.config.force_new_cluster.is_some_and(applies)
    }

    /// Handles `RAFT_FORCE_NEW_CLUSTER`: decides whether to print a confirmation code, force a new
    /// cluster, or ignore the variable.
    pub(super) fn force(&mut self, identity: &Identity, log: &Log) -> Rule<OpenAct> {
        let refuse = |error| Break(Step::Refuse(Cause::Force(error)));
        let this = LastMember { node_id: identity.id, cluster_id: log.cluster_id };
        let state = state_checksum(log);
        let members = log.members.members();
        let (named, is_code_valid) = match self.config.force_new_cluster {
            // Complete an interrupted attempt to force a new cluster, even if
            // `RAFT_FORCE_NEW_CLUSTER` is unset by now.
            _ if log.is_half_forced() => return act(OpenAct::Force),
            None => return Continue(()),
            // Ignore etcd's `--force-new-cluster` in a single-member cluster. The flag is harmless
            // for a single etcd, so deployments leave it set.
            Some(ForceNewCluster::Unconfirmed)
                if identity.is_launched && members == [identity.node_id()].into() =>
            {
                return self.ignore_force("this is the only member");
            }
            // A confirmation code depends on a nonce, so store the nonce before printing the code.
            Some(ForceNewCluster::Unconfirmed) if log.nonce == 0 => {
                return act(OpenAct::WriteNonce);
            }
            // Exit with an error that contains the confirmation code.
            Some(ForceNewCluster::Unconfirmed) => {
                let (last, revision, confirmed) = (log.last, log.revision, this);
                return refuse(NewClusterError::Unconfirmed { last, revision, confirmed, state });
            }
            // A confirmation code without a checksum is valid only until an attempt to force a new
            // cluster is refused.
            Some(ForceNewCluster::Confirmed(named)) => (named, log.refusals == 0),
            // A confirmation code with a checksum is valid only if the member's state has not
            // changed since the code was printed.
            Some(ForceNewCluster::ConfirmedFor(named, given)) => (named, given == state),
        };
        if named.node_id != this.node_id {
            self.ignore_force("the confirmation code names another member")
        } else if named != this {
            self.ignore_force(
                "the confirmation code names a cluster that this member is not in, or has left",
            )
        } else if !is_code_valid {
            self.ignore_force(
                "the confirmation code was refused earlier, has expired, or is for another state \
                 of the directory; set the variable to `true` to print a new code",
            )
        } else if members.is_empty() {
            // The log has no members: the cluster has accepted this member, but not sent the data
            // yet. So there is nothing to continue with, and the majority is not lost.
            refuse(NewClusterError::NoData { directory: self.config.data_dir.clone() })
        } else {
            self.force_unless_refuted(identity, log)
        }
    }

    fn ignore_force(&mut self, why: &str) -> Rule<OpenAct> {
        self.warnings.push(format!("RAFT_FORCE_NEW_CLUSTER has no effect: {why}"));
        Continue(())
    }

    /// Forces a new cluster, unless the old one still has a quorum or was already forced elsewhere.
    ///
    /// The member also listens for calls from members that its log does not list. Example: member 2
    /// was forced earlier, and now only member 4 of that new cluster is up. Member 1 learns of that
    /// cluster only if member 4 calls it.
    fn force_unless_refuted(&self, identity: &Identity, log: &Log) -> Rule<OpenAct> {
        let question = Question::Reports { inquiry: Box::new(identity.inquiry()), listens: true };
        if !self.facts.has_listened {
            return Break(Step::Listen(question));
        }
        let address = |id: NodeId| -> Option<HostPort> {
            let configured = |peers: &[Peer]| {
                Some(peers.iter().find(|peer| NodeId::from(peer.id) == id)?.addr.clone())
            };
            configured(&self.config.peer_overrides)
                .or_else(|| log.members.addresses.get(&id)?.parse().ok())
                .or_else(|| configured(&identity.peers))
        };
        let own = identity.node_id();
        let members = log.members.members().into_iter().filter(|id| *id != own).filter_map(address);
        let others: BTreeSet<_> = members.chain(identity.others.iter().cloned()).collect();
        let answers = self.ask(question.clone(), &Vec::from_iter(others))?;
        let successor =
            self.reports(&question).into_iter().find(|report| is_successor(report, log));
        mutate!(SuccessorUnasked => let successor = None);
        if let Some(successor) = successor {
            return act(OpenAct::RefuseForce(Cause::AlreadyForced(successor.address.clone())));
        }
        let is_reachable = |id: &NodeId| {
            let mut answered =
                answers.iter().filter(|(_, answer)| !matches!(answer, Answer::Silence(_)));
            *id == own || answered.any(|(at, _)| address(*id).as_ref() == Some(at))
        };
        // Also refuse to force a new cluster if a leader reports that it has a quorum. The voter
        // list in the local log may be out of date. Example: member 1's log has the voters 1, 2 and
        // 3. Members 4 and 5 have since replaced 2 and 3, and form a quorum.
        let leaders = self.reports(&question).into_iter().filter(|report| {
            report.leads
                && report.cluster_id == log.cluster_id
                && report.founded_ms == log.lineage.founded_ms
        });
        let mut quorums = leaders.filter_map(|leader| {
            quorum_error(&leader.voters, |id| *id == leader.id || leader.reached.contains(id))
        });
        act(match quorum_error(&log.members.voters, is_reachable).or_else(|| quorums.next()) {
            Some(refusal) => OpenAct::RefuseForce(Cause::Force(refusal)),
            None => OpenAct::Force,
        })
    }
}

/// Returns the error that refuses to force a new cluster, if a majority of the `voters` is
/// reachable.
fn quorum_error(
    voters: &BTreeSet<NodeId>,
    is_reachable: impl Fn(&NodeId) -> bool,
) -> Option<NewClusterError> {
    let there: Vec<_> = voters.iter().copied().filter(is_reachable).collect();
    (there.len() > voters.len() / 2)
        .then_some(NewClusterError::Quorum { there, voters: voters.len() })
}

/// The checksum at the end of a confirmation code. Without a nonce it equals the checksum of
/// release 0.4.0.
fn state_checksum(log: &Log) -> u32 {
    let state = [log.last.term.0, log.last.index.0, log.refusals].map(u64::to_le_bytes);
    let checksum = crc32c::crc32c(state.as_flattened());
    mutate!(ForceCodeReusable => return checksum);
    match log.nonce {
        0 => checksum,
        nonce => crc32c::crc32c_append(checksum, &nonce.to_le_bytes()),
    }
}

/// Whether `report` comes from a cluster that `RAFT_FORCE_NEW_CLUSTER` has split off from this
/// member's cluster. A predecessor of this member's cluster does not count.
///
/// A report may not list its cluster's predecessors. Then the same founding time with a different
/// cluster id counts as evidence, because only forcing a new cluster produces that combination.
///
/// An empty member does not count. It has no data to continue with, so it must not block the
/// recovery from the loss of the forced member.
fn is_successor(report: &Report, log: &Log) -> bool {
    let Lineage { founded_ms, ancestry, .. } = &log.lineage;
    let is_forced = report.ancestry.force_from(log.cluster_id).is_some()
        || (*founded_ms != 0 && report.cluster_id != log.cluster_id && !report.began_empty());
    is_forced
        && report.founded_ms == *founded_ms
        && report.has_history()
        && ancestry.force_from(report.cluster_id).is_none()
}
