//! Warns about variables that have no effect, because the data directory or the log contains
//! another value.

use tracing::warn;

use crate::config::{Config, Peer};
use crate::raft::{Configuration, NodeId};
use crate::start::Identity;

/// Logs a warning for each variable that has no effect. `membership` is the current configuration
/// in the Raft log; it is empty in a node that has just joined.
pub(super) fn warn_of(config: &Config, identity: &Identity, membership: &Configuration) {
    for (variable, why) in without_effect(config, identity, membership) {
        warn!(variable, why, "a variable has no effect");
    }
}

fn without_effect(
    config: &Config,
    identity: &Identity,
    membership: &Configuration,
) -> Vec<(&'static str, String)> {
    let own = identity.node_id();
    let mut found = Vec::new();
    let replaced = config.replaces.map(NodeId::from);
    // Warn about `RAFT_REPLACES` only if this node is a voter. While it is a learner, the
    // replacement of the old member may still be in progress.
    if let Some(old) = replaced.filter(|old| membership.is_member(*old))
        && membership.is_voter(own)
    {
        found.push((
            "RAFT_REPLACES",
            format!(
                "node {own} is a member already, and {old} still is a member too. RAFT_REPLACES \
                 works only when a node joins, with an unused RAFT_NODE_ID and an empty data \
                 directory. To remove {old} without a replacement, use `member remove`"
            ),
        ));
    }
    let in_log = membership.addresses.get(&own);
    if let Some(address) = in_log.filter(|address| **address != identity.address) {
        found.push((
            "RAFT_PEER_ADVERTISE",
            format!(
                "the log says that node {own} is reached at {address}, and not at {}. `member \
                 update` changes that. If so many addresses have changed that there is no quorum, \
                 first give each member its peers' new addresses in RAFT_PEER_OVERRIDES",
                identity.address
            ),
        ));
    }
    let overridden = |peer: &Peer| config.peer_overrides.iter().any(|other| other.id == peer.id);
    for peer in identity.peers.iter().filter(|peer| !overridden(peer)) {
        let id = NodeId::from(peer.id);
        let in_log = membership.addresses.get(&id).filter(|_| id != own);
        if let Some(address) = in_log.filter(|address| **address != peer.addr) {
            let addr = &peer.addr;
            found.push((
                "RAFT_PEERS",
                format!(
                    "the log says that node {id} is reached at {address}, and not at {addr}. Only \
                     RAFT_PEER_OVERRIDES takes precedence over the log"
                ),
            ));
        }
    }
    let is_empty = membership.members().is_empty();
    for peer in config.peer_overrides.iter().filter(|_| !is_empty) {
        if !membership.is_member(NodeId::from(peer.id)) {
            found.push(("RAFT_PEER_OVERRIDES", format!("node {} is not a member", peer.id)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    fn config_of(pairs: &[(&str, &str)]) -> Config {
        Config::from_pairs(pairs.iter().copied()).unwrap_or_else(|faults| panic!("{faults}"))
    }

    fn variables(config: &Config, membership: &Configuration) -> Vec<&'static str> {
        let found = without_effect(config, &Identity::configured(config), membership);
        found.into_iter().map(|(variable, _)| variable).collect()
    }

    #[test]
    fn member_warns_when_the_raft_replaces_setting_has_no_effect() {
        let config = config_of(&[
            ("RAFT_JOIN", "node1:5001"),
            ("RAFT_NODE_ID", "4"),
            ("RAFT_REPLACES", "2"),
        ]);
        let members = |ids: &[u64]| Configuration::of_voters(ids.iter().copied().map(id));
        assert_eq!(variables(&config, &members(&[1, 2, 3, 4])), ["RAFT_REPLACES"]);
        assert_eq!(variables(&config, &members(&[1, 3, 4])), [""; 0], "4 has replaced 2");
        assert_eq!(variables(&config, &members(&[])), [""; 0], "4 has just joined");
        let mut with_learner = members(&[1, 2, 3]);
        with_learner.learners.insert(id(4));
        assert_eq!(variables(&config, &with_learner), [""; 0], "4 is about to replace 2");
    }

    #[test]
    fn member_warns_when_a_configured_peer_address_differs_from_that_in_the_raft_log() {
        let config = config_of(&[("RAFT_PEERS", "1=node1:5001,2=node2:5001")]);
        let mut membership = Configuration::of_voters([id(1), id(2)]);
        assert_eq!(variables(&config, &membership), [""; 0]);
        membership.addresses.insert(id(1), "node1:6001".to_owned());
        membership.addresses.insert(id(2), "node2:6001".to_owned());
        assert_eq!(variables(&config, &membership), ["RAFT_PEER_ADVERTISE", "RAFT_PEERS"]);
        membership.addresses.remove(&id(1));
        let overridden = config_of(&[
            ("RAFT_PEERS", "1=node1:5001,2=node2:5001"),
            ("RAFT_PEER_OVERRIDES", "2=node2:7001,9=node9:5001"),
        ]);
        assert_eq!(variables(&overridden, &membership), ["RAFT_PEER_OVERRIDES"], "9 is unknown");
    }
}
