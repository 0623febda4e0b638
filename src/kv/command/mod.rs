//! Commands, and their encoding in the log.
//!
//! A command is a byte for the version of the format, a byte for its kind, and its fields in order.
//! Every member decodes the same bytes to the same command or to the same error. A new kind gets a
//! new number, and a new field a new version, so an older member stops before a command that it
//! does not understand, instead of applying a part of it. No member may write such a command before
//! all understand it (docs/adr/0024-the-version-of-a-cluster.md). Kinds 5 to 9 are for leases, 10
//! to 12 for alarms and hash checks, 13 for a transaction beyond the default limit of operations,
//! and those from 20 on for users. The version also determines whether the command has an identity:
//! see [`Envelope`](super::Envelope).

pub(crate) mod codec;
pub(crate) mod validate;
pub(crate) mod write_request;

use super::auth::{self, AuthRequest};
use super::types::{
    Alarm, AlarmAction, AlarmKind, AlarmRequest, CompactionRequest, Compare, CompareResult,
    CompareTarget, DeleteRangeRequest, HashCheckRequest, HashReportRequest, LeaseCheckpoint,
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseId, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};
use codec::{DecodeError, Reader, put_bytes, put_i64, put_u64};
use validate::{TXN_DEPTH_MAX, TXN_OPS_MAX};

/// The bytes that a lease counts toward the quota, as in etcd.
const LEASE_COST_BYTES: u64 = 64;

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Writes a key.
    Put(PutRequest),
    /// Deletes keys.
    DeleteRange(DeleteRangeRequest),
    /// Executes several operations at one revision, under conditions.
    Txn(TxnRequest),
    /// Discards history.
    Compact(CompactionRequest),
    /// Grants a lease.
    LeaseGrant(LeaseGrantRequest),
    /// Revokes a lease.
    LeaseRevoke(LeaseRevokeRequest),
    /// Records the remaining time of leases.
    LeaseCheckpoint(LeaseCheckpointRequest),
    /// Raises or clears an alarm.
    Alarm(AlarmRequest),
    /// Begins a hash check, which compares the members' data.
    HashCheck(HashCheckRequest),
    /// A member's report for a hash check.
    HashReport(HashReportRequest),
    /// Reads or changes users and roles.
    Auth(AuthRequest),
}

impl Command {
    /// Writes the kind and the fields. Panics if transactions are nested beyond [`TXN_DEPTH_MAX`]:
    /// no member could decode the entry. Validation rejects such a command before.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Put(request) => {
                out.push(1);
                put_put(out, request);
            }
            Self::DeleteRange(request) => {
                out.push(2);
                put_delete(out, request);
            }
            Self::Txn(request) => {
                out.push(txn_kind(request));
                put_txn(out, request, TXN_DEPTH_MAX);
            }
            Self::Compact(request) => {
                out.push(4);
                put_i64(out, request.revision);
            }
            Self::LeaseGrant(request) => {
                out.push(5);
                put_i64(out, request.id.0);
                put_i64(out, request.ttl_s);
            }
            Self::LeaseRevoke(request) => {
                out.push(6);
                put_revoke(out, request);
            }
            Self::LeaseCheckpoint(request) => {
                out.push(7);
                put_checkpoint(out, request);
            }
            Self::Alarm(request) => {
                out.push(10);
                put_alarm(out, request);
            }
            Self::HashCheck(request) => {
                out.push(11);
                put_members(out, &request.members);
            }
            Self::HashReport(request) => {
                out.push(12);
                put_u64(out, request.check);
                put_u64(out, request.member);
                put_u64(out, u64::from(request.hash));
            }
            Self::Auth(request) => auth::put_request(out, request),
        }
    }

    /// Decodes what [`write`](Self::write) has written.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8("command")? {
            1 => Self::Put(read_put(reader)?),
            2 => Self::DeleteRange(read_delete(reader)?),
            3 | 13 => Self::Txn(read_txn(reader, TXN_DEPTH_MAX)?),
            4 => Self::Compact(CompactionRequest { revision: reader.i64("revision")? }),
            5 => Self::LeaseGrant(LeaseGrantRequest {
                id: LeaseId(reader.i64("lease")?),
                ttl_s: reader.i64("time to live")?,
            }),
            6 => Self::LeaseRevoke(read_revoke(reader)?),
            7 => Self::LeaseCheckpoint(read_checkpoint(reader)?),
            10 => Self::Alarm(read_alarm(reader)?),
            11 => Self::HashCheck(HashCheckRequest { members: read_members(reader)? }),
            12 => Self::HashReport(HashReportRequest {
                check: reader.u64("check")?,
                member: reader.u64("member")?,
                hash: reader.u32("hash")?,
            }),
            kind => Self::Auth(auth::read_request(kind, reader)?),
        })
    }

    /// The bytes that the command may add to the store, as etcd counts them for the quota. For a
    /// transaction, the larger branch counts.
    pub fn cost_bytes(&self) -> u64 {
        match self {
            Self::Put(request) => put_cost(request),
            Self::Txn(request) => txn_cost(request),
            Self::LeaseGrant(_) => LEASE_COST_BYTES,
            Self::Auth(request) => request.cost_bytes(),
            Self::DeleteRange(_)
            | Self::Compact(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoint(_)
            | Self::Alarm(_)
            | Self::HashCheck(_)
            | Self::HashReport(_) => 0,
        }
    }

    /// Whether the command changes keys, history or leases.
    pub(crate) fn changes_data(&self) -> bool {
        match self {
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compact(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_) => true,
            Self::LeaseCheckpoint(_)
            | Self::Alarm(_)
            | Self::HashCheck(_)
            | Self::HashReport(_)
            | Self::Auth(_) => false,
        }
    }

    /// Whether the command lists every key that it reads or changes, so that its apply time is
    /// proportional to its size. Ranges, compactions and lease revocations can take time
    /// proportional to the size of the store.
    pub(crate) fn names_its_keys(&self) -> bool {
        match self {
            Self::Put(_)
            | Self::LeaseGrant(_)
            | Self::LeaseCheckpoint(_)
            | Self::Alarm(_)
            | Self::HashCheck(_)
            | Self::HashReport(_) => true,
            Self::DeleteRange(request) => request.range_end.is_empty(),
            Self::Txn(request) => txn_names_its_keys(request),
            // The size of these commands does not bound their work. For example, a small auth
            // request may update or list any number of users.
            Self::Compact(_) | Self::LeaseRevoke(_) | Self::Auth(_) => false,
        }
    }

    /// Estimates the encoded size of the command, to preallocate the buffer.
    pub(super) fn size_hint(&self) -> usize {
        match self {
            Self::Put(request) => 32 + request.key.len() + request.value.len(),
            Self::DeleteRange(request) => 32 + request.key.len() + request.range_end.len(),
            Self::Txn(request) => txn_size_hint(request),
            Self::Compact(_) | Self::Alarm(_) => 16,
            Self::HashCheck(request) => 32 + 10 * request.members.len(),
            Self::LeaseGrant(_) | Self::LeaseRevoke(_) | Self::HashReport(_) => 32,
            Self::LeaseCheckpoint(request) => 32 + 16 * request.leases.len(),
            Self::Auth(_) => 128,
        }
    }
}

/// The kind byte of a transaction: 3, or 13 if it exceeds the default operation limit. Both are
/// read alike. But release 0.7.0 halts before such a transaction of kind 3, so only a release that
/// shares no cluster with 0.7.0 can stop writing 13 (ADR 24).
fn txn_kind(request: &TxnRequest) -> u8 {
    if txn_ops(request) <= TXN_OPS_MAX { 3 } else { 13 }
}

/// The smallest limit on operations per transaction that would still allow `request`.
fn txn_ops(request: &TxnRequest) -> usize {
    let inner = request.success.iter().chain(&request.failure).map(|op| match op {
        RequestOp::Txn(inner) => txn_ops(inner),
        RequestOp::Range(_) | RequestOp::Put(_) | RequestOp::DeleteRange(_) => 0,
    });
    let outer = request.compare.len().max(request.success.len()).max(request.failure.len());
    outer + inner.max().unwrap_or(0)
}

/// [`Command::size_hint`] for a transaction. It avoids a reallocation after a large value, which
/// would copy the value and double the buffer.
fn txn_size_hint(request: &TxnRequest) -> usize {
    const NUMBERS_BYTES: usize = 32;
    let compares = request.compare.iter().map(|compare| {
        let value_bytes = match &compare.target {
            CompareTarget::Value(value) => value.len(),
            CompareTarget::Version(_)
            | CompareTarget::Create(_)
            | CompareTarget::Mod(_)
            | CompareTarget::Lease(_) => 0,
        };
        NUMBERS_BYTES + compare.key.len() + compare.range_end.len() + value_bytes
    });
    let ops = request.success.iter().chain(&request.failure).map(|op| match op {
        RequestOp::Put(request) => NUMBERS_BYTES + request.key.len() + request.value.len(),
        RequestOp::Range(request) => NUMBERS_BYTES + request.key.len() + request.range_end.len(),
        RequestOp::DeleteRange(request) => {
            NUMBERS_BYTES + request.key.len() + request.range_end.len()
        }
        RequestOp::Txn(inner) => txn_size_hint(inner),
    });
    NUMBERS_BYTES + compares.sum::<usize>() + ops.sum::<usize>()
}

fn txn_names_its_keys(request: &TxnRequest) -> bool {
    request.compare.iter().all(|compare| compare.range_end.is_empty())
        && request.success.iter().chain(&request.failure).all(|op| match op {
            RequestOp::Put(_) => true,
            RequestOp::Range(request) => request.range_end.is_empty(),
            RequestOp::DeleteRange(request) => request.range_end.is_empty(),
            RequestOp::Txn(inner) => txn_names_its_keys(inner),
        })
}

pub(super) fn put_cost(request: &PutRequest) -> u64 {
    const OVERHEAD_BYTES: usize = 256;
    (OVERHEAD_BYTES + request.key.len() + request.value.len()) as u64
}

fn txn_cost(request: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| {
        let costs = ops.iter().map(|op| match op {
            RequestOp::Put(request) => put_cost(request),
            RequestOp::Txn(inner) => txn_cost(inner),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
        });
        costs.sum::<u64>()
    };
    branch(&request.success).max(branch(&request.failure))
}

fn put_revoke(out: &mut Vec<u8>, request: &LeaseRevokeRequest) {
    out.push(flags([request.expired_in.is_some()]));
    put_i64(out, request.id.0);
    if let Some(term) = request.expired_in {
        put_u64(out, term);
    }
}

fn read_revoke(reader: &mut Reader<'_>) -> Result<LeaseRevokeRequest, DecodeError> {
    let [expired] = read_flags(reader)?;
    let id = LeaseId(reader.i64("lease")?);
    let expired_in = if expired { Some(reader.u64("term")?) } else { None };
    Ok(LeaseRevokeRequest { id, expired_in })
}

pub(super) fn put_members(out: &mut Vec<u8>, members: &[u64]) {
    put_u64(out, members.len() as u64);
    for member in members {
        put_u64(out, *member);
    }
}

pub(super) fn read_members(reader: &mut Reader<'_>) -> Result<Vec<u64>, DecodeError> {
    read_list(reader, |reader| reader.u64("member"))
}

fn put_alarm(out: &mut Vec<u8>, request: &AlarmRequest) {
    out.push(flags([matches!(request.action, AlarmAction::Clear), request.automatic]));
    out.push(alarm_kind_number(request.alarm.kind));
    put_u64(out, request.alarm.member);
}

fn read_alarm(reader: &mut Reader<'_>) -> Result<AlarmRequest, DecodeError> {
    let [clear, automatic] = read_flags(reader)?;
    let action = if clear { AlarmAction::Clear } else { AlarmAction::Raise };
    let kind = alarm_kind(reader.u8("alarm")?)?;
    Ok(AlarmRequest { action, alarm: Alarm { member: reader.u64("member")?, kind }, automatic })
}

/// The number that encodes `kind` in the log and in snapshots. etcd uses the same numbers.
pub(super) fn alarm_kind_number(kind: AlarmKind) -> u8 {
    match kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    }
}

/// The kind of alarm with this number.
pub(super) fn alarm_kind(number: u8) -> Result<AlarmKind, DecodeError> {
    match number {
        1 => Ok(AlarmKind::NoSpace),
        2 => Ok(AlarmKind::Corrupt),
        kind => Err(DecodeError::Kind { what: "alarm", kind }),
    }
}

fn put_checkpoint(out: &mut Vec<u8>, request: &LeaseCheckpointRequest) {
    put_u64(out, request.term);
    put_u64(out, request.leases.len() as u64);
    for lease in &request.leases {
        put_i64(out, lease.id.0);
        put_i64(out, lease.remaining_s);
    }
}

fn read_checkpoint(reader: &mut Reader<'_>) -> Result<LeaseCheckpointRequest, DecodeError> {
    let term = reader.u64("term")?;
    let leases = read_list(reader, |reader| {
        let id = LeaseId(reader.i64("lease")?);
        Ok(LeaseCheckpoint { id, remaining_s: reader.i64("remaining time")? })
    })?;
    Ok(LeaseCheckpointRequest { term, leases })
}

fn flags<const N: usize>(bits: [bool; N]) -> u8 {
    bits.iter().enumerate().map(|(place, bit)| u8::from(*bit) << place).sum()
}

fn read_flags<const N: usize>(reader: &mut Reader<'_>) -> Result<[bool; N], DecodeError> {
    let bits = reader.u8("flags")?;
    if u32::from(bits) >> N != 0 {
        return Err(DecodeError::Malformed("flags"));
    }
    Ok(std::array::from_fn(|place| bits >> place & 1 == 1))
}

fn put_put(out: &mut Vec<u8>, request: &PutRequest) {
    out.push(flags([request.prev_kv, request.ignore_value, request.ignore_lease]));
    put_bytes(out, &request.key);
    put_bytes(out, &request.value);
    put_i64(out, request.lease);
}

fn read_put(reader: &mut Reader<'_>) -> Result<PutRequest, DecodeError> {
    let [prev_kv, ignore_value, ignore_lease] = read_flags(reader)?;
    Ok(PutRequest {
        key: reader.bytes("key")?,
        value: reader.bytes("value")?,
        lease: reader.i64("lease")?,
        prev_kv,
        ignore_value,
        ignore_lease,
    })
}

fn put_delete(out: &mut Vec<u8>, request: &DeleteRangeRequest) {
    out.push(flags([request.prev_kv]));
    put_bytes(out, &request.key);
    put_bytes(out, &request.range_end);
}

fn read_delete(reader: &mut Reader<'_>) -> Result<DeleteRangeRequest, DecodeError> {
    let [prev_kv] = read_flags(reader)?;
    let (key, range_end) = (reader.bytes("key")?, reader.bytes("range end")?);
    Ok(DeleteRangeRequest { key, range_end, prev_kv })
}

fn put_range(out: &mut Vec<u8>, request: &RangeRequest) {
    out.push(flags([request.keys_only, request.count_only]));
    out.push(match request.sort_order {
        SortOrder::None => 0,
        SortOrder::Ascend => 1,
        SortOrder::Descend => 2,
    });
    out.push(match request.sort_target {
        SortTarget::Key => 0,
        SortTarget::Version => 1,
        SortTarget::Create => 2,
        SortTarget::Mod => 3,
        SortTarget::Value => 4,
    });
    put_bytes(out, &request.key);
    put_bytes(out, &request.range_end);
    for number in [
        request.limit,
        request.revision,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ] {
        put_i64(out, number);
    }
}

fn read_range(reader: &mut Reader<'_>) -> Result<RangeRequest, DecodeError> {
    let [keys_only, count_only] = read_flags(reader)?;
    let sort_order = match reader.u8("sort order")? {
        0 => SortOrder::None,
        1 => SortOrder::Ascend,
        2 => SortOrder::Descend,
        kind => {
            return Err(DecodeError::Kind { what: "sort order", kind });
        }
    };
    let sort_target = match reader.u8("sort target")? {
        0 => SortTarget::Key,
        1 => SortTarget::Version,
        2 => SortTarget::Create,
        3 => SortTarget::Mod,
        4 => SortTarget::Value,
        kind => {
            return Err(DecodeError::Kind { what: "sort target", kind });
        }
    };
    Ok(RangeRequest {
        key: reader.bytes("key")?,
        range_end: reader.bytes("range end")?,
        limit: reader.i64("limit")?,
        revision: reader.i64("revision")?,
        sort_order,
        sort_target,
        keys_only,
        count_only,
        min_mod_revision: reader.i64("revision bound")?,
        max_mod_revision: reader.i64("revision bound")?,
        min_create_revision: reader.i64("revision bound")?,
        max_create_revision: reader.i64("revision bound")?,
    })
}

fn put_compare(out: &mut Vec<u8>, compare: &Compare) {
    out.push(match compare.result {
        CompareResult::Equal => 0,
        CompareResult::Greater => 1,
        CompareResult::Less => 2,
        CompareResult::NotEqual => 3,
    });
    let (kind, number) = match &compare.target {
        CompareTarget::Version(number) => (0, *number),
        CompareTarget::Create(number) => (1, *number),
        CompareTarget::Mod(number) => (2, *number),
        CompareTarget::Value(_) => (3, 0),
        CompareTarget::Lease(number) => (4, *number),
    };
    out.push(kind);
    match &compare.target {
        CompareTarget::Value(value) => put_bytes(out, value),
        CompareTarget::Version(_)
        | CompareTarget::Create(_)
        | CompareTarget::Mod(_)
        | CompareTarget::Lease(_) => put_i64(out, number),
    }
    put_bytes(out, &compare.key);
    put_bytes(out, &compare.range_end);
}

fn read_compare(reader: &mut Reader<'_>) -> Result<Compare, DecodeError> {
    let result = match reader.u8("comparison")? {
        0 => CompareResult::Equal,
        1 => CompareResult::Greater,
        2 => CompareResult::Less,
        3 => CompareResult::NotEqual,
        kind => {
            return Err(DecodeError::Kind { what: "comparison", kind });
        }
    };
    let target = match reader.u8("comparison target")? {
        0 => CompareTarget::Version(reader.i64("version")?),
        1 => CompareTarget::Create(reader.i64("revision")?),
        2 => CompareTarget::Mod(reader.i64("revision")?),
        3 => CompareTarget::Value(reader.bytes("value")?),
        4 => CompareTarget::Lease(reader.i64("lease")?),
        kind => {
            return Err(DecodeError::Kind { what: "comparison target", kind });
        }
    };
    let (key, range_end) = (reader.bytes("key")?, reader.bytes("range end")?);
    Ok(Compare { key, range_end, result, target })
}

fn put_txn(out: &mut Vec<u8>, request: &TxnRequest, depth_max: usize) {
    assert!(depth_max > 0, "a transaction is validated before it is encoded");
    put_u64(out, request.compare.len() as u64);
    for compare in &request.compare {
        put_compare(out, compare);
    }
    for ops in [&request.success, &request.failure] {
        put_u64(out, ops.len() as u64);
        for op in ops {
            put_op(out, op, depth_max);
        }
    }
}

fn put_op(out: &mut Vec<u8>, op: &RequestOp, depth_max: usize) {
    match op {
        RequestOp::Range(request) => {
            out.push(0);
            put_range(out, request);
        }
        RequestOp::Put(request) => {
            out.push(1);
            put_put(out, request);
        }
        RequestOp::DeleteRange(request) => {
            out.push(2);
            put_delete(out, request);
        }
        RequestOp::Txn(request) => {
            out.push(3);
            put_txn(out, request, depth_max - 1);
        }
    }
}

fn read_txn(reader: &mut Reader<'_>, depth_max: usize) -> Result<TxnRequest, DecodeError> {
    if depth_max == 0 {
        return Err(DecodeError::TooDeep);
    }
    let compare = read_list(reader, read_compare)?;
    let success = read_list(reader, |reader| read_op(reader, depth_max))?;
    let failure = read_list(reader, |reader| read_op(reader, depth_max))?;
    Ok(TxnRequest { compare, success, failure })
}

fn read_op(reader: &mut Reader<'_>, depth_max: usize) -> Result<RequestOp, DecodeError> {
    match reader.u8("operation")? {
        0 => Ok(RequestOp::Range(read_range(reader)?)),
        1 => Ok(RequestOp::Put(read_put(reader)?)),
        2 => Ok(RequestOp::DeleteRange(read_delete(reader)?)),
        3 => Ok(RequestOp::Txn(read_txn(reader, depth_max - 1)?)),
        kind => Err(DecodeError::Kind { what: "operation", kind }),
    }
}

/// Reads a list. The encoded length may be corrupt, so it is not used to preallocate memory.
fn read_list<T>(
    reader: &mut Reader<'_>,
    mut item: impl FnMut(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.u64("list")?;
    let mut items = Vec::new();
    for _ in 0..count {
        items.push(item(reader)?);
    }
    Ok(items)
}
