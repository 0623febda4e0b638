//! Scheduled backups of one member.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The outcomes of scheduled backups.
#[derive(Clone, Debug, Default)]
pub struct BackupMetrics {
    /// The backup interval in seconds; 0 if backups are off.
    pub(crate) interval_seconds: Gauge<f64, AtomicU64>,
    /// The Unix time in seconds of the last backup that was written and verified; 0 if there is
    /// none.
    pub(crate) last_success_timestamp_seconds: Gauge,
    /// The file size of the last successful backup.
    pub(crate) last_size_bytes: Gauge<u64, AtomicU64>,
    /// Failed backups, and failures to remove old backups.
    pub failures: Counter,
}

impl BackupMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "interval_seconds",
            "The time between two backups; 0 if none are made",
            self.interval_seconds.clone(),
        );
        registry.register(
            "last_success_timestamp_seconds",
            "Start time of the last backup that was written and verified; 0 if there is none",
            self.last_success_timestamp_seconds.clone(),
        );
        registry.register(
            "last_size_bytes",
            "The size of the last backup",
            self.last_size_bytes.clone(),
        );
        registry.register(
            "failures",
            "Backups that failed, and failures to remove old ones",
            self.failures.clone(),
        );
    }
}
