//! The interface to the file system: one flat directory of files that are written at positions.
//!
//! The traits are small, so that tests can simulate a disk with all its faults: nothing is durable
//! before [`DiskFile::sync_data`], no name is durable before [`Disk::sync_dir`], and each call may
//! fail.
//!
//! Deliberately absent: appending (positions make torn writes visible), truncation (segments are
//! of fixed size), and retries, except when the process has no descriptor left (`descriptors`).

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use crate::os::durable::sync_directory;
use crate::os::{self, Space};

use super::descriptors::DescriptorReserve;
use super::error::{Context, Error};

/// With less free space, a removed file is freed at once: the next write may need its blocks.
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
    /// Holds the directory for this process until dropped.
    type Lock: Send + Sync + 'static;

    /// Opens the file `name`.
    fn open(&self, name: &str, access: Access) -> io::Result<Self::File>;
    /// Gives the file `from` the name `to`, replacing what had that name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes the name. An open file stays usable.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// The names of all files, in no order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Makes every creation, renaming and removal so far durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Locks the directory for this process, by a file `name`; `None` if another process holds it.
    fn lock(&self, name: &str) -> io::Result<Option<Self::Lock>>;
    /// Drops the file `name` from the page cache, so that the next reads hit the disk. Dirty pages
    /// stay. This is advice, and may have no effect.
    fn forget_cached(&self, _name: &str) {}
    /// Bytes that may still be written.
    fn free_bytes(&self) -> io::Result<u64>;
    /// The path of the file `name`, for messages; that of the directory for the empty name.
    fn path(&self, name: &str) -> PathBuf;
}

/// One open file.
pub trait DiskFile: Send + 'static {
    /// Reads at `offset_bytes` until `buffer` is full or the file ends; returns the number of bytes
    /// read.
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset_bytes`, extending the file if it must.
    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()>;
    /// Has the effect of writing the given number of zeros at the beginning, but the file system
    /// only marks the blocks as blank. Fails with [`io::ErrorKind::Unsupported`] if it cannot do
    /// that.
    fn allocate_zeros(&self, bytes: u64) -> io::Result<()>;
    /// Has the disk begin to write these bytes, and does not wait. This is advice, and makes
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
    /// Held open, so that a sync needs no descriptor.
    directory: Arc<File>,
    descriptors: Arc<DescriptorReserve>,
    removed: Option<SyncSender<File>>,
}

impl RealDisk {
    /// The directory `root`, made with its parents (mode 0700) if it does not exist.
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

    /// Sends removed files to `removed`, still open, unless that channel is full. The system frees
    /// the blocks of a file when it is closed, which takes up to half a second for a gigabyte. So
    /// the receiver waits for that, and the log does not.
    #[must_use]
    pub fn with_deferred_freeing(self, removed: SyncSender<File>) -> Self {
        Self { removed: Some(removed), ..self }
    }

    /// Bytes of the whole file system.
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
            // If the channel is full, the file is closed here.
            drop(removed.try_send(file));
            return Ok(());
        }
        fs::remove_file(path)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for item in self.descriptors.open(|| fs::read_dir(self.root.as_path()))? {
            // No file of this program has a name that is not UTF-8.
            if let Ok(name) = item?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.directory.sync_all()
    }

    fn lock(&self, name: &str) -> io::Result<Option<RealLock>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(self.root.join(name))?;
        // flock(2): released by the kernel however the process ends.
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
