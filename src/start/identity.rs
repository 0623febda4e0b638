//! Who a member is. The settings say so at its first start; later the data directory, the cluster
//! or an import may know better.

use std::num::NonZeroU64;

use crate::backup::data_dir::Outcome;
use crate::config::{BootstrapPolicy, NodeConfig, Peer};
use crate::net::address::HostPort;
use crate::node::survey::Formation;
use crate::raft::NodeId;

/// Takes the place of `node_id`, `peer_advertise`, `peers`, `join` and `bootstrap` in
/// [`NodeConfig`], and of what is derived from them.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) id: NonZeroU64,
    /// Where the other members reach it.
    pub(crate) address: HostPort,
    /// See [`is_launched`].
    pub(crate) is_launched: bool,
    /// The initial members. Empty for a member that was added later.
    pub(crate) peers: Vec<Peer>,
    /// Where a join request goes.
    pub(crate) join: Vec<HostPort>,
    /// The peer addresses of all other members that are known without the log, each once.
    pub(crate) others: Vec<HostPort>,
    pub(crate) policy: BootstrapPolicy,
    /// The id of the cluster that `peers` form without any data.
    pub(crate) plain_cluster_id: u64,
    /// The etcd cluster that this member continues.
    pub(crate) imported: Option<Outcome>,
}

impl Identity {
    /// As the settings have it. With `RAFT_NODE_ID=auto`, the id is the one of the member's name.
    pub(crate) fn configured(config: &NodeConfig) -> Self {
        Self::initial(config, config.node_id)
    }

    /// The member `id` among the configured ones.
    pub(super) fn initial(config: &NodeConfig, id: NonZeroU64) -> Self {
        Self::new(config, id, config.peers.clone(), config.join.clone())
    }

    /// The member `id`, which was added to a running cluster. Configured members are only contacts.
    pub(super) fn added(config: &NodeConfig, id: NonZeroU64) -> Self {
        Self::new(config, id, Vec::new(), config.others_of(id, &config.peers, &config.join))
    }

    /// The member `id` of the cluster that continues etcd's.
    pub(super) fn imported(config: &NodeConfig, id: NonZeroU64, outcome: Outcome) -> Self {
        let others = outcome.members.iter().filter(|member| member.id != id);
        let others = others.filter_map(|member| member.address.parse().ok());
        let join = config.join.iter().cloned().chain(others).collect();
        let own = outcome.members.iter().find(|member| member.id == id);
        let own = own.map(|member| member.address.clone()).unwrap_or_default();
        Self {
            // A member without data must wait for one with data, now and after losing its disk.
            policy: BootstrapPolicy::Never,
            imported: Some(outcome),
            ..Self::new(config, id, config.peers.clone(), join).known_at(config, &own)
        }
    }

    pub(super) fn new(
        config: &NodeConfig,
        id: NonZeroU64,
        peers: Vec<Peer>,
        join: Vec<HostPort>,
    ) -> Self {
        let others = config.others_of(id, &peers, &join);
        let plain_cluster_id = config.cluster_id_of(&peers);
        let (address, policy) = (config.peer_advertise.clone(), config.bootstrap);
        Self {
            id,
            address,
            is_launched: is_launched(config),
            peers,
            join,
            others,
            policy,
            plain_cluster_id,
            imported: None,
        }
    }

    /// With the `address` that the data have for it, if the settings give none.
    pub(super) fn known_at(self, config: &NodeConfig, address: &str) -> Self {
        match address.parse() {
            Ok(address) if lacks_address(config) && !is_placeholder(&address) => {
                Self { address, ..self }
            }
            _ => self,
        }
    }

    /// Whether it would form a cluster with an empty store, if it had no data.
    pub(super) fn may_form_empty(&self, config: &NodeConfig) -> bool {
        !self.peers.is_empty() && self.policy != BootstrapPolicy::Never && config.restore.is_none()
    }

    pub(crate) fn node_id(&self) -> NodeId {
        NodeId::from(self.id)
    }

    /// The addresses of the initial members.
    pub(super) fn peer_addresses(&self) -> Vec<(NodeId, String)> {
        self.peers.iter().map(|peer| (NodeId::from(peer.id), peer.addr.to_string())).collect()
    }
}

/// `RAFT_BOOTSTRAP` in the survey's terms.
pub(crate) fn formation(policy: BootstrapPolicy) -> Formation {
    match policy {
        BootstrapPolicy::Majority => Formation::Majority,
        BootstrapPolicy::All => Formation::All,
        BootstrapPolicy::Never => Formation::Never,
    }
}

/// Whether the member runs in etcd's place, where first-start settings count only without data.
pub(super) fn is_launched(config: &NodeConfig) -> bool {
    config.node_id_is_auto && config.etcd_data_dir.is_some()
}

/// Whether the advertised peer address may be a mere default, as without any `--initial-*` flag.
pub(super) fn lacks_address(config: &NodeConfig) -> bool {
    is_launched(config) && config.peers.len() <= 1 && is_placeholder(&config.peer_advertise)
}

fn is_placeholder(address: &HostPort) -> bool {
    ["localhost", "127.0.0.1", "[::1]", "0.0.0.0", "[::]"].contains(&address.host())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_member_keeps_the_initial_members_as_contacts_only() {
        let config =
            NodeConfig::from_pairs([("RAFT_PEERS", "1=a:5001,2=b:5001,3=c:5001")]).unwrap();
        let initial = Identity::configured(&config);
        assert_eq!(initial.others, config.other_members());
        assert_eq!(initial.plain_cluster_id, config.cluster_id_of(&config.peers));

        let added = Identity::added(&config, NonZeroU64::new(9).unwrap());
        assert!(added.peers.is_empty());
        // The first address is this node's own.
        assert_eq!(added.join, ["b:5001", "c:5001"].map(|addr| addr.parse::<HostPort>().unwrap()));
        assert_eq!(added.others, added.join);
    }
}
