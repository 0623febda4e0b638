//! The settings that a revert to etcd needs, recorded at each start (ADR 49).

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::config::Config;

pub(crate) const FILE: &str = "way-back";
/// The only file that release 0.3.0 writes for a revert. It exists if `--wal-dir` was set.
pub(crate) const WAL_FLAG: &str = "etcd-wal-dir";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) version: u32,
    pub(crate) is_https: bool,
    /// etcd's directories as absolute paths.
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) wal_dir: Option<PathBuf>,
    /// The initial members' ids and addresses, which the log lacks until the membership changes.
    pub(crate) peers: Vec<(u64, String)>,
}

impl Record {
    pub(crate) fn of(config: &Config) -> Self {
        let absolute = |path: &Option<PathBuf>| std::path::absolute(path.as_ref()?).ok();
        let data_dir = absolute(&config.etcd_data_dir);
        let wal_dir = absolute(&config.etcd_wal_dir);
        let peers =
            config.peers.iter().map(|peer| (peer.id.get(), peer.addr.to_string())).collect();
        Self { version: 1, is_https: config.peer_tls.is_some(), data_dir, wal_dir, peers }
    }
}
