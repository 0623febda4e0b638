//! Starts a new cluster with the data of another one, from a backup that etcd or this program
//! saved.
//!
//! Every initial member gets the same file, and its log begins with a snapshot of that data. The
//! cluster id depends on the file's hash and on the revision bump, so a member that begins with
//! anything else is refused. The data directory stores a fingerprint of both, because the variables
//! and the file may be absent at later starts.

mod archive;

use std::fs::TryLockError;
use std::path::Path;
use std::time::Duration;

use tracing::{info, warn};

use crate::backup::{self, Backup, Footprint, OnDisk};
use crate::config::Config;
use crate::kv::{SnapshotError, is_ahead_of_clock, raised_revision};
use crate::node::replay::Replayed;
use crate::node::survey::{backup_fingerprint, restored_cluster_id};
use crate::storage::{self, Ancestry, Disk, RestorePoint};
use crate::testpoints::mutate;

use super::capacity::Capacity;
use super::error::{RestoreError, StartError};

pub(super) use archive::{remove_staged, stage};

/// How far a peer's clock may be ahead in a restore with the bump `auto`.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(1);

/// The plan for a restore: which backup to use, and the revision at which the restored store
/// begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The revision in the file.
    pub(super) saved_revision: i64,
    pub(super) point: RestorePoint,
}

impl Plan {
    /// Plans the restore of `backup`. The bump `auto` is derived from `now`, the time since 1970.
    pub(super) fn new(config: &Config, backup: Backup, now: Duration) -> Result<Self, StartError> {
        let saved_revision = backup.revision();
        let raised = raised_revision(saved_revision, now);
        mutate!(AutoBumpConstant => let raised = saved_revision + 1_000_000_000);
        if config.restore_bump_is_auto && is_ahead_of_clock(saved_revision, now) {
            warn!(
                "the backup's revision is ahead of this machine's clock, so the bump `auto` may be \
                 too low. The cause is a wrong clock, or an earlier bump by a number or by a \
                 revert. Restart all clients after the restore"
            );
        }
        Ok(Self::of_bumped(saved_revision, &bump(config, backup, Some(raised))?))
    }

    fn of_bumped(saved_revision: i64, bumped: &Backup) -> Self {
        Self {
            saved_revision,
            point: RestorePoint { hash: bumped.hash(), revision: bumped.revision() },
        }
    }

    /// The highest revision that this member accepts from a peer, if the time since 1970 is `now`.
    pub(super) fn revision_limit(self, now: Duration) -> i64 {
        let raised = |now| raised_revision(self.saved_revision, now);
        raised(now).max(raised(now + CLOCK_SKEW_MAX)).max(self.point.revision)
    }

    /// A hash that identifies the restored state. Without a revision bump, it equals the hash of
    /// the backup file.
    pub(super) fn fingerprint(self) -> u64 {
        backup_fingerprint(self.point.hash, self.point.revision.abs_diff(self.saved_revision))
    }

    /// Removes what an earlier attempt has left in the directory, and records this plan. `plain` is
    /// the id that the cluster would have without a backup.
    pub(super) fn record<D: Disk>(
        self,
        config: &Config,
        disk: &D,
        plain: u64,
    ) -> Result<(), storage::Error> {
        storage::clear(disk)?;
        let restore = config.restore_bump_is_auto.then_some(self.point);
        Ancestry { restore, forces: Vec::new() }
            .write(disk, restored_cluster_id(plain, self.fingerprint()))?;
        storage::restore_from(disk, self.fingerprint())
    }
}

/// Raises the backup's revision by the configured number or, with the bump `auto`, to `chosen`.
fn bump(config: &Config, backup: Backup, chosen: Option<i64>) -> Result<Backup, RestoreError> {
    let chosen = chosen.filter(|_| config.restore_bump_is_auto);
    let revisions = chosen
        .map_or(config.restore_bump_revision, |revision| revision.abs_diff(backup.revision()));
    backup
        .bump(revisions)
        .map_err(|source| RestoreError::File { path: archive::file(config), source })
}

/// Writes `backup` into the blank directory. Fails if its fingerprint is not the `recorded` one.
pub(super) fn write<D: Disk>(
    config: &Config,
    backup: Backup,
    recorded: u64,
    ancestry: &Ancestry,
    replayed: &mut Replayed<D>,
) -> Result<(), StartError> {
    let path = &archive::file(config);
    let saved_revision = backup.revision();
    let backup = bump(config, backup, ancestry.restore.map(|point| point.revision))?;
    if Plan::of_bumped(saved_revision, &backup).fingerprint() != recorded {
        return Err(RestoreError::Unfinished { hash: recorded }.into());
    }
    info!(
        file = %path.display(),
        revision = backup.revision(),
        keys = backup.keys(),
        "restoring the backup"
    );
    replayed
        .begin_with(|write| backup.write(|chunk| write(&chunk).map_err(WriteError::Storage)))
        .map_err(|error| match error {
            WriteError::Storage(error) => StartError::Storage(error),
            WriteError::Content(source) => {
                RestoreError::Content { path: path.to_owned(), source }.into()
            }
        })
}

/// The content of the backup in `RAFT_RESTORE`. An archive has to be [staged](stage) first.
pub(super) fn read(config: &Config) -> Result<Backup, StartError> {
    let path = &archive::file(config);
    check_capacity(path, config)?;
    let open = || {
        if path.is_dir() {
            let why = "the path is a directory; name a backup file, or an archive as \
                DIRECTORY?revision=NUMBER";
            return Err(std::io::Error::other(why).into());
        }
        let source = OnDisk::open(path)?;
        // Refuse a database that a running etcd has locked. A file with a hash needs no such check,
        // because the hash would reveal a concurrent change.
        if !backup::has_hash(&source)
            && matches!(source.file.try_lock_shared(), Err(TryLockError::WouldBlock))
        {
            let why = "etcd is using this database; stop etcd, or use a backup made by `etcdctl \
                snapshot save`";
            return Err(std::io::Error::other(why).into());
        }
        Backup::read_checked(&source, config.skips_hash_check)
    };
    Ok(open().map_err(|source| RestoreError::File { path: path.to_owned(), source })?)
}

/// The [hash](Backup::hash) of the backup in `RAFT_RESTORE`, if that is a readable file or a staged
/// archive.
pub(super) fn hash(config: &Config) -> Option<u64> {
    let path = Some(archive::file(config)).filter(|path| path.is_file())?;
    backup::hash(&OnDisk::open(&path).ok()?).ok()
}

/// Fails if the backup does not fit into memory. Other errors are left to the actual read. The
/// quota is not checked: the backup of a full store exceeds it, and must still be restorable.
fn check_capacity(path: &Path, config: &Config) -> Result<(), StartError> {
    if config.memory_limit.bytes().is_none() {
        return Ok(());
    }
    let capacity = Capacity::of(config);
    let source = OnDisk::open(path).ok();
    let footprint = source.and_then(|source| Footprint::of(&source, capacity.keys_max()).ok());
    let checked = footprint.map_or(Ok(()), |footprint| capacity.check_memory(&footprint));
    checked.map_err(|why| StartError::File { variable: "RAFT_RESTORE", why: why.to_string() })
}

/// An error while the restored data are written.
enum WriteError {
    Storage(storage::Error),
    Content(SnapshotError),
}

impl From<SnapshotError> for WriteError {
    fn from(error: SnapshotError) -> Self {
        Self::Content(error)
    }
}

impl From<storage::Error> for WriteError {
    fn from(error: storage::Error) -> Self {
        Self::Storage(error)
    }
}
