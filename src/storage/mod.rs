//! The data directory of a member: its write-ahead log and its snapshots.
//!
//! Reading order: [`disk`] is the interface to the file system, which tests simulate; `frame` and
//! `record` are the format of the log; `segment`, `spare` and `state` its parts; [`Wal`] writes it
//! and [`Recovery`] reads it; [`SnapshotStore`] keeps the snapshots; what else a member must
//! remember is in small text files (`small_file`); [`open()`] opens all of them. The formats and
//! their guarantees are in `docs/wal.md` and `docs/snapshot.md`.
//!
//! The caller must keep this order:
//! - a vote, a term, an entry: [`Wal::append`], [`Wal::sync`], *then* messages that reveal it;
//! - an own snapshot: [`SnapshotWriter::finish`], [`Wal::release`],
//!   [`SnapshotStore::adopt`];
//! - a received snapshot: [`SnapshotWriter::finish_received`], [`SnapshotStore::claim`],
//!   [`Wal::append`] with it, [`Wal::sync`], [`SnapshotStore::adopt_received`]; or
//!   [`SnapshotStore::remove_received`], if the core ignores it.
//!
//! This module uses the types of consensus, not its rules, and does not interpret commands. It has
//! no thread, no clock and no randomness of its own.

pub mod disk;

mod data_dir;
mod descriptors;
mod error;
mod fence;
mod frame;
mod identity;
mod identity_file;
pub mod inspect;
mod new_cluster;
mod numbers;
mod options;
mod peer_directories;
mod record;
mod recovery;
mod restart_count;
mod restored;
mod segment;
mod small_file;
mod snapshot;
mod spare;
mod state;
mod wal;

#[cfg(any(test, feature = "sim"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use data_dir::{DataDir, OpenedDataDir, begin_again, cluster, has_data, open};
pub use disk::{Disk, DiskFile, RealDisk};
pub use error::Error;
pub use fence::{Fence, FenceReason};
pub use identity::Identity;
pub use identity_file::read as identity;
pub use new_cluster::{NewCluster, read as new_cluster, write as record_new_cluster};
pub use numbers::{FORCE_REFUSALS, NumberFile, ORIGIN};
pub use options::Options;
pub use peer_directories::{
    DirectoriesFile, PeerDirectories, Rejoined, recorded_directories, rejoined,
};
pub use recovery::{Record, Recovery};
pub use restored::{read as restored_from, write as restore_from};
pub use snapshot::{CHUNK_BYTES, SnapshotInfo, SnapshotReader, SnapshotStore, SnapshotWriter};
pub use spare::{SpareJob, SpareSegment};
pub use wal::Wal;
