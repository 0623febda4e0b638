//! A member's id and cluster. At the first start they come from the settings. Later the data
//! directory, the cluster or an import may override the settings.

use std::num::NonZeroU64;

use crate::config::{Config, Peer};
use crate::etcd::data_dir::Outcome;
use crate::net::address::HostPort;
use crate::node::survey::{Formation, Report};
use crate::raft::{Configuration, NodeId};

/// The effective id, address and peers of a member. Use these instead of `node_id`,
/// `peer_advertise`, `peers` and `join` in [`Config`], which the start may override.
#[derive(Clone, Debug)]
pub struct Identity {
    pub id: NonZeroU64,
    /// The advertised peer address.
    pub address: HostPort,
    /// Whether the member replaces an etcd process. See [`is_launched`].
    pub(crate) is_launched: bool,
    /// The initial members. Empty for a member that was added later.
    pub peers: Vec<Peer>,
    /// The peer addresses to which a join request is sent.
    pub join: Vec<HostPort>,
    /// The peer addresses of all other members that are known without the log, each once.
    pub(crate) others: Vec<HostPort>,
    /// The cluster id derived from the cluster token and `peers` alone. A restore, an import or a
    /// forced new cluster does not affect it.
    pub plain_cluster_id: u64,
    /// The result of the import, if this member's cluster was migrated from etcd.
    pub imported: Option<Outcome>,
}

impl Identity {
    /// The identity from the settings alone. With `RAFT_NODE_ID=auto`, the id is a hash of the
    /// name.
    pub fn configured(config: &Config) -> Self {
        Self::initial(config, config.node_id.into())
    }

    /// The identity of initial member `id`, with the configured peers.
    pub(super) fn initial(config: &Config, id: NodeId) -> Self {
        Self::new(config, id, config.peers.clone(), config.join.clone())
    }

    /// The identity of member `id`, which was added to a running cluster. The configured peers
    /// serve only as join targets.
    pub(super) fn added(config: &Config, id: NodeId) -> Self {
        Self::new(
            config,
            id,
            Vec::new(),
            config.others_of(non_zero(id), &config.peers, &config.join),
        )
    }

    /// The identity of member `id` in a cluster that was imported from etcd.
    pub(super) fn imported(config: &Config, id: NonZeroU64, outcome: Outcome) -> Self {
        let others = outcome.members.iter().filter(|member| member.id != id);
        let others = others.filter_map(|member| member.address.parse().ok());
        let join = config.join.iter().cloned().chain(others).collect();
        let own = outcome.members.iter().find(|member| member.id == id);
        let own = own.map_or_default(|member| member.address.clone());
        let identity = Self::new(config, id.into(), config.peers.clone(), join);
        Self { imported: Some(outcome), ..identity.known_at(config, &own) }
    }

    pub(super) fn new(config: &Config, id: NodeId, peers: Vec<Peer>, join: Vec<HostPort>) -> Self {
        Self {
            id: non_zero(id),
            address: config.peer_advertise.clone(),
            is_launched: is_launched(config),
            others: config.others_of(non_zero(id), &peers, &join),
            plain_cluster_id: config.cluster_id_of(&peers),
            imported: None,
            peers,
            join,
        }
    }

    /// Uses the recorded `address` as the peer address, if the settings have only a default.
    pub(super) fn known_at(self, config: &Config, address: &str) -> Self {
        match address.parse() {
            Ok(address) if lacks_address(config) && !is_placeholder(&address) => {
                Self { address, ..self }
            }
            _ => self,
        }
    }

    pub fn node_id(&self) -> NodeId {
        NodeId::from(self.id)
    }

    /// Builds the request that asks another member to report its state.
    pub(super) fn inquiry(&self) -> Report {
        Report::inquiry(self.node_id(), self.address.to_string())
    }

    /// The addresses of the initial members.
    pub(super) fn peer_addresses(&self) -> Vec<(NodeId, String)> {
        self.peers.iter().map(|peer| (NodeId::from(peer.id), peer.addr.to_string())).collect()
    }
}

/// The cluster in which a node starts: its id, and its members until the log overrides them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    pub cluster_id: u64,
    /// The configuration that the log begins with.
    pub first: Configuration,
    /// The addresses of members. Those in the log take precedence.
    pub peers: Vec<(NodeId, String)>,
    /// The fingerprint of the backup that the cluster begins with.
    pub restore: Option<u64>,
    /// How many initial members must be empty for this cluster to form.
    pub formation: Formation,
}

impl Bootstrap {
    /// The cluster that results from importing etcd's data.
    pub(crate) fn imported(outcome: &Outcome) -> Self {
        let mut first = Configuration::default();
        for member in &outcome.members {
            let set = if member.is_learner { &mut first.learners } else { &mut first.voters };
            set.insert(member.id.into());
            first.addresses.insert(member.id.into(), member.address.clone());
        }
        let peers = first.addresses.clone().into_iter().collect();
        Self { first, ..Self::joined(outcome.cluster_id, peers) }
    }

    /// Describes the existing cluster that has accepted this node's join request.
    pub fn joined(cluster_id: u64, peers: Vec<(NodeId, String)>) -> Self {
        let first = Configuration::default();
        Self { cluster_id, first, peers, restore: None, formation: Formation::Never }
    }
}

pub(super) fn non_zero(id: NodeId) -> NonZeroU64 {
    NonZeroU64::new(id.get()).expect("ids begin at 1")
}

/// Whether the member replaces an etcd process, as with `raft-node etcd`. Like etcd, it then
/// applies the `--initial-*` settings only while it has no data.
pub(super) fn is_launched(config: &Config) -> bool {
    config.node_id_is_auto && config.etcd_data_dir.is_some()
}

/// Whether the advertised peer address is probably only a default, because `raft-node etcd` got no
/// `--initial-*` flags.
pub(super) fn lacks_address(config: &Config) -> bool {
    is_launched(config) && config.peers.len() <= 1 && is_placeholder(&config.peer_advertise)
}

/// Whether `address` means "this machine" on every machine.
pub(super) fn is_placeholder(address: &HostPort) -> bool {
    ["localhost", "127.0.0.1", "[::1]", "0.0.0.0", "[::]"].contains(&address.host())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_member_uses_the_configured_peers_only_as_join_addresses() {
        let config = Config::from_pairs([("RAFT_PEERS", "1=a:5001,2=b:5001,3=c:5001")]).unwrap();
        let initial = Identity::configured(&config);
        assert_eq!(initial.others, config.other_members());
        assert_eq!(initial.plain_cluster_id, config.cluster_id_of(&config.peers));

        let added = Identity::added(&config, NodeId::new(9).unwrap());
        assert!(added.peers.is_empty());
        // The first address is this node's own.
        assert_eq!(added.join, ["b:5001", "c:5001"].map(|addr| addr.parse::<HostPort>().unwrap()));
        assert_eq!(added.others, added.join);
    }
}
