//! The storage interface of the archive, and its implementations. The simulation implements the
//! interface too.

#[cfg(not(feature = "archive"))]
mod absent;
#[cfg(feature = "archive")]
mod aws;
#[cfg(feature = "archive")]
mod aws_file;
#[cfg(feature = "archive")]
mod cloud;
#[cfg(feature = "archive")]
mod credentials;
#[cfg(feature = "archive")]
mod directory;
#[cfg(feature = "archive")]
mod object_storage;
#[cfg(test)]
#[cfg(feature = "archive")]
mod tests;

use std::path::Path;

use bytes::Bytes;

use super::error::Error;

#[cfg(not(feature = "archive"))]
pub(crate) use absent::ObjectStorage;
#[cfg(feature = "archive")]
pub(crate) use object_storage::ObjectStorage;

/// A cloud provider's environment variables by name. `object_store` takes the same names in lower
/// case.
#[cfg(feature = "archive")]
type Variables = std::collections::BTreeMap<String, String>;

/// What a process opens the storage for.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "archive"), expect(dead_code, reason = "no storage is opened"))]
pub(crate) enum Usage<'a> {
    /// Write access, for the uploads of the member that owns `data_dir`.
    Upload { data_dir: &'a Path },
    /// Read-only access, as for a restore.
    Restore,
}

/// A store of objects, addressed by path. A request that fails may still take effect, even much
/// later.
#[expect(async_fn_in_trait, reason = "the archive runs on one thread")]
pub trait Bucket {
    /// Stores an object, atomically and durably.
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error>;

    /// Reads an object.
    async fn get(&self, path: &str) -> Result<Bytes, Error>;

    /// Deletes an object, if it exists.
    async fn delete(&self, path: &str) -> Result<(), Error>;

    /// Lists the top-level folders.
    async fn folders(&self) -> Result<Vec<String>, Error>;

    /// Visits the path and size of each object in `folder` whose path sorts after `offset`, in any
    /// order.
    async fn list(
        &self,
        folder: &str,
        offset: &str,
        visit: impl FnMut(&str, u64),
    ) -> Result<(), Error>;
}
