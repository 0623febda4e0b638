//! Errors of the disk. Every variant names the file, for the operator who reads the log line.
//!
//! Only [`Error::NoRoom`] may be retried: it comes before anything was written. After a
//! failed write or `fsync` the kernel may have dropped the data and marked its pages clean, so a
//! later success would prove nothing.

use std::io;
use std::path::PathBuf;

use super::identity::Identity;

/// An error of the disk. All of them end the process, with two exceptions: without space for
/// another segment, writes wait, and a snapshot that cannot be written is abandoned.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system refused or failed.
    #[error("cannot {op} {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The operation, as a verb.
        op: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// There is no space for another segment of the log. Nothing was written: it may be retried.
    #[error("not enough disk space for {}: {source}", path.display())]
    NoRoom {
        /// The file that was to be made.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Durable bytes differ from what was written. They are never repaired or served.
    #[error("{} is damaged at byte {offset_bytes}: {what}", path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The offset of the damage.
        offset_bytes: u64,
        /// The evidence.
        what: String,
    },
    /// Another release wrote this file. If the two versions are equal, its checksums are right and
    /// its layout is unknown. That is no damage, so nothing may be removed because of it.
    #[error("{} has {}", path.display(), unknown_format(*found, *supported))]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// The newest version known here.
        supported: u32,
    },
    /// The directory belongs to another member or another cluster.
    #[error("{} belongs to {found}, this member is {expected}", path.display())]
    ForeignDirectory {
        /// The identity file.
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
    /// The log failed before. The content of the disk is unknown until the process is restarted.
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
    pub fn may_be_tried_again(&self) -> bool {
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
    format!("format version {found}, this program knows up to {supported}")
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
