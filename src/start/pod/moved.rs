//! Refuses a volume that was moved or copied from another namespace or release. Its member would
//! wait for pods that are gone, or take the seat of the original in a cluster that runs.

use std::collections::BTreeMap;

use crate::config::{NodeConfig, PodAddress};
use crate::raft::{Configuration, NodeId, is_quorum};
use crate::start::bootstrap::Bootstrap;
use crate::start::error::StartError;
use crate::start::identity::Identity;

use super::volume::refusal;

pub(in crate::start) fn check_set(
    config: &NodeConfig,
    identity: &Identity,
    bootstrap: &Bootstrap,
    membership: &Configuration,
) -> Result<(), StartError> {
    let own = identity.node_id();
    // A sole voter dials nobody, and overrides are the operator's own way to the others.
    let needs_addresses =
        !is_quorum(membership, |id| id == own) && config.peer_overrides.is_empty();
    let Some(pod) = config.pod.as_ref().filter(|_| needs_addresses) else { return Ok(()) };
    let mut addresses: BTreeMap<NodeId, String> = bootstrap.peers.iter().cloned().collect();
    addresses.extend(membership.addresses.clone());
    addresses.retain(|id, _| membership.is_member(*id));
    let Some(recorded) = foreign_address(&pod.address, &addresses) else { return Ok(()) };
    Err(refusal(format!(
        "this volume belongs to the cluster of {recorded}, and this pod is {}. Nothing was \
         changed. Move the claims back to that namespace and release. To move or copy a cluster, \
         restore a backup of it into empty claims (\"Restore\" in deploy/helm/README.md)",
        config.peer_advertise
    )))
}

/// The address of a member in another set, unless some member is in the set of `pod`.
fn foreign_address<'a>(pod: &PodAddress, members: &'a BTreeMap<NodeId, String>) -> Option<&'a str> {
    let is_at_home = members.values().any(|address| pod.ordinal_of(address).is_some());
    let are_pods = members.values().all(|address| PodAddress::parse(address).is_some());
    members.values().next().map(String::as_str).filter(|_| are_pods && !is_at_home)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_is_foreign_only_if_all_members_are_pods_of_other_sets() {
        let pod = PodAddress::parse("kv-1.kv.prod.svc:5001").unwrap();
        for (addresses, is_foreign) in [
            (["kv-1.kv.prod.svc:5001", "kv-2.kv.prod.svc:5001"], false),
            (["kv-1.kv.prod.svc.cluster.local:5001", "kv-2.kv.prod.svc.cluster.local:5001"], false),
            (["kv-1.kv.old.svc:5001", "kv-1.kv.prod.svc:5001"], false),
            (["10.0.0.1:5001", "10.0.0.2:5001"], false),
            (["kv-1.kv.test.svc:5001", "kv-2.kv.test.svc:5001"], true),
            (["db-1.db.prod.svc:5001", "db-2.db.prod.svc:5001"], true),
        ] {
            let members = (1..).filter_map(NodeId::new).zip(addresses.map(String::from)).collect();
            assert_eq!(foreign_address(&pod, &members).is_some(), is_foreign, "{addresses:?}");
        }
    }
}
