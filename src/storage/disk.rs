//! The interface to the file system: one flat directory of files, written at explicit offsets.
//!
//! The traits are small, so that tests can simulate a disk with all its faults: nothing is durable
//! before [`DiskFile::sync_data`], no name is durable before [`Disk::sync_dir`], and each call may
//! fail.
//!
//! The interface deliberately has no append, since explicit offsets make torn writes visible, and
//! no truncation, since segments have a fixed size. Calls are retried only when the process is out
//! of descriptors (see `descriptors`).

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use crate::os::durable::{sync_directory, sync_open_directory};
use crate::os::{self, Space};

use super::descriptors::DescriptorReserve;
use super::error::{Context, Error};

/// Freeing a removed file is deferred only while more than this much space is free. Otherwise the
/// next write may need the file's blocks.
pub(super) const AMPLE_FREE_BYTES: u64 = 4 << 30;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// A new, empty file, for reading and writing; an existing name is an error.
    Create,
}

/// One directory. Clones refer to the same directory.
pub trait Disk: Clone + Send + Sync + 'static {
    /// An open file.
    type File: DiskFile;
    /// A lock on the directory, which is released when dropped.
    type Lock: Send + Sync + 'static;

    /// Opens the file `name`.
    fn open(&self, name: &str, access: Access) -> io::Result<Self::File>;
    /// Renames the file `from` to `to`, replacing any existing file of that name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Unlinks the file `name`. Open handles stay usable.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// The names of all files, in no order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Makes every creation, renaming and removal so far durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Locks the directory with the lock file `name`. Returns `None` if another process holds the
    /// lock.
    fn lock(&self, name: &str) -> io::Result<Option<Self::Lock>>;
    /// Evicts the file `name` from the page cache, so that the next reads go to the disk. Dirty
    /// pages stay cached. This is only a hint, and may have no effect.
    fn forget_cached(&self, _name: &str) {}
    /// The free space on the disk, in bytes.
    fn free_bytes(&self) -> io::Result<u64>;
    /// The path of the file `name`, for messages. An empty name gives the path of the directory.
    fn path(&self, name: &str) -> PathBuf;
}

/// One open file.
pub trait DiskFile: Send + 'static {
    /// Reads at `offset_bytes` until `buffer` is full or the file ends; returns the number of bytes
    /// read.
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset_bytes`, extending the file if it must.
    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()>;
    /// Zeroes the first `bytes` bytes by having the file system mark the blocks as blank, without
    /// writing them. Fails with [`io::ErrorKind::Unsupported`] if the file system cannot do that.
    fn allocate_zeros(&self, bytes: u64) -> io::Result<()>;
    /// Starts writing this range to the disk, without waiting. This is only a hint, and makes
    /// nothing durable.
    fn start_writeback(&self, _bytes: Range<u64>) {}
    /// Makes everything written so far, and the length, durable.
    fn sync_data(&self) -> io::Result<()>;
    /// The current length.
    fn len_bytes(&self) -> io::Result<u64>;
}

/// A directory of the file system.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: Arc<PathBuf>,
    /// The directory, kept open so that syncing it needs no new descriptor.
    directory: Arc<File>,
    descriptors: Arc<DescriptorReserve>,
    removed: Option<SyncSender<File>>,
}

impl RealDisk {
    /// Opens the directory `root`. Creates it and its parents with mode 0700 if necessary.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, Error> {
        let root = root.into();
        let missing: Vec<PathBuf> = root
            .ancestors()
            .take_while(|path| !path.as_os_str().is_empty() && !path.exists())
            .map(Path::to_path_buf)
            .collect();
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&root)
            .context("create the directory", || root.clone())?;
        for made in missing {
            let parent = match made.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => parent,
                _ => Path::new("."),
            };
            sync_directory(parent).context("sync the directory", || parent.to_path_buf())?;
        }
        let directory = File::open(&root).context("open the directory", || root.clone())?;
        let directory = Arc::new(directory);
        let descriptors = Arc::new(DescriptorReserve::of(Arc::clone(&directory)));
        Ok(Self { root: Arc::new(root), directory, descriptors, removed: None })
    }

    /// Sends an open handle of each removed file to `removed`, unless that channel is full. Closing
    /// the handle frees the file's blocks, which takes up to half a second per gigabyte. That delay
    /// then blocks the receiver instead of the log.
    #[must_use]
    pub(crate) fn with_deferred_freeing(self, removed: SyncSender<File>) -> Self {
        Self { removed: Some(removed), ..self }
    }

    /// The total size of the file system, in bytes.
    pub fn total_bytes(&self) -> Result<u64, Error> {
        let space = Space::of(&self.root).context("get the size of", || self.path(""))?;
        Ok(space.total_bytes)
    }
}

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    fn open(&self, name: &str, access: Access) -> io::Result<RealFile> {
        // The standard library sets O_CLOEXEC on everything it opens.
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(access != Access::Read)
            .create_new(access == Access::Create)
            .mode(0o600);
        self.descriptors.open(|| options.open(self.root.join(name))).map(RealFile)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.root.join(from), self.root.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.root.join(name);
        if let Some(removed) = &self.removed
            && self.free_bytes().is_ok_and(|free_bytes| free_bytes > AMPLE_FREE_BYTES)
            && let Ok(file) = File::open(&path)
        {
            fs::remove_file(path)?;
            // Pass the handle to the receiver, which does the slow close. If the channel is full,
            // this thread closes the file instead.
            drop(removed.try_send(file));
            return Ok(());
        }
        fs::remove_file(path)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for item in self.descriptors.open(|| fs::read_dir(self.root.as_path()))? {
            // Skip names that are not UTF-8: raft-node creates no such files.
            if let Ok(name) = item?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        sync_open_directory(&self.directory)
    }

    fn lock(&self, name: &str) -> io::Result<Option<RealLock>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(self.root.join(name))?;
        // This uses flock(2), so the kernel releases the lock however the process ends.
        match file.try_lock() {
            Ok(()) => Ok(Some(RealLock { _file: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn forget_cached(&self, name: &str) {
        if let Ok(file) = self.open(name, Access::Read) {
            os::forget_cached(&file.0);
        }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(Space::of(&self.root)?.free_bytes)
    }

    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.root.to_path_buf() } else { self.root.join(name) }
    }
}

/// A file of the file system.
#[derive(Debug)]
pub struct RealFile(File);

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read_at(&mut buffer[filled..], offset_bytes + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset_bytes)
    }

    fn allocate_zeros(&self, bytes: u64) -> io::Result<()> {
        os::allocate_zeros(&self.0, bytes)
    }

    fn start_writeback(&self, bytes: Range<u64>) {
        os::start_writeback(&self.0, bytes);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

/// The lock of a directory.
#[derive(Debug)]
pub struct RealLock {
    _file: File,
}
