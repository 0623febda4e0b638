//! `RAFT_RESTORE` with the URL of an archive. The archived state becomes a backup in the data
//! directory, and the restore continues as with any file. All members compute the same bytes.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use tracing::{info, warn};

use crate::archive::{self, Archive, BackupFile, Error, Limits, RestoreFailure, Target, Usage};
use crate::config::{ArchiveUrl, ArchivedState, Config};
use crate::start::directory::STAGED_BACKUP;
use crate::start::error::StartError;
use crate::start::file_system::{FileSystem, RealFileSystem};
use crate::storage;

/// The path of the backup: the file in `RAFT_RESTORE`, or the file made from the archive.
pub(super) fn file(config: &Config) -> PathBuf {
    let named = config.restore.clone().expect("a backup is named");
    if ArchivedState::parse(&named).is_some() { config.data_dir.join(STAGED_BACKUP) } else { named }
}

pub(in crate::start) fn remove_staged(fs: &impl FileSystem, config: &Config) {
    // Ignore errors: usually the file does not exist, and a leftover only takes space.
    drop(fs.remove_file(&config.data_dir.join(STAGED_BACKUP)));
}

/// If `RAFT_RESTORE` names an archive, converts the archived state to a local backup file.
pub(in crate::start) async fn stage(config: &Config) -> Result<(), StartError> {
    let Some(state) = config.restore.as_deref().and_then(ArchivedState::parse) else {
        return Ok(());
    };
    let state = state.map_err(|expected| configuration_error(format!("expected {expected}")))?;
    replay(config, state, &file(config))
        .await
        .inspect_err(|_| remove_staged(&RealFileSystem, config))
}

fn configuration_error(why: String) -> StartError {
    StartError::File { variable: "RAFT_RESTORE", why }
}

/// Converts a failed restore to a start error. An outage of the archive becomes an I/O error
/// instead of a configuration error, so that a supervisor restarts the member.
fn failed(url: &ArchiveUrl, failure: &RestoreFailure) -> StartError {
    match &failure.error {
        Error::Unavailable(why) => {
            let why = format!(
                "{why}. Check the endpoint and the credentials; the next start repeats the restore"
            );
            let (path, source) = (url.to_string().into(), io::Error::other(why));
            storage::Error::Io { path, op: "read the archive of RAFT_RESTORE at", source }.into()
        }
        Error::Ambiguous(..) => configuration_error(failure.to_string()),
        _ => configuration_error(format!(
            "{failure}. If the cluster has been restored already, unset the variable: the other \
             members rebuild this one"
        )),
    }
}

async fn replay(config: &Config, state: ArchivedState, path: &Path) -> Result<(), StartError> {
    let ArchivedState { url, revision, history, index } = state;
    let unwritten =
        |error: io::Error| configuration_error(format!("cannot write {}: {error}", path.display()));
    let archive =
        Archive::open(&url, &config.archive_access, Usage::Restore).map_err(configuration_error)?;
    File::create(path).map_err(unwritten)?;
    info!(%url, revision, "replaying the archive");
    let target =
        index.map_or(Target::Revision(revision), |index| Target::Entry { revision, index });
    let limits = Limits::offline(config.memory_limit.bytes());
    let read = Cell::new(0);
    let replay = async {
        let catalogs = archive.catalogs().await?;
        let catalog = archive::select(&catalogs, target, history.as_deref())?;
        archive::restore(&archive, catalog, target, limits, &mut |bytes, _| read.set(bytes)).await
    };
    let restored = tokio::select! {
        restored = replay => restored.map_err(|failure| failed(&url, &failure))?,
        never = archive.report_waits(|| read.get(), |line| info!(%url, "{line}")) => match never {},
    };
    if restored.end.revision != revision {
        let found = restored.end.revision;
        return Err(configuration_error(format!(
            "the revision at the requested log index is {found}, not {revision}: correct the \
             index or the revision"
        )));
    }
    for warning in &restored.warnings {
        warn!("{warning}; the revision was restored without this object");
    }
    BackupFile::at(path).and_then(|file| file.write(&restored)).map_err(unwritten)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_reports_an_archive_outage_as_an_io_error_rather_than_a_config_error() {
        let url = ArchiveUrl::Directory("/a".into());
        let errors = [Error::Unavailable("503".to_owned()), Error::Empty];
        assert_eq!(errors.map(|error| failed(&url, &error.into()).exit_code()), [74, 78]);
    }
}
