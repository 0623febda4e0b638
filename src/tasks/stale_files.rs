//! Retires etcd's files as soon as the store or the members differ from what was imported.

use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::backup::data_dir::Outcome;
use crate::config::NodeConfig;
use crate::kv::Store;
use crate::node::Handle;
use crate::platform::threads::off_loop;
use crate::start::Identity;
use crate::start::import::{EtcdFiles, has_other_members, record_wal_flag, store_checksum};

/// Changes of users, leases and members make no revision.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(crate) fn start(runtime: &Runtime, config: &NodeConfig, identity: &Identity, handle: &Handle) {
    record_wal_flag(config);
    if let Some(mut files) = EtcdFiles::find(config, identity.is_launched) {
        files.began_empty =
            identity.imported.is_none() && handle.status().cluster_id == identity.plain_cluster_id;
        let imported = identity.imported.clone().filter(|_| !files.are_stale());
        runtime.spawn(run(files, imported, handle.clone()));
    }
}

/// Without the checksum of the `imported` store, any store counts as changed. If the cluster
/// began empty, etcd would form the same one, and may do so until the first write.
async fn run(files: EtcdFiles, imported: Option<Outcome>, handle: Handle) {
    let mut revisions = handle.revisions();
    let is_unchanged = |imported: &Outcome| {
        imported.store_checksum == Some(handle.with_store(store_checksum))
            && !has_other_members(imported, &handle.membership())
    };
    while handle.status().lacks_data
        || imported.as_ref().is_some_and(is_unchanged)
        || (files.began_empty && handle.with_store(Store::is_unused))
    {
        if let Ok(Err(_)) = timeout(LOOK_EVERY, revisions.changed()).await {
            return;
        }
    }
    let retire = move || {
        files.retire();
        Ok(())
    };
    drop(off_loop(retire).await);
}
