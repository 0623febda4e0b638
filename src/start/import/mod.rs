//! Continues a stopped etcd cluster with its data (`RAFT_ETCD_DATA_DIR`, ADR 34).
//!
//! The `decision` says whether an import is due. If so:
//!
//! 1. Each member reads how far its `copy` of etcd's log goes, and offers that to the others.
//! 2. The one with the best copy runs `install`, and starts with that snapshot.
//! 3. The others learn the outcome from it, and start empty. They never form a cluster, so they
//!    elect that member, and receive its snapshot like any follower.
//!
//! Each keeps a `record` of the outcome. As in etcd, that names the cluster and its members at all
//! later starts, whatever the settings say. Once the store changes, etcd's files are `stale`.
//! Meanwhile the `witness` keeps members without data from serving an empty store.

mod copy;
pub mod decision;
mod install;
mod record;
pub(crate) mod stale;
pub(crate) mod way_back;
mod witness;

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;

use tokio::sync::mpsc;
use tracing::warn;

use crate::api::peer::import::{ImportService, ImportState};
use crate::api::peer::survey::SurveyService;
use crate::config::NodeConfig;
use crate::etcd::data_dir::{self, Paths};
use crate::proto::raft::import_server::ImportServer;
use crate::storage::{self, RealDisk};
use crate::transport;

use super::capacity::Capacity;
use super::directory::Directory;
use super::early_port::EarlyPort;
use super::error::StartError;
use super::identity::Identity;
use super::security::Security;

use decision::{Facts, Found};
use record::own_path;

pub use crate::etcd::data_dir::{Member, Offer, Outcome, Position};
pub use copy::EtcdCopy;
pub(crate) use copy::crossed;
pub(super) use install::OpenCopy;
pub use install::install;
pub(crate) use install::load;
pub use record::ImportRecord;
pub(crate) use record::marker_path;
pub(super) use stale::{began_empty, note_in};
pub use stale::{is_stale, store_checksum};
pub use witness::Witness;

/// Maximum number of surveys that wait for the witness.
const SURVEYS_MAX: usize = 16;

/// etcd's directory, and the records of an import.
#[derive(Clone, Debug, Default)]
pub struct ImportFiles {
    pub facts: Facts,
    /// The record that counts: the member's own, or else the marker.
    pub record: Option<ImportRecord>,
    /// Why a record cannot be read.
    pub unreadable: Option<String>,
    pub source: Source,
}

/// etcd's files are read only if an import is due.
#[derive(Clone, Debug, Default)]
pub enum Source {
    #[default]
    Unread,
    /// etcd runs on them.
    InUse,
    Read(EtcdCopy),
}

impl ImportFiles {
    /// After the import that has written `record`.
    pub fn of(record: ImportRecord) -> Self {
        let cluster = Found::Cluster(record.outcome.cluster_id);
        let facts = Facts { own: cluster, directory: cluster, ..Facts::default() };
        Self { facts, record: Some(record), ..Self::default() }
    }

    /// Writes nothing.
    pub(crate) fn read(config: &NodeConfig, own: &Directory) -> Result<Self, StartError> {
        let (mut files, named) = (Self::default(), config.etcd_data_dir.as_deref());
        let [marker, recorded] = [named.map(marker_path), Some(own_path(config))].map(|path| {
            match path.as_ref().map(|path| (path, ImportRecord::read(path))) {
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
        (facts.own, facts.marker, facts.names_backup) =
            (recorded, marker, config.restore.is_some());
        facts.directory = match (own.owner, &own.damage) {
            (Some(owner), _) => Found::Cluster(owner.cluster_id),
            (None, Some(_)) => Found::Unreadable,
            (None, None) => Found::Nothing,
        };
        let Some(named) = named else { return Ok(files) };
        let etcd = Paths::new(named, config.etcd_wal_dir.as_deref());
        // Once there is a marker, etcd's files are not needed, so they may be gone or damaged.
        let is_unmarked = recorded != Found::Unreadable && marker == Found::Nothing;
        facts.has_unmarked_data = is_unmarked && etcd.has_data().map_err(refusal)?;
        if let Some(record) = &files.record {
            // A log in a directory of its own stays when `member` is retired.
            (facts.has_etcd_run_again, facts.is_replaced) =
                compare(config, record, &etcd, &Paths::new(named, None))
                    .map_err(|error| unreadable(&error, config))?;
        }
        Ok(files)
    }

    /// Finds out whether the recorded import was interrupted before its snapshot took effect. That
    /// opens the member's directory. Damage is left to the replay, which can have it rebuilt.
    pub(super) fn check_unfinished(&mut self, config: &NodeConfig) -> Result<(), StartError> {
        if let Some(record) = self.record.as_ref().filter(|_| self.facts.has_unmarked_data) {
            let disk = RealDisk::open(&config.data_dir)?;
            self.facts.is_unfinished = !storage::has_data(&disk)
                || install::replay(config, &disk, record).is_ok_and(|found| found.is_blank());
        }
        Ok(())
    }
}

/// Whether etcd's log, and whether the rest of `member`, differs from the `record`. Files that are
/// gone do not; files that cannot be read may.
fn compare(
    config: &NodeConfig,
    record: &ImportRecord,
    etcd: &Paths,
    member: &Paths,
) -> Result<(bool, bool), data_dir::Error> {
    let has_run_again = match etcd.last_entry() {
        Err(data_dir::Error::NoLog(_)) => false,
        // Without its database, etcd cannot have run.
        Err(_) if record.is_retired => false,
        last => last? != record.last_entry,
    };
    // The logs of all restored directories end alike.
    let is_replaced = match record.database_checksum {
        _ if record.is_retired => member.has_data()?,
        Some(recorded) => match member.footprint(Capacity::of(config).keys_max()) {
            Err(data_dir::Error::NoDatabase(_)) => false,
            found => found?.checksum != recorded,
        },
        None => false,
    };
    Ok((has_run_again, is_replaced))
}

/// The service that reports the import to members that start later.
pub(crate) fn service(identity: &Identity) -> ImportServer<ImportService> {
    ImportService::server(identity.imported.clone().map(ImportState::Done))
}

/// Serves the offer of the `witness`, and its answers to surveys.
pub(super) fn serve_offer(
    config: &NodeConfig,
    security: &Security,
    witness: Witness,
) -> Result<EarlyPort, StartError> {
    let (surveys, mut calls) = mpsc::channel(SURVEYS_MAX);
    let routes = ImportService::waiting(witness.copy.offer, SurveyService::server(surveys));
    let routes = match security.client.secret.clone() {
        Some(secret) => transport::guard(routes, secret),
        None => routes,
    };
    EarlyPort::open(config, security, routes, async move {
        while let Some((caller, reply)) = calls.recv().await {
            if let Some(report) = witness.answer(&caller) {
                drop(reply.send(report));
            }
        }
    })
}

pub(super) fn forget(config: &NodeConfig) -> Result<(), StartError> {
    let path = own_path(config);
    Ok(fs::remove_file(&path).map_err(|source| storage::Error::Io {
        path,
        op: "remove",
        source,
    })?)
}

fn write_own(config: &NodeConfig, record: &ImportRecord) -> Result<(), StartError> {
    // This creates the directory.
    RealDisk::open(&config.data_dir)?;
    let path = own_path(config);
    Ok(record.write(&path).map_err(|source| storage::Error::Io { path, op: "write", source })?)
}

/// Writes the copies of the `record` that are missing.
pub(super) fn write_records(config: &NodeConfig, record: &ImportRecord) -> Result<(), StartError> {
    write_own(config, record)?;
    let Some(named) = config.etcd_data_dir.as_deref().filter(|named| named.is_dir()) else {
        return Ok(());
    };
    let path = marker_path(named);
    match record.write(&path) {
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
            warn!(
                directory = %named.display(),
                "etcd's directory is read-only, so the import is not marked there. Unset \
                 RAFT_ETCD_DATA_DIR: a member that loses its data would import the stale files"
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

fn unreadable(error: &data_dir::Error, config: &NodeConfig) -> StartError {
    refusal(format!(
        "etcd's files cannot be read, so it is unknown whether etcd has run again since the \
         import: {}. If it has not, move `member` and the logs in any --wal-dir away: this \
         member's data are in {}. If this user may not read the files, use `chown -R`",
        error.cause(),
        config.data_dir.display()
    ))
}
