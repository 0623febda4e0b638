//! Transactions that only read. They need no log entry and may be long, so they run in steps like a
//! [`RangeScan`]. All their ranges are read at one revision.

use crate::kv::error::Error;
use crate::kv::store::Store;
use crate::kv::txn::{self, Plan, Step};
use crate::kv::types::{RequestOp, ResponseOp, TxnRequest, TxnResponse};

use super::answer::{Estimate, Ranges};
use super::found::Found;
use super::outline::Outline;
use super::range::RangeScan;

/// A read-only transaction, executed in steps.
#[derive(Debug)]
pub(crate) struct TxnScan {
    request: TxnRequest,
    outline: Outline,
    ranges: Ranges,
}

impl TxnScan {
    /// Begins the transaction: evaluates the comparisons (in one step), checks the operations and
    /// pins the revision.
    ///
    /// Panics if the transaction might write. Such a transaction has to go through the log.
    pub(crate) fn new(request: TxnRequest, store: &Store) -> Result<Self, Error> {
        assert!(request.is_read_only(), "a transaction that may write goes through the log");
        let plan = txn::plan(store, &request)?;
        store.counts.txn(plan.steps.len());
        let mut scans = Vec::new();
        let outline = outline(&plan, store.revision, store, &mut scans);
        let ranges = Ranges::new(scans, store);
        Ok(Self { request, outline, ranges })
    }

    /// Reads up to `keys_max` more keys. True if none are left. Starts again if a snapshot has
    /// replaced the store.
    pub(crate) fn step(&mut self, store: &Store, keys_max: usize) -> Result<bool, Error> {
        if !self.ranges.are_of(store) {
            *self = Self::new(std::mem::take(&mut self.request), store)?;
        }
        Ok(self.ranges.step(store, keys_max))
    }

    /// The size in memory of the keys that were found so far.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.ranges.held_bytes()
    }

    /// Begins to estimate the memory that the transaction's response will need.
    pub(crate) fn estimate(&self) -> Estimate {
        self.ranges.estimate()
    }

    /// Whether [`Self::collect`] is slow because it has to sort.
    pub(crate) fn is_long_to_sort(&self) -> bool {
        self.ranges.are_long_to_sort()
    }

    /// The response, once [`Self::step`] has returned true.
    pub(crate) fn finish(self) -> TxnResponse {
        self.collect().listed()
    }

    /// Like [`finish`](Self::finish), without copying keys and values.
    pub(crate) fn collect(self) -> TxnResponse<Found> {
        match self.outline.fill(&mut self.ranges.finish()) {
            ResponseOp::Txn(response) => response,
            ResponseOp::Range(_) | ResponseOp::Put(_) | ResponseOp::DeleteRange(_) => {
                unreachable!("a read-only transaction produced a response of another kind")
            }
        }
    }
}

fn outline(plan: &Plan<'_>, revision: i64, store: &Store, scans: &mut Vec<RangeScan>) -> Outline {
    let mut ops = Vec::with_capacity(plan.steps.len());
    for step in &plan.steps {
        ops.push(match step {
            Step::Inner(inner) => outline(inner, 0, store, scans),
            Step::Op(RequestOp::Range(request)) => {
                let scan = RangeScan::unpinned(request.clone(), store);
                scans.push(scan.expect("the revision was checked with the plan"));
                Outline::Range
            }
            Step::Op(RequestOp::Put(_) | RequestOp::DeleteRange(_) | RequestOp::Txn(_)) => {
                unreachable!("every operation of a read-only plan is a range")
            }
        });
    }
    Outline::Txn { revision, succeeded: plan.succeeded, ops }
}

impl Store {
    /// Executes a read-only transaction in one step; [`TxnScan`] does it in several. Panics if the
    /// transaction might write.
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let mut scan = TxnScan::new(request.clone(), self)?;
        let done = scan.step(self, usize::MAX)?;
        assert!(done, "an unlimited step finishes the scan");
        Ok(scan.finish())
    }
}
