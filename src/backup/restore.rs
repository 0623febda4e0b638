//! Converts etcd's database file to a snapshot of this store. Either etcd or this program may have
//! written the file.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use crate::kv::{
    Auth, ForeignVersions, KeyValue, LEASE_TTL_MAX_S, LeaseId, LeaseState, LiveSnapshot,
    Placeholder, SnapshotError, SnapshotLoader, Store,
};
use crate::proto::mvccpb;

use super::reader::{self, Bucket, Error, Reader, Source};
use super::{check, schema};

/// The approximate size of a chunk of the snapshot.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// The maximum initial revision of a cluster. It leaves headroom for any number of writes.
const REVISION_MAX: i64 = 1 << 62;

type Deleted = BTreeMap<Vec<u8>, u32>;

/// The content of a backup file, loaded into memory.
#[derive(Debug)]
pub struct Backup {
    revision: i64,
    keys: ForeignVersions,
    /// The keys that the last revision deleted, with their sub-revisions. `None` after the revision
    /// was bumped.
    deleted: Option<Deleted>,
    leases: BTreeMap<LeaseId, LeaseState>,
    hash: u64,
    auth: Auth,
}

impl Backup {
    /// Checks the hash of a file if it has one, and then reads all of it.
    ///
    /// # Errors
    ///
    /// [`Error`] if the file is damaged, or in another format.
    pub fn read<S: Source + ?Sized>(source: &S) -> Result<Self, Error> {
        let hash = *reader::verify(source)?.first_chunk().expect("a SHA-256 has 32 bytes");
        let reader = Reader::open(source)?;
        let buckets = reader.buckets()?;
        let mut revision = check::meta(&reader, &buckets)?.compacted.max(1);
        let keys_at = buckets
            .get(schema::KEYS.as_bytes())
            .ok_or(Error::Content("the `key` bucket is missing"))?;
        let (mut keys, mut deleted) = (ForeignVersions::default(), Deleted::new());
        reader.walk(keys_at, &mut |at, value| {
            let (main, sub, is_deletion) = schema::parse_revision(at)?;
            if main > revision {
                revision = main;
                deleted.clear();
            }
            let Some(kv) = schema::parse_change(value)? else { return Ok(()) };
            keys.remove(&kv.key);
            if !is_deletion {
                deleted.remove(&kv.key[..]);
                return add_version(&mut keys, (main, sub), kv);
            }
            if main == revision && !kv.key.is_empty() {
                deleted.insert(kv.key.to_vec(), sub);
            }
            Ok(())
        })?;
        let leases = leases(&reader, &buckets)?;
        let auth = auth(&reader, &buckets)?;
        let hash = u64::from_le_bytes(hash);
        Ok(Self { revision, keys, deleted: Some(deleted), leases, hash, auth })
    }

    /// Like [`read`](Self::read), but refuses a file without a hash unless `skips_hash_check`,
    /// because a changed byte in such a file would be served as a value.
    pub(crate) fn read_checked<S: Source + ?Sized>(
        source: &S,
        skips_hash_check: bool,
    ) -> Result<Self, Error> {
        // Read first, so that a file of another kind gets its own message.
        let backup = Self::read(source)?;
        if skips_hash_check || reader::has_hash(source) {
            Ok(backup)
        } else {
            Err(Error::Unverifiable)
        }
    }

    /// Adds `revisions` to the last revision, like `etcdutl snapshot restore --bump-revision` with
    /// `--mark-compacted`. Keys keep their revisions.
    pub(crate) fn bump(self, revisions: u64) -> Result<Self, Error> {
        let revision = self.revision.checked_add_unsigned(revisions);
        let revision = revision.filter(|revision| *revision <= REVISION_MAX);
        let revision = revision
            .ok_or(Error::Content("the revision bump would exceed the maximum revision"))?;
        let deleted = self.deleted.filter(|_| revisions == 0);
        Ok(Self { revision, deleted, ..self })
    }

    /// The last revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The number of existing keys.
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// The first eight bytes of the file's hash.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Calls `write` with each chunk of the snapshot, and checks that the chunks form a valid
    /// store.
    ///
    /// # Errors
    ///
    /// The errors of `write`, and [`SnapshotError`] if the content does not form a valid store.
    pub fn write<E: From<SnapshotError>>(
        self,
        mut write: impl FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut snapshot = self.into_snapshot();
        let mut check = SnapshotLoader::new();
        while let Some(chunk) = snapshot.next_chunk(CHUNK_BYTES) {
            check.chunk(&chunk)?;
            check.discard_versions();
            write(chunk)?;
        }
        check.finish()?;
        Ok(())
    }

    pub(crate) fn into_store(self) -> Result<Store, SnapshotError> {
        let mut snapshot = self.into_snapshot();
        let mut store = SnapshotLoader::new();
        while let Some(chunk) = snapshot.next_chunk(CHUNK_BYTES) {
            store.chunk(&chunk)?;
        }
        store.finish()
    }

    fn into_snapshot(self) -> LiveSnapshot {
        let Self { revision, mut keys, deleted, leases, auth, .. } = self;
        if deleted.is_none() {
            keys.insert_placeholder(revision, Placeholder::Bump);
        }
        for (key, sub) in deleted.unwrap_or_default() {
            let gone = KeyValue { key: key.into(), mod_revision: revision, ..KeyValue::default() };
            keys.insert(sub, &gone);
        }
        LiveSnapshot::new(revision, revision, keys, &leases, &auth)
    }
}

pub(crate) fn leases<S: Source + ?Sized>(
    reader: &Reader<'_, S>,
    buckets: &BTreeMap<Vec<u8>, Bucket>,
) -> Result<BTreeMap<LeaseId, LeaseState>, Error> {
    let mut leases = BTreeMap::new();
    if let Some(at) = buckets.get(schema::LEASES.as_bytes()) {
        reader.walk(at, &mut |_, value| {
            let lease = schema::Lease::decode(value)
                .map_err(|_| Error::Content("a lease cannot be decoded"))?;
            let (id, ttl_s) = (LeaseId(lease.id), lease.ttl.clamp(1, LEASE_TTL_MAX_S));
            let remaining_s = lease.remaining.clamp(0, ttl_s);
            leases.insert(id, LeaseState { id, ttl_s, remaining_s });
            Ok(())
        })?;
        leases.remove(&LeaseId::NONE);
    }
    Ok(leases)
}

pub(crate) fn auth<S: Source + ?Sized>(
    reader: &Reader<'_, S>,
    buckets: &BTreeMap<Vec<u8>, Bucket>,
) -> Result<Auth, Error> {
    let (mut enabled, mut auth_revision) = (false, 0);
    if let Some(at) = buckets.get(schema::AUTH.as_bytes()) {
        reader.walk(at, &mut |name, value| {
            if name == schema::AUTH_ENABLED {
                enabled = value.first() == Some(&1);
            } else if name == schema::AUTH_REVISION {
                auth_revision = value.first_chunk().map_or(0, |value| u64::from_be_bytes(*value));
            }
            Ok(())
        })?;
    }
    let (mut roles, mut users) = (Vec::new(), Vec::new());
    if let Some(at) = buckets.get(schema::ROLES.as_bytes()) {
        reader.walk(at, &mut |_, value| {
            roles.push(schema::parse_role(value)?);
            Ok(())
        })?;
    }
    if let Some(at) = buckets.get(schema::USERS.as_bytes()) {
        reader.walk(at, &mut |_, value| {
            users.push(schema::parse_user(value)?);
            Ok(())
        })?;
    }
    Ok(Auth::of_another_cluster(enabled, auth_revision, roles, users))
}

/// Validates the key version `kv`, and adds it to `keys`.
fn add_version(
    keys: &mut ForeignVersions,
    (main, sub): (i64, u32),
    kv: mvccpb::KeyValue,
) -> Result<(), Error> {
    if kv.key.is_empty() || kv.mod_revision != main {
        return Err(Error::Content("a key's mod_revision differs from its row's revision"));
    }
    if kv.version < 1 {
        return Err(Error::Content("a key has no version"));
    }
    let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
    keys.insert(sub, &KeyValue { key, create_revision, mod_revision, version, value, lease });
    Ok(())
}
