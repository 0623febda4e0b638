//! Whether a member continues alone (`RAFT_FORCE_NEW_CLUSTER`, ADR 22).
//!
//! The operator confirms that with a value that names the member, its cluster and its log. The
//! member refuses if it reaches a successor of its cluster, or a quorum of the voters, itself
//! included. A refusal voids the value.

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
    /// Whether the variable applies to this member of `cluster_id`, either as a confirmation or as
    /// a request to print one.
    pub(super) fn is_to_force(&self, identity: &Identity, cluster_id: u64) -> bool {
        let this = LastMember { node_id: identity.id, cluster_id };
        let applies = |asked: ForceNewCluster| match asked {
            ForceNewCluster::Unconfirmed => true,
            ForceNewCluster::Confirmed(named) => named == this,
            // Otherwise the code is left from an earlier directory.
            ForceNewCluster::ConfirmedFor(named, _) => {
                named == this && self.held.own.has_force_nonce
            }
        };
        self.config.force_new_cluster.is_some_and(applies)
    }

    pub(super) fn force(&mut self, identity: &Identity, log: &Log) -> Rule<OpenAct> {
        let refuse = |error| Break(Step::Refuse(Cause::Force(error)));
        let this = LastMember { node_id: identity.id, cluster_id: log.cluster_id };
        let (state, members) = (state_checksum(log), log.members.members());
        let (named, holds) = match self.config.force_new_cluster {
            _ if log.is_half_forced() => return act(OpenAct::Force),
            None => return Continue(()),
            // etcd's flag changes nothing in a cluster of one, so deployments leave it set.
            Some(ForceNewCluster::Unconfirmed)
                if identity.is_launched && members == [identity.node_id()].into() =>
            {
                return self.ignore_force("this is the only member");
            }
            Some(ForceNewCluster::Unconfirmed) if log.nonce == 0 => {
                return act(OpenAct::WriteNonce);
            }
            Some(ForceNewCluster::Unconfirmed) => {
                let (last, revision, confirmed) = (log.last, log.revision, this);
                return refuse(NewClusterError::Unconfirmed { last, revision, confirmed, state });
            }
            Some(ForceNewCluster::Confirmed(named)) => (named, log.refusals == 0),
            Some(ForceNewCluster::ConfirmedFor(named, given)) => (named, given == state),
        };
        if named.node_id != this.node_id {
            self.ignore_force("it names another member")
        } else if named != this {
            self.ignore_force("it names a cluster that this member is not in, or has left")
        } else if !holds {
            self.ignore_force(
                "it was refused, has expired, or is for another state of the directory; `true` \
                 prints a new one",
            )
        } else if members.is_empty() {
            // The cluster has taken it back and not sent the data yet, so the majority is not lost.
            refuse(NewClusterError::NoData { directory: self.config.data_dir.clone() })
        } else {
            self.force_unless_refuted(identity, log)
        }
    }

    fn ignore_force(&mut self, why: &str) -> Rule<OpenAct> {
        self.warnings.push(format!("RAFT_FORCE_NEW_CLUSTER has no effect: {why}"));
        Continue(())
    }

    /// The members of a successor may be unknown to this log, so the member listens for their
    /// calls.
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
        let successor = self.reports(&question).into_iter().find(|one| is_successor(one, log));
        mutate!(SuccessorUnasked => let successor = None);
        if let Some(successor) = successor {
            return act(OpenAct::RefuseForce(Cause::AlreadyForced(successor.address.clone())));
        }
        let is_there = |id: &NodeId| {
            let mut answered = answers.iter().filter(|(_, one)| !matches!(one, Answer::Silence(_)));
            *id == own || answered.any(|(at, _)| address(*id).as_ref() == Some(at))
        };
        // A leader knows the present voters, which may have replaced those of this log.
        let leaders = self.reports(&question).into_iter().filter(|one| {
            one.leads && one.cluster_id == log.cluster_id && one.origin_ms == log.lineage.origin_ms
        });
        let mut quorums = leaders.filter_map(|leader| {
            quorum(&leader.voters, |id| *id == leader.id || leader.reached.contains(id))
        });
        act(match quorum(&log.members.voters, is_there).or_else(|| quorums.next()) {
            Some(refusal) => OpenAct::RefuseForce(Cause::Force(refusal)),
            None => OpenAct::Force,
        })
    }
}

/// The refusal, if most of the `voters` are there.
fn quorum(
    voters: &BTreeSet<NodeId>,
    is_there: impl Fn(&NodeId) -> bool,
) -> Option<NewClusterError> {
    let there: Vec<_> = voters.iter().copied().filter(is_there).collect();
    (there.len() > voters.len() / 2)
        .then_some(NewClusterError::Quorum { there, voters: voters.len() })
}

/// The last part of a code. Without a nonce, it is the one that release 0.4.0 prints.
fn state_checksum(log: &Log) -> u32 {
    let state = [log.last.term.0, log.last.index.0, log.refusals].map(u64::to_le_bytes);
    let checksum = crc32c::crc32c(state.as_flattened());
    mutate!(ForceCodeReusable => return checksum);
    match log.nonce {
        0 => checksum,
        nonce => crc32c::crc32c_append(checksum, &nonce.to_le_bytes()),
    }
}

/// Whether the cluster of `theirs` was forced from the history of `log`, and is no predecessor of
/// this one. Only a force gives another cluster id to a history with the same founding time.
fn is_successor(theirs: &Report, log: &Log) -> bool {
    let Lineage { origin_ms, ancestry, .. } = &log.lineage;
    let is_forced = theirs.ancestry.force_from(log.cluster_id).is_some()
        || (*origin_ms != 0 && theirs.cluster_id != log.cluster_id && !theirs.began_empty());
    is_forced
        && theirs.origin_ms == *origin_ms
        && theirs.has_history()
        && ancestry.force_from(theirs.cluster_id).is_none()
}
