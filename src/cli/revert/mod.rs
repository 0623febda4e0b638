//! The way back: turns a stopped member into a member of etcd (`etcd --revert`, ADR 49).
//!
//! 1. `settings` completes the flags from the member's record.
//! 2. `source` reads the member's directory through a `read_only` disk, or reads a backup.
//! 3. `decision` says whether that may become etcd's data. Nothing is written up to here.
//! 4. `install` writes etcd's files aside, reads them back, and moves them into place.
//!
//! No member contacts another. Each keeps its term, its vote and its log, so etcd's own election
//! finds the member with every acknowledged write.

mod bitnami;
pub mod decision;
mod install;
mod read_only;
mod repeat;
mod settings;
mod source;

use std::io;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;

use crate::backup::Footprint;
use crate::backup::cluster::Cluster;
use crate::config::NodeConfig;
use crate::etcd::data_dir::Paths;
use crate::etcd::launcher::RevertFlags;
use crate::start::StartError;
use crate::start::cause::Cause;
use crate::start::directory::Directory;
use crate::start::file_system::RealFileSystem;
use crate::start::import::ImportFiles;
use crate::start::import::decision::decide as decide_import;
use crate::start::import::stale::MEMBER;

use decision::{Decision, Refusal, RollbackFacts, decide};
use install::Earlier;
use settings::{OF_REVERT, Recorded, is_plain_by_default, resolved, scheme};
use source::SourceDirectory;

/// Where the member's own directory goes.
const KEPT: &str = "raft-node.reverted";
/// Where the directory of an unused import goes.
const DISCARDED: &str = "raft-node.discarded";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Nothing was changed.
    #[error("{0}")]
    Refused(String),
    #[error("{step}: {source}. No data were lost. Remove the cause, and repeat the command")]
    Failed { step: &'static str, source: io::Error },
}

impl Error {
    fn refused(why: impl Into<String>) -> Self {
        Self::Refused(why.into())
    }
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        match error {
            StartError::File { why, .. } => Self::Refused(why),
            StartError::Storage(error) => source::unreadable(&error),
            other => Self::Refused(other.to_string()),
        }
    }
}

/// The directory that etcd gets.
pub(crate) struct Reverted {
    pub(crate) cluster: Cluster,
    pub(crate) member_id: u64,
    /// Of the database, as it was read back.
    pub(crate) footprint: Footprint,
    /// The number of entries that only the log has.
    pub(crate) undecided: usize,
    /// The revision after those entries.
    pub(crate) last_revision: i64,
    /// The new place of the member's own directory, if it had one.
    pub(crate) kept: Option<PathBuf>,
    /// What etcd needs beyond its usual flags.
    pub(crate) notes: Vec<String>,
}

pub(crate) enum Outcome {
    Now(Box<Reverted>),
    /// By an earlier run. What etcd needs beyond its usual flags.
    Already(Vec<String>),
    /// etcd's own files hold all that this member had.
    Needless {
        /// The new place of an import that was never used.
        discarded: Option<PathBuf>,
    },
}

/// Goes back with the member's own data, or with those of a backup.
pub(crate) fn revert(config: &NodeConfig, flags: &RevertFlags) -> Result<Outcome, Error> {
    let directory = config.etcd_data_dir.as_deref().expect("the launcher names it");
    let mut config = config.clone();
    // A member that ran with `RAFT_DATA_DIR` has no subdirectory.
    if source::is_of_member(directory) && !source::is_of_member(&config.data_dir) {
        check_is_not_inner(directory)?;
        directory.clone_into(&mut config.data_dir);
    }
    let own = Directory::at(&RealFileSystem, &config.data_dir)
        .map_err(|error| source::unreadable(&error))?;
    let has_own_data = own.has_history || own.owner.is_some() || own.damage.is_some();
    let (recorded, kept) =
        (Recorded::of_start(&config.data_dir), install::last_named(directory, KEPT));
    let earlier = kept
        .as_ref()
        .filter(|_| !has_own_data)
        .and_then(|kept| Recorded::read(kept.join(OF_REVERT)));
    let recalled = recorded.as_ref().or(earlier.as_ref()).and_then(|one| one.wal_dir(directory));
    config.etcd_wal_dir = config.etcd_wal_dir.take().or(recalled);

    let (config, wal_dir) = (&config, config.etcd_wal_dir.as_deref());
    let (etcd, files) =
        (Paths::new(directory, wal_dir), ImportFiles::read(&RealFileSystem, config, &own)?);
    let has_etcds_data = etcd.has_data().map_err(|error| Error::refused(error.to_string()))?;
    let facts = RollbackFacts {
        is_etcd_running: etcd.is_in_use(),
        import: decide_import(files.facts),
        has_etcds_data,
        has_own_data,
        is_import_unused: has_etcds_data
            && config.data_dir != directory
            && source::is_import_unused(&config.data_dir, &own, &files),
        was_reverted: kept.is_some(),
        names_backup: flags.backup.is_some(),
    };
    match decide(facts) {
        Decision::Revert => {}
        Decision::Done => return repeat::repeat(config, flags, directory, &kept.expect("it was")),
        Decision::Conflict(why) => {
            return Err(Error::Refused(Cause::of_conflict(why, &files).explain(config)));
        }
        Decision::NotImported => {
            return check_no_other_directory(config, flags)
                .map(|()| Outcome::Needless { discarded: None });
        }
        Decision::DiscardImport => {
            return Ok(Outcome::Needless { discarded: Some(install::discard(config, directory)?) });
        }
        Decision::Refuse(why) => {
            if why == Refusal::NoData {
                check_no_other_directory(config, flags)?;
            }
            return Err(why.at(directory));
        }
    }
    let source = read_source(config, flags, directory, recorded.as_ref())?;
    write(config, directory, source, None)
}

/// Reads the data, and refuses unless the peers' scheme and the place of etcd's log are certain.
fn read_source(
    config: &NodeConfig,
    flags: &RevertFlags,
    directory: &Path,
    recorded: Option<&Recorded>,
) -> Result<SourceDirectory, Error> {
    let wal_dir = config.etcd_wal_dir.as_deref();
    let is_https = flags.is_https.or(recorded.map(|one| one.record.is_https));
    let source = source::read(config, flags, is_https.unwrap_or(false))?;
    match recorded {
        Some(recorded) => recorded.check(directory, wal_dir, flags.is_https)?,
        None => install::check_wal_flag(config, directory)?,
    }
    if is_https.is_none() && !is_plain_by_default(&source.directory.cluster.peers) {
        let address = source.address();
        return Err(Error::refused(format!(
            "nothing records whether the peers use TLS. Add \
             --initial-advertise-peer-urls=https://{address} if they do, and \
             --initial-advertise-peer-urls=http://{address} otherwise. If etcd runs with \
             --wal-dir, add that flag too"
        )));
    }
    Ok(source)
}

fn check_no_other_directory(config: &NodeConfig, flags: &RevertFlags) -> Result<(), Error> {
    source::other_directories(config, flags).first().map_or(Ok(()), |found| {
        Err(Error::refused(format!(
            "the member's data are in {0}. Give this command and etcd --data-dir={0}",
            found.display()
        )))
    })
}

/// Refuses the member's own directory within etcd's, where etcd's usual flags would find no data.
fn check_is_not_inner(own: &Path) -> Result<(), Error> {
    let own = resolved(own);
    let Some(parent) = own.parent().filter(|_| own.ends_with("raft-node")) else { return Ok(()) };
    let recorded = Recorded::of_start(&own).and_then(|one| one.record.data_dir);
    if parent.join(MEMBER).exists() || recorded.is_some_and(|path| resolved(&path) == parent) {
        let why = "is the member's own folder within etcd's data directory. Give --data-dir";
        return Err(Error::refused(format!("{} {why}={}", own.display(), parent.display())));
    }
    Ok(())
}

fn write(
    config: &NodeConfig,
    directory: &Path,
    mut source: SourceDirectory,
    earlier: Option<Earlier<'_>>,
) -> Result<Outcome, Error> {
    install::check(config, directory)?;
    let (footprint, kept) = install::install(config, directory, &mut source, earlier)?;
    let mut notes = vec![needs(config, source.directory.cluster.is_https, source.address())];
    let SourceDirectory { directory: new, machine, .. } = &source;
    match new.cluster.learners()[..] {
        [] => {}
        [only] => notes.push(format!(
            "the learner {only:x} keeps etcd from adding another: start it, or remove it with \
             `etcdctl member remove`"
        )),
        ref all => notes.push(format!("etcd 3.6 and later need --max-learners={}", all.len())),
    }
    if machine.store().size_in_use_bytes() > config.quota_bytes / 2 {
        let quota = ByteSize(config.quota_bytes);
        notes
            .push(format!("the data fill much of the quota of {quota}: see --quota-backend-bytes"));
    }
    let last_revision = machine.store().revision();
    notes.append(&mut source.notes);
    let new = source.directory;
    let (cluster, member_id, undecided) = (new.cluster, new.member_id, new.tail.len());
    Ok(Outcome::Now(Box::new(Reverted {
        cluster,
        member_id,
        footprint,
        undecided,
        last_revision,
        kept,
        notes,
    })))
}

/// The flags of etcd that must agree with the files.
fn needs(config: &NodeConfig, is_https: bool, address: &str) -> String {
    let log = config.etcd_wal_dir.as_ref().map(|path| format!("with --wal-dir={}", path.display()));
    let log = log.as_deref().unwrap_or("without --wal-dir");
    format!("etcd must listen for peers at {}://{address}, and run {log}", scheme(is_https))
}
