//! The next step of a start, from the settings, the directories and the answers. No I/O.
//!
//! Each phase has one function, which tries its rules in order. A rule that applies returns
//! `Break(step)`, and `?` ends the decision with that step. The driver carries the step out, adds
//! the result to the [`StartFacts`], and decides again.

mod force;
mod import;
mod join_targets;
mod pod;
mod restore;
mod step;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow::{Break, Continue};

use crate::config::{BootstrapPolicy, Config, ForceNewCluster};
use crate::node::survey::{Formation, restored_cluster_id};
use crate::raft::{Configuration, NodeId};
use crate::storage::{self, Fence, FenceReason};
use crate::testpoints::mutate;

use super::cause::Cause;
use super::description::Description;
use super::directory::Log;
use super::error::NewClusterError;
use super::identity::{Bootstrap, Identity, is_launched};
use super::import::Responder;
use super::join::Applicant;
use super::misplaced::Misplaced;
use super::round::{Answer, Question};

use step::{Rule, Rules};

pub(crate) use import::check_copy;
pub(super) use step::{
    ClusterAct, Decision, IdentifyAct, ImportAct, OpenAct, Record, Search, StartFacts, Step,
};

/// The next step of the first phase, which determines the member's id.
pub(super) fn identify(config: &Config, facts: &StartFacts) -> Decision<IdentifyAct> {
    Rules::decide(config, facts, Rules::identify)
}

/// Decides the next step of an import, once the member has opened its local copy of etcd's data.
pub(super) fn import(config: &Config, facts: &StartFacts, own: &Responder) -> Decision<ImportAct> {
    Rules::decide(config, facts, |rules| rules.agree(own))
}

/// The next step of the second phase, which determines the member's cluster.
pub(super) fn find_cluster(
    config: &Config,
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

/// The next step of the third phase, which checks the replayed `log`. `has_forced` means that this
/// start has already forced a new cluster.
pub(super) fn open(
    config: &Config,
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

/// Whether these settings would form a cluster of one on an empty directory. A pod would not,
/// because it first asks all other pods.
pub(crate) fn could_form_alone(config: &Config) -> bool {
    let is_sole_initial_member = matches!(&config.peers[..], [only] if only.id == config.node_id);
    is_sole_initial_member
        && config.bootstrap != BootstrapPolicy::Never
        && config.pod.is_none()
        && config.force_new_cluster.and_then(ForceNewCluster::member).is_none()
}

/// Whether a cluster whose only voter has these settings must get no second voter. With etcd's
/// flags it may, as in etcd.
///
/// Example: the cluster grows to three, and a power failure destroys the first member's disk. That
/// member starts first, knows no other member, and takes writes as a new cluster.
pub fn refuses_growth(config: &Config) -> bool {
    mutate!(FounderGrows => return false);
    could_form_alone(config) && !is_launched(config)
}

/// Predicts from the directories alone, without asking any peer, why a start would be refused.
pub(crate) fn refusal(config: &Config, held: Description) -> Option<Cause> {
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
    /// Determines the member's identity: from an import, a pod's volume, the settings, the data
    /// directory or the cluster, in that order.
    fn identify(&mut self) -> Rule<IdentifyAct, IdentifyAct> {
        let config = self.config;
        if let Some(record) = self.import()? {
            let identity = Identity::imported(config, record.own.id, record.outcome.clone());
            return Continue(IdentifyAct::Become(self.recall(identity), Record::Import(record)));
        }
        if let Some(pod) = &config.pod {
            return self.identify_pod(pod);
        }
        // A replica is never an initial member, although etcd's flags list it among them.
        let is_initial = |id| {
            !config.role.joins_as_replica && config.peers.iter().any(|peer| id == peer.id.into())
        };
        let identity = match self.held.own.owner.map(|owner| owner.node_id) {
            // An id that is set explicitly always wins.
            _ if !config.node_id_is_auto => Identity::configured(config),
            // An initial member keeps the configured peers, because its log may lack their
            // addresses.
            Some(id) if is_initial(id) => Identity::initial(config, id),
            // A member that joined later needs no configured peers. The membership change that
            // added it wrote all addresses to the log.
            Some(id) => Identity::added(config, id),
            // An empty member with no cluster to join derives its id from its name.
            None if config.join.is_empty() => Identity::configured(config),
            // An empty member that joins asks the cluster for its id.
            None => Identity::added(config, self.look_up_id()?),
        };
        Continue(IdentifyAct::Become(self.recall(identity), Record::Nothing))
    }

    /// Determines the cluster in which the member starts. The member may first have to join it.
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
        // A member that was accepted but has no data yet repeats its join request, to learn the
        // current members. Example: member 4 joins and stops before it gets the log. Meanwhile
        // member 5 replaces member 1, and becomes the leader. Member 4's settings do not list 5.
        let asks_again = !own.has_history
            && !identity.others.is_empty()
            && own.owner.is_none_or(|owner| owner.node_id == identity.node_id())
            && !own.accepted_by().is_some_and(|cluster| self.is_to_force(identity, cluster));
        if own.rejoined.is_some() && asks_again {
            // Continue the start even if no peer accepts the join request. The current members can
            // contact this member only once it listens.
            self.ask_to_join(identity, &Applicant::Rejoined, &identity.others)?;
        }
        let cluster = match (own.rejoined, &identity.imported, own.owner) {
            // A rebuilt directory belongs to the cluster that accepted it.
            (Some(cluster_id), ..) => Bootstrap::joined(cluster_id, identity.peer_addresses()),
            // An imported member continues etcd's cluster.
            (None, Some(outcome), _) => Bootstrap::imported(outcome),
            // An initial member derives its cluster from its settings.
            (None, None, _) if !identity.peers.is_empty() => {
                self.initial_cluster(identity, search)?
            }
            // A member that joined earlier has the cluster id in its directory.
            (None, None, Some(owner)) if !asks_again => {
                Bootstrap::joined(owner.cluster_id, identity.peer_addresses())
            }
            // Any other node waits until a cluster accepts it.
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

    /// How many members must be empty for a new cluster to form. This is `RAFT_BOOTSTRAP`, or
    /// `Never` if the settings imply that data exist elsewhere. `identity` is `None` in a pod that
    /// has no id yet.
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

    /// Refuses the first start if it would ignore misplaced etcd files. Later starts only warn.
    ///
    /// Example: an operator replaces etcd on member 1, and points `RAFT_DATA_DIR` at etcd's
    /// directory. Without this rule, member 1 would serve an empty store.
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
        self.warnings.push(format!("ignoring data of etcd found at {file}"));
        Continue(())
    }

    /// Asks the cluster to rebuild a damaged, emptied or rolled-back directory. The old files are
    /// removed only after the cluster has agreed. Any other fence refuses the start, because the
    /// directory may have data that the cluster lacks.
    fn rebuild_if_lost(&mut self, identity: &Identity, search: &Search) -> Rule<ClusterAct> {
        let own = &self.held.own;
        let directory = self.config.data_dir.clone();
        let fenced = |fence: &Fence| Cause::Fenced(identity.node_id(), fence.clone());
        let fence = own.fence.as_ref();
        mutate!(FenceForgotten => let fence = None);
        let is_emptied = fence.is_some_and(|fence| fence.reason == FenceReason::Emptied);
        let forced = self.config.force_new_cluster.filter(|_| own.accepted_by().is_none());
        // Handle a fence first. Otherwise a directory that is both fenced and damaged would be
        // rebuilt, although the fence may forbid that.
        let cause = match (fence, &own.damage, forced) {
            // Do not rebuild a directory that received a client write after it was judged empty.
            // Example: empty members 1 and 2 form a cluster, member 3 returns with the old data,
            // and a client writes just before member 1 stops. A rebuild would lose that write.
            (Some(fence), ..) if is_emptied && own.has_late_writes => {
                let reason = FenceReason::Superseded;
                return Break(Step::Fence(Fence { reason, ..fence.clone() }));
            }
            // An emptied or rolled-back directory is rebuilt.
            (Some(fence), ..) if fence.reason.is_rebuilt() => fenced(fence),
            // If the directory is fenced for any other reason, refuse to start: the operator must
            // decide.
            (Some(fence), ..) => return Break(Step::Refuse(fenced(fence))),
            // A damaged directory is rebuilt.
            (None, Some(damage), _) => Cause::Damaged(damage.clone()),
            // An empty member has no data from which to force a new cluster.
            (None, None, Some(ForceNewCluster::Unconfirmed)) => {
                return Break(Step::Refuse(Cause::Force(NewClusterError::NoData { directory })));
            }
            // An empty initial member rejoins while a confirmation code is set. Example: members 2
            // and 3 lose their disks, and all three get member 1's code. Members 2 and 3 must join
            // member 1 instead of forming an empty cluster.
            (None, None, Some(_)) if !identity.peers.is_empty() => {
                Cause::Force(NewClusterError::Emptied { directory })
            }
            (None, None, _) => return Continue(()),
        };
        // Try the peer addresses recorded in the fence file first: they are more recent than the
        // configured ones.
        let contacts = fence.iter().flat_map(|fence| &fence.contacts);
        let contacts: Vec<_> = contacts.filter_map(|text| text.parse().ok()).collect();
        let configured = identity.others.iter().filter(|other| !contacts.contains(*other));
        let addresses: Vec<_> = contacts.iter().chain(configured).cloned().collect();
        if addresses.is_empty() || !search.may_rebuild {
            return Break(Step::Refuse(cause));
        }
        let is_damage = matches!(cause, Cause::Damaged(_));
        self.warnings.push(format!(
            "{}. This member asks the other members to accept it again with an empty directory, \
             and to send it their data",
            if is_damage { cause.describe(self.config) } else { cause.explain(self.config) }
        ));
        let applicant = Applicant::Lost { is_empty: is_emptied, contacts };
        Break(Step::Wait(self.ask_to_join(identity, &applicant, &addresses)?))
    }

    /// Refuses to join while the initial members could still form a new cluster. A joining node
    /// knows their `RAFT_BOOTSTRAP` only if `RAFT_BOOTSTRAP_SHARED` is set.
    ///
    /// Example: member 1 is the only initial member, and members 2 and 3 join. Member 1 loses its
    /// volume while 2 and 3 are down. It waits for neither, and forms an empty cluster.
    fn check_growth(&mut self, identity: &Identity) -> Rule<ClusterAct> {
        let config = self.config;
        let is_added = identity.peers.is_empty() && identity.imported.is_none();
        let is_shared = config.is_bootstrap_shared && config.pod.is_none();
        if is_added && is_shared && config.bootstrap != BootstrapPolicy::Never {
            // Refuse only a member that has not joined yet. A member that has joined gets a
            // warning, because stopping it would protect no data and could cost the quorum.
            if self.held.own.accepted_by().is_none() {
                return Break(Step::Refuse(Cause::UnknownToEmptyMembers));
            }
            self.warnings.push(Cause::UnknownToEmptyMembers.explain(config));
        }
        Continue(())
    }

    /// Determines the cluster of an initial member. The cluster may be one that is restored from a
    /// backup.
    fn initial_cluster(&self, identity: &Identity, search: &Search) -> Rule<ClusterAct, Bootstrap> {
        let (config, own) = (self.config, &self.held.own);
        // Form no empty cluster while a peer still runs etcd with the data. Example: members 1 and
        // 2 are migrated without their volumes, while member 3's etcd lists both as started.
        if identity.is_launched && self.may_begin_empty(identity) && !own.has_history {
            let answers = self.ask(Question::Etcd(identity.address.clone()), &identity.others)?;
            if let Some((address, _)) =
                answers.into_iter().find(|(_, answer)| **answer == Answer::Yes)
            {
                return Break(Step::Refuse(Cause::EtcdHasData(address.clone())));
            }
        }
        let restore = self.plan_restore(identity, search)?;
        let cluster_id = match (own.owner, restore) {
            // With an automatic id, the recorded cluster id wins over the settings. etcd ignores
            // `--initial-cluster` once it has data, so operators change that flag freely.
            (Some(owner), _) if config.node_id_is_auto => owner.cluster_id,
            (_, Some(fingerprint)) => restored_cluster_id(identity.plain_cluster_id, fingerprint),
            (_, None) => identity.plain_cluster_id,
        };
        let peers = identity.peer_addresses();
        let first =
            Configuration::of_voters(identity.peers.iter().map(|peer| NodeId::from(peer.id)));
        let formation =
            if own.has_history { Formation::Never } else { self.formation(Some(identity)) };
        Continue(Bootstrap { cluster_id, first, peers, restore, formation })
    }
}
