//! Conditions that need an operator: alarms, and certificates that expire. As of the scrape.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Labels;

/// The conditions that one member knows.
#[derive(Debug, Default)]
pub struct ConditionMetrics {
    alarms: Family<Labels, Gauge>,
    certificates: Family<Labels, Gauge>,
}

impl ConditionMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("raft_node_alarms", "Alarms of the cluster", self.alarms.clone());
        registry.register(
            "raft_node_certificate_expiry_timestamp_seconds",
            "When the certificate of the port expires, in seconds since 1970",
            self.certificates.clone(),
        );
    }

    /// Sets the number of raised alarms of the kind `alarm`.
    pub fn set_alarms(&self, alarm: &'static str, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.alarms.get_or_create(&vec![("alarm", alarm.to_owned())]).set(count);
    }

    /// Sets the expiry time of the certificate of `port`.
    pub fn set_certificate_expiry(&self, port: &'static str, since_1970_s: i64) {
        self.certificates.get_or_create(&vec![("port", port.to_owned())]).set(since_1970_s);
    }
}
