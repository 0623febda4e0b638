//! etcd's database file: the format of client snapshots, from which a new cluster can be started.
//!
//! The file is a database of bbolt, etcd's B+ tree on disk. `etcdctl snapshot save` receives it,
//! and `etcdutl snapshot restore` starts a cluster from it. It is written from front to back with
//! little memory. That takes two passes over the store: the positions of the trees' roots are at
//! the front of the file, and every message contains the length of the file.
//!
//! The file contains the keys at one revision, with their revisions and versions, and the leases,
//! users and roles, and the deletions of that revision. Earlier history counts as compacted.
//!
//! [`data_dir`] reads the whole directory of a stopped etcd member, with its log, and writes a new
//! one.
//!
//! Deliberately absent: modifying a file, free pages, alarms.

mod check;
pub(crate) mod cluster;
pub(crate) mod data_dir;
mod export;
mod footprint;
mod page;
mod pinned;
mod prefixes;
mod reader;
mod restore;
mod schema;
#[cfg(test)]
mod tests;
mod tree;

pub use check::Content;
pub(crate) use check::revision;
#[cfg(feature = "sim")]
pub use data_dir::bare;
pub use export::Export;
pub(crate) use footprint::{Footprint, Size};
pub(crate) use prefixes::largest_prefixes;
pub use reader::{Error, Source};
pub(crate) use reader::{OnDisk, has_hash};
pub use restore::Backup;
pub use schema::STORAGE_VERSION;

// The names of release 0.1.0.
#[doc(hidden)]
pub use restore::Backup as Import;
