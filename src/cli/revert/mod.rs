//! Converts a stopped member's data into an etcd data directory (`etcd --revert`, ADR 49).
//!
//! 1. `settings` fills in missing flags from the settings that the member recorded.
//! 2. `source` reads the member's directory through a `read_only` disk, or reads a backup.
//! 3. `decision` says whether that may become etcd's data. Nothing is written up to here.
//! 4. `install` stages etcd's files, reads them back, and moves them into place.
//!
//! No member needs another. Each keeps its term, its vote and its log, so etcd's own election finds
//! the member with every acknowledged write. Only a revert from a backup looks at the
//! `other_members`.

mod bitnami;
pub mod decision;
mod install;
mod other_members;
mod read_only;
mod repeat;
mod settings;
mod source;

use std::io;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;

use crate::backup::Footprint;
use crate::backup::cluster::Cluster;
use crate::config::Config;
use crate::etcd::data_dir::Paths;
use crate::etcd::launcher::RevertFlags;
use crate::start::StartError;
use crate::start::cause::Cause;
use crate::start::directory::Directory;
use crate::start::file_system::RealFileSystem;
use crate::start::import::ImportFiles;
use crate::start::import::decision::decide as decide_import;
use crate::start::import::stale::MEMBER;

use decision::{Decision, Refusal, RevertFacts, decide};
use install::Earlier;
use settings::{OF_REVERT, Recorded, is_plain_by_default, resolved, scheme};
use source::SourceDirectory;

/// The name under which a revert keeps raft-node's data directory.
const KEPT: &str = "raft-node.reverted";
/// The name under which a revert keeps the directory of an unused import.
const DISCARDED: &str = "raft-node.discarded";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The revert was refused, and nothing was changed.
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

/// A summary of the etcd data directory that a revert wrote.
pub(crate) struct Reverted {
    pub(crate) cluster: Cluster,
    pub(crate) member_id: u64,
    /// The size and counts of the new database, as read back from disk.
    pub(crate) footprint: Footprint,
    /// The number of log entries that are not known to be committed, and so are not in the
    /// database.
    pub(crate) undecided: usize,
    /// The revision once all entries in the log are applied.
    pub(crate) last_revision: i64,
    /// Where raft-node's data directory was moved, if there was one.
    pub(crate) kept: Option<PathBuf>,
    /// Notes for the operator, such as flags that etcd needs.
    pub(crate) notes: Vec<String>,
}

pub(crate) enum Outcome {
    Now(Box<Reverted>),
    /// An earlier run did the revert. Contains notes on the flags that etcd needs.
    Already(Vec<String>),
    /// No revert is needed, because etcd's original files hold all of this member's data.
    Needless {
        /// Where an unused import was moved, if there was one.
        discarded: Option<PathBuf>,
    },
}

/// Reverts this member to etcd, from its own data or from a backup.
pub(crate) fn revert(config: &Config, flags: &RevertFlags) -> Result<Outcome, Error> {
    let directory = config.etcd_data_dir.as_deref().expect("the launcher names it");
    let mut config = config.clone();
    // A member that ran with `RAFT_DATA_DIR` has its files directly in `directory`, not in a
    // subdirectory.
    if source::is_of_member(directory) && !source::is_of_member(&config.data_dir) {
        check_is_not_inner(directory)?;
        directory.clone_into(&mut config.data_dir);
    }
    let member_dir = Directory::at(&RealFileSystem, &config.data_dir)
        .map_err(|error| source::unreadable(&error))?;
    let has_own_data =
        member_dir.has_history || member_dir.owner.is_some() || member_dir.damage.is_some();
    let recorded = Recorded::of_start(&config.data_dir);
    let kept = install::last_named(directory, KEPT);
    let earlier = kept
        .as_ref()
        .filter(|_| !has_own_data)
        .and_then(|kept| Recorded::read(kept.join(OF_REVERT)));
    let recalled =
        recorded.as_ref().or(earlier.as_ref()).and_then(|settings| settings.wal_dir(directory));
    config.etcd_wal_dir = config.etcd_wal_dir.take().or(recalled);

    let config = &config;
    let etcd = Paths::new(directory, config.etcd_wal_dir.as_deref());
    let files = ImportFiles::read(&RealFileSystem, config, &member_dir)?;
    let has_etcds_data = etcd.has_data().map_err(|error| Error::refused(error.to_string()))?;
    let facts = RevertFacts {
        is_etcd_running: etcd.is_in_use(),
        import: decide_import(files.facts),
        has_etcds_data,
        has_own_data,
        is_import_unused: has_etcds_data
            && config.data_dir != directory
            && source::is_import_unused(&config.data_dir, &member_dir, &files),
        was_reverted: kept.is_some(),
        names_backup: flags.backup.is_some(),
    };
    match decide(facts) {
        Decision::Revert => {}
        Decision::Done => {
            let kept = kept.expect("`Done` implies an earlier revert");
            return repeat::repeat(config, flags, directory, &kept);
        }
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

/// Reads the data to revert. Refuses if the peer URL scheme or etcd's WAL directory is
/// uncertain.
fn read_source(
    config: &Config,
    flags: &RevertFlags,
    directory: &Path,
    recorded: Option<&Recorded>,
) -> Result<SourceDirectory, Error> {
    let wal_dir = config.etcd_wal_dir.as_deref();
    let is_https = flags.is_https.or(recorded.map(|settings| settings.record.is_https));
    let source = source::read(config, flags, is_https.unwrap_or(false))?;
    match recorded {
        Some(recorded) => recorded.check(directory, wal_dir, flags.is_https)?,
        None => install::check_wal_flag(config, directory, flags.backup.is_some())?,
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

fn check_no_other_directory(config: &Config, flags: &RevertFlags) -> Result<(), Error> {
    source::other_directories(config, flags).first().map_or(Ok(()), |found| {
        Err(Error::refused(format!(
            "the member's data are in {0}. Give this command and etcd --data-dir={0}",
            found.display()
        )))
    })
}

/// Refuses a `--data-dir` that names the `raft-node` subdirectory of etcd's data directory. With
/// its usual flags, etcd would not find files written there.
fn check_is_not_inner(member_dir: &Path) -> Result<(), Error> {
    let member_dir = resolved(member_dir);
    let Some(parent) = member_dir.parent().filter(|_| member_dir.ends_with("raft-node")) else {
        return Ok(());
    };
    let recorded = Recorded::of_start(&member_dir).and_then(|settings| settings.record.data_dir);
    if parent.join(MEMBER).exists() || recorded.is_some_and(|path| resolved(&path) == parent) {
        let why = "is the member's own folder within etcd's data directory. Give --data-dir";
        return Err(Error::refused(format!("{} {why}={}", member_dir.display(), parent.display())));
    }
    Ok(())
}

fn write(
    config: &Config,
    directory: &Path,
    mut source: SourceDirectory,
    earlier: Option<Earlier<'_>>,
) -> Result<Outcome, Error> {
    install::check(config, directory)?;
    if let Some(bump) = source.bump {
        other_members::check(&source.directory.cluster, source.directory.member_id, bump)?;
    }
    let (footprint, kept) = install::install(config, directory, &mut source, earlier)?;
    let mut notes =
        vec![required_flags_note(config, source.directory.cluster.is_https, source.address())];
    let SourceDirectory { directory: new, machine, .. } = &source;
    match new.cluster.learners()[..] {
        [] => {}
        [only] => notes.push(format!(
            "the learner {only:x} keeps etcd from adding another learner: start it, or remove it \
             with `etcdctl member remove`"
        )),
        ref all => notes.push(format!("etcd 3.6 and later need --max-learners={}", all.len())),
    }
    if machine.store().size_in_use_bytes() > config.quota_bytes / 2 {
        let quota = ByteSize(config.quota_bytes);
        notes.push(format!(
            "the data use more than half of the quota of {quota}: check etcd's \
             --quota-backend-bytes"
        ));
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

/// Returns a note with the peer URL and the `--wal-dir` that etcd must use for the new files.
fn required_flags_note(config: &Config, is_https: bool, address: &str) -> String {
    let log = config.etcd_wal_dir.as_ref().map(|path| format!("with --wal-dir={}", path.display()));
    let log = log.as_deref().unwrap_or("without --wal-dir");
    format!("etcd must listen for peers at {}://{address}, and run {log}", scheme(is_https))
}
