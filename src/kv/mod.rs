//! The replicated state machine: a multi-version key-value store with etcd's semantics. It does no
//! I/O.
//!
//! # Revisions
//!
//! An empty store is at revision 1. Every command that changes something raises the revision by
//! one, and all its changes become visible together at that revision. A command that changes
//! nothing (a deletion that finds no key, a rejected transaction) does not raise it. Every revision
//! since the last compaction is a consistent snapshot: reading it needs no copy and delays no
//! write.
//!
//! # Guarantees of apply
//!
//! [`Machine::apply`] and [`Machine::apply_and_answer`] are the only ways to change the store. Both
//! depend on the state and the command alone: no clock, no randomness, no unordered iteration. So
//! members that apply the same log hold equal stores, which [`Store::hash`] verifies. A rejection
//! ([`Error`]) is an outcome like any other and has no effect. Requests are validated again here,
//! so no log entry can make a member panic or stop half-way. An entry that cannot be decoded
//! ([`DecodeError`]) is never applied: the caller halts first.
//!
//! # Locking
//!
//! The applier writes under a lock that readers share. A read of unknown length is a scan in steps
//! ([`RangeScan`], [`TxnScan`], [`AnswerScan`], [`HashScan`], [`SnapshotCursor`]), and each step
//! holds the lock briefly. A scan pins its revision, so physical compaction keeps what it has not
//! read yet. If a snapshot from the leader replaces the store, reads restart, but a scan that
//! collects the response to a write or exports a snapshot fails. Physical compaction
//! ([`Machine::compact_step`]) also runs in steps, between commands.
//!
//! # Memory
//!
//! One million keys of 16 bytes with values of 256 bytes take about 1.6 times their raw size. Each
//! key has an entry in a tree and a record of one cache line (see `key_index`). A version's key and
//! value share one allocation, unless separate ones are smaller (see `blob`). Responses share that
//! memory. The store keeps no reference to the buffers in which commands arrived.
//!
//! After a compaction, the remaining versions are spread over many pages, and an allocator returns
//! only whole pages to the operating system. So after a compaction that freed much memory, the
//! remaining versions are moved together (see `defrag`), in steps like those of the compaction.
//!
//! # Deliberately absent
//!
//! - Passwords and tokens. A user has only the hash of its password here, and `handlers` checks it.
//! - The expiry of leases. The leader measures time and proposes the revocation as a command.
//! - Linearizability of reads, the quota, and limits on the size of requests. The node and the API
//!   are responsible for them.
//! - etcd's own hash values and its database file. Our hash values agree only between our members.
//! - One gap of etcd's validation: it accepts a put and a deletion of the same key in one
//!   transaction if the deletion has no end (`range_end` of one zero byte). Here that is rejected
//!   like any other such pair.

mod command;
mod figures;
mod machine;
mod types;

mod error;

// The parts of the store.
mod alarm;
mod auth;
mod corruption;
mod store;

// Reads and commands.
mod charge;
mod compaction;
mod creation_order;
mod lease;
mod read;
mod snapshot;
mod txn;
pub(crate) mod usage;
mod watch;

#[cfg(any(test, feature = "sim"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use alarm::ALARMS_MAX;
pub(crate) use auth::read::AuthRead;
pub use auth::{
    Access, AuthAnswer, AuthRequest, AuthResponse, Envelope, Identity, Permission, PermissionKind,
    Principal,
};
pub(crate) use auth::{Auth, AuthSwitch, Credential, ROOT, UserRecord};
pub use command::Command;
pub use command::codec::DecodeError;
#[cfg(any(test, feature = "sim"))]
pub(crate) use command::validate::TXN_DEPTH_MAX;
pub(crate) use command::validate::{TXN_OPS_CEILING, TXN_OPS_MAX};
pub(crate) use command::write_request::WriteRequest;
pub(crate) use creation_order::{CatchUp, CreatedKey, CreationOrder, prefix_end};
pub use error::Error;
pub(crate) use figures::StoreFigures;
pub(crate) use lease::{LEASE_TTL_MAX_S, LeaseChange};
pub use machine::{LogPosition, Machine};
pub use read::answer::Answer;
pub(crate) use read::answer::{AnswerLost, AnswerScan, Estimate};
pub(crate) use read::found::{Found, KeyValueRef, Piece};
pub use read::hash::StoreHash;
pub(crate) use read::hash::{HashCheckScan, HashScan};
pub(crate) use read::live_scan::LiveScan;
pub use read::range::RangeScan;
pub(crate) use read::txn_scan::TxnScan;
pub(crate) use snapshot::bump::{is_ahead_of_clock, raised_revision};
pub use snapshot::error::SnapshotError;
pub(crate) use snapshot::foreign::{ForeignVersions, Placeholder};
pub(crate) use snapshot::live::LiveSnapshot;
pub use snapshot::{SnapshotCursor, SnapshotLoader};
pub use store::Store;
pub(crate) use store::counts::OperationCounts;
pub(crate) use store::sizes::Sizes;
#[cfg(test)]
pub(crate) use types::LeaseCheckpointResponse;
pub(crate) use types::{
    Alarm, AlarmAction, AlarmKind, AlarmRequest, AlarmResponse, HashCheckRequest,
    HashReportRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantResponse,
    LeaseRevokeResponse,
};
pub use types::{
    CompactionRequest, CompactionResponse, Compare, CompareResult, CompareTarget,
    DeleteRangeRequest, DeleteRangeResponse, Event, EventKind, KeyValue, LeaseGrantRequest,
    LeaseId, LeaseRevokeRequest, LeaseState, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, Response, ResponseOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
};
pub use watch::KeySet;
pub(crate) use watch::SparseChanges;
pub(crate) use watch::{ChangeReader, Compacted, History, KeySetIndex, RevisionReader};
