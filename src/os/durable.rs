//! Changes of files that survive a crash. The data directory has its own, on a simulated disk.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Makes the names in `directory` durable.
pub(crate) fn sync_directory(directory: impl AsRef<Path>) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Makes the name of `path` durable, or its absence.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(path.with_file_name("."))
}

/// Replaces the file at `path` by one with the permissions `mode`, which has the added `extension`
/// until it is whole. After a failure or a crash, `path` has its old content or the new one.
pub(crate) fn replace(
    path: &Path,
    extension: &str,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // In the same directory, because a rename is atomic only within one file system. The name is
    // fixed, so that the next attempt removes what a crash has left.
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
    fn leftover_of_a_crash_is_replaced_with_its_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        fs::write(directory.path().join("secret.tmp"), "never finished").unwrap();
        replace(&path, "tmp", 0o600, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn failed_write_keeps_the_old_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("note");
        fs::write(&path, "old").unwrap();
        let fills_the_disk =
            |file: &mut File| file.write_all(b"n").and(Err(io::ErrorKind::StorageFull.into()));
        replace(&path, "tmp", 0o644, fills_the_disk).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }
}
