//! The cluster that a member starts in, whichever way it has come in.

use crate::backup::data_dir::Outcome;
use crate::raft::{Configuration, NodeId};

/// The cluster of a node, and what is known of its members before the log says more.
#[derive(Clone, Debug)]
pub(crate) struct Bootstrap {
    pub(crate) cluster_id: u64,
    /// The configuration that the log begins with.
    pub(crate) first: Configuration,
    /// The addresses of members. Those in the log take precedence.
    pub(crate) peers: Vec<(NodeId, String)>,
    /// The fingerprint of the backup that the cluster begins with.
    pub(crate) restore: Option<u64>,
}

impl Bootstrap {
    /// The successor of an etcd cluster.
    pub(super) fn imported(outcome: &Outcome) -> Self {
        let first = first_members(outcome);
        let peers = first.addresses.clone().into_iter().collect();
        Self { cluster_id: outcome.cluster_id, first, peers, restore: None }
    }

    /// A cluster that has accepted this node.
    pub(super) fn joined(cluster_id: u64, peers: Vec<(NodeId, String)>) -> Self {
        Self { cluster_id, first: Configuration::default(), peers, restore: None }
    }
}

/// The configuration that the log of an imported cluster begins with.
pub(super) fn first_members(outcome: &Outcome) -> Configuration {
    let mut first = Configuration::default();
    for member in &outcome.members {
        let id = NodeId::from(member.id);
        let set = if member.is_learner { &mut first.learners } else { &mut first.voters };
        set.insert(id);
        first.addresses.insert(id, member.address.clone());
    }
    first
}
