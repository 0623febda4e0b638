//! The data directory of a member: its write-ahead log and its snapshots.
//!
//! Suggested reading order:
//! - [`disk`] is the interface to the file system, which tests simulate.
//! - `frame` and `record` define the format of the log.
//! - `segment`, `spare` and `state` manage the log's files and state.
//! - [`Wal`] writes the log, and `WalReader` reads it.
//! - [`SnapshotStore`] keeps the snapshots.
//! - `small_file` stores all other durable state in small text files.
//! - [`open()`] opens the whole directory.
//!
//! `docs/internals/wal.md` and `docs/internals/snapshot.md` describe the formats and guarantees.
//!
//! The caller must make its calls in this order:
//! - For a vote, a term or an entry: [`Wal::append`], [`Wal::sync`], and only *then* send the
//!   messages that depend on it.
//! - For a local snapshot: [`SnapshotWriter::finish`], [`Wal::release`], [`SnapshotStore::adopt`].
//! - For a received snapshot: [`SnapshotWriter::finish_received`], [`SnapshotStore::claim`],
//!   [`Wal::append`] with the snapshot, [`Wal::sync`], [`SnapshotStore::adopt_received`]. If the
//!   Raft core ignores the snapshot, call [`SnapshotStore::remove_received`] instead of claiming
//!   it.
//!
//! This module uses Raft's types but none of its logic, and does not interpret commands. It has no
//! thread, no clock and no randomness of its own.

pub mod disk;

mod data_dir;
mod descriptors;
mod error;
mod identity;
pub(crate) mod inspect;
mod meta;
mod reserve;
mod snapshot;
mod wal;

#[cfg(any(test, feature = "sim"))]
pub mod testing;
#[cfg(test)]
mod tests;

#[cfg(any(test, feature = "sim"))]
pub(crate) use data_dir::OpenedDataDir;
pub use data_dir::{DataDir, begin_again, cluster, open};
pub(crate) use data_dir::{clear, has_data};
pub use disk::RealDisk;
pub(crate) use disk::{Disk, DiskFile};
pub use error::Error;
pub use identity::Identity;
pub(crate) use meta::ancestry::{Ancestry, Force, RestorePoint};
pub use meta::fence::{Fence, FenceReason, Newer, Reporter};
pub use meta::identity_file::read as identity;
pub use meta::new_cluster::read as new_cluster;
pub(crate) use meta::new_cluster::{NewCluster, write as record_new_cluster};
pub use meta::numbers::FOUNDED;
pub(crate) use meta::numbers::{FAMILY, FORCE_REFUSALS, REMOVED, SERVED_IN};
pub(crate) use meta::numbers::{FORCE_NONCE, LEADER_FAULTS};
pub(crate) use meta::peer_directories::recorded_directories;
pub use meta::peer_directories::{PeerDirectories, Rejoined, rejoined};
pub(crate) use meta::replica_progress::ReplicaProgress;
pub(crate) use meta::restored::{read as restored_from, write as restore_from};
#[cfg(test)]
pub(crate) use snapshot::CHUNK_BYTES;
pub use snapshot::{SnapshotInfo, SnapshotStore};
pub(crate) use snapshot::{SnapshotReader, SnapshotWriter};
pub use wal::Wal;
pub use wal::options::Options;
pub use wal::reader::Record;
pub use wal::spare::SpareJob;
pub(crate) use wal::spare::SpareSegment;
