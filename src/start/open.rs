//! Reads the data directory. A member without data may begin with a backup first, and one whose
//! cluster is lost may become a new cluster.

use std::time::Instant;

use crate::config::NodeConfig;
use crate::node::replay::{Replayed, replay};
use crate::raft::{Configuration, DirectoryId};
use crate::storage::{self, Options, PeerDirectories, RealDisk};
use crate::telemetry::log_detail::detail;

use super::bootstrap::Bootstrap;
use super::error::StartError;
use super::identity::Identity;
use super::security::Security;
use super::{force, known_members, pod, restore};

/// What the cluster id of an initial member depends on.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// The id that the settings give.
    pub plain_cluster_id: u64,
    /// The fingerprint of the backup that the directory begins with.
    pub restored_from: Option<u64>,
    /// The id in the directory.
    pub recorded: Option<u64>,
    /// Whether `RAFT_NODE_ID` is `auto`, as under the launcher.
    pub is_auto: bool,
}

/// The id of the cluster. A directory that has recorded another one is refused when it is opened.
pub fn decide(Facts { plain_cluster_id, restored_from, recorded, is_auto }: Facts) -> u64 {
    match (recorded, restored_from) {
        // etcd ignores its list of initial members once it has data, so operators change it.
        (Some(recorded), _) if is_auto => recorded,
        (_, Some(fingerprint)) => restore::cluster_id(plain_cluster_id, fingerprint),
        (_, None) => plain_cluster_id,
    }
}

/// The cluster of this node and the other initial members.
pub(super) fn initial_cluster(
    config: &NodeConfig,
    identity: &Identity,
    disk: &RealDisk,
) -> Result<Bootstrap, StartError> {
    let restore = restore::find(config, disk)?;
    let cluster_id = decide(Facts {
        plain_cluster_id: identity.plain_cluster_id,
        restored_from: restore,
        recorded: storage::identity(disk)?.map(|owner| owner.cluster_id),
        is_auto: config.node_id_is_auto,
    });
    let peers = identity.peer_addresses();
    let first = Configuration::of_voters(peers.iter().map(|(id, _)| *id));
    Ok(Bootstrap { cluster_id, first, peers, restore })
}

/// The content of the data directory.
pub(crate) struct Opened {
    pub(crate) replayed: Replayed<RealDisk>,
    pub(crate) directories: PeerDirectories<RealDisk>,
    /// The member's present cluster, which may differ from the one that the directory began with.
    pub(crate) bootstrap: Bootstrap,
    /// The clusters that the member has left with its data.
    pub(crate) left: Vec<u64>,
}

/// Reads the data directory, and reads it again if a restore or a new cluster has replaced its
/// content.
pub(crate) fn open(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    mut bootstrap: Bootstrap,
    disk: &RealDisk,
    options: Options,
) -> Result<Opened, StartError> {
    let began = Instant::now();
    let owner = storage::Identity { cluster_id: bootstrap.cluster_id, node_id: identity.node_id() };
    let read = || replay(disk, options, owner, &bootstrap.first, config.log_cache_bytes);
    let mut replayed = read()?;
    if let Some(fingerprint) = bootstrap.restore
        && restore::begin(config, fingerprint, &mut replayed)?
    {
        drop(replayed);
        replayed = read()?;
    }
    if replayed.restored.membership().is_replica(identity.node_id()) {
        if let Some(progress) = storage::ReplicaProgress::read(disk, replayed.wal.last().index) {
            tracing::info!("this replica has {progress}");
        } else {
            tracing::info!("this replica has no record of how recent its data are");
        }
    }
    if force::begin(config, identity, security, bootstrap.cluster_id, disk, &mut replayed)? {
        drop(replayed);
        replayed = read()?;
    }
    pod::check_set(config, identity, &bootstrap, replayed.restored.membership())?;
    detail!(
        data_dir = %config.data_dir.display(),
        term = replayed.restored.hard_state.term.0,
        applied = replayed.applied.index.0,
        took_ms = began.elapsed().as_millis() as u64,
        "data directory read"
    );
    known_members::remember(config, identity, &bootstrap, replayed.restored.membership());
    let directories = PeerDirectories::open(disk, DirectoryId::new(0, rand::random()))?;
    replayed.restored.rejoined_in = directories.rejoined().map(|rejoined| rejoined.term);
    let mut left = Vec::new();
    if let Some(new) = storage::new_cluster(disk)? {
        (bootstrap.cluster_id, left) = (new.cluster_id, new.left);
    }
    Ok(Opened { replayed, directories, bootstrap, left })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_cluster_id_wins_only_with_an_automatic_id() {
        let restored = restore::cluster_id(7, 5);
        for (restored_from, recorded, is_auto, expected) in [
            (None, None, false, 7),
            (None, None, true, 7),
            (None, Some(9), false, 7),
            (None, Some(9), true, 9),
            (Some(5), None, false, restored),
            (Some(5), None, true, restored),
            (Some(5), Some(9), false, restored),
            (Some(5), Some(9), true, 9),
        ] {
            let facts = Facts { plain_cluster_id: 7, restored_from, recorded, is_auto };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }
}
