//! `RAFT_NODE_ID=auto`: finds the id of a member whose operator knows only its name and address.
//!
//! `etcdctl member add` chooses an id, and the new member finds it by its peer address, as in etcd.
//! From then on the data directory has it.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use tonic::Request;
use tracing::{info, warn};

use crate::config::Config;
use crate::net::address::HostPort;
use crate::net::backoff::Backoff;
use crate::proto::node::Empty;
use crate::proto::node::node_registration_client::NodeRegistrationClient;
use crate::start::security::Security;
use crate::storage::{self, RealDisk};

use super::{ASK_TIMEOUT, BACKOFF_MAX, BACKOFF_MIN, DIAL_TIMEOUT};

/// `config` with the real id. With `RAFT_JOIN` and without data, this waits until a cluster has a
/// member at this node's address.
pub(crate) async fn resolve(config: &Config, security: &Security) -> Config {
    let mut config = config.clone();
    if !config.node_id_is_auto {
        return config;
    }
    if let Some(id) = recorded(&config) {
        config.node_id = id;
        // The log may lack the addresses of initial members, but has all once one was added.
        if config.peers.iter().any(|peer| peer.id == id) {
            return config;
        }
    } else if config.join.is_empty() {
        return config;
    } else {
        config.node_id = look_up(&config, security).await;
    }
    config.join = config.other_members();
    config.peers.clear();
    config
}

/// The id in the data directory. An error is reported when the directory is opened.
fn recorded(config: &Config) -> Option<NonZeroU64> {
    // Opening would create the directory.
    let disk = config.data_dir.is_dir().then(|| RealDisk::open(&config.data_dir))?.ok()?;
    NonZeroU64::new(storage::identity(&disk).ok()??.node_id.get())
}

async fn look_up(config: &Config, security: &Security) -> NonZeroU64 {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut logged = BTreeSet::new();
    loop {
        for addr in &config.join {
            match ask(addr, &config.peer_advertise, security).await {
                Ok(id) => {
                    info!(by = %addr, node_id = id.get(), "found the member at this address");
                    return id;
                }
                Err(why) => {
                    if logged.insert(format!("{addr}: {why}")) {
                        warn!(%addr, why, "the id of this member is not known yet; retrying");
                    }
                }
            }
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

/// The id that the member at `addr` has for the peer address `own`.
async fn ask(addr: &HostPort, own: &HostPort, security: &Security) -> Result<NonZeroU64, String> {
    let dialer = security.dialer();
    let endpoint = dialer.endpoint(addr, DIAL_TIMEOUT).timeout(ASK_TIMEOUT);
    let connected = dialer.connect(&endpoint, DIAL_TIMEOUT).await;
    let channel = connected.map_err(|error| error.to_string())?;
    let mut request = Request::new(Empty {});
    if let Some(secret) = &security.secret {
        secret.sign(request.metadata_mut());
    }
    let listed = NodeRegistrationClient::new(channel).get_nodes(request).await;
    let members = listed.map_err(|status| status.message().to_owned())?.into_inner().nodes;
    let found = members.iter().find(|member| member.addr.eq_ignore_ascii_case(own.as_str()));
    found.and_then(|member| member.id.parse().ok()).ok_or_else(|| {
        format!("its cluster has no member at {own}: add one with `etcdctl member add`")
    })
}
