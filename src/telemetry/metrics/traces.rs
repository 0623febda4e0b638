//! Traces of requests.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// How many traces the collector took, and how many were lost.
#[derive(Clone, Debug, Default)]
pub struct TraceMetrics {
    /// Taken by the collector.
    pub sent: Counter,
    /// Not taken by it, or dropped since too many waited.
    pub lost: Counter,
}

impl TraceMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("sent", "Traces that the collector took", self.sent.clone());
        registry.register("lost", "Traces that the collector did not get", self.lost.clone());
    }
}
