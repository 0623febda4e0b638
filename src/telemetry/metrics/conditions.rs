//! Metrics of conditions that need an operator, such as alarms, expiring certificates and lagging
//! replicas. They are updated at each scrape.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Labels;

/// The gauges of the conditions.
#[derive(Debug, Default)]
pub(crate) struct ConditionMetrics {
    pub(crate) disk_hung: Gauge,
    findings: Family<Labels, Gauge>,
    alarms: Family<Labels, Gauge>,
    certificates: Family<Labels, Gauge>,
    revocation_lists: Family<Labels, Gauge>,
    lag_revisions: Family<Labels, Gauge>,
    lag_seconds: Family<Labels, Gauge<f64, AtomicU64>>,
}

impl ConditionMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "raft_node_disk_hung",
            "Whether the disk has completed no write within the request timeout",
            self.disk_hung.clone(),
        );
        registry.register(
            "raft_node_findings",
            "The findings of `raft-node doctor` at this member",
            self.findings.clone(),
        );
        registry.register("raft_node_alarms", "Alarms of the cluster", self.alarms.clone());
        registry.register(
            "raft_node_certificate_expiry_timestamp_seconds",
            "The first expiry among the port's certificates and their CAs, in seconds since 1970",
            self.certificates.clone(),
        );
        registry.register(
            "raft_node_crl_expiry_timestamp_seconds",
            "When the port's first revocation list expires, in seconds since 1970",
            self.revocation_lists.clone(),
        );
        registry.register(
            "raft_node_replica_lag_revisions",
            "How many revisions the replica is known to lack",
            self.lag_revisions.clone(),
        );
        registry.register(
            "raft_node_replica_lag_seconds",
            "How old the data of the replica may be",
            self.lag_seconds.clone(),
        );
    }

    /// Replaces the replica lag series. Each item holds a replica's id, its lag in revisions, and
    /// its lag in milliseconds if known.
    pub(crate) fn set_replica_lags(&self, lags: impl Iterator<Item = (u64, u64, Option<u64>)>) {
        self.lag_revisions.clear();
        self.lag_seconds.clear();
        for (id, revisions, ms) in lags {
            let labels = vec![("replica", format!("{id:x}"))];
            self.lag_revisions.get_or_create(&labels).set(revisions.cast_signed());
            let seconds = ms.map_or(f64::INFINITY, |ms| ms as f64 / 1000.0);
            self.lag_seconds.get_or_create(&labels).set(seconds);
        }
    }

    pub(crate) fn set_findings(&self, kind: &'static str, severity: &'static str, count: usize) {
        let labels = vec![("kind", kind.to_owned()), ("severity", severity.to_owned())];
        self.findings.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Sets the number of raised alarms of the kind `alarm`.
    pub(crate) fn set_alarms(&self, alarm: &'static str, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.alarms.get_or_create(&vec![("alarm", alarm.to_owned())]).set(count);
    }

    /// Sets the expiry time of the certificate of `port`.
    pub(crate) fn set_certificate_expiry(&self, port: &'static str, since_1970_s: i64) {
        self.certificates.get_or_create(&vec![("port", port.to_owned())]).set(since_1970_s);
    }

    /// Sets the expiry time of the revocation lists of `port`. `None` removes the series.
    pub(crate) fn set_crl_expiry(&self, port: &'static str, since_1970_s: Option<i64>) {
        let labels = vec![("port", port.to_owned())];
        if let Some(since_1970_s) = since_1970_s {
            self.revocation_lists.get_or_create(&labels).set(since_1970_s);
        } else {
            self.revocation_lists.remove(&labels);
        }
    }
}
