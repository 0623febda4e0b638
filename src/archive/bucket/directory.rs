//! An archive in a directory. Its files are readable only by the user that runs the member.
//!
//! A member records the archive's mount point, and fails all archive requests while nothing is
//! mounted there. Otherwise the writes would silently go to the local disk.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::NamedTempFile;

use crate::archive::error::Error;
use crate::archive::format::name::History;
use crate::os::durable::sync_directory;
use crate::os::sync::MutexExt;
use crate::os::threads::off_loop;

use super::Bucket;

/// The file in the data directory that names the archive's mount point.
const MOUNT_RECORD: &str = "archive-mount";

/// The name prefix of files that are still being written.
const TEMPORARY: &str = ".tmp";

/// How often a writer removes the temporary files that crashed writers have left.
const TIDY_INTERVAL: Duration = Duration::from_hours(1);

pub(crate) struct Directory(Arc<Place>);

struct Place {
    root: PathBuf,
    /// The member's data directory, which holds the mount record. `None` for read-only access.
    data_dir: Option<PathBuf>,
    tidied: Mutex<Option<Instant>>,
}

impl Directory {
    /// Opens the archive at `root`. The directory need not exist yet.
    pub(super) fn new(root: &Path, data_dir: Option<&Path>) -> io::Result<Self> {
        let root = std::path::absolute(root)?;
        let data_dir = data_dir.map(Path::to_owned);
        Ok(Self(Arc::new(Place { root, data_dir, tidied: Mutex::default() })))
    }

    /// Runs `work` on another thread, because a network file system may hang.
    async fn with<T: Send + 'static>(
        &self,
        verb: &'static str,
        path: &str,
        work: impl FnOnce(&Place, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (place, path) = (Arc::clone(&self.0), self.0.root.join(path));
        let done = off_loop(move || {
            place.check_mount(|path| Some(path.metadata().ok()?.dev()))?;
            work(&place, &path).map_err(|error| {
                io::Error::other(format!("cannot {verb} {}: {error}", path.display()))
            })
        });
        done.await.map_err(|error| Error::Unavailable(error.to_string()))
    }
}

impl Place {
    /// Fails if the archive's previously recorded mount point is no longer mounted. Otherwise
    /// records the current mount point. It is recorded as a path, because device ids change with
    /// each mount.
    fn check_mount(&self, device: impl Fn(&Path) -> Option<u64>) -> io::Result<()> {
        let Some(data_dir) = &self.data_dir else { return Ok(()) };
        let is_mount_point = |path: &Path| {
            let devices = device(path).zip(path.parent().and_then(&device));
            devices.is_some_and(|(child, parent)| child != parent)
        };
        let record = data_dir.join(MOUNT_RECORD);
        let known = if_found(fs::read(&record))?.filter(|bytes| !bytes.is_empty());
        let known = known.map(|bytes| PathBuf::from(OsString::from_vec(bytes)));
        if let Some(known) = known.as_ref().filter(|known| self.root.starts_with(known))
            && !is_mount_point(known)
        {
            return Err(io::Error::other(format!(
                "the archive's file system is not mounted at {}. Mount it, or delete {} if the \
                 archive has moved",
                known.display(),
                record.display()
            )));
        }
        let mount = self.root.ancestors().find(|path| is_mount_point(path));
        // Do not record the data directory's own file system: it is mounted whenever the member
        // runs.
        let mount = mount.filter(|mount| device(mount) != device(data_dir));
        if let Some(mount) = mount.filter(|mount| Some(*mount) != known.as_deref()) {
            // Ignore a failure, so that a full data disk does not stop the archive. The next
            // request tries again.
            drop(fs::write(&record, mount.as_os_str().as_bytes()));
        }
        Ok(())
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let folder = path.parent().unwrap_or(&self.root);
        let missing = folder.ancestors().take_while(|folder| !folder.exists()).count();
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        self.tidy();
        // `NamedTempFile` creates the file with mode 600.
        let mut file = NamedTempFile::with_prefix_in(TEMPORARY, folder)?;
        // Lock the file to show other writers that it is in use; a crash releases the lock. Ignore
        // a failure, because not every file system has locks.
        drop(file.as_file().try_lock());
        file.as_file_mut().write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        folder.ancestors().take(missing + 1).try_for_each(sync_directory)
    }

    /// Removes abandoned temporary files and tightens permissions, at most once per
    /// [`TIDY_INTERVAL`]. Ignores all errors.
    fn tidy(&self) {
        let mut tidied = self.tidied.locked();
        if tidied.is_some_and(|at| at.elapsed() < TIDY_INTERVAL) {
            return;
        }
        *tidied = Some(Instant::now());
        let names = names_in(&self.root).unwrap_or_default();
        for name in names.iter().filter(|name| History::parse(name).is_some()) {
            let history = self.root.join(name);
            // Revoke the access of other users: release 0.2.0 left histories in an existing
            // directory world-readable.
            if let Ok(found) = history.metadata() {
                drop(fs::set_permissions(&history, Permissions::from_mode(found.mode() & !0o007)));
            }
            for folder in names_in(&history).unwrap_or_default() {
                remove_abandoned(&history.join(folder));
            }
        }
    }
}

/// Removes the temporary files in `folder` that no writer has locked. This can remove the file of a
/// live writer whose lock attempt failed; that writer then retries its upload.
fn remove_abandoned(folder: &Path) {
    let names = names_in(folder).unwrap_or_default();
    for path in
        names.iter().filter(|name| name.starts_with(TEMPORARY)).map(|name| folder.join(name))
    {
        let locked = File::options().write(true).open(&path).map(|file| file.try_lock());
        if !matches!(locked, Ok(Err(TryLockError::WouldBlock))) {
            drop(fs::remove_file(path));
        }
    }
}

fn if_found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in if_found(folder.read_dir())?.into_iter().flatten() {
        names.extend(entry?.file_name().into_string());
    }
    Ok(names)
}

impl Bucket for Directory {
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        self.with("write", path, move |place, path| place.write(path, &bytes)).await
    }

    async fn get(&self, path: &str) -> Result<Bytes, Error> {
        let found = self.with("read", path, |_, path| if_found(fs::read(path))).await?;
        found.map(Bytes::from).ok_or_else(|| Error::Missing(path.to_owned()))
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.with("delete", path, |_, path| if_found(fs::remove_file(path)).map(drop)).await
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        self.with("list", "", |_, root| names_in(root)).await
    }

    async fn list(
        &self,
        folder: &str,
        offset: &str,
        mut visit: impl FnMut(&str, u64),
    ) -> Result<(), Error> {
        let (prefix, offset) = (format!("{folder}/"), offset.to_owned());
        let listed = self.with("list", folder, move |_, folder| {
            let mut objects = Vec::new();
            for entry in if_found(folder.read_dir())?.into_iter().flatten() {
                let entry = entry?;
                let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
                if path > offset
                    && let Some(file) = if_found(entry.path().metadata())?
                {
                    objects.push((path, file.len()));
                }
            }
            Ok(objects)
        });
        for (path, size_bytes) in listed.await? {
            visit(&path, size_bytes);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn archive_files_are_owner_only_even_in_a_world_readable_directory() {
        const OLD: &str = "1-0000000000000001-00000001";
        let root = tempfile::tempdir().expect("a folder");
        for name in ["", OLD, "unrelated"] {
            fs::create_dir_all(root.path().join(name)).expect("a folder");
            fs::set_permissions(root.path().join(name), Permissions::from_mode(0o755)).unwrap();
        }
        let directory = Directory::new(root.path(), None).expect("a path");
        directory.put("new/log/a", "secret".into()).await.expect("a write");
        let mode = |name| root.path().join(name).metadata().expect(name).mode() & 0o777;
        let modes = ["new/log/a", "new", OLD, "unrelated", ""].map(mode);
        assert_eq!(modes, [0o600, 0o700, 0o750, 0o755, 0o755]);
    }

    #[tokio::test]
    async fn archive_directory_cleanup_removes_only_unlocked_temporary_files() {
        let root = tempfile::tempdir().expect("a folder");
        let folder = root.path().join("1-0000000000000001-00000001/state");
        fs::create_dir_all(&folder).expect("a folder");
        let names = [".tmpCrashd", ".tmpRuning", "object.base"];
        let files = names.map(|name| File::create(folder.join(name)).expect("a file"));
        files[1].lock().expect("a lock");
        let directory = Directory::new(root.path(), None).expect("a path");
        directory.put("new/log/a", "x".into()).await.expect("a write");
        assert_eq!(names.map(|name| folder.join(name).exists()), [false, true, true]);
    }

    #[test]
    fn archive_directory_is_refused_while_its_file_system_is_unmounted() {
        let data = tempfile::tempdir().expect("a folder");
        let check = |root: &str, device_of_mount: u64| {
            let directory = Directory::new(root.as_ref(), Some(data.path())).expect("a path");
            let device = |path: &Path| if path.starts_with("/nfs") { device_of_mount } else { 1 };
            directory.0.check_mount(|path| Some(device(path))).map_err(|error| error.to_string())
        };
        assert_eq!(check("/nfs/archive", 1), Ok(()), "it was never mounted");
        assert_eq!(check("/nfs/archive", 2), Ok(()));
        assert!(check("/nfs/archive", 1).expect_err("unmounted").contains("not mounted at /nfs."));
        assert_eq!(check("/nfs/archive", 3), Ok(()), "mounted again");
        assert_eq!(check("/elsewhere", 1), Ok(()));
        fs::remove_file(data.path().join(MOUNT_RECORD)).expect("the record");
        assert_eq!(check("/nfs/archive", 1), Ok(()));
    }
}
