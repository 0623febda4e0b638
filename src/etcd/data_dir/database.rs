//! Reads etcd's own database: how far it has applied the log, and its store with the history.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use crate::kv::{ForeignVersions, KeyValue, LiveSnapshot};
use crate::proto::{etcdserverpb as pb, mvccpb};

use super::members::{Member, Membership};
use super::messages::{ConfState, parse_id};
use crate::backup::reader::{Bucket, Error, Reader, Source};
use crate::backup::{check, restore, schema};

/// The revision of a store before its first change.
const EMPTY_REVISION: i64 = 1;
/// The first etcd release that takes its members from the database.
const MEMBERS_IN_DATABASE: (u32, u32) = (3, 6);
/// The first etcd release that derives Raft's voters and learners from the database's member list.
const ROLES_FROM_MEMBERS: (u32, u32) = (3, 7);

/// The metadata of a database.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// The index of the last log entry that was applied to the database.
    pub(super) applied: u64,
    /// The members that the database lists. `None` before etcd 3.6, which does not use that list.
    pub(super) membership: Option<Membership>,
    /// Whether etcd derives Raft's voters and learners from `membership` when it starts.
    pub(super) list_decides_roles: bool,
    /// Raft's voters and learners as of `applied`. None up to etcd 3.4.
    pub(super) roles: Option<ConfState>,
    /// The active alarms, by member and kind.
    pub(super) alarms: BTreeSet<(u64, i32)>,
    /// Whether some role has two permissions for the same key range.
    pub(super) repeats_a_range: bool,
}

/// Reads the metadata of a database, without reading its keys.
pub(super) fn summary(source: &impl Source) -> Result<Summary, Error> {
    let reader = Reader::open(source)?;
    let buckets = reader.buckets()?;
    let rows = |name: &str| rows(&reader, buckets.get(name.as_bytes()));
    let applied = check::meta(&reader, &buckets)?.applied;
    let mut summary = Summary { applied, ..Summary::default() };
    // Determine the release from the cluster version. The storage version is unreliable, because an
    // older etcd keeps the storage version of a backup that it restores.
    let cluster = rows(schema::CLUSTER)?;
    let version = cluster.get(schema::CLUSTER_VERSION).and_then(|text| schema::parse_version(text));
    summary.list_decides_roles = version >= Some(ROLES_FROM_MEMBERS);
    if let Some(json) = rows(schema::META)?.get(schema::ROLES_IN_RAFT.as_bytes()) {
        let roles = serde_json::from_slice(json);
        summary.roles =
            Some(roles.map_err(|_| Error::Content("the voter list cannot be decoded"))?);
    }
    if version >= Some(MEMBERS_IN_DATABASE) {
        let membership = summary.membership.insert(Membership::default());
        for json in rows(schema::MEMBERS)?.values() {
            let member: Member = serde_json::from_slice(json)
                .map_err(|_| Error::Content("a member record cannot be decoded"))?;
            membership.members.insert(member.id, member);
        }
        let removed = rows(schema::REMOVED_MEMBERS)?;
        membership.removed = removed.keys().filter_map(|hex| parse_id(hex)).collect();
    }
    for alarm in rows(schema::ALARMS)?.keys() {
        let alarm = pb::AlarmMember::decode(alarm.as_slice())
            .map_err(|_| Error::Content("an alarm cannot be decoded"))?;
        summary.alarms.insert((alarm.member_id, alarm.alarm));
    }
    summary.repeats_a_range = rows(schema::ROLES)?.into_values().any(schema::repeats_a_range);
    Ok(summary)
}

fn rows<S: Source>(
    reader: &Reader<'_, S>,
    bucket: Option<&Bucket>,
) -> Result<BTreeMap<Vec<u8>, Bytes>, Error> {
    let mut rows = BTreeMap::new();
    if let Some(bucket) = bucket {
        reader.walk(bucket, &mut |key, value| {
            rows.insert(key.to_vec(), value);
            Ok(())
        })?;
    }
    Ok(rows)
}

/// How much of etcd's history an import keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum History {
    /// All history since etcd's last compaction.
    Kept,
    /// Only the present state of each key.
    Compacted,
}

/// Reads the keys, leases, users and roles of a database.
pub(super) fn store(source: &impl Source, history: History) -> Result<LiveSnapshot, Error> {
    let reader = Reader::open(source)?;
    let buckets = reader.buckets()?;
    let compacted = check::meta(&reader, &buckets)?.compacted;
    let mut versions = Versions {
        keys: ForeignVersions::default(),
        revision: compacted.max(EMPTY_REVISION),
        horizon: if history == History::Kept { compacted } else { i64::MAX },
    };
    let keys = buckets
        .get(schema::KEYS.as_bytes())
        .ok_or(Error::Content("the `key` bucket is missing"))?;
    reader.walk(keys, &mut |at, value| versions.push(at, value))?;
    let leases = restore::leases(&reader, &buckets)?;
    let auth = restore::auth(&reader, &buckets)?;
    let Versions { keys, revision, horizon } = versions;
    Ok(LiveSnapshot::new(revision, horizon.min(revision), keys, &leases, &auth))
}

/// The key versions that have been read so far.
struct Versions {
    keys: ForeignVersions,
    revision: i64,
    /// The revision at which the imported store is compacted.
    horizon: i64,
}

impl Versions {
    /// Adds the next row of the bucket of keys.
    fn push(&mut self, at: &[u8], value: Bytes) -> Result<(), Error> {
        let (main, sub, is_deletion) = schema::parse_revision(at)?;
        let change = schema::parse_change(value)?;
        // If the revisions have a gap, treat the history before it as compacted. Restoring a backup
        // leaves such gaps, but the store's history must be contiguous.
        if change.is_none() || main - 1 > self.revision {
            self.horizon = self.horizon.max(main);
        }
        self.revision = self.revision.max(main);
        let Some(kv) = change else { return Ok(()) };
        if kv.key.is_empty() || (!is_deletion && kv.mod_revision != main) {
            return Err(Error::Content("a key's mod_revision differs from its row's revision"));
        }
        if main <= self.horizon {
            self.keys.remove(&kv.key);
        }
        if !is_deletion || main >= self.horizon {
            let mvccpb::KeyValue { key, create_revision, version, value, lease, .. } = kv;
            let kv = KeyValue { key, create_revision, mod_revision: main, version, value, lease };
            self.keys.insert(sub, &kv);
        }
        Ok(())
    }
}
