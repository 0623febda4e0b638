//! Why a node does not start: the texts for the operator, and the exit codes of the process.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::backup;
use crate::config::LastMember;
use crate::kv::SnapshotError;
use crate::net::address::HostPort;
use crate::node::replay;
use crate::os::threads::SystemError;
use crate::output::exit;
use crate::raft::{EntryId, NodeId};
use crate::storage;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port cannot be opened.
    #[error("{variable}={addr}: cannot listen there: {source}")]
    Listen {
        /// The variable with the address.
        variable: &'static str,
        /// The address.
        addr: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The data directory is unusable, or belongs to another member.
    #[error("{}{}", .0, changed(.0))]
    Storage(#[from] storage::Error),
    /// The state cannot be read from the log and the snapshot.
    #[error(transparent)]
    Recovery(replay::Error),
    /// The data directory must not be served.
    #[error("the data directory is fenced ({}): see docs/recovery.md", .0.reason.as_str())]
    Fenced(storage::Fence),
    /// A cluster refuses to accept this node as a member.
    #[error("{addr} refuses this node: {why}")]
    JoinRefused {
        /// The member that refused.
        addr: HostPort,
        /// Its reason.
        why: String,
    },
    /// Certificates, keys, secrets or the audit log cannot be used, or a configured protection
    /// would not take effect. The text has one line per fault.
    #[error("{0}")]
    Security(String),
    /// The restore from a backup failed.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// `RAFT_FORCE_NEW_CLUSTER` was refused.
    #[error(transparent)]
    NewCluster(#[from] NewClusterError),
    /// A variable's value, or the file that it names, cannot be used.
    #[error("{variable}: {why}")]
    File {
        /// The variable.
        variable: &'static str,
        /// The cause.
        why: String,
    },
    /// The data to import are those of a member that etcd's cluster has removed.
    #[error("RAFT_ETCD_DATA_DIR: this member was removed from etcd's cluster")]
    RemovedFromEtcd,
    /// The system is out of threads or sockets.
    #[error(transparent)]
    System(#[from] SystemError),
}

impl From<replay::Error> for StartError {
    fn from(error: replay::Error) -> Self {
        match error {
            replay::Error::Storage(error) => Self::Storage(error),
            other @ replay::Error::Snapshot { .. } => Self::Recovery(other),
        }
    }
}

impl StartError {
    /// The exit code of the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Listen { source, .. } if is_temporary(source) => exit::PORT_UNAVAILABLE,
            Self::Listen { .. }
            | Self::JoinRefused { .. }
            | Self::Security(_)
            | Self::Restore(_)
            | Self::NewCluster(_)
            | Self::RemovedFromEtcd
            | Self::File { .. } => exit::CONFIGURATION,
            Self::Storage(error) | Self::Recovery(replay::Error::Storage(error)) => {
                exit::of_storage(error)
            }
            Self::Recovery(replay::Error::Snapshot { source, .. })
                if source.is_of_later_release() =>
            {
                exit::DISK
            }
            Self::Fenced(_) => exit::DISK,
            Self::Recovery(_) | Self::System(_) => exit::BUG,
        }
    }
}

/// If `error` says that the data directory belongs to another member or cluster, returns a hint at
/// the variables that may have changed. Otherwise returns an empty string.
fn changed(error: &storage::Error) -> &'static str {
    let storage::Error::ForeignDirectory { found, expected, .. } = error else {
        return "";
    };
    match (found.node_id == expected.node_id, found.cluster_id == expected.cluster_id) {
        (false, true) => ": RAFT_NODE_ID has changed, or RAFT_DATA_DIR belongs to another member",
        (false, false) => ": RAFT_DATA_DIR is the directory of a member of another cluster",
        (true, _) => {
            ": the cluster id is made of RAFT_CLUSTER_TOKEN and the ids in RAFT_PEERS, and one of \
             them has changed since the first start (keep both unchanged, even when members are \
             added or removed; a member that joined keeps RAFT_JOIN)"
        }
    }
}

/// Whether a port that cannot be opened for this reason may be free at a later start.
fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable)
}

/// Why the restore from a backup file failed (`RAFT_RESTORE`).
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file cannot be used.
    #[error(
        "RAFT_RESTORE={}: {source}. If the cluster has been restored already, unset the variable: \
         the other members rebuild this one",
        .path.display()
    )]
    File {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: backup::Error,
    },
    /// The file is intact, but its content is not a valid store.
    #[error("RAFT_RESTORE={}: {source}", .path.display())]
    Content {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: SnapshotError,
    },
    /// A restore was interrupted, and `RAFT_RESTORE` is now unset or names another file.
    #[error(
        "a restore is unfinished: the data directory was set up to be restored from a backup \
         ({hash:016x})"
    )]
    Unfinished {
        /// The fingerprint of the backup file and the revision bump.
        hash: u64,
    },
}

/// Why a member does not continue alone, although the operator has asked for it
/// (`RAFT_FORCE_NEW_CLUSTER`).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NewClusterError {
    /// The member has no data to continue with.
    #[error(
        "RAFT_FORCE_NEW_CLUSTER: there is no member's data in {}, so no new cluster can be forced \
         from it",
        .directory.display()
    )]
    NoData {
        /// The data directory.
        directory: PathBuf,
    },
    /// This initial member has no data. It must not form an empty cluster, because
    /// `RAFT_FORCE_NEW_CLUSTER` names a survivor that has data.
    #[error(
        "RAFT_FORCE_NEW_CLUSTER: there is no member's data in {}. This node will not start a new, \
         empty cluster, because the variable says that a member with data has survived",
        .directory.display()
    )]
    Emptied {
        /// The data directory.
        directory: PathBuf,
    },
    /// The operator has not set the confirmation code yet.
    #[error(
        "RAFT_FORCE_NEW_CLUSTER: this member has the log up to entry {} of term {}, and the \
         store at revision {revision} or later. This member needs your confirmation to force a \
         new cluster. It continues alone with RAFT_FORCE_NEW_CLUSTER={confirmed}-{state:08x}. \
         Writes that only the others had are then lost",
        .last.index, .last.term
    )]
    Unconfirmed {
        /// The last entry of its log.
        last: EntryId,
        /// The revision of its store.
        revision: i64,
        /// The first part of the confirmation code: the member and its cluster.
        confirmed: LastMember,
        /// The last part of the confirmation code: a checksum of the member's state.
        state: u32,
    },
    /// The cluster still has a quorum.
    #[error(
        "RAFT_FORCE_NEW_CLUSTER: the majority is not lost. {} of {voters} voters are reachable: \
         {}. This confirmation code is no longer valid, and the next start will ignore it",
        .there.len(), list(.there)
    )]
    Quorum {
        /// The voters that answer.
        there: Vec<NodeId>,
        /// How many voters there are.
        voters: usize,
    },
}

/// Formats member ids for a message.
pub(crate) fn list(ids: &[NodeId]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
