//! The way back: turns a stopped member into a member of etcd (`etcd --revert`, ADR 49).
//!
//! 1. `source` reads the member's directory through a `read_only` disk, or reads a backup.
//! 2. `decision` says whether that may become etcd's data. Nothing is written up to here.
//! 3. `install` writes etcd's files aside, reads them back, and moves them into place.
//!
//! No member contacts another. Each keeps its term, its vote and its log, so etcd's own election
//! finds the member with every acknowledged write.

mod decision;
mod install;
mod read_only;
mod source;

use std::io;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;

use crate::backup::Footprint;
use crate::backup::cluster::Cluster;
use crate::backup::data_dir::Paths;
use crate::config::NodeConfig;
use crate::start::error::StartError;
use crate::storage::{self, RealDisk};

use super::decision::decide as decide_import;
use super::record::{marker_path, own_path};
use super::{explain, facts, read};

use decision::{Decision, Facts, decide};

/// Where the member's own directory goes.
const KEPT: &str = "raft-node.reverted";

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
    /// The new place of the member's own directory, if it had one.
    pub(crate) kept: Option<PathBuf>,
    /// What etcd needs beyond its usual flags.
    pub(crate) notes: Vec<String>,
}

/// Goes back with the member's own data, or with those of `backup`. None if that was done before.
pub(crate) fn revert(
    config: &NodeConfig,
    backup: Option<&Path>,
) -> Result<Option<Reverted>, Error> {
    let directory = config.etcd_data_dir.as_deref().expect("the launcher names it");
    let etcd = Paths::new(directory, config.etcd_wal_dir.as_deref());
    let (own, marker) = (read(&own_path(config)), read(&marker_path(directory)));
    let has_etcds_data = etcd.has_data().map_err(|error| Error::refused(error.to_string()))?;
    let import = decide_import(facts(config, directory, &own, &marker)?);
    // Opening would create the directory.
    let disk = config.data_dir.is_dir().then(|| RealDisk::open(&config.data_dir));
    let disk = disk.transpose().map_err(|error| source::unreadable(&error))?;
    let facts = Facts {
        is_etcd_running: etcd.is_in_use(),
        import,
        has_etcds_data,
        has_own_data: disk.as_ref().is_some_and(|disk| {
            storage::has_data(disk) || !matches!(storage::identity(disk), Ok(None))
        }),
        was_reverted: install::was_done(directory),
        names_backup: backup.is_some(),
    };
    let mut source = match (decide(facts), backup) {
        (Decision::Done, _) => return install::check_done(config, directory).map(|()| None),
        (Decision::Conflict(why), _) => {
            return Err(explain(why, config, directory, own.and(marker)).into());
        }
        (Decision::Refuse(why), _) => {
            return Err(Error::refused(format!("{}: {}", directory.display(), why.explain())));
        }
        (Decision::Revert, Some(backup)) => source::of_backup(config, backup, disk)?,
        (Decision::Revert, None) => source::of_member(config, disk.expect("it has data"))?,
    };
    install::check_wal_flag(config, directory)?;
    install::check(config, directory)?;
    let (footprint, kept) = install::install(config, directory, &mut source)?;
    let new = source.directory;
    let mut notes = Vec::new();
    let learners = new.cluster.learners().len();
    if learners > 1 {
        notes.push(format!("etcd 3.6 and later need --max-learners={learners}"));
    }
    if source.machine.store().size_in_use_bytes() > config.quota_bytes / 2 {
        let quota = ByteSize(config.quota_bytes);
        notes
            .push(format!("the data fill much of the quota of {quota}: see --quota-backend-bytes"));
    }
    let (cluster, member_id, undecided) = (new.cluster, new.member_id, new.tail.len());
    Ok(Some(Reverted { cluster, member_id, footprint, undecided, kept, notes }))
}
