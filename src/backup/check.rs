//! Checks whether a cluster can be started from a backup file. Reads the whole file, with only a
//! few pages in memory.

use std::collections::BTreeMap;

use prost::Message;

use super::reader::{self, Bucket, Error, Reader, Source};
use super::schema;

/// The content of a valid file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// The last revision.
    pub(crate) revision: i64,
    /// The number of key versions, not counting deletions. A backup written by raft-node has one
    /// version per existing key.
    pub(crate) changes: u64,
    /// The number of leases.
    pub(crate) leases: u64,
    /// The number of users.
    pub(crate) users: u64,
    /// The number of roles.
    pub(crate) roles: u64,
}

impl Content {
    /// Checks every page and every entry of the file, and its hash if it has one.
    ///
    /// # Errors
    ///
    /// [`Error`] if the file is damaged, or in another format.
    pub(crate) fn check<S: Source + ?Sized>(source: &S) -> Result<Self, Error> {
        reader::verify(source)?;
        let reader = Reader::open(source)?;
        let buckets = reader.buckets()?;
        let revision = meta(&reader, &buckets)?.compacted.max(1);
        let mut content = Self { revision, ..Self::default() };
        let keys = buckets
            .get(schema::KEYS.as_bytes())
            .ok_or(Error::Content("the `key` bucket is missing"))?;
        reader.walk(keys, &mut |at, value| {
            let (revision, _, deleted) = schema::parse_revision(at)?;
            content.revision = content.revision.max(revision);
            let Some(kv) = schema::parse_change(value)? else { return Ok(()) };
            if kv.key.is_empty() || (!deleted && kv.mod_revision != revision) {
                return Err(Error::Content("a key's mod_revision differs from its row's revision"));
            }
            content.changes += u64::from(!deleted);
            Ok(())
        })?;
        if let Some(leases) = buckets.get(schema::LEASES.as_bytes()) {
            reader.walk(leases, &mut |_, value| {
                content.leases += 1;
                let lease = schema::Lease::decode(value).map(drop);
                lease.map_err(|_| Error::Content("a lease cannot be decoded"))
            })?;
        }
        if let Some(users) = buckets.get(schema::USERS.as_bytes()) {
            reader.walk(users, &mut |_, value| {
                content.users += 1;
                schema::parse_user(value).map(drop)
            })?;
        }
        if let Some(roles) = buckets.get(schema::ROLES.as_bytes()) {
            reader.walk(roles, &mut |_, value| {
                content.roles += 1;
                schema::parse_role(value).map(drop)
            })?;
        }
        Ok(content)
    }
}

/// The revision of a backup written by raft-node. Reads and checks only a few pages.
pub(crate) fn revision<S: Source + ?Sized>(source: &S) -> Result<i64, Error> {
    let reader = Reader::open(source)?;
    Ok(meta(&reader, &reader.buckets()?)?.compacted)
}

/// The content of the bbolt bucket `meta`, which holds the database's metadata.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meta {
    /// The index of the last log entry that was applied to the database.
    pub(crate) applied: u64,
    /// The revision of the last compaction, or 0 if there was no compaction.
    pub(crate) compacted: i64,
}

/// Reads the bucket `meta` and checks the schema version. Call this before reading other buckets.
pub(crate) fn meta<S: Source + ?Sized>(
    reader: &Reader<'_, S>,
    buckets: &BTreeMap<Vec<u8>, Bucket>,
) -> Result<Meta, Error> {
    let (mut applied, mut compactions) = (None, Vec::new());
    if let Some(bucket) = buckets.get(schema::META.as_bytes()) {
        reader.walk(bucket, &mut |name, value| {
            if name == schema::VERSION.as_bytes() {
                schema::check_version(&value)?;
            } else if name == schema::APPLIED.as_bytes() {
                applied = Some(value);
            } else if schema::COMPACTIONS.contains(&name) {
                compactions.push(value);
            }
            Ok(())
        })?;
    }
    let mut meta = Meta::default();
    if let Some(index) = applied {
        let index = index.first_chunk().ok_or(Error::Content("the applied index is malformed"))?;
        meta.applied = u64::from_be_bytes(*index);
    }
    for compaction in compactions {
        meta.compacted = meta.compacted.max(schema::parse_compaction(&compaction)?);
    }
    Ok(meta)
}
