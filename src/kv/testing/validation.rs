//! The model's stateless validation of requests, in etcd's order: empty keys, contradictory put
//! options, too many operations, keys written twice. It takes quadratic time, to stay simple.

use bytes::Bytes;

use crate::kv::{
    Command, DeleteRangeRequest, Error, PutRequest, RequestOp, TXN_DEPTH_MAX, TXN_OPS_CEILING,
    TxnRequest,
};

/// Whether `key` is in the range from `begin` to `end`, as requests define it.
pub fn within(key: &[u8], begin: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == begin,
        [0] => key >= begin,
        _ => key >= begin && key < end,
    }
}

/// Validates a command.
pub fn validate(command: &Command) -> Result<(), Error> {
    match command {
        Command::Put(put) => validate_put(put),
        Command::DeleteRange(delete) => validate_key(&delete.key),
        Command::Txn(txn) => validate_txn(txn),
        Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::HashCheck(_)
        | Command::HashReport(_)
        | Command::Auth(_) => Ok(()),
    }
}

/// Validates a transaction, at every depth.
pub fn validate_txn(txn: &TxnRequest) -> Result<(), Error> {
    validate_sizes(txn, TXN_OPS_CEILING, TXN_DEPTH_MAX)?;
    Written::by(&txn.success)?;
    Written::by(&txn.failure)?;
    Ok(())
}

/// Validates the key of a request.
pub fn validate_key(key: &Bytes) -> Result<(), Error> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

fn validate_put(put: &PutRequest) -> Result<(), Error> {
    validate_key(&put.key)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 { Err(Error::LeaseProvided) } else { Ok(()) }
}

fn validate_sizes(txn: &TxnRequest, ops_max: usize, depth_max: usize) -> Result<(), Error> {
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if ops > ops_max || depth_max == 0 {
        return Err(Error::TooManyOps);
    }
    for compare in &txn.compare {
        validate_key(&compare.key)?;
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) => validate_key(&range.key)?,
            RequestOp::Put(put) => validate_put(put)?,
            RequestOp::DeleteRange(delete) => validate_key(&delete.key)?,
            RequestOp::Txn(inner) => validate_sizes(inner, ops_max - ops, depth_max - 1)?,
        }
    }
    Ok(())
}

/// The keys that a branch may write, whichever branches of its nested transactions are executed.
#[derive(Default)]
struct Written<'a> {
    puts: Vec<&'a Bytes>,
    deletes: Vec<&'a DeleteRangeRequest>,
}

impl<'a> Written<'a> {
    fn by(ops: &'a [RequestOp]) -> Result<Self, Error> {
        let mut written = Self::default();
        for op in ops {
            if let RequestOp::DeleteRange(delete) = op {
                written.deletes.push(delete);
            }
        }
        for op in ops {
            if let RequestOp::Txn(inner) = op {
                let branches = [Self::by(&inner.success)?, Self::by(&inner.failure)?];
                let puts = || branches.iter().flat_map(|branch| &branch.puts);
                if puts().any(|key| written.has(key)) {
                    return Err(Error::DuplicateKey);
                }
                for branch in branches {
                    written.puts.extend(branch.puts);
                    written.deletes.extend(branch.deletes);
                }
            }
        }
        for op in ops {
            if let RequestOp::Put(put) = op {
                if written.has(&put.key) {
                    return Err(Error::DuplicateKey);
                }
                written.puts.push(&put.key);
            }
        }
        Ok(written)
    }

    fn has(&self, key: &Bytes) -> bool {
        let deleted = |delete: &&DeleteRangeRequest| within(key, &delete.key, &delete.range_end);
        self.puts.contains(&key) || self.deletes.iter().any(deleted)
    }
}
