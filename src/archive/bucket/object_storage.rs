//! Selects a directory or a cloud bucket as the storage, according to the archive's URL.

use bytes::Bytes;

use crate::archive::error::Error;
use crate::config::{ArchiveAccess, ArchiveUrl};

use super::cloud::{self, CloudBucket, Target};
use super::directory::Directory;
use super::{Bucket, Usage};

pub(crate) enum ObjectStorage {
    Directory(Directory),
    Cloud(Box<CloudBucket>),
}

impl ObjectStorage {
    /// Opens the archive's storage. This only validates the settings, and sends no request.
    pub(crate) fn open(
        url: &ArchiveUrl,
        access: &ArchiveAccess,
        usage: Usage<'_>,
    ) -> Result<Self, String> {
        match url.clone() {
            ArchiveUrl::Directory(path) => {
                let data_dir = match usage {
                    Usage::Upload { data_dir } => Some(data_dir),
                    Usage::Restore => None,
                };
                let directory = Directory::new(&path, data_dir);
                directory.map(Self::Directory).map_err(|error| error.to_string())
            }
            ArchiveUrl::Bucket { provider, bucket, prefix } => {
                let ArchiveAccess { environment, uses_metadata, .. } = access.clone();
                let environment =
                    environment.map_or_else(|| std::env::vars_os().collect(), |given| given.0);
                let environment = environment
                    .into_iter()
                    .filter_map(|(name, value)| {
                        name.into_string().ok().zip(value.into_string().ok())
                    })
                    .collect();
                let retry = cloud::retry_config(usage);
                let target = Target { provider, bucket, prefix, environment, uses_metadata, retry };
                CloudBucket::open(target).map(Box::new).map(Self::Cloud)
            }
        }
    }

    /// Total bytes received from a cloud bucket, for detecting a stalled transfer. `None` for a
    /// directory.
    pub(crate) fn received_bytes(&self) -> Option<u64> {
        match self {
            Self::Directory(_) => None,
            Self::Cloud(bucket) => Some(bucket.received_bytes()),
        }
    }
}

macro_rules! delegate {
    ($storage:ident.$method:ident($($argument:ident),*)) => {
        match $storage {
            Self::Directory(directory) => directory.$method($($argument),*).await,
            Self::Cloud(bucket) => bucket.$method($($argument),*).await,
        }
    };
}

impl Bucket for ObjectStorage {
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        delegate!(self.put(path, bytes))
    }

    async fn get(&self, path: &str) -> Result<Bytes, Error> {
        delegate!(self.get(path))
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        delegate!(self.delete(path))
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        delegate!(self.folders())
    }

    async fn list(
        &self,
        folder: &str,
        offset: &str,
        visit: impl FnMut(&str, u64),
    ) -> Result<(), Error> {
        delegate!(self.list(folder, offset, visit))
    }
}
