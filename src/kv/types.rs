//! Requests and responses with etcd's names, independent of protobuf. Revisions and lease ids are
//! plain `i64`, as in the client API.
//!
//! A response contains its revision; the API adds cluster, member and term.

use bytes::Bytes;

use super::auth::AuthResponse;

/// A key and its state at a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyValue {
    /// The key, which is never empty.
    pub key: Bytes,
    /// The revision at which the key was last created.
    pub create_revision: i64,
    /// The revision of the last put.
    pub mod_revision: i64,
    /// The number of puts since the key was created. A new key has 1.
    pub version: i64,
    /// The value.
    pub value: Bytes,
    /// The lease to which the key is attached, or 0.
    pub lease: i64,
}

/// The order in which a range is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SortOrder {
    /// No order was requested. The result is in ascending order of the sort target.
    #[default]
    None,
    /// Ascending.
    Ascend,
    /// Descending.
    Descend,
}

/// The field by which a range is sorted. Equal elements stay in order of their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The creation revision.
    Create,
    /// The modification revision.
    Mod,
    /// The value.
    Value,
}

/// A request to read keys. It lacks etcd's `serializable` flag, because the store always returns
/// its applied state. For a linearizable read, the caller waits for the read index first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangeRequest {
    /// The first key.
    pub key: Bytes,
    /// The end of the range, exclusive. If it is empty, the range is only `key`. If it is one zero
    /// byte, the range has no end.
    pub range_end: Bytes,
    /// The maximum number of keys to return. 0 or less means no limit.
    pub limit: i64,
    /// The revision to read. 0 or less means the current one.
    pub revision: i64,
    /// The sort order.
    pub sort_order: SortOrder,
    /// The sort target.
    pub sort_target: SortTarget,
    /// Returns keys without values.
    pub keys_only: bool,
    /// Returns only the number of keys. Ignores `limit`.
    pub count_only: bool,
    /// Excludes keys that were last modified before this revision. 0 means no bound.
    pub min_mod_revision: i64,
    /// Excludes keys that were last modified after this revision. 0 means no bound.
    pub max_mod_revision: i64,
    /// Excludes keys that were created before this revision. 0 means no bound.
    pub min_create_revision: i64,
    /// Excludes keys that were created after this revision. 0 means no bound.
    pub max_create_revision: i64,
}

/// The response to a [`RangeRequest`]. `L` holds the keys: either copies in a `Vec`, or references
/// into the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse<L = Vec<KeyValue>> {
    /// The current revision of the store, even if an older one was read.
    pub revision: i64,
    /// The keys, sorted and limited.
    pub kvs: L,
    /// Whether there are more keys than the limit.
    pub more: bool,
    /// The number of keys in the range, regardless of limit and filters.
    pub count: i64,
}

/// Writes a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PutRequest {
    /// The key.
    pub key: Bytes,
    /// The new value.
    pub value: Bytes,
    /// The lease to which the key is attached from now on. 0 means none.
    pub lease: i64,
    /// Returns the previous state of the key.
    pub prev_kv: bool,
    /// Keeps the current value.
    pub ignore_value: bool,
    /// Keeps the current lease.
    pub ignore_lease: bool,
}

/// The response to a [`PutRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of this put.
    pub revision: i64,
    /// The previous state of the key, if it was requested and the key existed.
    pub prev_kv: Option<KeyValue>,
}

/// Deletes keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DeleteRangeRequest {
    /// The first key.
    pub key: Bytes,
    /// The end of the range, as in [`RangeRequest::range_end`].
    pub range_end: Bytes,
    /// Returns the deleted keys.
    pub prev_kv: bool,
}

/// The response to a [`DeleteRangeRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeResponse<L = Vec<KeyValue>> {
    /// The revision of the deletion, or the current one if no key was deleted.
    pub revision: i64,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted keys in order, if they were requested.
    pub prev_kvs: L,
}

/// The required result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CompareResult {
    /// The compared field equals the given value.
    Equal,
    /// The compared field is greater than the given value.
    Greater,
    /// The compared field is less than the given value.
    Less,
    /// The compared field differs from the given value.
    NotEqual,
}

/// The field of a key that a transaction compares, with the value to compare it against.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CompareTarget {
    /// Compares the key's version, which is 0 for a missing key.
    Version(i64),
    /// Compares the key's creation revision, which is 0 for a missing key.
    Create(i64),
    /// Compares the key's modification revision, which is 0 for a missing key.
    Mod(i64),
    /// Compares the key's value. Every value comparison fails for a missing key.
    Value(Bytes),
    /// The lease. A missing key has 0.
    Lease(i64),
}

/// A condition on one key, or on every key of a range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Compare {
    /// The first key.
    pub key: Bytes,
    /// The end of the range, as in [`RangeRequest::range_end`].
    pub range_end: Bytes,
    /// The required result.
    pub result: CompareResult,
    /// The compared field, and the value to compare it with.
    pub target: CompareTarget,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RequestOp {
    /// Reads keys.
    Range(RangeRequest),
    /// Writes a key.
    Put(PutRequest),
    /// Deletes keys.
    DeleteRange(DeleteRangeRequest),
    /// A nested transaction.
    Txn(TxnRequest),
}

/// Executes `success` if all comparisons hold, and otherwise `failure`, at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TxnRequest {
    /// The comparisons. All are evaluated on the state before the whole transaction.
    pub compare: Vec<Compare>,
    /// The operations if all comparisons hold.
    pub success: Vec<RequestOp>,
    /// The operations if any comparison fails.
    pub failure: Vec<RequestOp>,
}

impl TxnRequest {
    /// Whether neither branch, at any depth, can write. Such a transaction needs no log entry.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            RequestOp::Range(_) => true,
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
            RequestOp::Txn(inner) => inner.is_read_only(),
        })
    }
}

/// The response to an operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseOp<L = Vec<KeyValue>> {
    /// The response to a read.
    Range(RangeResponse<L>),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a deletion.
    DeleteRange(DeleteRangeResponse<L>),
    /// The response to a nested transaction. Its `revision` is 0, since etcd leaves this header
    /// empty.
    Txn(TxnResponse<L>),
}

/// The response to a [`TxnRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResponse<L = Vec<KeyValue>> {
    /// The revision after the transaction. It is unchanged if nothing was written.
    pub revision: i64,
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The response to each operation of the executed branch.
    pub responses: Vec<ResponseOp<L>>,
}

/// Discards the history before a revision. etcd's `physical` option, which waits until the memory
/// is freed, is left to the caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CompactionRequest {
    /// The oldest revision that stays readable.
    pub revision: i64,
}

/// The response to a [`CompactionRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionResponse {
    /// The revision of the store, which a compaction does not change.
    pub revision: i64,
}

/// The id of a lease. Clients may choose it, and it may be negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// Means no lease.
    pub const NONE: Self = Self(0);
}

/// A lease in the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseState {
    /// The id of the lease.
    pub id: LeaseId,
    /// The time to live in seconds.
    pub ttl_s: i64,
    /// The remaining time at the last checkpoint, or 0 if there was none.
    pub remaining_s: i64,
}

/// Grants a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseGrantRequest {
    /// The id of the new lease.
    pub id: LeaseId,
    /// The seconds after which the lease expires, unless it is kept alive.
    pub ttl_s: i64,
}

/// The response to a [`LeaseGrantRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseGrantResponse {
    /// The current revision of the store. Granting a lease does not change it.
    pub revision: i64,
    /// The lease.
    pub id: LeaseId,
    /// The granted time to live in seconds.
    pub ttl_s: i64,
}

/// Revokes a lease and deletes its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseRevokeRequest {
    /// The lease.
    pub id: LeaseId,
    /// The term in which the leader decided that the lease has expired. The command has no effect
    /// in another term. None if a client revokes the lease.
    pub expired_in: Option<u64>,
}

/// The response to a [`LeaseRevokeRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseRevokeResponse {
    /// The revision of the store. It is unchanged if the lease had no keys.
    pub revision: i64,
}

/// The remaining time of a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseCheckpoint {
    /// The lease.
    pub id: LeaseId,
    /// The remaining time in seconds. 0 means the whole time to live.
    pub remaining_s: i64,
}

/// Records the remaining time of leases, for the next leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseCheckpointRequest {
    /// The term of the leader that measured the time. The command has no effect in another term.
    pub term: u64,
    /// The remaining time of each lease.
    pub leases: Vec<LeaseCheckpoint>,
}

/// The response to a [`LeaseCheckpointRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseCheckpointResponse {
    /// The current revision of the store. A lease checkpoint does not change it.
    pub revision: i64,
}

/// The kind of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// There is no space for more data: the quota is reached or a disk is full.
    NoSpace,
    /// The data of a member differs from that of the others.
    Corrupt,
}

/// A fault of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alarm {
    /// The id of the member, or 0 if it is unknown. The member need not exist.
    pub member: u64,
    /// The kind of the fault.
    pub kind: AlarmKind,
}

/// What an [`AlarmRequest`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AlarmAction {
    /// Activates the alarm.
    Raise,
    /// Deactivates the alarm.
    Clear,
}

/// Raises or clears an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AlarmRequest {
    /// Whether to raise or to clear the alarm.
    pub action: AlarmAction,
    /// The alarm.
    pub alarm: Alarm,
    /// Whether the request comes from a member rather than a client. Such a request cannot clear an
    /// alarm that a client raised.
    pub automatic: bool,
}

/// The response to an [`AlarmRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlarmResponse {
    /// The revision of the store, which an alarm does not change.
    pub revision: i64,
    /// The alarm that was raised or cleared. Empty if a request to clear it had no effect.
    pub alarms: Vec<Alarm>,
}

/// Starts a hash check, which compares the members' data at this position of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HashCheckRequest {
    /// The ids of all members.
    pub members: Vec<u64>,
}

/// The response to a [`HashCheckRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashCheckResponse {
    /// The revision of the store, which a hash check does not change.
    pub revision: i64,
}

/// Reports the hash of a member's data for a hash check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HashReportRequest {
    /// The log index of the [`HashCheckRequest`].
    pub check: u64,
    /// The member.
    pub member: u64,
    /// See [`StoreHash::hash`](super::StoreHash::hash).
    pub hash: u32,
}

/// The response to a [`HashReportRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashReportResponse {
    /// The current revision of the store. A hash report does not change it.
    pub revision: i64,
}

/// The response to a [`Command`](super::Command).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response<L = Vec<KeyValue>> {
    /// The response to a put.
    Put(PutResponse),
    /// The response to a deletion.
    DeleteRange(DeleteRangeResponse<L>),
    /// The response to a transaction.
    Txn(TxnResponse<L>),
    /// The response to a compaction.
    Compact(CompactionResponse),
    /// The response to a lease grant.
    LeaseGrant(LeaseGrantResponse),
    /// The response to a lease revocation.
    LeaseRevoke(LeaseRevokeResponse),
    /// The response to a lease checkpoint.
    LeaseCheckpoint(LeaseCheckpointResponse),
    /// The response to raising or clearing an alarm.
    Alarm(AlarmResponse),
    /// The response to starting a hash check.
    HashCheck(HashCheckResponse),
    /// The response to a member's hash report.
    HashReport(HashReportResponse),
    /// The response to a request about users and roles.
    Auth(AuthResponse),
}

/// The kind of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// The key was put.
    Put,
    /// The key was deleted.
    Delete,
}

/// A change of a key, as watches receive it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The new state of the key. For a deletion, only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// The previous state of the key. `None` if it was not requested, is compacted, or the key is
    /// new.
    pub prev_kv: Option<KeyValue>,
}

impl Event {
    /// The approximate size in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 64;
        let of = |kv: &KeyValue| OVERHEAD_BYTES + kv.key.len() + kv.value.len();
        of(&self.kv) + self.prev_kv.as_ref().map_or(0, of)
    }
}
