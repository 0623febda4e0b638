//! The next step of a start, from the settings, the directories and the answers. No I/O.
//!
//! Each phase has one function, which tries its rules in order. A rule that applies ends the
//! decision with its step, by `?`. The driver carries the step out, adds the result to the
//! [`StartFacts`], and decides again.

mod force;
mod import;
mod join_targets;
mod pod;
mod restore;
mod step;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow::{Break, Continue};

use crate::config::{BootstrapPolicy, ForceNewCluster, NodeConfig};
use crate::node::survey::Formation;
use crate::raft::{Configuration, NodeId};
use crate::storage::{self, Fence, FenceReason};
use crate::testpoints::mutate;

use super::cause::Cause;
use super::description::Description;
use super::directory::Log;
use super::error::NewClusterError;
use super::identity::{Bootstrap, Identity};
use super::import::Reporter;
use super::join::Applicant;
use super::misplaced::Misplaced;
use super::round::{Answer, Question};

use step::{Rule, Rules};

pub(crate) use import::check_copy;
pub(super) use step::{
    ClusterAct, Decision, IdentifyAct, ImportAct, OpenAct, Record, Search, StartFacts, Step,
};

pub(super) fn identify(config: &NodeConfig, facts: &StartFacts) -> Decision<IdentifyAct> {
    Rules::decide(config, facts, Rules::identify)
}

/// For a member that has its `own` copy of etcd's data open.
pub(super) fn import(
    config: &NodeConfig,
    facts: &StartFacts,
    own: &Reporter,
) -> Decision<ImportAct> {
    Rules::decide(config, facts, |rules| rules.agree(own))
}

pub(super) fn find_cluster(
    config: &NodeConfig,
    facts: &StartFacts,
    identity: &Identity,
    search: &Search,
) -> Decision<ClusterAct> {
    Rules::decide(config, facts, |rules| {
        let cluster = match &search.joined {
            Some(joined) => joined.clone(),
            None => rules.find_cluster(identity, search)?,
        };
        rules.check_owner(identity, &cluster)?;
        Continue(ClusterAct::Open(cluster))
    })
}

/// `has_forced`: this start has forced the cluster of the `log`.
pub(super) fn open(
    config: &NodeConfig,
    facts: &StartFacts,
    identity: &Identity,
    cluster: &Bootstrap,
    log: &Log,
    has_forced: bool,
) -> Decision<OpenAct> {
    Rules::decide(config, facts, |rules| {
        rules.restore(cluster, log)?;
        if !has_forced {
            rules.force(identity, log)?;
        }
        rules.check_set(identity, cluster, log)?;
        Continue(OpenAct::Serve)
    })
}

/// Why a start would be refused, as far as the directories alone show that.
pub(crate) fn refusal(config: &NodeConfig, held: Description) -> Option<Cause> {
    let facts = StartFacts { held, ..StartFacts::default() };
    let identity = match identify(config, &facts).step {
        Step::Act(IdentifyAct::Become(identity, _)) => identity,
        Step::Refuse(cause) => return Some(cause),
        _ => return None,
    };
    let search = Search { may_rebuild: true, ..Search::default() };
    match find_cluster(config, &facts, &identity, &search).step {
        Step::Refuse(cause) => Some(cause),
        _ => None,
    }
}

impl Rules<'_> {
    /// Which member is this?
    fn identify(&mut self) -> Rule<IdentifyAct, IdentifyAct> {
        let config = self.config;
        if let Some(record) = self.import()? {
            let identity = Identity::imported(config, record.own.id, record.outcome.clone());
            return Continue(IdentifyAct::Become(self.recall(identity), Record::Import(record)));
        }
        if let Some(pod) = &config.pod {
            return self.take_owner(pod);
        }
        // etcd's flags list a replica among the initial members.
        let is_initial = |id| {
            !config.role.joins_as_replica && config.peers.iter().any(|peer| id == peer.id.into())
        };
        let identity = match self.held.own.owner.map(|owner| owner.node_id) {
            _ if !config.node_id_is_auto => Identity::configured(config),
            // The log may lack the addresses of initial members, but has all once one was added.
            Some(id) if is_initial(id) => Identity::initial(config, id),
            Some(id) => Identity::added(config, id),
            None if config.join.is_empty() => Identity::configured(config),
            None => Identity::added(config, self.look_up_id()?),
        };
        Continue(IdentifyAct::Become(self.recall(identity), Record::Nothing))
    }

    /// In which cluster does the member start?
    fn find_cluster(
        &mut self,
        identity: &Identity,
        search: &Search,
    ) -> Rule<ClusterAct, Bootstrap> {
        let (config, own) = (self.config, &self.held.own);
        self.check_misplaced_data(identity)?;
        self.lift_fence_for_restore(identity)?;
        self.rebuild_if_lost(identity, search)?;
        self.check_growth(identity)?;
        // Without data it knows only the configured members, which may have been replaced.
        let asks_again = !own.has_history
            && !identity.others.is_empty()
            && own.owner.is_none_or(|owner| owner.node_id == identity.node_id())
            && !own.accepted_by().is_some_and(|cluster| self.is_to_force(identity, cluster));
        if own.rejoined.is_some() && asks_again {
            // The present members call this one only once it listens, so it does not wait.
            self.ask_to_join(identity, &Applicant::Rejoined, &identity.others)?;
        }
        let cluster = match (own.rejoined, &identity.imported, own.owner) {
            (Some(cluster_id), ..) => Bootstrap::joined(cluster_id, identity.peer_addresses()),
            (None, Some(outcome), _) => Bootstrap::imported(outcome),
            (None, None, _) if !identity.peers.is_empty() => {
                self.initial_cluster(identity, search)?
            }
            (None, None, Some(owner)) if !asks_again => {
                Bootstrap::joined(owner.cluster_id, identity.peer_addresses())
            }
            (None, None, _) => {
                let is_replica = config.role.joins_as_replica;
                let applicant = if is_replica { Applicant::Replica } else { Applicant::Voter };
                let cause = self.ask_to_join(identity, &applicant, &identity.join)?;
                return Break(Step::Wait(cause));
            }
        };
        Continue(cluster)
    }

    fn check_owner(&self, identity: &Identity, cluster: &Bootstrap) -> Rule<ClusterAct> {
        let expected =
            storage::Identity { cluster_id: cluster.cluster_id, node_id: identity.node_id() };
        match self.held.own.owner {
            Some(found) if found != expected => {
                Break(Step::Refuse(Cause::Foreign { found, expected }))
            }
            Some(_) | None => Continue(()),
        }
    }

    /// May empty members form a cluster? The pods and the survey apply the result to the answers
    /// that they get. `identity` is `None` in a pod that has no id yet.
    fn formation(&self, identity: Option<&Identity>) -> Formation {
        let config = self.config;
        let expects_data = match identity {
            None => config.awaits_import() || config.force_new_cluster.is_some(),
            Some(identity) => {
                let is_forced = config.force_new_cluster.and_then(ForceNewCluster::member);
                identity.peers.is_empty() || identity.imported.is_some() || is_forced.is_some()
            }
        };
        match config.bootstrap {
            _ if expects_data => Formation::Never,
            BootstrapPolicy::Majority => Formation::Majority,
            BootstrapPolicy::All => Formation::All,
            BootstrapPolicy::Never => Formation::Never,
        }
    }

    fn may_begin_empty(&self, identity: &Identity) -> bool {
        self.formation(Some(identity)) != Formation::Never && self.config.restore.is_none()
    }

    /// An operator who changes the program and keeps the volume must not get an empty store.
    fn check_misplaced_data(&mut self, identity: &Identity) -> Rule<ClusterAct> {
        let has_source = self.config.restore.is_some() || identity.imported.is_some();
        let counts = |misplaced: &&Misplaced| {
            !has_source && (misplaced.is_in_own_directory() || self.may_begin_empty(identity))
        };
        let Some(misplaced) = self.held.misplaced.as_ref().filter(counts) else {
            return Continue(());
        };
        if !self.held.own.is_used {
            return Break(Step::Refuse(Cause::Misplaced(misplaced.clone())));
        }
        let file = misplaced.file().display();
        self.warnings.push(format!("there are also data of etcd, which are not read: {file}"));
        Continue(())
    }

    /// A directory is given up only if the cluster has all that it holds, and only once the cluster
    /// has agreed.
    fn rebuild_if_lost(&mut self, identity: &Identity, search: &Search) -> Rule<ClusterAct> {
        let (own, directory) = (&self.held.own, self.config.data_dir.clone());
        let fenced = |fence: &Fence| Cause::Fenced(identity.node_id(), fence.clone());
        let fence = own.fence.as_ref();
        mutate!(FenceForgotten => let fence = None);
        let is_emptied = fence.is_some_and(|fence| fence.reason == FenceReason::Emptied);
        let forced = self.config.force_new_cluster.filter(|_| own.accepted_by().is_none());
        // The fence comes first: a damaged directory must not bypass it by being rebuilt.
        let cause = match (fence, &own.damage, forced) {
            (Some(fence), ..) if is_emptied && own.has_late_writes => {
                let reason = FenceReason::Superseded;
                return Break(Step::Fence(Fence { reason, ..fence.clone() }));
            }
            (Some(fence), ..) if fence.reason.is_rebuilt() => fenced(fence),
            (Some(fence), ..) => return Break(Step::Refuse(fenced(fence))),
            (None, Some(damage), _) => Cause::Damaged(damage.clone()),
            (None, None, Some(ForceNewCluster::Unconfirmed)) => {
                return Break(Step::Refuse(Cause::Force(NewClusterError::NoData { directory })));
            }
            (None, None, Some(_)) if !identity.peers.is_empty() => {
                Cause::Force(NewClusterError::Emptied { directory })
            }
            (None, None, _) => return Continue(()),
        };
        // Recently seen addresses come first: the configured ones may be gone.
        let contacts = fence.iter().flat_map(|fence| &fence.contacts);
        let contacts: Vec<_> = contacts.filter_map(|text| text.parse().ok()).collect();
        let configured = identity.others.iter().filter(|other| !contacts.contains(*other));
        let addresses: Vec<_> = contacts.iter().chain(configured).cloned().collect();
        if addresses.is_empty() || !search.may_rebuild {
            return Break(Step::Refuse(cause));
        }
        let is_damage = matches!(cause, Cause::Damaged(_));
        self.warnings.push(format!(
            "{}. The other members are asked to take this one back with an empty directory",
            if is_damage { cause.describe(self.config) } else { cause.explain(self.config) }
        ));
        let applicant = Applicant::Lost { is_empty: is_emptied, contacts };
        Break(Step::Wait(self.ask_to_join(identity, &applicant, &addresses)?))
    }

    /// Empty initial members wait only for each other, so they would form a cluster while the data
    /// are on added members that are down. With `RAFT_BOOTSTRAP_SHARED`, an added member sees that.
    fn check_growth(&mut self, identity: &Identity) -> Rule<ClusterAct> {
        let config = self.config;
        let is_added = identity.peers.is_empty() && identity.imported.is_none();
        let is_shared = config.is_bootstrap_shared && config.pod.is_none();
        if is_added && is_shared && config.bootstrap != BootstrapPolicy::Never {
            // A stop of a member would protect no data, and could cost the quorum.
            if self.held.own.accepted_by().is_none() {
                return Break(Step::Refuse(Cause::UnknownToEmptyMembers));
            }
            self.warnings.push(Cause::UnknownToEmptyMembers.explain(config));
        }
        Continue(())
    }

    /// The cluster of an initial member, which may begin with a backup.
    fn initial_cluster(&self, identity: &Identity, search: &Search) -> Rule<ClusterAct, Bootstrap> {
        let (config, own) = (self.config, &self.held.own);
        if identity.is_launched && self.may_begin_empty(identity) && !own.has_history {
            let answers = self.ask(Question::Etcd(identity.address.clone()), &identity.others)?;
            if let Some((address, _)) = answers.into_iter().find(|(_, one)| **one == Answer::Yes) {
                return Break(Step::Refuse(Cause::EtcdHasData(address.clone())));
            }
        }
        let restore = self.plan_restore(identity, search)?;
        let cluster_id = match (own.owner, restore) {
            // etcd ignores its list of initial members once it has data, so operators change it.
            (Some(owner), _) if config.node_id_is_auto => owner.cluster_id,
            (_, Some(fingerprint)) => {
                super::restore::cluster_id(identity.plain_cluster_id, fingerprint)
            }
            (_, None) => identity.plain_cluster_id,
        };
        let peers = identity.peer_addresses();
        let first = Configuration::of_voters(identity.peers.iter().map(|one| NodeId::from(one.id)));
        let formation =
            if own.has_history { Formation::Never } else { self.formation(Some(identity)) };
        Continue(Bootstrap { cluster_id, first, peers, restore, formation })
    }
}
