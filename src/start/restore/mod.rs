//! Starts a new cluster with the data of another one, from a backup that etcd or this program
//! saved.
//!
//! Every first member gets the same file, and its log begins with a snapshot of that data. The id
//! of the cluster depends on the hash of the file and on the bump of its revision, so a member that
//! begins with anything else is refused. The data directory stores a fingerprint of the two,
//! because the variables and the file may be absent at later starts.

pub(super) mod archive;
pub(super) mod etcd_directory;

use std::fs::TryLockError;
use std::path::Path;

use tracing::{info, warn};

use crate::backup::{self, Backup, Footprint, OnDisk};
use crate::config::NodeConfig;
use crate::kv::SnapshotError;
use crate::node::replay::Replayed;
use crate::storage::{self, RealDisk};

use super::capacity::Capacity;
use super::error::{RestoreError, StartError};

/// Odd, so that different numbers have different products.
const MIXER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The directory of an initial member, before it is opened.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// Whether `RAFT_RESTORE` is set.
    pub names_backup: bool,
    /// Whether the directory belongs to a cluster.
    pub is_formed: bool,
    /// The fingerprint in the directory.
    pub recorded: Option<u64>,
}

/// Which backup the member's cluster begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The one in `RAFT_RESTORE`, whose fingerprint the directory records.
    Named,
    /// The one with this fingerprint, whatever the variable says.
    Recorded(u64),
    /// None, and the variable has no effect.
    Ignore,
    /// None.
    Skip,
}

/// Which backup the member's cluster begins with.
pub fn decide(Facts { names_backup, is_formed, recorded }: Facts) -> Decision {
    match recorded {
        _ if names_backup && !is_formed => Decision::Named,
        Some(fingerprint) => Decision::Recorded(fingerprint),
        None if names_backup => Decision::Ignore,
        None => Decision::Skip,
    }
}

/// The replayed directory of a member whose cluster begins with a backup.
#[derive(Clone, Copy, Debug)]
struct LogFacts {
    /// Whether the directory has neither a log entry nor a snapshot.
    is_blank: bool,
    /// The fingerprint in the directory.
    recorded: u64,
    /// Whether `RAFT_RESTORE` is set.
    names_backup: bool,
    /// The fingerprint of that backup. Read only for a blank directory: the file may be gone later.
    named: Option<u64>,
}

/// Whether the backup is written into the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogDecision {
    Write,
    /// The directory has data.
    Keep,
    /// The directory has data, and the variable has no effect.
    KeepAndWarn,
    /// An interrupted restore lacks its backup.
    Refuse,
}

fn decide_log(LogFacts { is_blank, recorded, names_backup, named }: LogFacts) -> LogDecision {
    match (is_blank, names_backup) {
        (false, false) => LogDecision::Keep,
        (false, true) => LogDecision::KeepAndWarn,
        (true, _) if named == Some(recorded) => LogDecision::Write,
        (true, _) => LogDecision::Refuse,
    }
}

/// The id of a cluster that begins with the backup `fingerprint`. Without it the id is `plain`.
pub fn cluster_id(plain: u64, fingerprint: u64) -> u64 {
    // Any mixing function works that depends on all bits of both.
    let mixed = plain ^ fingerprint.rotate_left(32);
    let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(MIXER);
    (mixed ^ (mixed >> 29)).max(1)
}

/// The fingerprint of the backup that the member begins with, or has begun with.
pub(super) fn find(config: &NodeConfig, disk: &RealDisk) -> Result<Option<u64>, StartError> {
    let (is_formed, recorded) = (storage::identity(disk)?.is_some(), storage::restored_from(disk)?);
    match decide(Facts { names_backup: config.restore.is_some(), is_formed, recorded }) {
        Decision::Named => {
            let path = &archive::file(config).expect("a backup is named");
            let named = fingerprint(&read(path, config)?, config);
            if recorded != Some(named) {
                storage::restore_from(disk, named)?;
            }
            Ok(Some(named))
        }
        Decision::Recorded(fingerprint) => Ok(Some(fingerprint)),
        Decision::Ignore => {
            warn_of_no_effect();
            Ok(None)
        }
        Decision::Skip => Ok(None),
    }
}

/// Writes the backup with the `recorded` fingerprint into a directory that has no data yet. If
/// true, the directory has changed and must be read again.
pub(super) fn begin(
    config: &NodeConfig,
    recorded: u64,
    replayed: &mut Replayed<RealDisk>,
) -> Result<bool, StartError> {
    let is_blank = replayed.is_blank();
    let path = archive::file(config).filter(|_| is_blank);
    let backup = path.as_ref().map(|path| read(path, config)).transpose()?;
    let named = backup.as_ref().map(|backup| fingerprint(backup, config));
    let names_backup = config.restore.is_some();
    match decide_log(LogFacts { is_blank, recorded, names_backup, named }) {
        LogDecision::Write => {
            let (path, backup) = path.zip(backup).expect("a backup was read");
            write(config, &path, backup, replayed)?;
            archive::remove_staged(config);
            Ok(true)
        }
        LogDecision::Keep => Ok(false),
        LogDecision::KeepAndWarn => {
            warn_of_no_effect();
            Ok(false)
        }
        LogDecision::Refuse => Err(RestoreError::Unfinished { hash: recorded }.into()),
    }
}

fn write(
    config: &NodeConfig,
    path: &Path,
    backup: Backup,
    replayed: &mut Replayed<RealDisk>,
) -> Result<(), StartError> {
    info!(
        file = %path.display(),
        revision = backup.revision(),
        keys = backup.keys(),
        "restoring the backup"
    );
    warn_of_risks(path, config, &backup);
    replayed
        .begin_with(|write| backup.write(|chunk| write(&chunk).map_err(Written::Storage)))
        .map_err(|error| match error {
            Written::Storage(error) => StartError::Storage(error),
            Written::Content(source) => {
                RestoreError::Content { path: path.to_owned(), source }.into()
            }
        })
}

/// The content of the file at `path`, with the configured bump.
fn read(path: &Path, config: &NodeConfig) -> Result<Backup, StartError> {
    check_capacity(path, config)?;
    let open = || {
        if path.is_dir() {
            let why = "it is a directory; name a backup file, or an archive as \
                       DIRECTORY?revision=NUMBER";
            return Err(std::io::Error::other(why).into());
        }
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
    Ok(open().map_err(|source| RestoreError::File { path: path.to_owned(), source })?)
}

/// Fails if the backup does not fit into memory. Other faults are found when it is read. The quota
/// does not count: the backup of a full store exceeds it, and must restore with the same settings.
fn check_capacity(path: &Path, config: &NodeConfig) -> Result<(), StartError> {
    if config.memory_limit.bytes().is_none() {
        return Ok(());
    }
    let capacity = Capacity::of(config);
    let source = OnDisk::open(path).ok();
    let footprint = source.and_then(|source| Footprint::of(&source, capacity.keys_max()).ok());
    let checked = footprint.map_or(Ok(()), |footprint| capacity.check_memory(&footprint));
    checked.map_err(|why| StartError::File { variable: "RAFT_RESTORE", why: why.to_string() })
}

/// Identifies the state with which a cluster begins. Without a bump it is the file's hash.
fn fingerprint(backup: &Backup, config: &NodeConfig) -> u64 {
    backup.hash() ^ config.restore_bump_revision.wrapping_mul(MIXER)
}

fn warn_of_risks(path: &Path, config: &NodeConfig, backup: &Backup) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_counts_only_until_the_directory_is_formed() {
        for (names_backup, is_formed, recorded, expected) in [
            (true, false, None, Decision::Named),
            (true, false, Some(5), Decision::Named),
            (true, true, None, Decision::Ignore),
            (true, true, Some(5), Decision::Recorded(5)),
            (false, false, None, Decision::Skip),
            (false, false, Some(5), Decision::Recorded(5)),
            (false, true, None, Decision::Skip),
            (false, true, Some(5), Decision::Recorded(5)),
        ] {
            let facts = Facts { names_backup, is_formed, recorded };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn backup_is_written_only_into_a_blank_directory_that_recorded_it() {
        for (is_blank, names_backup, named, expected) in [
            (true, true, Some(5), LogDecision::Write),
            (true, true, Some(6), LogDecision::Refuse),
            (true, false, None, LogDecision::Refuse),
            (false, true, None, LogDecision::KeepAndWarn),
            (false, false, None, LogDecision::Keep),
        ] {
            let facts = LogFacts { is_blank, recorded: 5, names_backup, named };
            assert_eq!(decide_log(facts), expected, "{facts:?}");
        }
    }

    /// Restored directories have recorded the result.
    #[test]
    fn cluster_id_is_stable() {
        assert_eq!(cluster_id(7, 5), 0xb8e3_5fde_398e_06f5);
        assert_eq!(cluster_id(0, 0), 1, "zero stands for no cluster");
    }
}
