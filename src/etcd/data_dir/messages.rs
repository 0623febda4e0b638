//! The messages in etcd's log and snapshot files, with the fields that an import reads or a
//! revert writes. As in etcd, a `required` field is written even if it is zero.

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::proto::etcdserverpb as pb;

use super::Position;

/// A record of the write-ahead log.
#[derive(Clone, PartialEq, Message)]
pub(super) struct EtcdRecord {
    #[prost(int64, tag = "1")]
    pub(super) kind: i64,
    /// The CRC-32C of the data of all records so far.
    #[prost(uint32, required, tag = "2")]
    pub(super) crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

impl EtcdRecord {
    pub(super) const OWNER: i64 = 1;
    pub(super) const ENTRY: i64 = 2;
    pub(super) const HARD_STATE: i64 = 3;
    pub(super) const CRC_SEED: i64 = 4;
    pub(super) const SNAPSHOT: i64 = 5;

    pub(super) fn content<M: Message + Default>(self) -> Result<M, &'static str> {
        M::decode(self.data).map_err(|_| "a record cannot be decoded")
    }
}

/// The member and the cluster that a log belongs to.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Owner {
    #[prost(uint64, tag = "1")]
    pub(super) member_id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster_id: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, required, tag = "2")]
    pub(super) vote: u64,
    #[prost(uint64, tag = "3")]
    pub(super) commit: u64,
}

/// The log record for a snapshot that was saved or received.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotMark {
    #[prost(uint64, required, tag = "1")]
    pub(super) index: u64,
    #[prost(uint64, required, tag = "2")]
    pub(super) term: u64,
    #[prost(message, optional, tag = "3")]
    pub(super) members: Option<ConfState>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(int32, required, tag = "1")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

/// The payload of an entry.
pub(super) enum Payload {
    Request(Box<Request>),
    V2(V2Request),
    Change(ConfChange),
}

impl Entry {
    pub(super) const NORMAL: i32 = 0;
    pub(super) const CONF_CHANGE: i32 = 1;

    pub(super) fn position(&self) -> Position {
        Position { term: self.term, index: self.index }
    }

    /// Whether this entry adds, updates or removes a member.
    pub(super) fn is_change(&self) -> bool {
        self.kind != Self::NORMAL
    }

    /// If this entry announces a member's name, returns the member's id and name.
    pub(super) fn published(&self) -> Option<(u64, String)> {
        match self.payload()? {
            Payload::Request(request) => match request.body? {
                Body::Publish(publish) => Some((publish.member_id, publish.attributes.name)),
                _ => None,
            },
            Payload::V2(V2Request { path, value, .. }) => {
                let id = path.strip_prefix(b"/0/members/")?.strip_suffix(b"/attributes")?;
                Some((parse_id(id)?, serde_json::from_slice::<Attributes>(&value).ok()?.name))
            }
            Payload::Change(_) => None,
        }
    }

    /// If this entry is a client's write to the v2 store, returns the request.
    pub(super) fn v2_write(&self) -> Option<V2Request> {
        let request = V2Request::decode(self.data.clone()).ok().filter(|_| !self.is_change())?;
        let is_write = matches!(&request.method[..], b"PUT" | b"POST" | b"DELETE");
        (is_write && request.path.starts_with(b"/1/")).then_some(request)
    }

    /// Decodes the entry's data. Returns `None` if it is invalid.
    pub(super) fn payload(&self) -> Option<Payload> {
        let data = || self.data.clone();
        match self.kind {
            // Nothing marks a v2 request, so try v3 first and fall back to v2.
            Self::NORMAL => Request::decode(data())
                .map(|request| Payload::Request(request.into()))
                .or_else(|_| V2Request::decode(data()).map(Payload::V2))
                .ok(),
            Self::CONF_CHANGE => ConfChange::decode(data()).map(Payload::Change).ok(),
            _ => None,
        }
    }
}

/// Decodes a hexadecimal member id, as etcd writes it in keys and paths.
pub(super) fn parse_id(hex: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok()
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ConfChange {
    #[prost(uint64, required, tag = "1")]
    pub(super) request_id: u64,
    #[prost(int32, required, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) member_id: u64,
    /// The member, as JSON.
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) context: Bytes,
}

impl ConfChange {
    pub(super) const ADD: i32 = 0;
    pub(super) const REMOVE: i32 = 1;
    pub(super) const UPDATE: i32 = 2;
    pub(super) const ADD_LEARNER: i32 = 3;
}

/// A request to the v2 store. Up to etcd 3.5, members also use it to publish their names.
#[derive(Clone, PartialEq, Message)]
pub(super) struct V2Request {
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: Bytes,
}

/// etcd's `InternalRaftRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Request {
    #[prost(message, optional, tag = "100")]
    pub(super) header: Option<Header>,
    /// The operation, or `None` if it changes no state that is imported.
    #[prost(
        oneof = "Body",
        tags = "4, 5, 6, 7, 8, 9, 10, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, \
                1204, 1301"
    )]
    pub(super) body: Option<Body>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Header {
    #[prost(string, tag = "2")]
    pub(super) user: String,
    #[prost(uint64, tag = "3")]
    pub(super) auth_revision: u64,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Body {
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compact(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "1000")]
    AuthEnable(pb::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    AuthDisable(pb::AuthDisableRequest),
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    #[prost(message, tag = "1301")]
    Publish(Publish),
}

/// The request with which a member publishes its name, from etcd 3.6 on.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Publish {
    #[prost(uint64, tag = "1")]
    pub(super) member_id: u64,
    #[prost(message, required, tag = "2")]
    pub(super) attributes: Attributes,
}

#[derive(Clone, PartialEq, Message, serde::Deserialize)]
pub(super) struct Attributes {
    #[prost(string, tag = "1")]
    #[serde(default)]
    pub(super) name: String,
}

/// A file `snap/*.snap`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub(super) crc: u32,
    /// A [`SnapshotContent`].
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotContent {
    /// The v2 store, encoded as JSON.
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) v2_store: Bytes,
    #[prost(message, required, tag = "2")]
    pub(super) meta: SnapshotMeta,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotMeta {
    #[prost(message, required, tag = "1")]
    pub(super) members: ConfState,
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
    #[prost(uint64, tag = "3")]
    pub(super) term: u64,
}

#[derive(Clone, PartialEq, Message, serde::Deserialize)]
#[serde(default)]
pub(super) struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub(super) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(super) learners: Vec<u64>,
    #[prost(bool, required, tag = "5")]
    pub(super) auto_leave: bool,
}
