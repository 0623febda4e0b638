//! Continues a stopped etcd cluster with its data (`RAFT_ETCD_DATA_DIR`, ADR 34).
//!
//! The `decision` says whether an import is due. If so:
//!
//! 1. Each member reads how far its `copy` of etcd's log goes, and offers that to the others.
//! 2. The one with the best copy runs `install`, and starts with that snapshot.
//! 3. The others learn the outcome from it, and start empty. They never form a cluster, so they
//!    elect that member, and receive its snapshot like any follower.
//!
//! Each member keeps a `record` of the outcome. At later starts the record determines the cluster
//! and its members, whatever the settings say, as in etcd. Once the store changes, `stale` moves
//! etcd's files away. While the import waits, the `responder` keeps members without data from
//! serving an empty store.

mod copy;
pub mod decision;
mod install;
mod record;
mod responder;
pub(crate) mod revert;
pub(crate) mod stale;

use std::fmt::Display;
use std::io::ErrorKind;
use std::path::Path;

use tracing::warn;

use crate::api::peer::import::{ImportService, ImportState};
use crate::config::Config;
use crate::proto::raft::import_server::ImportServer;
use crate::storage;

use super::capacity::Capacity;
use super::directory::Directory;
use super::error::StartError;
use super::file_system::FileSystem;
use super::identity::Identity;

use decision::{Found, ImportFacts};
use record::own_path;

pub use crate::etcd::data_dir::{Member, Offer, Outcome, Position};
pub use copy::EtcdCopy;
pub(crate) use copy::crossed;
pub use install::EtcdDirectory;
pub(super) use install::install;
pub(crate) use install::{OpenCopy, load, snapshot_index};
pub(crate) use record::ImportRecord;
pub(crate) use record::marker_path;
pub(crate) use responder::Responder;
pub use stale::EtcdFiles;
pub(crate) use stale::store_checksum;
pub(super) use stale::{began_empty, note_in};

/// etcd's directory, and the records of an import.
#[derive(Clone, Debug, Default)]
pub struct ImportFiles {
    pub facts: ImportFacts,
    /// The import record from the member's directory, or else the copy in etcd's directory.
    pub record: Option<ImportRecord>,
    /// Why a record cannot be read.
    pub(crate) unreadable: Option<String>,
}

impl ImportFiles {
    /// The state right after the import that produced `record`.
    pub(super) fn of(record: ImportRecord) -> Self {
        let cluster = Found::Cluster(record.outcome.cluster_id);
        let facts = ImportFacts { own: cluster, directory: cluster, ..ImportFacts::default() };
        Self { facts, record: Some(record), ..Self::default() }
    }

    /// Reads both import records and compares etcd's files with them, without changing anything.
    pub(crate) fn read(
        fs: &impl FileSystem,
        config: &Config,
        own: &Directory,
    ) -> Result<Self, StartError> {
        let mut files = Self::default();
        let etcd_dir = config.etcd_data_dir.as_deref();
        let [marker, recorded] = [etcd_dir.map(marker_path), Some(own_path(config))].map(|path| {
            match path.as_ref().map(|path| (path, ImportRecord::read(fs, path))) {
                None | Some((_, Ok(None))) => Found::Nothing,
                Some((_, Ok(Some(record)))) => {
                    Found::Cluster(files.record.insert(record).outcome.cluster_id)
                }
                Some((path, Err(error))) => {
                    files.unreadable = Some(format!("{} cannot be read: {error}", path.display()));
                    Found::Unreadable
                }
            }
        });
        let facts = &mut files.facts;
        facts.own = recorded;
        facts.marker = marker;
        facts.names_backup = config.restore.is_some();
        facts.directory = match (own.owner, &own.damage) {
            (Some(owner), _) => Found::Cluster(owner.cluster_id),
            (None, Some(_)) => Found::Unreadable,
            (None, None) => Found::Nothing,
        };
        let Some(etcd_dir) = etcd_dir else { return Ok(files) };
        let wal_dir = config.etcd_wal_dir.as_deref();
        // Look for data to import only if etcd's directory has no import marker. After an import,
        // etcd's files may be gone or damaged.
        let is_unmarked = recorded != Found::Unreadable && marker == Found::Nothing;
        facts.has_unmarked_data =
            is_unmarked && fs.has_etcd_data(etcd_dir, wal_dir).map_err(refusal)?;
        if let Some(record) = &files.record {
            let unreadable = |cause: String| unreadable(&cause, config);
            facts.has_etcd_run_again =
                has_run_again(fs, config, etcd_dir, record).map_err(unreadable)?;
            facts.is_replaced = is_replaced(fs, config, etcd_dir, record).map_err(unreadable)?;
        }
        Ok(files)
    }

    /// Checks whether the recorded import was interrupted before its snapshot took effect. This
    /// opens the member's directory. Damage is ignored here: the later replay finds it, and can
    /// trigger a rebuild.
    pub(super) fn check_unfinished(
        &mut self,
        fs: &impl FileSystem,
        config: &Config,
    ) -> Result<(), StartError> {
        if let Some(record) = self.record.as_ref().filter(|_| self.facts.has_unmarked_data) {
            let disk = fs.open_disk(&config.data_dir)?;
            self.facts.is_unfinished = !storage::has_data(&disk)
                || install::replay(fs, config, &disk, record).is_ok_and(|found| found.is_blank());
        }
        Ok(())
    }
}

/// Whether etcd has run since the import, judged by a change of its last log entry. A missing log
/// counts as unchanged. An unreadable log is an error, because it may have changed.
fn has_run_again(
    fs: &impl FileSystem,
    config: &Config,
    etcd_dir: &Path,
    record: &ImportRecord,
) -> Result<bool, String> {
    match fs.last_etcd_entry(etcd_dir, config.etcd_wal_dir.as_deref()) {
        // Ignore the error if etcd's database was moved away: etcd cannot have run without it.
        Err(_) if record.is_retired => Ok(false),
        last => Ok(last?.is_some_and(|last| last != record.last_entry)),
    }
}

/// Whether etcd's database was replaced since the import, as by a restore. The log cannot show
/// this, because every restored etcd directory has the same last entry.
fn is_replaced(
    fs: &impl FileSystem,
    config: &Config,
    etcd_dir: &Path,
    record: &ImportRecord,
) -> Result<bool, String> {
    match record.database_checksum {
        // etcd's `member/` was moved away, so any data there now are new. Ignore a separate
        // `--wal-dir`, which may still have the old log.
        _ if record.is_retired => fs.has_etcd_data(etcd_dir, None),
        Some(recorded) => {
            let found = fs.etcd_checksum(etcd_dir, Capacity::of(config).keys_max())?;
            Ok(found.is_some_and(|found| found != recorded))
        }
        None => Ok(false),
    }
}

/// The service that reports the import to members that start later.
pub(crate) fn service(identity: &Identity) -> ImportServer<ImportService> {
    ImportService::server(identity.imported.clone().map(ImportState::Done))
}

pub(super) fn forget(fs: &impl FileSystem, config: &Config) -> Result<(), StartError> {
    let path = own_path(config);
    Ok(fs.remove_file(&path).map_err(|source| storage::Error::Io { path, op: "remove", source })?)
}

fn write_own(
    fs: &impl FileSystem,
    config: &Config,
    record: &ImportRecord,
) -> Result<(), StartError> {
    // Opening the disk creates the data directory if it is missing.
    fs.open_disk(&config.data_dir)?;
    let path = own_path(config);
    Ok(record.write(fs, &path).map_err(|source| storage::Error::Io {
        path,
        op: "write",
        source,
    })?)
}

/// Writes `record` to both the data directory and etcd's directory, unless it is there already.
pub(super) fn write_records(
    fs: &impl FileSystem,
    config: &Config,
    record: &ImportRecord,
) -> Result<(), StartError> {
    write_own(fs, config, record)?;
    let Some(etcd_dir) = config.etcd_data_dir.as_deref().filter(|etcd_dir| fs.is_dir(etcd_dir))
    else {
        return Ok(());
    };
    let path = marker_path(etcd_dir);
    match record.write(fs, &path) {
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
            warn!(
                directory = %etcd_dir.display(),
                "etcd's directory is read-only, so the import is not marked there. Unset \
                 RAFT_ETCD_DATA_DIR, or else a member that loses its data would import the stale \
                 files"
            );
            Ok(())
        }
        written => {
            Ok(written.map_err(|source| storage::Error::Io { path, op: "write", source })?)
        }
    }
}

pub(crate) fn refusal(why: impl Display) -> StartError {
    StartError::File { variable: "RAFT_ETCD_DATA_DIR", why: why.to_string() }
}

fn unreadable(cause: &str, config: &Config) -> StartError {
    refusal(format!(
        "etcd's files cannot be read, so it is unknown whether etcd has run again since the \
         import: {cause}. If etcd has not run, move `member` and the logs in any --wal-dir away: \
         this member's data are in {}. If this user may not read the files, use `chown -R`",
        config.data_dir.display()
    ))
}
