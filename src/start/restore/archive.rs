//! `RAFT_RESTORE` with the URL of an archive. The archived state becomes a backup in the data
//! directory, and the restore continues as with any file. All members compute the same bytes.

use std::path::PathBuf;

use tracing::info;

use crate::archive::{self, Archive, BackupFile, Error, Failure, Limits, Target};
use crate::config::{ArchivedState, Config, FullConfig};
use crate::start::error::StartError;
use crate::storage::{self, RealDisk};

/// Stays until the directory has the data, so that an interrupted start can continue.
const STAGED: &str = "restore-from-archive.db";

/// The backup that `RAFT_RESTORE` stands for.
pub(super) fn file(config: &Config) -> Option<PathBuf> {
    let named = config.restore.clone()?;
    Some(if ArchivedState::parse(&named).is_some() { config.data_dir.join(STAGED) } else { named })
}

pub(super) fn remove_staged(config: &Config) {
    // Usually there is none, and a leftover only takes space.
    drop(std::fs::remove_file(config.data_dir.join(STAGED)));
}

/// Writes the backup, unless the directory belongs to a cluster already.
pub(crate) async fn stage(config: &FullConfig, disk: &RealDisk) -> Result<(), StartError> {
    let Some(state) = config.restore.as_deref().and_then(ArchivedState::parse) else {
        return Ok(());
    };
    if storage::identity(disk)?.is_some() {
        return Ok(());
    }
    let refusal = |why| StartError::File { variable: "RAFT_RESTORE", why };
    let ArchivedState { url, revision, history } = state.map_err(refusal)?;
    let archive = Archive::open(&url, &config.archive_access).map_err(refusal)?;
    info!(%url, revision, "replaying the archive");
    let (target, limits) =
        (Target::Revision(revision), Limits::offline(config.memory_limit.bytes()));
    let replay = async {
        let catalogs = archive.catalogs().await?;
        let catalog = archive::select(&catalogs, target, history.as_deref())?;
        archive::restore(&archive, catalog, target, limits, &mut |_, _| {}).await
    };
    let restored = replay.await.map_err(|failure: Failure| match failure.error {
        Error::Ambiguous(_) => refusal(failure.to_string()),
        _ => refusal(format!(
            "{failure}. If the cluster has been restored already, unset the variable: the other \
             members rebuild this one"
        )),
    })?;
    for warning in &restored.warnings {
        tracing::warn!("{warning}; the revision was restored without this object");
    }
    let path = config.data_dir.join(STAGED);
    let written = BackupFile::at(&path).and_then(|file| file.write(&restored));
    written.map_err(|error| refusal(format!("cannot write {}: {error}", path.display())))
}
