//! The committed log in object storage, and its replay to any revision or time (point-in-time
//! recovery). `docs/internals/archive-format.md` describes the objects.
//!
//! The applier of every member appends to a [`Feed`]. The leader's [`Uploader`] writes *segments*
//! of that feed, and occasionally a *base snapshot* of the whole store. A [`restore()`] loads a
//! base snapshot and applies its *chain*, the unbroken sequence of segments after it. It uses the
//! same state machine as a member, so the result is exact.
//!
//! No lock and no conditional write is needed. The segments of two leaders may overlap, because
//! committed entries are equal on all members. No object is ever replaced, because its name
//! contains the checksum of its content. The [`Catalog`] is built from the names alone.

mod base;
mod bucket;
mod catalog;
mod error;
pub(crate) mod feed;
mod format;
mod objects;
mod restore;
#[cfg(all(test, feature = "archive"))]
mod tests;
mod time;
mod uploader;

pub use bucket::Bucket;
pub(crate) use bucket::{ObjectStorage, Usage};
pub use catalog::{Catalog, Range};
pub use error::{Error, RestoreFailure};
pub use feed::Feed;
pub use format::keys::Keys;
#[cfg(test)]
pub(crate) use format::name::History;
pub use format::name::Writer;
pub use format::segment::{Point, Segment};
pub use objects::Archive;
pub(crate) use restore::changes::Cause;
pub(crate) use restore::changes::KeyChange;
pub use restore::changes::{Change, Window, changes};
pub(crate) use restore::file::{BackupFile, export};
pub(crate) use restore::replay::Restored;
pub use restore::replay::{Limits, restore};
pub use restore::select::select;
pub(crate) use restore::select::{bump, overlapping};
pub use restore::target::Target;
pub(crate) use time::Moment;
pub(crate) use time::{Assumption, Utc};
pub use uploader::{DiskRoom, Member, Settings, Uploader};
