//! The file operations of a start, on the data directory, the small files around it, and etcd's
//! directory. They are a trait so that the simulator can inject a power loss at any operation.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::etcd::data_dir::{self, Paths, Position};
use crate::os::durable;
use crate::storage::{self, Disk, Options, RealDisk};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    pub is_dir: bool,
    pub inode: u64,
    pub modified: SystemTime,
}

/// A file system. Undocumented methods behave as in `std::fs`. Clones refer to the same files.
pub trait FileSystem: Clone + Send + Sync + 'static {
    type Disk: Disk;

    /// The data directory at `path`, which is created if it does not exist.
    fn open_disk(&self, path: &Path) -> Result<Self::Disk, storage::Error>;
    /// The log's size settings, scaled to the capacity of `disk`.
    fn log_sizes(&self, disk: &Self::Disk) -> Result<Options, storage::Error>;

    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>>;
    /// Replaces or creates a file with the permissions `mode`, atomically and durably.
    fn replace(&self, path: &Path, mode: u32, content: &[u8]) -> io::Result<()>;
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Whether etcd has left a database or a log. An error is a message for the operator.
    fn has_etcd_data(&self, data_dir: &Path, wal_dir: Option<&Path>) -> Result<bool, String>;
    /// The last entry of etcd's log, if there is a log.
    fn last_etcd_entry(
        &self,
        data_dir: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<Option<Position>, String>;
    /// The checksum of etcd's database, if there is a database.
    fn etcd_checksum(&self, data_dir: &Path, keys_max: usize) -> Result<Option<u32>, String>;

    fn exists(&self, path: &Path) -> bool {
        self.metadata(path).is_ok()
    }

    fn is_dir(&self, path: &Path) -> bool {
        self.metadata(path).is_ok_and(|metadata| metadata.is_dir)
    }

    fn is_file(&self, path: &Path) -> bool {
        self.metadata(path).is_ok_and(|metadata| !metadata.is_dir)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RealFileSystem;

impl FileSystem for RealFileSystem {
    type Disk = RealDisk;

    fn open_disk(&self, path: &Path) -> Result<RealDisk, storage::Error> {
        RealDisk::open(path)
    }

    fn log_sizes(&self, disk: &RealDisk) -> Result<Options, storage::Error> {
        disk.total_bytes().map(Options::for_disk)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let metadata = fs::metadata(path)?;
        Ok(Metadata {
            is_dir: metadata.is_dir(),
            inode: metadata.ino(),
            modified: metadata.modified()?,
        })
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(path)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect()
    }

    fn replace(&self, path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
        durable::replace(path, "tmp", mode, |file| file.write_all(content))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        durable::sync_directory(path)
    }

    fn has_etcd_data(&self, data_dir: &Path, wal_dir: Option<&Path>) -> Result<bool, String> {
        Paths::new(data_dir, wal_dir).has_data().map_err(|error| error.to_string())
    }

    fn last_etcd_entry(
        &self,
        data_dir: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<Option<Position>, String> {
        match Paths::new(data_dir, wal_dir).last_entry() {
            Err(data_dir::Error::NoLog(_)) => Ok(None),
            last => last.map(Some).map_err(|error| error.cause()),
        }
    }

    fn etcd_checksum(&self, data_dir: &Path, keys_max: usize) -> Result<Option<u32>, String> {
        match Paths::new(data_dir, None).footprint(keys_max) {
            Err(data_dir::Error::NoDatabase(_)) => Ok(None),
            found => found.map(|found| Some(found.checksum)).map_err(|error| error.cause()),
        }
    }
}
