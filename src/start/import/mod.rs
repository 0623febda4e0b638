//! Continues a stopped etcd cluster with its data (`RAFT_ETCD_DATA_DIR`, ADR 34).
//!
//! The `decision` says whether an import is due. If so:
//!
//! 1. Each member reads how far its copy of etcd's log goes, and `offers` that to the others.
//! 2. The one with the best copy runs `install`, and starts with that snapshot.
//! 3. The others learn the outcome from it, and start empty. They never form a cluster, so they
//!    elect that member, and receive its snapshot like any follower.
//!
//! Each keeps a `record` of the outcome. As in etcd, that names the cluster and its members at all
//! later starts, whatever the configuration says.

mod decision;
mod install;
mod offers;
mod record;

use std::fmt::Display;
use std::fs;
use std::path::Path;

use tracing::{info, warn};

use crate::api::peer::import::{ImportService, ImportState};
use crate::backup::data_dir::{self, DataDir, Paths};
use crate::config::Config;
use crate::platform::threads::off_loop;
use crate::proto::raft::import_server::ImportServer;
use crate::start::error::StartError;
use crate::start::identity::Identity;
use crate::start::security::Security;
use crate::storage::{self, RealDisk};

use decision::{Decision, Facts, Found, Refusal, decide};
use offers::{Notice, OfferServer};
use record::{Record, marker_path, own_path};

/// Imports etcd's data if that is due. Returns the identity of a member that succeeds an etcd
/// member, and `None` for any other.
pub(super) async fn prepare(
    config: &Config,
    security: &Security,
) -> Result<Option<Identity>, StartError> {
    let record = match &config.etcd_data_dir {
        Some(directory) => beside_etcd(config, security, directory).await?,
        None => read(&own_path(config))?,
    };
    Ok(record.map(|record| Identity::imported(config, record.own.id, record.outcome)))
}

/// The service that reports the import to members that start later.
pub(crate) fn service(identity: &Identity) -> ImportServer<ImportService> {
    ImportService::server(identity.imported.clone().map(ImportState::Done))
}

/// The record of a member whose settings name etcd's `directory`.
async fn beside_etcd(
    config: &Config,
    security: &Security,
    directory: &Path,
) -> Result<Option<Record>, StartError> {
    let etcd = Paths::new(directory, config.etcd_wal_dir.as_deref());
    let (own, marker) = (read(&own_path(config)), read(&marker_path(directory)));
    let facts = facts(config, &etcd, &own, &marker)?;
    let record = match decide(facts) {
        Decision::Skip => return Ok(None),
        Decision::Import => return import(config, security, directory, &etcd).await.map(Some),
        Decision::Repeat => {
            warn!("an import of etcd's data was interrupted, and is repeated");
            return import(config, security, directory, &etcd).await.map(Some);
        }
        Decision::Forget => {
            // An error means that there is no such file.
            drop(fs::remove_file(own_path(config)));
            return Ok(None);
        }
        Decision::Resume => valid(&own, &marker),
        Decision::ResumeEmpty => {
            warn_of_loss(config, directory);
            valid(&own, &marker)
        }
        Decision::Refuse(Refusal::UnreadableRecord) => return own.and(marker),
        Decision::Refuse(Refusal::TwoSources) => return Err(two_sources(config, directory)),
        Decision::Refuse(Refusal::EtcdRanAgain) => return Err(etcd_ran_again(config, directory)),
    };
    let record = record.expect("only a recorded import is resumed");
    write_own(config, record)?;
    if directory.is_dir() {
        write(record, &marker_path(directory))?;
    }
    Ok(Some(record.clone()))
}

/// The result of reading one of the two records.
type Read = Result<Option<Record>, StartError>;

/// The record that counts: the member's own, or else the marker.
fn valid<'a>(own: &'a Read, marker: &'a Read) -> Option<&'a Record> {
    [own, marker].into_iter().find_map(|read| read.as_ref().ok()?.as_ref())
}

fn facts(config: &Config, etcd: &Paths, own: &Read, marker: &Read) -> Result<Facts, StartError> {
    let of_record = |read: &Read| match read {
        Ok(None) => Found::Nothing,
        Ok(Some(record)) => Found::Cluster(record.outcome.cluster_id),
        Err(_) => Found::Unreadable,
    };
    // Opening would create the directory.
    let disk = config.data_dir.is_dir().then(|| RealDisk::open(&config.data_dir)).transpose()?;
    let directory = match disk.as_ref().map(storage::identity) {
        None | Some(Ok(None)) => Found::Nothing,
        Some(Ok(Some(owner))) => Found::Cluster(owner.cluster_id),
        Some(Err(_)) => Found::Unreadable,
    };
    // Once there is a marker, etcd's files are not needed, so they may be gone or damaged.
    let is_unmarked = own.is_ok() && matches!(marker, Ok(None));
    let has_unmarked_data = is_unmarked && etcd.has_data().map_err(refusal)?;
    let record = valid(own, marker);
    let is_unfinished = match record {
        Some(record) if has_unmarked_data => {
            install::is_unfinished(&install::Target::of(config), record)?
        }
        _ => false,
    };
    let has_run_again =
        |record: &Record| etcd.last_entry().is_ok_and(|last| last != record.last_entry);
    Ok(Facts {
        own: of_record(own),
        marker: of_record(marker),
        directory,
        names_backup: config.restore.is_some(),
        has_unmarked_data,
        is_unfinished,
        has_etcd_run_again: record.is_some_and(has_run_again),
    })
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
        let (target, record) = (install::Target::of(config), record.clone());
        // On another thread, so that a signal ends the process at once.
        let installed = off_loop(move || Ok(install::install(&target, &etcd, &record))).await;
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

fn read(path: &Path) -> Read {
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
