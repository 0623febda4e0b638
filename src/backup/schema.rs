//! The buckets of etcd's database, and the encoding of their entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, int64, key_len};

use crate::kv::{Auth, KeyValueRef, LeaseState, Permission, PermissionKind, UserRecord};
use crate::proto::authpb::permission::Type;
use crate::proto::{authpb, mvccpb};

use super::reader::Error;
use super::tree::Value;

/// The names of the buckets in etcd's database, in alphabetical order.
pub(super) const AUTH: &str = "auth";
pub(crate) const ROLES: &str = "authRoles";
pub(super) const USERS: &str = "authUsers";
pub(crate) const KEYS: &str = "key";
pub(super) const LEASES: &str = "lease";
pub(crate) const META: &str = "meta";

/// Buckets that etcd's own database has, but raft-node's backups lack.
pub(crate) const ALARMS: &str = "alarm";
pub(crate) const CLUSTER: &str = "cluster";
pub(crate) const MEMBERS: &str = "members";
pub(crate) const REMOVED_MEMBERS: &str = "members_removed";

/// The key in the bucket `meta` that holds the index of the last applied entry, in big-endian.
pub(super) const APPLIED: &str = "consistent_index";
/// The key in the bucket `meta` that holds the term of the last applied log entry, in big-endian.
pub(super) const TERM: &str = "term";
/// The entries of `meta` with the revisions of the last compaction.
pub(super) const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// The key in the bucket `meta` that holds the version of the schema. etcd writes it from 3.6 on.
pub(super) const VERSION: &str = "storageVersion";
/// The key in the bucket `meta` that holds Raft's voters and learners, as JSON. etcd writes it from
/// 3.5 on.
pub(crate) const ROLES_IN_RAFT: &str = "confState";
/// The key in the bucket `cluster` that holds the lowest etcd version among the members.
pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// The key in the bucket `auth` whose value is 1 while authentication is on.
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
/// The key in the bucket `auth` that holds the auth revision, in big-endian.
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

/// The suffix of a revision key that marks a deletion.
const DELETED: u8 = b't';

/// The version of this schema.
pub(crate) const STORAGE_VERSION: &str = "3.6.0";

/// The newest schema version that can be read. The schema of 3.7 is the same as that of 3.6.
const NEWEST_READABLE: (u32, u32) = (3, 7);

/// A lease in the bucket of leases.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
    #[prost(int64, tag = "3")]
    pub(super) remaining: i64,
}

/// Encodes a revision as a key. Both numbers are big-endian, so keys have the order of revisions.
pub(super) fn revision(main: i64, sub: u32) -> [u8; 17] {
    let mut key = [b'_'; 17];
    key[..8].copy_from_slice(&main.to_be_bytes());
    key[9..].copy_from_slice(&i64::from(sub).to_be_bytes());
    key
}

/// Encodes the revision key of a deletion. If the row's value is empty, the row only marks the
/// revision: it deletes no key that a client can read or watch.
pub(super) fn deletion(main: i64, sub: u32) -> Vec<u8> {
    [&revision(main, sub)[..], &[DELETED]].concat()
}

/// Decodes a revision key into the main revision, the sub-revision, and whether it is a deletion.
pub(crate) fn parse_revision(key: &[u8]) -> Result<(i64, u32, bool), Error> {
    let parse = || {
        let (main, rest) = key.split_first_chunk()?;
        let (sub, rest) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let deleted = match rest {
            [] => false,
            [DELETED] => true,
            _ => return None,
        };
        let (main, sub) = (i64::from_be_bytes(*main), i64::from_be_bytes(*sub));
        (1..i64::MAX).contains(&main).then_some((main, u32::try_from(sub).ok()?, deleted))
    };
    parse().ok_or(Error::Content("a stored revision number is invalid"))
}

/// Decodes the revision of a compaction. Unlike the revision of a key, it may be 0.
pub(super) fn parse_compaction(value: &[u8]) -> Result<i64, Error> {
    if value == revision(0, 0) { Ok(0) } else { Ok(parse_revision(value)?.0) }
}

/// The major and minor number of a version such as `3.6.0`.
pub(crate) fn parse_version(text: &[u8]) -> Option<(u32, u32)> {
    let mut numbers = std::str::from_utf8(text).ok()?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Refuses an unknown schema, since its entries may have other meanings.
pub(super) fn check_version(text: &[u8]) -> Result<(), Error> {
    if parse_version(text).is_some_and(|version| version <= NEWEST_READABLE) {
        return Ok(());
    }
    Err(Error::Version(String::from_utf8_lossy(text).chars().take(20).collect()))
}

/// Decodes a change of a key. Returns `None` for a row that only marks a revision. Both `etcdutl
/// snapshot restore --bump-revision` and [`Export`](super::Export) write such rows.
pub(crate) fn parse_change(value: Bytes) -> Result<Option<mvccpb::KeyValue>, Error> {
    if value.is_empty() {
        return Ok(None);
    }
    let kv = mvccpb::KeyValue::decode(value);
    kv.map(Some).map_err(|_| Error::Content("a key cannot be decoded"))
}

/// A change of a key, as a value in the bucket of keys: an encoded `mvccpb::KeyValue`. It is
/// encoded from the store's bytes, because the generated message would have to own them.
pub(super) struct Change<'a>(pub(super) KeyValueRef<'a>);

enum Field<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}

impl Change<'_> {
    /// Visits the fields that are encoded, with their numbers. Protobuf omits default values.
    fn visit_fields(&self, mut visit: impl FnMut(u32, Field<'_>)) {
        let mut visit_unless_default = |number, field: Field<'_>| match field {
            Field::Number(0) | Field::Bytes([]) => {}
            field => visit(number, field),
        };
        visit_unless_default(1, Field::Bytes(self.0.key));
        visit_unless_default(2, Field::Number(self.0.create_revision));
        visit_unless_default(3, Field::Number(self.0.mod_revision));
        visit_unless_default(4, Field::Number(self.0.version));
        visit_unless_default(5, Field::Bytes(self.0.value));
        visit_unless_default(6, Field::Number(self.0.lease));
    }
}

impl Value for Change<'_> {
    fn len_bytes(&self) -> usize {
        let mut sum = 0;
        self.visit_fields(|number, field| {
            sum += match field {
                Field::Number(value) => int64::encoded_len(number, &value),
                Field::Bytes(bytes) => {
                    key_len(number) + encoded_len_varint(bytes.len() as u64) + bytes.len()
                }
            };
        });
        sum
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.visit_fields(|number, field| match field {
            Field::Number(value) => int64::encode(number, &value, out),
            Field::Bytes(bytes) => {
                encode_key(number, WireType::LengthDelimited, out);
                encode_varint(bytes.len() as u64, out);
                out.extend_from_slice(bytes);
            }
        });
    }
}

/// Encodes a lease without its remaining time. Unless lease checkpoints are enabled, etcd never
/// clears that field, so every renewal would reset the lease to that time instead of its full TTL.
pub(super) fn lease(state: LeaseState) -> Vec<u8> {
    Lease { id: state.id.0, ttl: state.ttl_s, remaining: 0 }.encode_to_vec()
}

/// The entries of a bucket, in order.
pub(super) type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// The buckets for users and roles, in order.
pub(crate) fn auth(auth: &Auth) -> [(&'static str, Entries); 3] {
    let status = vec![
        (AUTH_ENABLED.to_vec(), vec![u8::from(auth.is_enabled())]),
        (AUTH_REVISION.to_vec(), auth.revision().to_be_bytes().to_vec()),
    ];
    let role = |(name, permissions): (String, Vec<Permission>)| {
        let key_permission = permissions.into_iter().map(permission_message).collect();
        let name = name.into_bytes();
        let role = authpb::Role { name: name.clone().into(), key_permission };
        (name, role.encode_to_vec())
    };
    let user = |user: UserRecord| {
        let UserRecord { name, password_hash, no_password, roles } = user;
        let name = name.into_bytes();
        let options = Some(authpb::UserAddOptions { no_password });
        let user =
            authpb::User { name: name.clone().into(), password: password_hash, roles, options };
        (name, user.encode_to_vec())
    };
    let roles = auth.roles().map(role).collect();
    let users = auth.users().map(user).collect();
    [(AUTH, status), (ROLES, roles), (USERS, users)]
}

/// Decodes a role and its permissions. Permissions for the same range are merged, because etcd may
/// list a range twice and then honours both entries.
pub(super) fn parse_role(value: Bytes) -> Result<(String, Vec<Permission>), Error> {
    let unreadable = Error::Content("a role cannot be decoded");
    let Ok(role) = authpb::Role::decode(value) else { return Err(unreadable) };
    let mut kinds = BTreeMap::new();
    for message in role.key_permission {
        let Permission { kind, key, range_end } = permission(&message);
        let known = kinds.entry((key, range_end)).or_insert(kind);
        if *known != kind {
            *known = PermissionKind::ReadWrite;
        }
    }
    let permission = |((key, range_end), kind)| Permission { kind, key, range_end };
    Ok((text(&role.name)?, kinds.into_iter().map(permission).collect()))
}

/// Whether an encoded role has two permissions for the same key range. [`parse_role`] merges such
/// duplicates.
pub(crate) fn repeats_a_range(role: Bytes) -> bool {
    let listed = authpb::Role::decode(role.clone()).map_or(0, |role| role.key_permission.len());
    parse_role(role).is_ok_and(|(_, merged)| merged.len() < listed)
}

pub(crate) fn permission_message(permission: Permission) -> authpb::Permission {
    let Permission { kind, key, range_end } = permission;
    let kind = match kind {
        PermissionKind::Read => Type::Read,
        PermissionKind::Write => Type::Write,
        PermissionKind::ReadWrite => Type::Readwrite,
    };
    authpb::Permission { perm_type: kind.into(), key, range_end }
}

pub(crate) fn permission(message: &authpb::Permission) -> Permission {
    let kind = match message.perm_type() {
        Type::Read => PermissionKind::Read,
        Type::Write => PermissionKind::Write,
        Type::Readwrite => PermissionKind::ReadWrite,
    };
    Permission { kind, key: copy(&message.key), range_end: copy(&message.range_end) }
}

/// Decodes a user.
pub(super) fn parse_user(value: Bytes) -> Result<UserRecord, Error> {
    let unreadable = Error::Content("a user cannot be decoded");
    let Ok(user) = authpb::User::decode(value) else { return Err(unreadable) };
    Ok(UserRecord {
        name: text(&user.name)?,
        password_hash: copy(&user.password),
        no_password: user.options.is_some_and(|options| options.no_password),
        roles: user.roles,
    })
}

/// Copies the bytes, since a slice would keep its page in memory.
fn copy(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn text(name: &[u8]) -> Result<String, Error> {
    let text = std::str::from_utf8(name).map(str::to_owned);
    text.map_err(|_| Error::Content("the name of a user or role is not valid UTF-8"))
}

/// The entries of the bucket `meta`, which describe the file.
pub(crate) fn meta(compacted: i64, index: u64, term: u64) -> Vec<(&'static str, Vec<u8>)> {
    let mut entries = vec![
        (APPLIED, index.to_be_bytes().to_vec()),
        (VERSION, STORAGE_VERSION.as_bytes().to_vec()),
        (TERM, term.to_be_bytes().to_vec()),
    ];
    if compacted > 0 {
        let names = ["finishedCompactRev", "scheduledCompactRev"];
        entries.extend(names.map(|name| (name, revision(compacted, 0).to_vec())));
    }
    entries
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, any};
    use proptest::{prop_oneof, proptest};

    use super::*;

    proptest! {
        #[test]
        fn change_is_encoded_like_the_generated_message(
            lengths in [prop_oneof![Just(0), 0..300_usize], prop_oneof![Just(0), 0..300_usize]],
            numbers in proptest::array::uniform4(prop_oneof![Just(0), any::<i64>()]),
        ) {
            let (key, value) = (vec![1; lengths[0]], vec![2; lengths[1]]);
            let [create_revision, mod_revision, version, lease] = numbers;
            let change = Change(KeyValueRef {
                key: &key, create_revision, mod_revision, version, value: &value, lease,
            });
            let mut encoded = Vec::new();
            change.write(&mut encoded);
            assert_eq!(change.len_bytes(), encoded.len());
            let (key, value) = (key.into(), value.into());
            let kv = mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease };
            assert_eq!(encoded, kv.encode_to_vec());
        }
    }
}
