//! Continues a stopped etcd cluster with its data (`RAFT_ETCD_DATA_DIR`, ADR 34).
//!
//! 1. Each member reads how far its copy of etcd's log goes, and `offers` that to the others.
//! 2. The one with the best copy runs `install`, and starts with that snapshot.
//! 3. The others learn the outcome from it, and start empty. They never form a cluster, so they
//!    elect that member, and receive its snapshot like any follower.
//!
//! Each keeps a `record` of the outcome. As in etcd, that names the cluster and its members at all
//! later starts, whatever the configuration says.

mod install;
mod offers;
mod record;

use std::fmt::Display;
use std::fs;
use std::path::Path;

use tracing::{info, warn};

use crate::api::peer::import::{ImportService, ImportState};
use crate::backup::data_dir::{self, DataDir, Outcome, Paths};
use crate::config::{BootstrapPolicy, Config};
use crate::platform::threads::off_loop;
use crate::proto::raft::import_server::ImportServer;
use crate::raft::{Configuration, NodeId};
use crate::start::error::StartError;
use crate::start::security::Security;
use crate::storage::{self, RealDisk};

use offers::{Notice, OfferServer};
use record::{Record, marker_path, own_path};

/// Imports etcd's data if that is due. Returns the configuration of a member that succeeds an etcd
/// member, and `None` for any other.
pub(super) async fn prepare(
    config: &Config,
    security: &Security,
) -> Result<Option<Config>, StartError> {
    let record = match &config.etcd_data_dir {
        Some(directory) => beside_etcd(config, security, directory).await?,
        None => read(&own_path(config))?,
    };
    Ok(record.map(|record| configured(config, &record)))
}

/// The cluster that this member began with, if it was imported. Valid after [`prepare`].
pub(super) fn outcome(config: &Config) -> Option<Outcome> {
    Some(Record::read(&own_path(config)).ok()??.outcome)
}

/// The service that reports the import to members that start later.
pub(crate) fn service(config: &Config) -> ImportServer<ImportService> {
    ImportService::server(outcome(config).map(ImportState::Done))
}

/// The configuration that the log begins with.
pub(super) fn first_members(outcome: &Outcome) -> Configuration {
    let mut first = Configuration::default();
    for member in &outcome.members {
        let id = NodeId::from(member.id);
        let set = if member.is_learner { &mut first.learners } else { &mut first.voters };
        set.insert(id);
        first.addresses.insert(id, member.address.clone());
    }
    first
}

fn configured(config: &Config, record: &Record) -> Config {
    let mut config = config.clone();
    config.node_id = record.own.id;
    // A member without data must wait for one with data, now and after losing its disk.
    config.bootstrap = BootstrapPolicy::Never;
    let others = record.outcome.members.iter().filter(|member| **member != record.own);
    config.join.extend(others.filter_map(|member| member.address.parse().ok()));
    config
}

/// Decides from the records and the member's directory whether an import is due, and runs it.
async fn beside_etcd(
    config: &Config,
    security: &Security,
    directory: &Path,
) -> Result<Option<Record>, StartError> {
    let etcd = Paths::new(directory, config.etcd_wal_dir.as_deref());
    let (own, marker) = (read(&own_path(config)), read(&marker_path(directory)));
    // The cluster of the member's directory: none if it is empty, zero if that cannot be read.
    let disk = config.data_dir.is_dir().then(|| RealDisk::open(&config.data_dir)).transpose()?;
    let began_with = disk.and_then(|disk| match storage::identity(&disk) {
        Ok(identity) => identity.map(|identity| identity.cluster_id),
        Err(_) => Some(0),
    });
    let record = match (own, marker) {
        (Ok(Some(record)), Ok(Some(_)) | Err(_)) => record,
        (Ok(Some(record)), Ok(None)) => {
            if etcd.has_data().map_err(refusal)? && install::is_unfinished(config, &record)? {
                warn!("an import of etcd's data was interrupted, and is repeated");
                return import(config, security, directory, &etcd).await.map(Some);
            }
            record
        }
        (Ok(None) | Err(_), Ok(Some(record))) => {
            if began_with.is_some_and(|id| id != 0 && id != record.outcome.cluster_id) {
                // A backup has been restored since.
                return Ok(None);
            }
            if began_with.is_none() && config.restore.is_none() {
                warn_of_loss(config, directory);
            }
            record
        }
        (Err(error), _) | (_, Err(error)) => return Err(error),
        (Ok(None), Ok(None)) if !etcd.has_data().map_err(refusal)? => return Ok(None),
        (Ok(None), Ok(None)) if began_with.is_some() || config.restore.is_some() => {
            return Err(two_sources(config, directory));
        }
        (Ok(None), Ok(None)) => return import(config, security, directory, &etcd).await.map(Some),
    };
    if began_with.is_none() && config.restore.is_some() {
        // An error means that there is no such file.
        drop(fs::remove_file(own_path(config)));
        return Ok(None);
    }
    // etcd's files are not needed any more, so they may be gone or damaged.
    if etcd.last_entry().is_ok_and(|last| last != record.last_entry) {
        return Err(etcd_ran_again(config, directory));
    }
    write_own(config, &record)?;
    if directory.is_dir() {
        write(&record, &marker_path(directory))?;
    }
    Ok(Some(record))
}

/// The marker is written last. Until then, the next start repeats this.
async fn import(
    config: &Config,
    security: &Security,
    directory: &Path,
    paths: &Paths,
) -> Result<Record, StartError> {
    info!(directory = %directory.display(), "found etcd's data; reading its log");
    let etcd = open_when_stopped(paths).await?;
    let (offer, last_entry) = (etcd.offer(), paths.last_entry().map_err(refusal)?);
    info!(
        etcd_cluster = format!("{:x}", offer.cluster_id),
        etcd_member = format!("{:x}", offer.member_id),
        term = offer.last.term,
        index = offer.last.index,
        voters = etcd.voters().len(),
        "comparing this copy of etcd's data with those of the other members"
    );
    let _server = OfferServer::start(config, security, offer)?;
    let imported = offers::agree(config, security, &etcd).await;
    if imported.as_ref().is_some_and(|outcome| offer.is_candidate && offer.last > outcome.last) {
        return Err(refusal(
            "this member's copy of etcd's data has entries that the other members' import lacks: \
             etcd has run again since that import. See docs/from-etcd.md",
        ));
    }
    let is_chosen = imported.is_none();
    let outcome = imported.map_or_else(|| install::outcome(config, &etcd), Ok)?;
    let record = Record::new(offer.member_id, last_entry, outcome).ok_or_else(|| {
        refusal("this member was removed from etcd's cluster. Add it again, with an empty volume")
    })?;
    write_own(config, &record)?;
    if is_chosen {
        let (config, record) = (config.clone(), record.clone());
        // On another thread, so that a signal ends the process at once.
        let installed = off_loop(move || Ok(install::install(&config, &etcd, &record))).await;
        installed.map_err(refusal)??;
    } else {
        info!("another member has imported etcd's data, and sends them to this one");
    }
    write(&record, &marker_path(directory))?;
    Ok(record)
}

async fn open_when_stopped(paths: &Paths) -> Result<DataDir, StartError> {
    let mut notice = Notice::new();
    loop {
        match DataDir::open(paths) {
            Err(error @ data_dir::Error::InUse) if notice.is_due() => {
                warn!("not ready: {error}. Stop it; all members must be swapped together");
            }
            Err(data_dir::Error::InUse) => {}
            opened => return opened.map_err(refusal),
        }
        tokio::time::sleep(notice.pause()).await;
    }
}

fn read(path: &Path) -> Result<Option<Record>, StartError> {
    Record::read(path).map_err(|error| {
        refusal(format!("{} cannot be read: {error}. See docs/from-etcd.md", path.display()))
    })
}

fn write_own(config: &Config, record: &Record) -> Result<(), StartError> {
    // This creates the directory.
    RealDisk::open(&config.data_dir)?;
    write(record, &own_path(config))
}

fn write(record: &Record, path: &Path) -> Result<(), StartError> {
    let failed = |source| storage::Error::Io { path: path.to_owned(), op: "write", source };
    Ok(record.write(path).map_err(failed)?)
}

fn refusal(why: impl Display) -> StartError {
    StartError::File { variable: "RAFT_ETCD_DATA_DIR", why: why.to_string() }
}

fn warn_of_loss(config: &Config, directory: &Path) {
    warn!(
        "{} is empty, and etcd's files were imported before, so they are stale and are not read. \
         This member waits for another one to send the data. If none has them, restore a backup \
         (RAFT_RESTORE), or remove {} on all members to import the stale files",
        config.data_dir.display(),
        marker_path(directory).display()
    );
}

fn two_sources(config: &Config, directory: &Path) -> StartError {
    let (other, remedy) = match &config.restore {
        Some(_) => ("RAFT_RESTORE names a backup".to_owned(), "unset RAFT_RESTORE"),
        None => (format!("{} has other data", config.data_dir.display()), "move that away"),
    };
    refusal(format!(
        "etcd's data were never imported, and {other}. To import them, {remedy}; otherwise move {} \
         and any --wal-dir away",
        directory.join("member").display()
    ))
}

fn etcd_ran_again(config: &Config, directory: &Path) -> StartError {
    refusal(format!(
        "etcd has run again since the import, so both programs may have writes that the other \
         lacks. On all members: to import etcd's data again, move {} and {} away; to continue \
         without them, move {} and any --wal-dir away",
        config.data_dir.display(),
        marker_path(directory).display(),
        directory.join("member").display()
    ))
}
