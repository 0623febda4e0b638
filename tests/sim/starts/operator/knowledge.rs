//! Decides which choice of a remedy applies, from facts that an operator can find out: which
//! machines and disks are lost, which members serve, and what `raft-node inspect` shows.

use std::collections::BTreeSet;

use raft_node::raft::NodeId;
use raft_node::start::cause::Cause;
use raft_node::start::remedy::{Action, Choice, Correction, Party, When};

use crate::starts::machine::env::name;
use crate::starts::machine::volume::MARKER;
use crate::starts::store;

use super::Operator;

/// A volume with usable data, from which a new cluster could be forced.
pub(super) struct Survivor {
    pub at: usize,
    cluster_id: Option<u64>,
    last: (u64, u64),
    /// The voters' addresses according to the volume's log. A joint configuration has two lists.
    voters: Vec<Vec<String>>,
}

impl Operator {
    /// Whether the operator can follow this option from the error message of host `at`: its
    /// condition holds, and its actions are possible.
    pub(super) fn is_open(&self, at: usize, Choice { when, actions }: &Choice) -> bool {
        let has_nothing_to_migrate = actions[0] == Action::Migrate
            && !self.hosts().iter().any(|host| self.world.hosts[*host].runs_etcd);
        !has_nothing_to_migrate
            && self.holds(at, *when)
            && actions.iter().all(|action| self.is_possible(at, action))
    }

    fn holds(&self, at: usize, when: When) -> bool {
        let (world, hosts) = (&self.world, self.hosts());
        match when {
            When::ImportIsLost => {
                let has_copy = |other: &usize| world.hosts[*other].volume.etcd().is_some();
                self.survivors().is_empty() && hosts.iter().any(has_copy)
            }
            When::CopyIsForeign => {
                let first_write =
                    world.hosts[at].volume.etcd().and_then(|data| data.writes.first().copied());
                let is_older = |other: &usize| {
                    world
                        .held(*other)
                        .first()
                        .is_some_and(|first| first_write.is_none_or(|local| *first < local))
                };
                let is_reverted =
                    |host: usize| world.hosts[host].volume.etcd().map(|data| data.is_reverted);
                let copies: Vec<_> = hosts.iter().copied().filter_map(is_reverted).collect();
                let is_odd = 2 * copies
                    .iter()
                    .filter(|reverted| Some(**reverted) == is_reverted(at))
                    .count()
                    <= copies.len();
                world.leader().is_some() || is_odd || hosts.iter().any(is_older)
            }
            When::IsNewestSurvivor if self.outvoted == Some(at) => true,
            // Do not consider the majority lost while a configuration mistake is pending. The
            // members may only be refusing the wrong settings.
            When::MajorityIsLost | When::IsNewestSurvivor => {
                self.before_mistake.is_empty() && self.is_majority_lost()
            }
            When::NoMemberHasData => self.survivors().is_empty(),
            When::OthersHaveData => !self.survivors().is_empty(),
            When::InitialMemberIsGone => self.lists_lost_member(at),
            When::HasMoved => {
                hosts.iter().all(|host| *host == at || world.hosts[*host].id != world.hosts[at].id)
            }
            When::AddressesHaveChanged => self.has_outdated_address(at),
            When::ToJoinOtherCluster => self
                .main_cluster()
                .first()
                .is_some_and(|host| !self.serving_with(at).contains(host)),
            When::ReporterIsUnrelated | When::ToReplace | When::ToMoveCluster => false,
            _ => true,
        }
    }

    /// Whether the operator can take this `action`, and has a reason to.
    fn is_possible(&self, at: usize, action: &Action) -> bool {
        let (world, hosts) = (&self.world, self.hosts());
        match action {
            Action::StartOthers => hosts.iter().any(|other| self.is_down(*other)),
            Action::Correct(Correction::IdentitySettings | Correction::ClaimsPlace) => {
                !self.before_mistake.is_empty() || world.hosts[at].is_copy
            }
            Action::Correct(Correction::CopiedSettings | Correction::OwnCluster) => {
                world.hosts[at].is_copy
            }
            Action::NameMembersWithData => !self.unnamed_members(at).is_empty(),
            // Do not begin another restore if `RAFT_RESTORE` is already set.
            Action::RestoreBackup => world.hosts[at].env.restore.is_none(),
            Action::AddMember => world.leader().is_some(),
            Action::RemoveMembers(ids) => {
                world.hosts[at].process.is_some() || self.may_remove_from_etcd(at, ids)
            }
            Action::OnAllMembers(actions) => {
                actions.iter().all(|action| self.is_possible(at, action))
            }
            Action::Stop(Party::OtherCluster) => {
                !self.is_set_of_pods() && self.main_cluster().contains(&at)
            }
            // The simulated operator never takes these actions. They either correct mistakes that
            // are not simulated, or give up the data of the cluster that still serves.
            Action::Correct(_) | Action::Stop(_) | Action::RevertAll | Action::ImportStaleFiles => {
                false
            }
            _ => true,
        }
    }

    /// Whether the operator stopped the host. A member that exited by itself does not count,
    /// because it has its own error message to follow.
    pub(super) fn is_down(&self, at: usize) -> bool {
        !self.world.hosts[at].is_wanted && self.world.hosts[at].notice.is_none()
    }

    /// The hosts that serve under the same leader as the host `at`.
    pub(super) fn serving_with(&self, at: usize) -> Vec<usize> {
        let cluster = |at: usize| {
            let process =
                self.world.hosts[at].process.as_ref().filter(|process| process.serves())?;
            Some((
                process.settings.cluster_id,
                process.engine.seen().leader,
                process.commands.first(),
            ))
        };
        self.hosts()
            .into_iter()
            .filter(|other| cluster(at).is_some() && cluster(*other) == cluster(at))
            .collect()
    }

    /// The hosts of the largest serving cluster, which is the one that the operator keeps.
    pub(super) fn main_cluster(&self) -> Vec<usize> {
        self.hosts()
            .into_iter()
            .map(|at| self.serving_with(at))
            .max_by_key(Vec::len)
            .unwrap_or_default()
    }

    /// Whether host `at` still dials a member at that member's old address.
    fn has_outdated_address(&self, at: usize) -> bool {
        let present = self.addresses(&self.hosts());
        let mut dialled =
            self.world.hosts[at].process.iter().flat_map(|process| &process.table.peers);
        dialled.any(|(id, address)| {
            present.get(id).is_some_and(|now| now != address && name(now) == name(address))
        })
    }

    /// The addresses of the running members that have data, but that the settings of host `at` do
    /// not list.
    pub(super) fn unnamed_members(&self, at: usize) -> Vec<String> {
        let (world, named) = (&self.world, self.world.hosts[at].env.listed());
        let has_data = |other: &usize| {
            world.hosts[*other].process.as_ref().is_some_and(|process| !process.commands.is_empty())
        };
        let addresses = self
            .hosts()
            .into_iter()
            .filter(has_data)
            .map(|other| world.hosts[other].listens.clone());
        addresses.filter(|address| !named.values().any(|listed| listed == address)).collect()
    }

    /// The volumes with usable data, as `raft-node inspect` and `etcd --check` show them. The
    /// newest log comes last.
    pub(super) fn survivors(&self) -> Vec<Survivor> {
        let survivor = |at: usize| {
            let (host, own) = (&self.world.hosts[at], self.world.describe(at).own);
            if let Some(data) = host.volume.etcd().filter(|_| !host.volume.has(MARKER)) {
                let voters =
                    vec![data.voters().iter().map(|voter| voter.address().to_owned()).collect()];
                return Some(Survivor {
                    at,
                    cluster_id: Some(data.cluster_id),
                    last: (data.last.term, data.last.index),
                    voters,
                });
            }
            let replayed = store::inspect(&host.volume.disk(), self.world.options())?;
            let (config, last) = (replayed.restored.membership(), replayed.wal.last());
            let address = |id: &NodeId| {
                let holder = self.world.hosts.iter().find(|host| host.id == *id);
                config.addresses.get(id).or(holder.map(|host| &host.listens)).cloned()
            };
            let is_fit = own.has_history
                && own.fence.is_none()
                && own.damage.is_none()
                && own.removed.is_none()
                && host.notice != Some(Cause::Removed);
            let half = |ids: &BTreeSet<NodeId>| {
                ids.iter().map(|id| address(id).unwrap_or_default()).collect()
            };
            let halves =
                [&config.voters, &config.outgoing].into_iter().filter(|ids| !ids.is_empty());
            is_fit.then(|| Survivor {
                at,
                cluster_id: own.cluster,
                last: (last.term.0, last.index.0),
                voters: halves.map(half).collect(),
            })
        };
        let mut survivors: Vec<_> = self.hosts().into_iter().filter_map(survivor).collect();
        survivors.sort_by_key(|survivor| survivor.last);
        survivors
    }

    fn is_majority_lost(&self) -> bool {
        let mut survivors = self.survivors();
        let cluster_id = survivors.last().and_then(|newest| newest.cluster_id);
        survivors.retain(|survivor| survivor.cluster_id == cluster_id);
        let has_data = |address: &&String| {
            survivors.iter().any(|survivor| self.world.hosts[survivor.at].listens == **address)
        };
        let is_lost = |newest: &Survivor| {
            newest.voters.iter().any(|half| 2 * half.iter().filter(has_data).count() <= half.len())
        };
        self.world.leader().is_none() && survivors.last().is_some_and(is_lost)
    }

    /// Whether the members with these `ids` have lost their data, and the others are a majority.
    fn may_remove_from_etcd(&self, at: usize, ids: &[u64]) -> bool {
        let Some(data) = self.world.hosts[at].volume.etcd() else { return false };
        let is_lost = |address: &str| {
            self.survivors().iter().all(|survivor| self.world.hosts[survivor.at].listens != address)
        };
        let mut named = data.members.iter().filter(|member| ids.contains(&member.id));
        2 * ids.len() < data.voters().len() && named.all(|member| is_lost(member.address()))
    }
}
