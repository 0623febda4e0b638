//! Crash-safe file operations. The data directory uses separate code, which can run on a simulated
//! disk.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Syncs `directory`, which makes its entries durable.
pub(crate) fn sync_directory(directory: impl AsRef<Path>) -> io::Result<()> {
    sync_open_directory(&File::open(directory)?)
}

/// Like [`sync_directory`]. If the file system has no such operation, the error names the remedy.
pub(crate) fn sync_open_directory(directory: &File) -> io::Result<()> {
    directory.sync_all().map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported => {
            let remedy =
                "this file system cannot sync a directory, so use a local one such as ext4";
            io::Error::new(error.kind(), format!("{error}; {remedy}"))
        }
        _ => error,
    })
}

/// Syncs the parent directory, which makes the creation, renaming or removal of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(path.with_file_name("."))
}

/// Atomically replaces the file at `path` with a new file that has the permissions `mode`. The
/// temporary file is named `path` plus `extension`. After a failure or a crash, `path` has either
/// its old or its new content.
pub(crate) fn replace(
    path: &Path,
    extension: &str,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // Put the temporary file in the same directory, because a rename is atomic only within one file
    // system. Its name is fixed, so that the next attempt removes a leftover from a crash.
    let temporary = path.with_added_extension(extension);
    drop(fs::remove_file(&temporary));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
    write(&mut file)
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&temporary, path))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_parent(path)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn atomic_file_replacement_discards_a_leftover_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        fs::write(directory.path().join("secret.tmp"), "never finished").unwrap();
        replace(&path, "tmp", 0o600, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn failed_atomic_file_replacement_keeps_the_old_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("note");
        fs::write(&path, "old").unwrap();
        let fills_the_disk =
            |file: &mut File| file.write_all(b"n").and(Err(io::ErrorKind::StorageFull.into()));
        replace(&path, "tmp", 0o644, fills_the_disk).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn file_system_that_cannot_sync_a_directory_is_named_as_the_cause() {
        let error = sync_directory("/proc").unwrap_err().to_string();
        assert!(error.contains("cannot sync a directory"), "{error}");
        sync_directory(tempfile::tempdir().unwrap()).unwrap();
    }
}
