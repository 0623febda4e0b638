//! Metrics of the trace exporter.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// Counts of exported and lost traces.
#[derive(Clone, Debug, Default)]
pub(crate) struct TraceMetrics {
    /// Traces that the collector accepted.
    pub(crate) sent: Counter,
    /// Traces that the collector did not accept, or that were dropped from a full queue.
    pub(crate) lost: Counter,
}

impl TraceMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("sent", "Traces that the collector accepted", self.sent.clone());
        registry.register("lost", "Traces that the collector did not get", self.lost.clone());
    }
}
