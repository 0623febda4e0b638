//! Starts a new cluster with the data of another one, from a backup that etcd or this program
//! saved.
//!
//! Every first member gets the same file, and its log begins with a snapshot of that data. The id
//! of the cluster depends on the hash of the file and on the bump of its revision, so a member that
//! begins with anything else is refused. The data directory stores a fingerprint of the two,
//! because the variables and the file may be absent at later starts.

pub(crate) mod etcd_directory;

use std::fs::TryLockError;
use std::path::Path;

use tracing::{info, warn};

use crate::backup::{self, Backup};
use crate::config::Config;
use crate::kv::SnapshotError;
use crate::node::replay::Replayed;
use crate::start::error::{RestoreError, StartError};
use crate::storage::{self, RealDisk};

pub(crate) use crate::backup::OnDisk;

/// Odd, so that different numbers have different products.
const MIXER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The content of the file at `path`, with the configured bump.
fn read(path: &Path, config: &Config) -> Result<Backup, RestoreError> {
    let open = || {
        let source = OnDisk::open(path)?;
        // etcd locks its database. A hash would show that a file changes while it is read.
        if !backup::has_hash(&source)
            && matches!(source.file.try_lock_shared(), Err(TryLockError::WouldBlock))
        {
            let why = "etcd is using it; stop etcd, or use a file of `etcdctl snapshot save`";
            return Err(std::io::Error::other(why).into());
        }
        Backup::read(&source)?.bump(config.restore_bump_revision)
    };
    open().map_err(|source| RestoreError::File { path: path.to_owned(), source })
}

/// Identifies the state with which a cluster begins. Without a bump it is the file's hash.
fn fingerprint(backup: &Backup, config: &Config) -> u64 {
    backup.hash() ^ config.restore_bump_revision.wrapping_mul(MIXER)
}

/// The file that a member begins with, or has begun with.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restore {
    hash: u64,
}

impl Restore {
    /// Finds the file from the record in the data directory. For an empty directory, takes it from
    /// the variable and records it.
    pub(crate) fn find(config: &Config, disk: &RealDisk) -> Result<Option<Self>, StartError> {
        let is_empty = storage::identity(disk)?.is_none();
        let mut hash = storage::restored_from(disk)?;
        match &config.restore {
            Some(path) if is_empty => {
                let own = fingerprint(&read(path, config)?, config);
                if hash != Some(own) {
                    storage::restore_from(disk, own)?;
                }
                hash = Some(own);
            }
            Some(_) if hash.is_none() => warn_of_no_effect(),
            Some(_) | None => {}
        }
        Ok(hash.map(|hash| Self { hash }))
    }

    /// The id of the cluster. Without the file it would be `plain`.
    pub(crate) fn cluster_id(self, plain: u64) -> u64 {
        // Any mixing function works that depends on all bits of both.
        let mixed = plain ^ self.hash.rotate_left(32);
        let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(MIXER);
        (mixed ^ (mixed >> 29)).max(1)
    }

    /// Writes the data into the directory of a member that has none yet. If true, the directory has
    /// changed and must be read again.
    pub(crate) fn begin(
        self,
        config: &Config,
        replayed: &mut Replayed<RealDisk>,
    ) -> Result<bool, StartError> {
        if !replayed.is_blank() {
            if config.restore.is_some() {
                warn_of_no_effect();
            }
            return Ok(false);
        }
        let unfinished = RestoreError::Unfinished { hash: self.hash };
        let Some(path) = config.restore.clone() else { return Err(unfinished.into()) };
        let backup = read(&path, config)?;
        if fingerprint(&backup, config) != self.hash {
            return Err(unfinished.into());
        }
        info!(
            file = %path.display(),
            revision = backup.revision(),
            keys = backup.keys(),
            "beginning with the data of another cluster"
        );
        warn_of_risks(&path, config, &backup);
        replayed
            .begin_with(|write| backup.write(|chunk| write(&chunk).map_err(Written::Storage)))
            .map_err(|error| match error {
                Written::Storage(error) => StartError::Storage(error),
                Written::Content(source) => RestoreError::Content { path, source }.into(),
            })?;
        Ok(true)
    }
}

fn warn_of_risks(path: &Path, config: &Config, backup: &Backup) {
    if OnDisk::open(path).is_ok_and(|source| !backup::has_hash(&source)) {
        warn!(
            file = %path.display(),
            "the file has no SHA-256, so only its structure was checked. If etcd did not stop \
             cleanly, the file may lack the last writes"
        );
    }
    if config.restore_bump_revision == 0 {
        warn!(
            revision = backup.revision(),
            "revisions continue from the backup's. A client that has seen a later one, such as \
             Kubernetes, keeps a wrong cache without an error: restart all clients, or restore \
             again with RAFT_RESTORE_BUMP_REVISION=1000000000"
        );
    }
}

fn warn_of_no_effect() {
    warn!("RAFT_RESTORE has no effect: the data directory already has a member's data");
}

/// An error while the restored data are written.
enum Written {
    Storage(storage::Error),
    Content(SnapshotError),
}

impl From<SnapshotError> for Written {
    fn from(error: SnapshotError) -> Self {
        Self::Content(error)
    }
}

impl From<storage::Error> for Written {
    fn from(error: storage::Error) -> Self {
        Self::Storage(error)
    }
}
