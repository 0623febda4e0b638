//! The metrics of the archive, as one member sees it.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};

use crate::os::sync::MutexExt;

/// The state of the archive. Points in time are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveReport {
    /// The start of the newest gap-free period that can be restored. None before the first base
    /// snapshot.
    pub(crate) restorable_from_ms: Option<u64>,
    /// The archive contains every write that was made before this time.
    pub(crate) restorable_to_ms: Option<u64>,
    /// How long writes have been waiting to be archived. A follower may overstate this, since it
    /// learns of an upload up to 12 upload intervals late.
    pub lag_ms: u64,
    /// The time between two uploads.
    pub interval_ms: u64,
    /// The number of gaps in the retained history. The newest gap ends at `restorable_from_ms`.
    pub gaps: u64,
    /// The current error, if archiving is failing.
    pub error: Option<String>,
    /// When this process, as leader, last verified the archive's newest base snapshot and the
    /// changes after it.
    pub verified_ms: Option<u64>,
    /// Whether the last verification replayed the data, rather than only checking checksums.
    pub is_replayed: bool,
    /// The interval between two verifications of the archive.
    pub(crate) verify_interval_ms: u64,
}

impl ArchiveReport {
    /// The lag from which uploads are overdue.
    pub(crate) fn lag_limit_ms(&self) -> u64 {
        const INTERVALS: u64 = 24;
        self.interval_ms.saturating_mul(INTERVALS)
    }
}

/// The name, the help text and the value of a gauge.
type Figure = (&'static str, &'static str, fn(&ArchiveReport) -> f64);

const FIGURES: [Figure; 8] = [
    ("interval_seconds", "The time between two uploads; 0 without an archive", |report| {
        seconds(report.interval_ms)
    }),
    ("lag_seconds", "How long writes have been waiting for the archive", |report| {
        seconds(report.lag_ms)
    }),
    ("restorable_from_timestamp_seconds", "The start of the newest span without a gap", |report| {
        report.restorable_from_ms.map_or(0.0, seconds)
    }),
    ("restorable_to_timestamp_seconds", "The archive has every write before this time", |report| {
        report.restorable_to_ms.map_or(0.0, seconds)
    }),
    ("gaps", "Gaps in the retained history", |report| report.gaps as f64),
    ("verify_interval_seconds", "The time between two verifications", |report| {
        seconds(report.verify_interval_ms)
    }),
    (
        "last_verification_timestamp_seconds",
        "When this member last verified the archive",
        |report| report.verified_ms.map_or(0.0, seconds),
    ),
    ("last_verification_replayed", "1 for a replay, 0 for checksums only", |report| {
        report.is_replayed.into()
    }),
];

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

/// The metrics of the archive. Clones share the values.
#[derive(Clone, Debug, Default)]
pub struct ArchiveMetrics {
    report: Arc<Mutex<Option<ArchiveReport>>>,
    gauges: [Gauge<f64, AtomicU64>; FIGURES.len()],
    pub(crate) failures: Counter,
    pub(crate) verification_failures: Counter,
    pub(crate) deletion_failures: Counter,
}

impl ArchiveMetrics {
    /// The latest report on the archive. None if archiving is off.
    pub fn report(&self) -> Option<ArchiveReport> {
        self.report.locked().clone()
    }

    pub(crate) fn publish(&self, report: ArchiveReport) {
        for (gauge, (_, _, value)) in self.gauges.iter().zip(FIGURES) {
            gauge.set(value(&report));
        }
        *self.report.locked() = Some(report);
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        for (gauge, (name, help, _)) in self.gauges.iter().zip(FIGURES) {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, counter) in [
            ("failures", "Failed uploads, listings and verifications", &self.failures),
            (
                "verification_failures",
                "Findings of damage, of a second cluster, or of differing keys",
                &self.verification_failures,
            ),
            ("deletion_failures", "Failures to delete expired objects", &self.deletion_failures),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
