//! Whether a member continues alone (`RAFT_FORCE_NEW_CLUSTER`, ADR 22).
//!
//! The operator confirms that with a value that names the member, its cluster and its log. The
//! member refuses if it reaches a quorum of the voters, itself included, which voids the value.

use std::ops::ControlFlow::{Break, Continue};

use crate::config::{ForceNewCluster, LastMember, Peer};
use crate::net::address::HostPort;
use crate::raft::NodeId;
use crate::start::cause::Cause;
use crate::start::directory::Log;
use crate::start::error::NewClusterError;
use crate::start::identity::{Bootstrap, Identity};
use crate::start::round::{Answer, Question};

use super::step::{Rule, Rules, Step};

impl Rules<'_> {
    /// Whether the variable applies to this member of `cluster_id`, either as a confirmation or as
    /// a request to print one.
    pub(super) fn is_to_force(&self, identity: &Identity, cluster_id: u64) -> bool {
        let this = LastMember { node_id: identity.id, cluster_id };
        let applies = |asked: ForceNewCluster| asked.member().is_none_or(|named| named == this);
        self.config.force_new_cluster.is_some_and(applies)
    }

    pub(super) fn force(&mut self, identity: &Identity, cluster: &Bootstrap, log: &Log) -> Rule {
        let refuse = |error| Break(Step::Refuse(Cause::Force(error)));
        let cluster_id = log.forced.as_ref().map_or(cluster.cluster_id, |new| new.cluster_id);
        let this = LastMember { node_id: identity.id, cluster_id };
        let state = [log.last.term.0, log.last.index.0, log.refusals].map(u64::to_le_bytes);
        let (state, members) = (crc32c::crc32c(state.as_flattened()), log.members.members());
        let (named, holds) = match self.config.force_new_cluster {
            _ if log.is_half_forced() => return Break(Step::Force),
            _ if self.facts.has_forced => return Continue(()),
            None => return Continue(()),
            // etcd's flag changes nothing in a cluster of one, so deployments leave it set.
            Some(ForceNewCluster::Unconfirmed)
                if identity.is_launched && members == [identity.node_id()].into() =>
            {
                return self.ignore_force("this is the only member");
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
                "it was refused, or the log has changed since then; `true` prints a new one",
            )
        } else if members.is_empty() {
            // The cluster has taken it back and not sent the data yet, so the majority is not lost.
            refuse(NewClusterError::NoData { directory: self.config.data_dir.clone() })
        } else {
            let (there, voters) = (self.running_voters(identity, log)?, log.members.voters.len());
            Break(if there.len() > voters / 2 {
                Step::RefuseForce(Cause::Force(NewClusterError::Quorum { there, voters }))
            } else {
                Step::Force
            })
        }
    }

    fn ignore_force(&mut self, why: &str) -> Rule {
        self.warnings.push(format!("RAFT_FORCE_NEW_CLUSTER has no effect: {why}"));
        Continue(())
    }

    /// The voters that answer, this member included.
    fn running_voters(&self, identity: &Identity, log: &Log) -> Rule<Vec<NodeId>> {
        let address = |id: NodeId| -> Option<HostPort> {
            let configured = |peers: &[Peer]| {
                Some(peers.iter().find(|peer| NodeId::from(peer.id) == id)?.addr.clone())
            };
            configured(&self.config.peer_overrides)
                .or_else(|| log.members.addresses.get(&id)?.parse().ok())
                .or_else(|| configured(&identity.peers))
        };
        let (own, voters) = (identity.node_id(), log.members.voters.iter().copied());
        let others: Vec<_> = voters.clone().filter(|id| *id != own).filter_map(address).collect();
        let answers = self.ask(Question::Liveness, &others)?;
        let answers = |id| address(id).is_some_and(|at| answers.contains(&(&at, &Answer::Yes)));
        Continue(voters.filter(|id| *id == own || answers(*id)).collect())
    }
}
