//! Finds out who this member is. With `RAFT_NODE_ID=auto`, its operator knows only its name and
//! address.
//!
//! `etcdctl member add` chooses an id, and the new member finds it by its peer address, as in etcd.
//! From then on the data directory has it.

use std::num::NonZeroU64;

use tonic::{Extensions, Request};
use tracing::{info, warn};

use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::proto::node::Empty;
use crate::proto::node::node_registration_client::NodeRegistrationClient;
use crate::storage::{self, RealDisk};
use crate::transport::{Callee, PeerClient};

use super::ask::Awaited;
use super::error::StartError;
use super::identity::Identity;
use super::security::Security;
use super::{ask, import, known_members, pod};

#[derive(Clone, Copy, Debug)]
struct Facts<'a> {
    is_auto: bool,
    /// The id in the data directory.
    recorded: Option<NonZeroU64>,
    /// The ids of the configured initial members.
    initial: &'a [NonZeroU64],
    /// Whether `RAFT_JOIN` is set.
    joins: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Configured,
    Initial(NonZeroU64),
    Added(NonZeroU64),
    /// It was added, and only the cluster knows under which id.
    LookUp,
}

fn decide(facts: Facts) -> Decision {
    match facts.recorded {
        _ if !facts.is_auto => Decision::Configured,
        // The log may lack the addresses of initial members, but has all once one was added.
        Some(id) if facts.initial.contains(&id) => Decision::Initial(id),
        Some(id) => Decision::Added(id),
        None if facts.joins => Decision::LookUp,
        None => Decision::Configured,
    }
}

/// Imports etcd's data first, if that is due. With an automatic id, `RAFT_JOIN` and no data, this
/// waits until a cluster has a member at this node's address.
pub(crate) async fn identify(
    config: &NodeConfig,
    security: &Security,
    awaited: &Awaited,
) -> Result<Identity, StartError> {
    if let Some(pod) = &config.pod {
        return Ok(known_members::recall(
            config,
            pod::identify(config, pod, security, awaited).await?,
        ));
    }
    let identity = match import::prepare(config, security).await? {
        Some(imported) => imported,
        None => without_import(config, security).await,
    };
    Ok(known_members::recall(config, identity))
}

async fn without_import(config: &NodeConfig, security: &Security) -> Identity {
    // etcd's flags list a replica among the initial members.
    let initial = config.peers.iter().filter(|_| !config.role.joins_as_replica);
    let initial: Vec<_> = initial.map(|peer| peer.id).collect();
    let facts = Facts {
        is_auto: config.node_id_is_auto,
        recorded: recorded(config),
        initial: &initial,
        joins: !config.join.is_empty(),
    };
    match decide(facts) {
        Decision::Configured => Identity::configured(config),
        Decision::Initial(id) => Identity::initial(config, id),
        Decision::Added(id) => Identity::added(config, id),
        Decision::LookUp => Identity::added(config, look_up(config, &security.client).await),
    }
}

/// An error is reported when the directory is opened.
fn recorded(config: &NodeConfig) -> Option<NonZeroU64> {
    // Opening would create the directory.
    let disk = config.data_dir.is_dir().then(|| RealDisk::open(&config.data_dir))?.ok()?;
    NonZeroU64::new(storage::identity(&disk).ok()??.node_id.get())
}

async fn look_up(config: &NodeConfig, client: &PeerClient) -> NonZeroU64 {
    let own = &config.peer_advertise;
    // A replica needs no `member add`: it can take the id of its name.
    let unlisted = config.role.joins_as_replica.then_some(config.node_id);
    let missing =
        || format!("its cluster has no member at {own}: add one with `etcdctl member add`");
    let (addr, id) = ask::in_turn(
        &config.join,
        async |addr| id_of(client, addr, own).await?.or(unlisted).ok_or_else(missing),
        |addr, why| warn!(%addr, why, "the id of this member is not known yet; retrying"),
    )
    .await;
    if Some(id) != unlisted {
        info!(by = %addr, node_id = id.get(), "found the member at this address");
    }
    id
}

/// The id that the member at `addr` has for the peer address `own`.
async fn id_of(
    client: &PeerClient,
    addr: &HostPort,
    own: &HostPort,
) -> Result<Option<NonZeroU64>, String> {
    let listed =
        client.call_peer(Callee::Address(addr), ask::TIMEOUTS, async |channel, metadata| {
            let request = Request::from_parts(metadata, Extensions::new(), Empty {});
            NodeRegistrationClient::new(channel).get_nodes(request).await
        });
    let members = listed.await.map_err(|status| status.message().to_owned())?.into_inner().nodes;
    let found = members.iter().find(|member| member.addr.eq_ignore_ascii_case(own.as_str()));
    Ok(found.and_then(|member| member.id.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_comes_from_the_settings_the_directory_or_the_cluster() {
        let [first, later] = [1, 9].map(|id| NonZeroU64::new(id).unwrap());
        for (is_auto, recorded, joins, expected) in [
            (false, None, false, Decision::Configured),
            (false, None, true, Decision::Configured),
            (false, Some(later), false, Decision::Configured),
            (true, None, false, Decision::Configured),
            (true, None, true, Decision::LookUp),
            (true, Some(first), false, Decision::Initial(first)),
            (true, Some(later), false, Decision::Added(later)),
            (true, Some(later), true, Decision::Added(later)),
        ] {
            let facts = Facts { is_auto, recorded, initial: &[first], joins };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }
}
