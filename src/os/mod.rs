//! The system calls that differ between Linux and other systems. On other systems, each has a
//! fallback that is correct but may be slower.

pub(crate) mod durable;
pub(crate) mod errands;
pub(crate) mod shell;
pub(crate) mod sync;
pub(crate) mod tcp;
pub(crate) mod threads;
pub(crate) mod timer;

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;

use rustix::io::Errno;

pub(crate) use system::{
    allocate_zeros, forget_cached, lower_thread_priority, socket_address, start_writeback,
};

#[cfg(target_os = "linux")]
mod system {
    use std::num::NonZero;
    use std::os::linux::net::SocketAddrExt;

    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
    use rustix::process::setpriority_process;

    use super::{File, OsStr, Range, SocketAddr, io};

    /// Makes the first `bytes` of `file` zero without writing them. Fails with
    /// [`io::ErrorKind::Unsupported`] if the file system cannot do that.
    pub(crate) fn allocate_zeros(file: &File, bytes: u64) -> io::Result<()> {
        fallocate(file, FallocateFlags::ZERO_RANGE, 0, bytes).map_err(super::allocation_error)
    }

    /// Advises the system to drop the cached pages of `file`, so that reads reach the disk.
    pub(crate) fn forget_cached(file: &File) {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }

    /// Starts writeback of the dirty `bytes` of `file`. On Linux, `POSIX_FADV_DONTNEED` starts the
    /// writeback and keeps the pages that are not written yet.
    pub(crate) fn start_writeback(file: &File, bytes: Range<u64>) {
        let _ = fadvise(file, bytes.start, NonZero::new(bytes.end - bytes.start), Advice::DontNeed);
    }

    /// Gives the calling thread this `nice` value, if the system allows it.
    pub(crate) fn lower_thread_priority(nice: i32) {
        let _ = setpriority_process(None, nice);
    }

    /// The address of a Unix socket: a path, or `@` and a name in the abstract namespace.
    pub(crate) fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
        match name.as_encoded_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(name),
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use super::{File, OsStr, Range, SocketAddr, io};

    pub(crate) fn allocate_zeros(_file: &File, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn forget_cached(_file: &File) {}

    pub(crate) fn start_writeback(_file: &File, _bytes: Range<u64>) {}

    /// Does nothing: outside Linux, `setpriority` would slow down the whole process.
    pub(crate) fn lower_thread_priority(_nice: i32) {}

    pub(crate) fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
        SocketAddr::from_pathname(name)
    }
}

/// Converts the error of `fallocate`. Some file systems answer a mode that they lack with `EINVAL`.
#[cfg(any(target_os = "linux", test))]
fn allocation_error(errno: Errno) -> io::Error {
    if errno == Errno::INVAL { io::ErrorKind::Unsupported.into() } else { errno.into() }
}

/// Reads the resident set size of this process. The file stays open, because a flood of connections
/// can use up the descriptors just when memory is short.
pub(crate) struct Resident(io::Result<File>);

impl Resident {
    pub(crate) fn open() -> Self {
        Self(File::open("/proc/self/statm"))
    }

    pub(crate) fn bytes(&self) -> io::Result<u64> {
        let file = self.0.as_ref().map_err(io::Error::kind)?;
        let mut sizes = [0; 128];
        let length = file.read_at(&mut sizes, 0)?;
        let sizes = String::from_utf8_lossy(&sizes[..length]);
        let pages = sizes.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
        Ok(pages.ok_or(io::ErrorKind::InvalidData)? * rustix::param::page_size() as u64)
    }
}

/// The size of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) total_bytes: u64,
    /// The bytes that are free for an unprivileged process.
    pub(crate) free_bytes: u64,
}

impl Space {
    /// Sizes are capped at the largest number that a metrics gauge can hold.
    const BYTES_MAX: u64 = i64::MAX as u64;

    /// The unlimited space assumed for file systems that report no size: ramfs, tmpfs with
    /// `size=0`, and FUSE without `statfs`. Only a failed write shows that they are full.
    const UNREPORTED: Self = Self { total_bytes: Self::BYTES_MAX, free_bytes: Self::BYTES_MAX };

    /// The file system that contains `path`.
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        match rustix::fs::statvfs(path) {
            Ok(stat) => Ok(Self::of_blocks(stat.f_blocks, stat.f_bavail, stat.f_frsize)),
            Err(Errno::NOSYS | Errno::OPNOTSUPP) => Ok(Self::UNREPORTED),
            Err(error) => Err(error.into()),
        }
    }

    fn of_blocks(total: u64, free: u64, block_bytes: u64) -> Self {
        // Saturate, because file systems backed by an object store may report huge block counts.
        let bytes = |blocks: u64| blocks.saturating_mul(block_bytes).min(Self::BYTES_MAX);
        match bytes(total) {
            0 => Self::UNREPORTED,
            total_bytes => Self { total_bytes, free_bytes: bytes(free) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_that_reports_no_size_counts_as_unlimited() {
        for (total, free, block_bytes) in [(0, 0, 4096), (0, 0, 0), (7, 7, 0)] {
            assert!(Space::of_blocks(total, free, block_bytes).free_bytes > 1 << 60);
        }
        assert_eq!(Space::of_blocks(3, 0, 4096), Space { total_bytes: 12_288, free_bytes: 0 });
        assert_eq!(Space::of_blocks(u64::MAX, u64::MAX, 4096), Space::UNREPORTED);
    }

    #[test]
    fn allocation_counts_as_unsupported_unless_the_disk_is_full_or_broken() {
        let errors = [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOSYS, Errno::NOSPC, Errno::IO];
        let is_unsupported = |errno| allocation_error(errno).kind() == io::ErrorKind::Unsupported;
        assert_eq!(errors.map(is_unsupported), [true, true, true, false, false]);
    }
}
