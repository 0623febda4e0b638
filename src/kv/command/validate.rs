//! Validation of requests that does not need the store (etcd: `v3rpc/key.go`).
//!
//! The API calls it before it proposes a command, so that an invalid request needs no log entry.
//! [`Machine::apply`](crate::kv::Machine::apply) calls it again, since commands may come from any
//! source, and a transaction must not fail half-way.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::kv::error::Error;
use crate::kv::types::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

/// The default limit on the comparisons of a transaction, and on the operations in each branch. A
/// nested transaction shares the limit with the transactions that enclose it.
pub(crate) const TXN_OPS_MAX: usize = 128;

/// The highest limit that an operator may set instead of [`TXN_OPS_MAX`]. Apply enforces only this
/// ceiling, because members with different settings must reach the same result.
pub(crate) const TXN_OPS_CEILING: usize = 32 << 10;

/// The maximum nesting depth of a transaction in the log, counting the outermost. It is low enough
/// that recursion cannot overflow the stack. The gRPC decoder limits clients further.
pub(crate) const TXN_DEPTH_MAX: usize = 64;

impl RangeRequest {
    /// Validates the request.
    pub fn validate(&self) -> Result<(), Error> {
        key_given(&self.key)
    }

    /// Whether the request excludes keys by revision.
    pub(crate) fn has_filters(&self) -> bool {
        let bounds = [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ];
        bounds.iter().any(|bound| *bound != 0)
    }
}

impl PutRequest {
    /// Validates the request.
    pub fn validate(&self) -> Result<(), Error> {
        key_given(&self.key)?;
        if self.ignore_value && !self.value.is_empty() {
            return Err(Error::ValueProvided);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(Error::LeaseProvided);
        }
        Ok(())
    }
}

impl DeleteRangeRequest {
    /// Validates the request.
    pub fn validate(&self) -> Result<(), Error> {
        key_given(&self.key)
    }
}

impl TxnRequest {
    /// Validates both branches, at every depth.
    pub fn validate(&self) -> Result<(), Error> {
        self.validate_within(TXN_OPS_MAX)
    }

    /// Like [`validate`](Self::validate), with another limit of operations.
    pub(crate) fn validate_within(&self, ops_max: usize) -> Result<(), Error> {
        check_txn(self, ops_max, TXN_DEPTH_MAX)?;
        // Check for duplicate keys last: the limits of `check_txn` keep that check cheap.
        check_keys(&self.success)?;
        check_keys(&self.failure)?;
        Ok(())
    }
}

fn key_given(key: &[u8]) -> Result<(), Error> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

fn check_txn(txn: &TxnRequest, ops_max: usize, depth_max: usize) -> Result<(), Error> {
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if ops > ops_max || depth_max == 0 {
        return Err(Error::TooManyOps);
    }
    for compare in &txn.compare {
        key_given(&compare.key)?;
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(request) => request.validate()?,
            RequestOp::Put(request) => request.validate()?,
            RequestOp::DeleteRange(request) => request.validate()?,
            RequestOp::Txn(inner) => check_txn(inner, ops_max - ops, depth_max - 1)?,
        }
    }
    Ok(())
}

/// The keys that a list of operations may write, whichever branches are executed. A request can
/// contain several hundred thousand keys, so a merge moves the smaller set into the larger.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Deletes<'a>,
}

/// Rejects operations that might put a key twice, or both put and delete it. These are allowed:
///
/// - deleting a key twice;
/// - putting the same key in both branches of a nested transaction;
/// - deleting, in a nested transaction, a key that an earlier nested transaction has put.
fn check_keys(ops: &[RequestOp]) -> Result<Writes<'_>, Error> {
    let mut writes = Writes::default();
    for op in ops {
        match op {
            RequestOp::DeleteRange(delete) => writes.deletes.insert(delete),
            RequestOp::Range(_) | RequestOp::Put(_) | RequestOp::Txn(_) => {}
        }
    }
    for op in ops {
        match op {
            RequestOp::Txn(inner) => check_inner(&mut writes, inner)?,
            RequestOp::Range(_) | RequestOp::Put(_) | RequestOp::DeleteRange(_) => {}
        }
    }
    for op in ops {
        match op {
            RequestOp::Put(put) => {
                if writes.deletes.cover(&put.key) || !writes.puts.insert(&put.key) {
                    return Err(Error::DuplicateKey);
                }
            }
            RequestOp::Range(_) | RequestOp::DeleteRange(_) | RequestOp::Txn(_) => {}
        }
    }
    Ok(writes)
}

fn check_inner<'a>(writes: &mut Writes<'a>, inner: &'a TxnRequest) -> Result<(), Error> {
    let branches = [check_keys(&inner.success)?, check_keys(&inner.failure)?];
    // Check each branch of the nested transaction for conflicts with the earlier writes. The two
    // branches cannot conflict with each other, because only one of them is executed.
    for branch in &branches {
        if intersect(&writes.puts, &branch.puts) || writes.deletes.cover_any(&branch.puts) {
            return Err(Error::DuplicateKey);
        }
    }
    for mut branch in branches {
        if branch.puts.len() > writes.puts.len() {
            std::mem::swap(&mut branch.puts, &mut writes.puts);
        }
        writes.puts.extend(branch.puts);
        writes.deletes.join(branch.deletes);
    }
    Ok(())
}

fn intersect(a: &BTreeSet<&[u8]>, b: &BTreeSet<&[u8]>) -> bool {
    let (small, large) = if a.len() < b.len() { (a, b) } else { (b, a) };
    small.iter().any(|key| large.contains(key))
}

/// Deleted keys: single keys, and ranges that neither touch nor overlap.
#[derive(Default)]
struct Deletes<'a> {
    keys: BTreeSet<&'a [u8]>,
    /// Maps the start of each range to its end. `None` means unbounded.
    ranges: BTreeMap<&'a [u8], Option<&'a [u8]>>,
}

impl<'a> Deletes<'a> {
    fn insert(&mut self, delete: &'a DeleteRangeRequest) {
        match &delete.range_end[..] {
            [] => {
                self.keys.insert(&delete.key);
            }
            [0] => self.insert_range(&delete.key, None),
            end if end <= &delete.key[..] => {}
            end => self.insert_range(&delete.key, Some(end)),
        }
    }

    fn insert_range(&mut self, begin: &'a [u8], end: Option<&'a [u8]>) {
        let (mut begin, mut end) = (begin, end);
        // Merge every existing range that overlaps or touches the new range, from right to left.
        loop {
            let last = match end {
                Some(end) => self.ranges.range(..=end).next_back(),
                None => self.ranges.last_key_value(),
            };
            match last.map(|(from, to)| (*from, *to)) {
                Some((from, to)) if to.is_none_or(|to| to >= begin) => {
                    self.ranges.remove(from);
                    begin = begin.min(from);
                    end = match (end, to) {
                        (Some(a), Some(b)) => Some(a.max(b)),
                        (None, _) | (_, None) => None,
                    };
                }
                Some(_) | None => break,
            }
        }
        self.ranges.insert(begin, end);
    }

    fn join(&mut self, mut other: Self) {
        if other.keys.len() > self.keys.len() {
            std::mem::swap(&mut other.keys, &mut self.keys);
        }
        if other.ranges.len() > self.ranges.len() {
            std::mem::swap(&mut other.ranges, &mut self.ranges);
        }
        self.keys.extend(other.keys);
        for (begin, end) in other.ranges {
            self.insert_range(begin, end);
        }
    }

    fn cover(&self, key: &[u8]) -> bool {
        let range = self.ranges.range(..=key).next_back();
        self.keys.contains(key) || range.is_some_and(|(_, end)| end.is_none_or(|end| key < end))
    }

    fn cover_any(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() <= self.keys.len() + self.ranges.len() {
            return keys.iter().any(|key| self.cover(key));
        }
        let mut ranges = self.ranges.iter().map(|(begin, end)| {
            (Bound::Included(*begin), end.map_or(Bound::Unbounded, Bound::Excluded))
        });
        intersect(&self.keys, keys)
            || ranges.any(|range| keys.range::<[u8], _>(range).next().is_some())
    }
}
