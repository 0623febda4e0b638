//! The outline of a response: everything except the keys. Applying a command produces the outline,
//! and `answer` collects the keys later.

use crate::kv::auth::AuthAnswer;
use crate::kv::store::Store;
use crate::kv::store::revision::Revision;
use crate::kv::types::{
    Alarm, DeleteRangeRequest, DeleteRangeResponse, PutResponse, RangeRequest, ResponseOp,
    TxnResponse,
};

use super::found::Found;
use super::range::RangeScan;

/// The response to a command, without the keys that it read or deleted.
#[derive(Debug)]
pub(crate) enum Outline {
    Put(PutResponse),
    Range,
    /// A deletion. `listed` is true if the response contains the deleted keys.
    Delete {
        revision: i64,
        deleted: i64,
        listed: bool,
    },
    Txn {
        revision: i64,
        succeeded: bool,
        ops: Vec<Outline>,
    },
}

impl Outline {
    /// Completes the response with the keys that `scans` found. Each range read consumes one scan,
    /// and so does each deletion that returns the deleted keys.
    pub(crate) fn fill(self, scans: &mut impl Iterator<Item = RangeScan>) -> ResponseOp<Found> {
        let mut next = || scans.next().expect("every range of the outline has a scan").collect();
        match self {
            Self::Put(put) => ResponseOp::Put(put),
            Self::Range => ResponseOp::Range(next()),
            Self::Delete { revision, deleted, listed } => {
                let prev_kvs = if listed { next().kvs } else { Found::default() };
                ResponseOp::DeleteRange(DeleteRangeResponse { revision, deleted, prev_kvs })
            }
            Self::Txn { revision, succeeded, ops } => {
                let mut responses = Vec::with_capacity(ops.len());
                for op in ops {
                    responses.push(op.fill(scans));
                }
                ResponseOp::Txn(TxnResponse { revision, succeeded, responses })
            }
        }
    }
}

/// The data from which a command's response is built. It is recorded during execution only if a
/// client is waiting.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    /// The scans for the keys that the command read or deleted, in order.
    pub(crate) scans: Vec<RangeScan>,
    /// The alarms that the command raised or cleared.
    pub(crate) alarms: Vec<Alarm>,
    /// The answer to a request about users and roles.
    pub(crate) auth: AuthAnswer,
}

impl Notes {
    /// Adds a scan for the keys that `request` will delete. `so_far` is the last change before the
    /// deletion.
    pub(crate) fn deletion(
        &mut self,
        request: &DeleteRangeRequest,
        store: &Store,
        so_far: Revision,
    ) {
        let (key, range_end) = (request.key.clone(), request.range_end.clone());
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        self.scans.push(RangeScan::begin(range, so_far, store));
    }
}
