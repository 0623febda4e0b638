//! Storage errors. Every variant names the file, so that the operator can find it.
//!
//! Only [`Error::NoRoom`] may be retried: it comes before anything was written. After a
//! failed write or `fsync` the kernel may have dropped the data and marked its pages clean, so a
//! later success would prove nothing.

use std::io;
use std::path::PathBuf;

use super::identity::Identity;

/// A storage error. It ends the process, with two exceptions. If there is no space for another log
/// segment, writes wait. If a snapshot cannot be written, it is abandoned.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed.
    #[error("cannot {op} {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The operation, as a verb.
        op: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// There is no space for another log segment or for a snapshot. The log is unchanged, so the
    /// append or the snapshot may be retried.
    #[error("not enough disk space for {}: {source}", path.display())]
    NoRoom {
        /// The file that could not be created.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Stored data differs from what was written. Damaged data is never repaired or served.
    #[error("{} is damaged at byte {offset_bytes}: {what}", path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The offset of the damage.
        offset_bytes: u64,
        /// A description of the damage.
        what: String,
    },
    /// Another release wrote this file in an unknown format. If `found` equals `supported`, the
    /// checksums are valid but the layout is unknown. The file is not damaged, so this error must
    /// never cause data to be removed.
    #[error("{} has {}", path.display(), unknown_format(*found, *supported))]
    Version {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest format version that this release supports.
        supported: u32,
    },
    /// The directory belongs to another member or another cluster.
    #[error("{} belongs to {found}, but this member is {expected}", path.display())]
    ForeignDirectory {
        /// The file that records the other owner: the identity file, a segment or a snapshot.
        path: PathBuf,
        /// The owner of the directory.
        found: Identity,
        /// This member.
        expected: Identity,
    },
    /// Another process uses the directory.
    #[error("data directory {} is in use by another process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// An earlier log operation failed. The content of the disk is unknown until the process
    /// restarts.
    #[error("the log in {} failed earlier and accepts no more writes", path.display())]
    Poisoned {
        /// The segment that was being written.
        path: PathBuf,
    },
}

impl Error {
    /// Whether the disk is full.
    pub fn is_full(&self) -> bool {
        match self {
            Self::NoRoom { .. } => true,
            Self::Io { source, .. } => is_full(source),
            Self::Corrupt { .. }
            | Self::Version { .. }
            | Self::ForeignDirectory { .. }
            | Self::Locked { .. }
            | Self::Poisoned { .. } => false,
        }
    }

    /// Whether nothing was written, so that the operation may be retried.
    pub(crate) fn may_be_tried_again(&self) -> bool {
        match self {
            Self::NoRoom { .. } => true,
            Self::Io { .. }
            | Self::Corrupt { .. }
            | Self::Version { .. }
            | Self::ForeignDirectory { .. }
            | Self::Locked { .. }
            | Self::Poisoned { .. } => false,
        }
    }

    pub(super) fn corrupt(path: PathBuf, offset_bytes: u64, what: impl Into<String>) -> Self {
        Self::Corrupt { path, offset_bytes, what: what.into() }
    }

    pub(super) fn unknown_layout(path: PathBuf, version: impl Into<u32>) -> Self {
        let version = version.into();
        Self::Version { path, found: version, supported: version }
    }
}

fn unknown_format(found: u32, supported: u32) -> String {
    if found == supported {
        return format!("a layout of format version {found} that this program does not know");
    }
    format!("format version {found}, but this release supports only versions up to {supported}")
}

/// Whether the disk is full, or a quota is reached.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Converts an `io::Error` into an [`Error::Io`], with the operation and the file.
pub(super) trait Context<T> {
    fn context(self, op: &'static str, path: impl FnOnce() -> PathBuf) -> Result<T, Error>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, op: &'static str, path: impl FnOnce() -> PathBuf) -> Result<T, Error> {
        self.map_err(|source| Error::Io { path: path(), op, source })
    }
}
