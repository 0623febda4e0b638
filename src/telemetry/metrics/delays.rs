//! Read indexes and heartbeats that were late, under etcd's names.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// The time above which a read index counts as slow. etcd retries a read index after this time, and
/// counts it as slow too.
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// Counts slow or failed read indexes and late heartbeats. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct DelayMetrics {
    pub(crate) slow_read_indexes: Counter,
    pub(crate) failed_read_indexes: Counter,
    pub(crate) late_heartbeats: Counter,
}

impl DelayMetrics {
    pub(crate) fn observe_read_index(&self, took: Duration, has_failed: bool) {
        if took > SLOW_READ_INDEX {
            self.slow_read_indexes.inc();
        }
        if has_failed {
            self.failed_read_indexes.inc();
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("etcd_server");
        for (name, help, counter) in [
            ("slow_read_indexes", "Read indexes that took over 500 ms", &self.slow_read_indexes),
            ("read_indexes_failed", "Read indexes that failed", &self.failed_read_indexes),
            ("heartbeat_send_failures", "Heartbeats that left late", &self.late_heartbeats),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
