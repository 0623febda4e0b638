//! Reads the data directory. A member without data may begin with a backup first, and one whose
//! cluster is lost may become a new cluster.

use std::time::Instant;

use tracing::info;

use crate::app::host::Host;
use crate::config::Config;
use crate::node::replay::{self, Replayed};
use crate::raft::{DirectoryId, NodeId};
use crate::start::error::StartError;
use crate::start::security::Security;
use crate::storage::{Identity, PeerDirectories, RealDisk};

use super::{Bootstrap, force};

/// The content of the data directory.
pub(crate) struct Opened {
    pub(crate) replayed: Replayed<RealDisk>,
    pub(crate) directories: PeerDirectories<RealDisk>,
}

/// Reads the data directory, and reads it again if a restore or a new cluster has replaced its
/// content.
pub(crate) fn open(
    config: &Config,
    bootstrap: &Bootstrap,
    disk: &RealDisk,
    security: &Security,
    host: &Host,
) -> Result<Opened, StartError> {
    let began = Instant::now();
    let node_id = NodeId::from(config.node_id);
    let identity = Identity { cluster_id: bootstrap.cluster_id, node_id };
    let options = host.log_sizes(disk.total_bytes()?);
    let cache_bytes = config.log_cache_bytes;
    let read = || replay::replay(disk, options, identity, &bootstrap.first, cache_bytes);
    let mut replayed = read()?;
    if let Some(restore) = bootstrap.restore
        && restore.begin(config, &mut replayed)?
    {
        drop(replayed);
        replayed = read()?;
    }
    if force::begin(config, bootstrap.cluster_id, disk, &mut replayed, security)? {
        drop(replayed);
        replayed = read()?;
    }
    info!(
        data_dir = %config.data_dir.display(),
        term = replayed.restored.hard_state.term.0,
        applied = replayed.applied.index.0,
        took_ms = began.elapsed().as_millis() as u64,
        "data directory read"
    );
    let directories = PeerDirectories::open(disk, DirectoryId::new(0, rand::random()))?;
    replayed.restored.rejoined_in = directories.rejoined().map(|rejoined| rejoined.term);
    Ok(Opened { replayed, directories })
}
