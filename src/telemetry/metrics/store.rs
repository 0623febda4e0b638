//! Metrics of the store, read at each scrape.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// Metrics that mirror `kv::OperationCounts`. They restart at zero when a snapshot replaces the
/// store.
#[derive(Clone, Debug, Default)]
pub struct StoreMetrics {
    /// Puts.
    pub puts: Counter,
    /// Deletions.
    pub(crate) deletes: Counter,
    /// Reads.
    pub ranges: Counter,
    /// Transactions of more than one operation.
    pub(crate) txns: Counter,
}

impl StoreMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let counters = [
            ("etcd_mvcc_put", "Puts that this member has applied", &self.puts),
            ("etcd_mvcc_delete", "Deletions that this member has applied", &self.deletes),
            ("etcd_mvcc_range", "Reads of a key or a range at this member", &self.ranges),
            ("etcd_mvcc_txn", "Transactions of more than one operation", &self.txns),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}
