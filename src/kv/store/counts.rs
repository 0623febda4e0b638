//! Counters of the store's operations, for etcd's `mvcc` metrics. They are local to a member.

use std::sync::atomic::{AtomicU64, Ordering};

/// The operation counters of a store. They are atomic, because reads hold only a shared reference.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    puts: AtomicU64,
    deletes: AtomicU64,
    ranges: AtomicU64,
    txns: AtomicU64,
}

/// The number of operations of a store, including those within transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    /// Puts.
    pub puts: u64,
    /// Deletions of a key or a range.
    pub(crate) deletes: u64,
    /// Reads of a key or a range.
    pub ranges: u64,
    /// Transactions of more than one operation.
    pub(crate) txns: u64,
}

impl Counts {
    pub(crate) fn put(&self) {
        self.puts.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn delete(&self) {
        self.deletes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn range(&self) {
        self.ranges.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a transaction, but only if it has more than one operation.
    pub(crate) fn txn(&self, operations: usize) {
        if operations > 1 {
            self.txns.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn now(&self) -> OperationCounts {
        OperationCounts {
            puts: self.puts.load(Ordering::Relaxed),
            deletes: self.deletes.load(Ordering::Relaxed),
            ranges: self.ranges.load(Ordering::Relaxed),
            txns: self.txns.load(Ordering::Relaxed),
        }
    }
}
