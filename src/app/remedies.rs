//! Adds instructions for the operator to fatal errors of the data directory.
//!
//! An error of `storage` names the file, the position and what is wrong there. What to do about it
//! also depends on the configuration: the id of the member, its directory, and the addresses of the
//! others.

use std::path::PathBuf;
use std::sync::Arc;

use crate::config::Config;
use crate::net::address::HostPort;
use crate::node::replay;
use crate::raft::NodeId;
use crate::start::cause::Cause;
use crate::start::directory::Damage;
use crate::start::remedy::{Action, Remedy, When};
use crate::start::{Identity, StartError};
use crate::storage;

use super::tasks::fencing::UnwrittenFence;

/// The instruction for the operator if a later release wrote the data.
const LATER_RELEASE: &str = "Start the release that wrote the data, or a later one";

/// The member's settings that are needed to tell the operator how to fix an error.
#[derive(Clone, Debug)]
pub(crate) struct Remedies {
    config: Arc<Config>,
    id: NodeId,
    /// The outermost directory that the member writes to: etcd's data directory if it contains the
    /// member's directory, otherwise the member's directory.
    root: PathBuf,
    /// The configured peer addresses of the other members.
    others: Vec<HostPort>,
}

impl Remedies {
    pub(super) fn new(config: &Config, identity: &Identity) -> Self {
        let directory = config.data_dir.clone();
        let others = identity.others.clone();
        let outer = config.etcd_data_dir.as_ref().filter(|outer| directory.starts_with(outer));
        let root = outer.unwrap_or(&directory).clone();
        Self { config: Arc::new(config.clone()), id: identity.node_id(), root, others }
    }

    /// The cause and the remedy for a failed start.
    pub(super) fn on_start(&self, error: &StartError) -> String {
        match (Cause::of(error, self.id), error) {
            (Some(cause), _) => cause.explain(&self.config),
            (None, StartError::Storage(error)) => self.on_storage(error),
            (None, StartError::Recovery(error)) => self.on_replay(error),
            (None, _) => error.to_string(),
        }
    }

    /// The last message of a member that ends without its fence on disk.
    pub(super) fn on_unwritten_fence(&self, unwritten: &UnwrittenFence) -> String {
        format!(
            "could not write the fence file: {}. Do not start this member again except by the \
             steps below, because it would serve wrong data. Skip a step that deletes the fence \
             file. The reason for the fence: {}",
            unwritten.error,
            self.on_start(&StartError::Fenced(unwritten.fence.clone()))
        )
    }

    /// The cause and the remedy for a failed replay.
    pub(super) fn on_replay(&self, error: &replay::Error) -> String {
        match error {
            replay::Error::Storage(error) => self.on_storage(error),
            replay::Error::Snapshot { source, .. } if source.is_of_later_release() => {
                format!("{error}. {LATER_RELEASE}")
            }
            replay::Error::Snapshot { .. } => format!("{error}. {}", self.damaged()),
        }
    }

    /// The cause and the remedy for a storage error.
    pub(super) fn on_storage(&self, error: &storage::Error) -> String {
        let directory = self.config.data_dir.display();
        let what_to_do = match error {
            storage::Error::Corrupt { .. } => self.damaged(),
            storage::Error::Version { .. } => LATER_RELEASE.to_owned(),
            &storage::Error::ForeignDirectory { found, expected, .. } => {
                Cause::Foreign { found, expected }.remedy(&self.config).render(&self.config)
            }
            storage::Error::Locked { .. } => {
                "Stop that process, or give this member a RAFT_DATA_DIR of its own".to_owned()
            }
            storage::Error::Io { source, .. }
                if source.kind() == std::io::ErrorKind::PermissionDenied =>
            {
                let user = rustix::process::geteuid().as_raw();
                let root = self.root.display();
                if self.root.exists() {
                    format!(
                        "The files may belong to another user, as after one start as root. Give \
                         them to this user: `chown -R {user} {root}`"
                    )
                } else {
                    format!("Create the directory for this user: `install -d -o {user} {root}`")
                }
            }
            storage::Error::Io { .. }
            | storage::Error::NoRoom { .. }
            | storage::Error::Poisoned { .. }
                if error.is_full() =>
            {
                format!(
                    "Free space for {directory} and start the member again: no acknowledged write \
                     was lost"
                )
            }
            storage::Error::Io { .. }
            | storage::Error::NoRoom { .. }
            | storage::Error::Poisoned { .. } => {
                let others = self.others.iter().map(HostPort::to_string).collect();
                let rebuild = Remedy::of(When::DiskIsLost, Action::rejoin(&self.config, others));
                format!(
                    "Once the cause is gone, start the member again with the same directory. {}",
                    rebuild.render(&self.config)
                )
            }
        };
        format!("{error}. {what_to_do}")
    }

    /// The remedy for a damaged directory. It is never repaired in place: the damaged part may
    /// contain acknowledged entries and the member's votes.
    fn damaged(&self) -> String {
        if self.others.is_empty() {
            return Cause::Damaged(Damage::default()).remedy(&self.config).render(&self.config);
        }
        "Start the member again: the others rebuild it, provided that they form a quorum".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::kv::{DecodeError, SnapshotError};
    use crate::output::exit;
    use crate::raft::{EntryId, Index, Term};

    fn remedies(peers: &str) -> Remedies {
        let environment = [
            ("RAFT_NODE_ID", "2"),
            ("RAFT_PEERS", peers),
            ("RAFT_DATA_DIR", "/data"),
            ("RAFT_CLUSTER_TOKEN", "token"),
        ];
        let config = Config::from_pairs(environment).expect("a valid configuration");
        Remedies::new(&config, &Identity::configured(&config))
    }

    #[test]
    fn every_disk_error_message_tells_the_operator_what_to_do() {
        let path = || PathBuf::from("/data/wal-0000000001");
        let io = |kind: io::ErrorKind| storage::Error::Io {
            path: path(),
            op: "write",
            source: io::Error::from(kind),
        };
        let identity =
            |id| storage::Identity { cluster_id: 7, node_id: NodeId::new(id).expect("positive") };
        let corrupt =
            storage::Error::Corrupt { path: path(), offset_bytes: 64, what: "rot".to_owned() };
        let foreign = storage::Error::ForeignDirectory {
            path: path(),
            found: identity(1),
            expected: identity(2),
        };
        let version = storage::Error::Version { path: path(), found: 9, supported: 1 };
        let table = [
            (corrupt, "the others rebuild it"),
            (version, "the release that wrote the data"),
            (foreign, "RAFT_CLUSTER_TOKEN"),
            (storage::Error::Locked { path: path() }, "RAFT_DATA_DIR of its own"),
            (storage::Error::Poisoned { path: path() }, "start the member again"),
            (io(io::ErrorKind::StorageFull), "Free space for /data"),
            (io(io::ErrorKind::PermissionDenied), "chown -R"),
            (io(io::ErrorKind::Other), "RAFT_JOIN=node1:5001,node3:5001, and start"),
        ];
        let mut remedies = remedies("1=node1:5001,2=node2:5001,3=node3:5001");
        let existing = tempfile::tempdir().expect("a directory");
        remedies.root = existing.path().join("missing");
        assert!(remedies.on_storage(&io(io::ErrorKind::PermissionDenied)).contains("install -d"));
        remedies.root = existing.path().to_owned();
        for (error, remedy) in table {
            let text = remedies.on_storage(&error);
            assert!(text.starts_with(&error.to_string()) && text.contains(remedy), "{text}");
            assert!(!text.contains('\n'), "one line: {text}");
        }
    }

    #[test]
    fn snapshot_of_a_later_release_is_not_reported_as_damage() {
        let id = EntryId { index: Index(7), term: Term(2) };
        let code_and_text = |source| {
            let error = StartError::Recovery(replay::Error::Snapshot { id, source });
            (error.exit_code(), remedies("2=node2:5001").on_start(&error))
        };
        let (code, text) = code_and_text(DecodeError::Version(9).into());
        assert_eq!(code, exit::DISK);
        assert!(
            text.contains("the release that wrote the data") && !text.contains("move"),
            "{text}"
        );
        let (code, text) = code_and_text(SnapshotError::Invalid("no keys"));
        assert_eq!(code, exit::BUG, "an undamaged but invalid snapshot is a bug");
        assert!(text.contains("RAFT_RESTORE"), "{text}");
    }

    #[test]
    fn corrupt_log_error_of_a_sole_member_advises_restoring_a_copy_of_its_directory() {
        let path = PathBuf::from("/data/wal-0000000001");
        let error = storage::Error::Corrupt { path, offset_bytes: 64, what: "rot".to_owned() };
        let text = remedies("2=node2:5001").on_start(&StartError::Storage(error));
        assert!(text.contains("a whole copy of the directory"), "{text}");
    }
}
