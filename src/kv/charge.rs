//! Estimates how many bytes a command will add to the store, and how many its response will hold.
//! Both can far exceed the size of the command itself.
//!
//! | command | stores | returns |
//! |---|---|---|
//! | a put with `ignore_value` | a copy of the current value | |
//! | a put with a lease | its key a second time | |
//! | `prev_kv`, a read in a transaction | | the values; [`Estimate`](super::Estimate) measures ranges |
//! | a read of users or roles | | at most all of them |
//! | a deletion or lease revocation | tombstones, reserved as [extra memory](super::Sizes) | |

use super::auth::AuthRequest;
use super::command::{Command, put_cost};
use super::store::Store;
use super::store::key_index::Version;
use super::store::lease_index::LEASE_BYTES;
use super::txn::{self, Plan, Step};
use super::types::{PutRequest, RequestOp, TxnRequest};

impl Command {
    /// An upper bound on the bytes that the command adds to the store, excluding tombstones.
    /// `kept_bytes` returns the length of a key's current value, which a put with `ignore_value`
    /// stores again. For a transaction, the larger branch counts.
    pub(crate) fn charge_bytes(&self, kept_bytes: impl Fn(&[u8]) -> u64) -> u64 {
        let of_put = |put: &PutRequest| {
            let attached = if put.lease != 0 || put.ignore_lease { put.key.len() } else { 0 };
            put_cost(put)
                + attached as u64
                + if put.ignore_value { kept_bytes(&put.key) } else { 0 }
        };
        match self {
            Self::Put(put) => of_put(put),
            Self::Txn(txn) => larger_branch(txn, &of_put),
            Self::LeaseGrant(_) => LEASE_BYTES,
            _ => self.cost_bytes(),
        }
    }

    /// Whether the command contains a put with `ignore_value`.
    pub(crate) fn keeps_values(&self) -> bool {
        match self {
            Self::Put(put) => put.ignore_value,
            Self::Txn(txn) => larger_branch(txn, &|put| put.ignore_value.into()) > 0,
            _ => false,
        }
    }

    /// Whether the response may contain the value of a single key (as opposed to a range), or a
    /// list of users, roles or permissions.
    pub(crate) fn shows_values(&self) -> bool {
        fn shows(txn: &TxnRequest) -> bool {
            txn.success.iter().chain(&txn.failure).any(|op| match op {
                RequestOp::Txn(inner) => shows(inner),
                op => shown_key(op).is_some(),
            })
        }
        match self {
            Self::Put(put) => put.prev_kv,
            Self::DeleteRange(deletion) => deletion.prev_kv && deletion.range_end.is_empty(),
            Self::Txn(txn) => shows(txn),
            Self::Auth(
                AuthRequest::UserGet { .. }
                | AuthRequest::UserList
                | AuthRequest::RoleGet { .. }
                | AuthRequest::RoleList,
            ) => true,
            _ => false,
        }
    }
}

fn larger_branch(txn: &TxnRequest, of_put: &impl Fn(&PutRequest) -> u64) -> u64 {
    let branch = |ops: &[RequestOp]| {
        let sizes = ops.iter().map(|op| match op {
            RequestOp::Put(put) => of_put(put),
            RequestOp::Txn(inner) => larger_branch(inner, of_put),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
        });
        sizes.sum::<u64>()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// The key of `op`, if `op` addresses a single key and returns its value.
fn shown_key(op: &RequestOp) -> Option<&[u8]> {
    let (key, is_shown) = match op {
        RequestOp::Put(put) => (&put.key, put.prev_kv),
        RequestOp::DeleteRange(deletion) => {
            (&deletion.key, deletion.prev_kv && deletion.range_end.is_empty())
        }
        RequestOp::Range(range) => {
            (&range.key, range.range_end.is_empty() && !range.count_only && !range.keys_only)
        }
        RequestOp::Txn(_) => return None,
    };
    is_shown.then_some(key)
}

impl Store {
    /// The length of the current value of `key`, or 0 if the key does not exist.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> u64 {
        self.current(key).map_or(0, |version| version.value().len() as u64)
    }

    /// Estimates the memory of the response to `command` if it were applied now. Counts single keys
    /// and lists of users, roles or permissions, but not key ranges. Call it only if
    /// [`Command::shows_values`] is true.
    pub(crate) fn shown_bytes(&self, command: &Command) -> u64 {
        match command {
            Command::Put(put) => self.held_bytes(&put.key),
            Command::DeleteRange(deletion) => self.held_bytes(&deletion.key),
            Command::Txn(request) => self.shown_by(&txn::choose(self, request), &mut 0),
            Command::Auth(_) => self.auth.size_bytes(),
            _ => 0,
        }
    }

    /// Estimates the memory that the single-key results of `plan` occupy. `written` sums the bytes
    /// of the transaction's earlier puts, because a later read may return them.
    fn shown_by(&self, plan: &Plan<'_>, written: &mut u64) -> u64 {
        let of_step = |step: &Step<'_>| match step {
            Step::Inner(inner) => self.shown_by(inner, written),
            Step::Op(op) => {
                let stored = shown_key(op).map_or(0, |key| self.held_bytes(key));
                match op {
                    RequestOp::Put(put) => *written += put.value.len() as u64,
                    RequestOp::Range(_) => return stored + std::mem::take(written),
                    RequestOp::DeleteRange(_) | RequestOp::Txn(_) => {}
                }
                stored
            }
        };
        plan.steps.iter().map(of_step).sum()
    }

    fn held_bytes(&self, key: &[u8]) -> u64 {
        self.current(key).map_or(0, Version::held_bytes)
    }
}
