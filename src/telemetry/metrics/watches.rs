//! Metrics of watches, read at each scrape.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Untyped;

/// The watches of one member.
#[derive(Debug, Default)]
pub struct WatchMetrics {
    /// Streams of watches.
    pub streams: Gauge,
    /// Watches.
    pub watches: Gauge,
    /// Watches that read history, since they began in the past or did not keep up.
    pub(crate) behind: Gauge,
    /// Events handed to watches.
    pub events: Counter,
    /// Watches that were refused because watch memory was exhausted.
    pub refused: Counter,
}

impl WatchMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let gauges = [
            ("etcd_debugging_mvcc_watch_stream_total", "Watch streams", &self.streams),
            ("etcd_debugging_mvcc_watcher_total", "Watches", &self.watches),
            ("etcd_debugging_mvcc_slow_watcher_total", "Watches that read history", &self.behind),
        ];
        for (name, help, value) in gauges {
            registry.register_collector(Box::new(Untyped { name, help, value: value.clone() }));
        }
        let counters = [
            ("etcd_debugging_mvcc_events", "Events sent to watches", &self.events),
            ("raft_node_watches_refused", "Watches refused by the memory limit", &self.refused),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}
