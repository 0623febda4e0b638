//! A stub storage for builds without the feature `archive`. Opening it always fails.

use bytes::Bytes;

use crate::archive::error::Error;
use crate::config::{ArchiveAccess, ArchiveUrl};

use super::{Bucket, Usage};

pub(crate) enum ObjectStorage {}

impl ObjectStorage {
    pub(crate) fn open(_: &ArchiveUrl, _: &ArchiveAccess, _: Usage<'_>) -> Result<Self, String> {
        Err("this binary has no archive support: build it with the cargo feature `archive`"
            .to_owned())
    }

    pub(crate) fn received_bytes(&self) -> Option<u64> {
        match *self {}
    }
}

impl Bucket for ObjectStorage {
    async fn put(&self, _: &str, _: Bytes) -> Result<(), Error> {
        match *self {}
    }

    async fn get(&self, _: &str) -> Result<Bytes, Error> {
        match *self {}
    }

    async fn delete(&self, _: &str) -> Result<(), Error> {
        match *self {}
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        match *self {}
    }

    async fn list(&self, _: &str, _: &str, _: impl FnMut(&str, u64)) -> Result<(), Error> {
        match *self {}
    }
}
