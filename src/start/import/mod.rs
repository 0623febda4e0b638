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
//! later starts, whatever the configuration says. Once the store changes, etcd's files are `stale`.
//!
//! A member without data must not serve an empty store meanwhile: the `witness` stops it, and so
//! does a `running_etcd`. `preview` is the dry run of all this, and `revert` the way back.

mod crossed;
mod decision;
mod forced;
mod install;
mod offers;
mod preview;
mod record;
pub(crate) mod revert;
pub(super) mod running_etcd;
mod stale;
mod witness;

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Instant;

use tracing::{info, warn};

use crate::api::peer::import::{ImportService, ImportState};
use crate::backup::Footprint;
use crate::backup::data_dir::{self, DataDir, History, Paths};
use crate::config::NodeConfig;
use crate::platform::threads::off_loop;
use crate::proto::raft::import_server::ImportServer;
use crate::start::capacity::Capacity;
use crate::start::error::StartError;
use crate::start::identity::Identity;
use crate::start::security::Security;
use crate::storage::{self, RealDisk};

use decision::{Decision, Facts, Found, Refusal, decide};
use offers::Notice;
use record::{ImportRecord, marker_path, own_path};

pub(crate) use preview::{Content, Preview, preview};
pub(crate) use stale::{EtcdFiles, has_other_members, record_wal_flag, store_checksum};
pub(super) use stale::{began_empty, note_in};

/// Imports etcd's data if that is due. Returns the identity of a member that succeeds an etcd
/// member, and `None` for any other.
pub(super) async fn prepare(
    config: &NodeConfig,
    security: &Security,
) -> Result<Option<Identity>, StartError> {
    let record = match &config.etcd_data_dir {
        Some(directory) => beside_etcd(config, security, directory).await?,
        None => read(&own_path(config))?,
    };
    if record.is_some() && config.restore.is_some() {
        warn!(
            "RAFT_RESTORE has no effect: {} belongs to the imported cluster. To restore, move that \
             directory away on all members",
            config.data_dir.display()
        );
    }
    Ok(record.map(|record| Identity::imported(config, record.own.id, record.outcome)))
}

/// The service that reports the import to members that start later.
pub(crate) fn service(identity: &Identity) -> ImportServer<ImportService> {
    ImportService::server(identity.imported.clone().map(ImportState::Done))
}

/// The record of a member whose settings name etcd's `directory`.
async fn beside_etcd(
    config: &NodeConfig,
    security: &Security,
    directory: &Path,
) -> Result<Option<ImportRecord>, StartError> {
    let etcd = Paths::new(directory, config.etcd_wal_dir.as_deref());
    let (own, marker) = (read(&own_path(config)), read(&marker_path(directory)));
    let mut facts = facts(config, directory, &own, &marker)?;
    if let Some(record) = valid(&own, &marker).filter(|_| facts.has_unmarked_data) {
        facts.is_unfinished = install::is_unfinished(&install::Target::of(config), record)?;
    }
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
            warn_of_loss(config);
            valid(&own, &marker)
        }
        Decision::Refuse(why) => return Err(explain(why, config, directory, own.and(marker))),
    };
    let record = record.expect("only a recorded import is resumed");
    write_own(config, record)?;
    if directory.is_dir() {
        write_marker(directory, record)?;
    }
    Ok(Some(record.clone()))
}

/// The result of reading one of the two records.
type Read = Result<Option<ImportRecord>, StartError>;

/// The record that counts: the member's own, or else the marker.
fn valid<'a>(own: &'a Read, marker: &'a Read) -> Option<&'a ImportRecord> {
    [own, marker].into_iter().find_map(|read| read.as_ref().ok()?.as_ref())
}

/// All but `is_unfinished`, which opens the member's directory. Writes nothing.
fn facts(
    config: &NodeConfig,
    directory: &Path,
    own: &Read,
    marker: &Read,
) -> Result<Facts, StartError> {
    let etcd = Paths::new(directory, config.etcd_wal_dir.as_deref());
    // A log in a directory of its own stays when `member` is retired.
    let member = Paths::new(directory, None);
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
    let compared = record.map(|record| compare(config, record, &etcd, &member)).transpose();
    let (has_etcd_run_again, is_replaced) =
        compared.map_err(|error| unreadable(&error, config))?.unwrap_or_default();
    Ok(Facts {
        own: of_record(own),
        marker: of_record(marker),
        directory,
        names_backup: config.restore.is_some(),
        has_unmarked_data,
        is_unfinished: false,
        has_etcd_run_again,
        is_replaced,
    })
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

/// The marker is written last. Until then, the next start repeats this.
async fn import(
    config: &NodeConfig,
    security: &Security,
    directory: &Path,
    paths: &Paths,
) -> Result<ImportRecord, StartError> {
    info!(directory = %directory.display(), "found etcd's data; reading its log");
    let etcd = open_when_stopped(paths).await?;
    crossed::check(config, &etcd)?;
    let is_alone = forced::is_alone(config, &etcd)?;
    let capacity = Capacity::of(config);
    let (etcd, footprint) = blocking(move || {
        let footprint = etcd.footprint(capacity.keys_max());
        Ok((etcd, footprint))
    })
    .await?;
    // Every member has to hold the data. Damage counts only in the copy that is chosen.
    let history = footprint.as_ref().ok().map(|footprint| capacity.decide(footprint));
    let history = history.transpose().map_err(refusal)?;
    let (offer, last_entry) = (etcd.offer(), paths.last_entry().map_err(refusal)?);
    let database_checksum = footprint.as_ref().ok().map(|footprint| footprint.checksum);
    info!(
        etcd_cluster = format!("{:x}", offer.cluster_id),
        etcd_member = format!("{:x}", offer.member_id),
        term = offer.last.term,
        index = offer.last.index,
        voters = etcd.voters().len(),
        "comparing this copy of etcd's data with those of the other members"
    );
    // An offer of a member that continues alone could complete the import of another.
    let _server = (!is_alone).then(|| offers::serve(config, security, &etcd)).transpose()?;
    let record = if let Some(outcome) = offers::agree(config, security, &etcd, is_alone).await? {
        if offer.is_candidate && offer.last > outcome.last {
            return Err(refusal(
                "this member's copy of etcd's data has entries that the other members' import \
                 lacks: etcd has run again since that import. See docs/from-etcd.md",
            ));
        }
        let record = install::record_of(&etcd, outcome)?;
        let record = ImportRecord { last_entry, database_checksum, ..record };
        write_own(config, &record)?;
        info!("another member has imported etcd's data, and sends them to this one");
        record
    } else {
        let record = install::record(config, &etcd, is_alone)?;
        let record = ImportRecord { last_entry, database_checksum, ..record };
        let footprint = footprint.map_err(refusal)?;
        let (config, history) = (config.clone(), history.expect("the copy was measured"));
        blocking(move || import_own_copy(&config, &etcd, &footprint, history, record)).await?
    };
    write_marker(directory, &record)?;
    Ok(record)
}

/// Writes nothing before the whole store is read.
fn import_own_copy(
    config: &NodeConfig,
    etcd: &DataDir,
    footprint: &Footprint,
    history: History,
    mut record: ImportRecord,
) -> Result<ImportRecord, StartError> {
    let began = Instant::now();
    let (database_bytes, unapplied_entries) = (etcd.database_bytes(), etcd.unapplied());
    info!(database_bytes, unapplied_entries, "importing this member's copy of etcd's data");
    if history == History::Compacted {
        warn!(
            bytes_with_history = footprint.history.bytes,
            quota_bytes = config.quota_bytes,
            "etcd's history is not imported: it would leave too little room for writes"
        );
    }
    if etcd.v2_keys() > 0 {
        warn!(keys = etcd.v2_keys(), "the keys of etcd's v2 store are not imported");
    }
    let mut machine = install::load(etcd, history)?;
    let is_sole_voter = etcd.voters().iter().all(|voter| voter.id == etcd.offer().member_id);
    if record.outcome.members.len() < etcd.members().len() && !is_sole_voter {
        // The members that are left behind may have acknowledged further revisions.
        machine = machine.bumped();
    }
    record.outcome.store_checksum = Some(store_checksum(machine.store()));
    write_own(config, &record)?;
    install::install(&install::Target::of(config), &machine, etcd.term(), &record, began)?;
    Ok(record)
}

/// Runs `work` on another thread, so that a signal ends the process at once.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    off_loop(move || Ok(work())).await.map_err(refusal)?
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
    ImportRecord::read(path).map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "Give the directory to this user with `chown -R`",
            _ => "See docs/from-etcd.md",
        };
        refusal(format!("{} cannot be read: {error}. {remedy}", path.display()))
    })
}

fn write_own(config: &NodeConfig, record: &ImportRecord) -> Result<(), StartError> {
    // This creates the directory.
    RealDisk::open(&config.data_dir)?;
    let path = own_path(config);
    record.write(&path).map_err(|source| storage::Error::Io { path, op: "write", source }.into())
}

fn write_marker(directory: &Path, record: &ImportRecord) -> Result<(), StartError> {
    let path = marker_path(directory);
    match record.write(&path) {
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
            warn!(
                directory = %directory.display(),
                "etcd's directory is read-only, so the import is not marked there. Unset \
                 RAFT_ETCD_DATA_DIR: a member that loses its data would import the stale files"
            );
            Ok(())
        }
        written => {
            written.map_err(|source| storage::Error::Io { path, op: "write", source }.into())
        }
    }
}

/// `records` is the result of reading both.
fn explain(why: Refusal, config: &NodeConfig, directory: &Path, records: Read) -> StartError {
    match why {
        Refusal::UnreadableRecord => records.expect_err("a record is unreadable"),
        Refusal::TwoSources => two_sources(config, directory),
        Refusal::EtcdRanAgain => etcd_ran_again(config, directory),
    }
}

fn refusal(why: impl Display) -> StartError {
    StartError::File { variable: "RAFT_ETCD_DATA_DIR", why: why.to_string() }
}

fn warn_of_loss(config: &NodeConfig) {
    warn!(
        "{} is empty, and etcd's files were imported before, so they are stale and are not read. \
         This member waits for another one to send the data. If none has them, move that directory \
         away again, and restore a backup (RAFT_RESTORE). To import the stale files instead, \
         see docs/from-etcd.md",
        config.data_dir.display()
    );
}

fn two_sources(config: &NodeConfig, directory: &Path) -> StartError {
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

fn unreadable(error: &data_dir::Error, config: &NodeConfig) -> StartError {
    refusal(format!(
        "etcd's files cannot be read, so it is unknown whether etcd has run again since the \
         import: {}. If it has not, move `member` and the logs in any --wal-dir away: this \
         member's data are in {}. If this user may not read the files, use `chown -R`",
        error.cause(),
        config.data_dir.display()
    ))
}

fn etcd_ran_again(config: &NodeConfig, directory: &Path) -> StartError {
    refusal(format!(
        "etcd has run again since the import, or a backup was restored into its directory, so \
         each side may have writes that the other lacks. On all members: to serve what is in \
         etcd's directory, move {} and {} away; to continue without it, move {} and any --wal-dir \
         away",
        config.data_dir.display(),
        marker_path(directory).display(),
        directory.join("member").display()
    ))
}
