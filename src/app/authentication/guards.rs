//! Builds the checks of the peer port from the settings and the member's state.

use std::sync::Arc;

use crate::api::peer::admission::{Admission, Policy, RootHash};
use crate::api::peer::call_back::CallBack;
use crate::api::peer::callers::Callers;
use crate::api::peer::membership::Guards;
use crate::app::tasks::survey::SharedDirectories;
use crate::config::Config;
use crate::kv::ROOT;
use crate::net::address::HostPort;
use crate::net::tls::ClientAuth;
use crate::node::Handle;
use crate::os::sync::MutexExt;
use crate::os::threads::off_loop;
use crate::raft::NodeId;
use crate::start::{Identity, pod};
use crate::transport::PeerClient;

pub(in crate::app) fn of(
    config: &Config,
    identity: &Identity,
    handle: &Handle,
    directories: &SharedDirectories,
    client: &PeerClient,
) -> Guards {
    Guards {
        callers: callers(identity.node_id(), directories),
        admission: admission(config, identity, handle),
        call_back: call_back(config, client),
    }
}

/// Recognises members by the `directories` that member `own` has recorded.
fn callers(own: NodeId, directories: &SharedDirectories) -> Callers {
    let directories = Arc::clone(directories);
    Callers::new(move |id, directory| {
        let directories = directories.locked();
        if id == own {
            directory == directories.own()
        } else {
            directories.recognises(id, directory)
        }
    })
}

fn admission(config: &Config, identity: &Identity, handle: &Handle) -> Admission {
    let demands_certificates =
        config.client_tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required);
    let policy = Policy {
        // A pod with Bitnami's names imports etcd's data too, but has none of etcd's flags.
        follows_etcd: identity.is_launched && config.pod.is_none(),
        guards_clients: demands_certificates || config.root_password.is_some(),
    };
    // Pods that have root's password must prove it, so that a retired one admits no pod.
    let pod = config.pod.clone().filter(|_| !pod::derives_secret(config));
    let is_pod =
        move |address: &HostPort| pod.as_ref().is_some_and(|pod| pod.address.is_sibling(address));
    Admission::new(policy, Box::new(is_pod), root_hash(handle.clone()))
}

/// Reads the store on another thread, because the consensus thread must never wait for its lock.
fn root_hash(handle: Handle) -> RootHash {
    Box::new(move || {
        let handle = handle.clone();
        let read = move || Ok(handle.with_store(|store| store.auth().credential(ROOT)));
        Box::pin(async move { Some(off_loop(read).await.ok()??.password_hash) })
    })
}

/// Creates the caller of applicants, which dials the same addresses as the transport.
fn call_back(config: &Config, client: &PeerClient) -> CallBack {
    let overrides = config.peer_overrides.iter().map(|peer| (peer.id.into(), peer.addr.clone()));
    CallBack::new(client.dialer.clone(), client.metadata(), overrides.collect())
}
