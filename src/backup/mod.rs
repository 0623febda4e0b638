//! etcd's database file: the format of client snapshots, from which a new cluster can be started.
//!
//! The file is a bbolt database, etcd's B+ tree on disk. `etcdctl snapshot save` receives such a
//! file, and `etcdutl snapshot restore` starts a cluster from it.
//!
//! The export writes the file from front to back, with little memory. It needs two passes over the
//! store, because the file begins with the position of its root page, and every streamed response
//! contains the file's length.
//!
//! The file contains the keys, leases, users and roles at one revision, and the deletions of that
//! revision. Keys keep their revisions and versions. Earlier history counts as compacted.
//!
//! This module deliberately does not modify existing files, and writes no free pages or alarms.

pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod export;
pub(crate) mod footprint;
mod page;
pub(crate) mod pinned;
mod prefixes;
pub(crate) mod reader;
pub(crate) mod restore;
pub(crate) mod schema;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use check::Content;
pub(crate) use check::revision;
pub use export::Export;
pub(crate) use footprint::{Footprint, Size};
pub(crate) use prefixes::largest_prefixes;
pub(crate) use reader::Error;
pub(crate) use reader::{OnDisk, has_hash, hash};
pub use restore::Backup;
pub(crate) use schema::STORAGE_VERSION;
