//! Writes a restored store as a backup in etcd's format.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use tempfile::Builder;

use crate::backup::Export;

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

/// The place for a backup. A file of that name is replaced only by a complete backup.
pub(crate) struct BackupFile {
    path: PathBuf,
    directory: PathBuf,
}

impl BackupFile {
    /// Checks the place, so that no replay is in vain.
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("it is a directory or a device; name a file"));
        }
        // The target of a symbolic link is replaced, and not the link.
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        let directory = path.parent().unwrap_or(&path).to_owned();
        tempfile::tempfile_in(&directory)?;
        Ok(Self { path, directory })
    }

    pub(crate) fn write(&self, restored: &Restored) -> io::Result<()> {
        // In the same directory, because a rename is atomic only within one file system. The name
        // is fixed, so that the next attempt removes what a crash has left.
        let partial = self.path.with_added_extension("part");
        drop(fs::remove_file(&partial));
        let name = partial.file_name().unwrap_or_default();
        let mut file = Builder::new().prefix(name).rand_bytes(0).tempfile_in(&self.directory)?;
        export(restored, file.as_file_mut())?;
        file.as_file().sync_all()?;
        file.persist(&self.path)?;
        File::open(&self.directory)?.sync_all()
    }
}
