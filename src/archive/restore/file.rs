//! Writes a restored store as a backup in etcd's format.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::backup::Export;
use crate::os::durable;

use super::replay::Restored;

const KEYS_PER_STEP: usize = 1000;

/// Writes the database, followed by its SHA-256, as `etcdctl snapshot save` receives it.
pub(crate) fn export(restored: &Restored, mut out: impl Write) -> io::Result<()> {
    let store = restored.machine.store();
    let mut export = Export::new(store, restored.end.index, restored.end.term);
    let mut hash = Sha256::new();
    while let Some(piece) = export.step(store, KEYS_PER_STEP).map_err(io::Error::other)? {
        hash.update(&piece);
        out.write_all(&piece)?;
    }
    out.write_all(&hash.finalize())?;
    out.flush()
}

/// The destination of a backup. An existing file there is replaced only by a complete backup.
pub(crate) struct BackupFile {
    path: PathBuf,
}

impl BackupFile {
    /// Checks that a backup can be written at `path`, so that a bad path fails before the replay.
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("the path is a directory or a device; name a file"));
        }
        // Resolve a symbolic link, so that the backup replaces the link's target and not the link.
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        tempfile::tempfile_in(path.parent().unwrap_or(&path))?;
        Ok(Self { path })
    }

    pub(crate) fn write(&self, restored: &Restored) -> io::Result<()> {
        durable::replace(&self.path, "part", 0o600, |file| export(restored, file))
    }
}
