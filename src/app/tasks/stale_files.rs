//! Moves etcd's files aside as soon as the store or the members differ from what was imported.

use std::fs;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::time::timeout;
use tracing::warn;

use crate::config::Config;
use crate::net::tls::PeerIdentity;
use crate::node::Handle;
use crate::os::threads::off_loop;
use crate::start::file_system::RealFileSystem;
use crate::start::import::revert::{self, Record};
use crate::start::import::stale::EtcdFiles;
use crate::start::{Identity, json_file};

/// How often the store is checked even without a new revision. Changes of users, leases and members
/// do not raise the revision.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) fn start(runtime: &Runtime, config: &Config, identity: &Identity, handle: &Handle) {
    record_settings(config);
    let is_by_id = config.peer_tls.as_ref().is_some_and(|tls| tls.identity == PeerIdentity::Id);
    if is_by_id && identity.imported.is_some() && identity.id != config.node_id {
        warn!(
            "the import from etcd gave this member the id {}, which differs from RAFT_NODE_ID. \
             Unless the peer certificates name the new ids, set RAFT_PEER_TLS_IDENTITY=host on \
             all members",
            identity.id
        );
    }
    let cluster_id = handle.status().cluster_id;
    if let Some(files) = EtcdFiles::to_retire(&RealFileSystem, config, identity, cluster_id) {
        runtime.spawn(run(files, handle.clone()));
    }
}

/// Saves the settings that a revert to etcd needs. An earlier record is removed even if the write
/// fails, because it may contain outdated settings.
fn record_settings(config: &Config) {
    let [record, outdated] =
        [revert::FILE, revert::WAL_FLAG].map(|name| config.data_dir.join(name));
    match json_file::write(&RealFileSystem, &record, &Record::of(config)) {
        Ok(()) => drop(fs::remove_file(outdated)),
        Err(error) => {
            drop(fs::remove_file(record));
            warn!(%error, "could not save the settings; a revert to etcd will need all flags");
        }
    }
}

async fn run(files: EtcdFiles<RealFileSystem>, handle: Handle) {
    let mut revisions = handle.revisions();
    let are_stale = || handle.read_store(|store| files.are_stale(store, &handle.membership()));
    while handle.status().lacks_data || !are_stale().await {
        if let Ok(Err(_)) = timeout(POLL_INTERVAL, revisions.changed()).await {
            return;
        }
    }
    let retire = move || {
        files.retire();
        Ok(())
    };
    drop(off_loop(retire).await);
}
