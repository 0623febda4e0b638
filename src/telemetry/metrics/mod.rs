//! All metrics of a member: name, unit and description. Names are etcd's where etcd has the metric,
//! so that its dashboards and alerts work unchanged; others start with `raft_node_`. Some of etcd's
//! gauges only grow and are called `_total`; here they are counters.
//!
//! Most metrics are updated where the event happens. Those that are read when a scraper requests
//! them are described as *as of the scrape*.

mod archive;
mod backups;
mod clients;
mod conditions;
mod delays;
mod durations;
mod leases;
mod peers;
mod process;
mod rpc;
mod store;
mod tasks;
mod text;
mod traces;
mod watches;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

pub use archive::{ArchiveMetrics, ArchiveReport};
pub(crate) use backups::BackupMetrics;
pub(crate) use clients::{ClientTraffic, HealthChecks};
pub(crate) use conditions::ConditionMetrics;
pub(crate) use delays::DelayMetrics;
pub(crate) use durations::{DurationCounts, Durations};
pub(crate) use leases::LeaseMetrics;
pub(crate) use peers::{PeerTraffic, Peers};
pub(crate) use rpc::{RpcCall, RpcKind, RpcName, Rpcs};
pub(crate) use store::StoreMetrics;
pub(crate) use tasks::{Task, TaskMetrics};
pub(crate) use text::Format;
pub(crate) use traces::TraceMetrics;
pub(crate) use watches::WatchMetrics;

/// Log lines that were dropped or could not be written. Process-wide, like the log: lines may be
/// lost before a node exists.
pub(crate) static LOG_LINES_LOST: LazyLock<Counter> = LazyLock::new(Counter::default);

/// The time above which applying a batch counts as slow, as in etcd.
const SLOW_APPLY: Duration = Duration::from_millis(100);

/// The labels that are constant for the process.
#[derive(Clone, Debug, Default)]
pub struct Constants {
    /// This member's id, as etcd's tools print it.
    pub(crate) server_id: String,
    /// The etcd version that this member is compatible with.
    pub(crate) server_version: &'static str,
    /// The lowest `server_version` among all members.
    pub(crate) cluster_version: &'static str,
}

/// A cluster's version as etcd shows it outside `/version`: `3.6` for `3.6.0`.
pub(crate) fn without_patch(version: &str) -> &str {
    version.match_indices('.').nth(1).map_or(version, |(at, _)| &version[..at])
}

impl Collector for Constants {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let constants = [
            ("etcd_server_id", "The id of this member", ("server_id", self.server_id.as_str())),
            ("etcd_server_version", "The version", ("server_version", self.server_version)),
            (
                "etcd_cluster_version",
                "The lowest version that every member has",
                ("cluster_version", without_patch(self.cluster_version)),
            ),
        ];
        for (name, help, label) in constants {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(1_u64).encode(family.encode_family(&[label])?)?;
        }
        Ok(())
    }
}

/// A metric whose name in etcd does not fit its type: a gauge with the suffix `_total`, or a
/// counter without it. It is exported untyped, since tools would flag the mismatch.
#[derive(Debug)]
struct Untyped {
    name: &'static str,
    help: &'static str,
    value: Gauge,
}

impl Collector for Untyped {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Self { name, help, value } = self;
        value.encode(encoder.encode_descriptor(name, help, None, MetricType::Unknown)?)
    }
}

/// Sets `counter` to a `count` that another component maintains.
pub(crate) fn mirror(counter: &Counter, count: u64) {
    counter.inner().store(count, Ordering::Relaxed);
}

/// The memory metrics for one kind of in-flight request, or for responses, on the client port.
#[derive(Clone, Debug, Default)]
pub struct RequestMetrics {
    /// The memory in use. For requests, this includes headers and partly received messages.
    pub memory_bytes: Gauge,
    /// Refusals for lack of memory, or for oversized headers.
    pub refused: Counter,
}

impl RequestMetrics {
    fn register(&self, registry: &mut Registry) {
        registry.register("memory_bytes", "Memory in use, in bytes", self.memory_bytes.clone());
        registry.register("refused", "Refusals due to memory limits", self.refused.clone());
    }
}

/// The metrics of the incoming connections of one port.
#[derive(Clone, Debug, Default)]
pub struct PortMetrics {
    /// Open connections.
    pub open: Gauge,
    /// Idle connections evicted for new ones.
    pub(crate) evicted: Counter,
    /// Connections closed because the process was near its memory limit.
    pub(crate) shed: Counter,
    /// Connections refused because the port was full.
    pub refused: Counter,
    /// Connections refused by the limit per address.
    pub(crate) refused_per_address: Counter,
    /// Connections closed because their client exceeded a time limit.
    pub(crate) timed_out: Counter,
    /// Connections closed for abusive headers.
    pub(crate) headers_refused: Counter,
    /// Connections closed for an error or a limit of HTTP itself.
    pub(crate) protocol_errors: Counter,
    /// HTTP/1 connections closed because they were idle.
    pub(crate) idle_closed: Counter,
    /// Calls ended because their client stopped sending or reading.
    pub(crate) calls_timed_out: Counter,
    /// Attempts to accept that failed.
    pub failed: Counter,
    /// How often the port paused accepting connections because of its rate limit.
    pub(crate) held_back: Counter,
    /// How often the port paused reading from a connection that flooded it with frames.
    pub(crate) paused: Counter,
}

impl PortMetrics {
    fn register(&self, registry: &mut Registry) {
        registry.register("open", "Connections", self.open.clone());
        let counters = [
            ("evicted", "Idle connections evicted for new ones", &self.evicted),
            ("shed", "Connections closed near the memory limit", &self.shed),
            ("refused", "Connections refused because the port was full", &self.refused),
            (
                "refused_per_address",
                "Connections refused by the limit per address",
                &self.refused_per_address,
            ),
            ("timed_out", "Connections whose client exceeded a time limit", &self.timed_out),
            ("headers_refused", "Connections closed for abusive headers", &self.headers_refused),
            ("protocol_errors", "Connections closed for errors of HTTP", &self.protocol_errors),
            ("idle_closed", "Idle connections of HTTP/1 that were closed", &self.idle_closed),
            ("calls_timed_out", "Calls whose client stalled", &self.calls_timed_out),
            ("accepts_failed", "Failed attempts to accept", &self.failed),
            ("accepts_held_back", "Accept pauses due to the rate limit", &self.held_back),
            ("pauses", "Read pauses due to frame floods", &self.paused),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}

/// All gauges, counters and histograms of a member, with the registry that renders them.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// The calls of clients.
    pub rpcs: Arc<Rpcs>,
    pub(crate) client_traffic: Arc<ClientTraffic>,
    pub(crate) health_checks: HealthChecks,
    pub(crate) delays: DelayMetrics,
    pub(crate) tasks: TaskMetrics,
    /// The traffic with each peer, as of the scrape.
    pub(crate) peer_traffic: Arc<Peers>,
    /// The watch metrics, updated at each scrape.
    pub watches: WatchMetrics,
    /// The store's operation counts, as of the scrape.
    pub store: StoreMetrics,
    /// Leases.
    pub leases: LeaseMetrics,
    /// Scheduled backups.
    pub backups: BackupMetrics,
    /// The archive.
    pub archive: ArchiveMetrics,
    /// Traces of requests.
    pub(crate) traces: TraceMetrics,
    /// The metrics of alarms, certificates and replica lag, updated at each scrape.
    pub(crate) conditions: ConditionMetrics,
    /// 1 while a leader is known.
    pub has_leader: Gauge,
    /// 1 while this member leads.
    pub(crate) is_leader: Gauge,
    /// 1 while this member is a learner.
    pub is_learner: Gauge,
    /// Leader changes seen, including the first election.
    pub(crate) leader_changes: Counter,
    /// The highest committed index.
    pub(crate) committed_index: Counter,
    /// The highest applied index.
    pub(crate) applied_index: Counter,
    /// In-flight proposals of this member's clients.
    pub(crate) proposals_pending: Gauge,
    /// Proposals of this member's clients that failed.
    pub(crate) proposals_failed: Counter,
    /// The term.
    pub term: Gauge,
    /// The shortest election timeout in force.
    pub(crate) election_timeout_seconds: Gauge<f64, AtomicU64>,
    /// How long the cluster had no leader that could commit. Recorded whenever this member becomes
    /// leader.
    pub(crate) write_gap_seconds: Histogram,
    /// How long `fdatasync` of the log took.
    pub(crate) wal_fsync_seconds: Histogram,
    /// The durations of `wal_fsync_seconds`, in finer buckets for the console.
    pub(crate) wal_fsyncs: DurationCounts,
    /// How long applying a batch took.
    pub(crate) apply_seconds: Histogram,
    /// Batches that took long to apply.
    pub(crate) slow_applies: Counter,
    /// The store's size in bytes, including history.
    pub(crate) db_size_bytes: Gauge<u64, AtomicU64>,
    /// The store's size in bytes, including history but not allocated space that is unused.
    pub(crate) db_size_in_use_bytes: Gauge<u64, AtomicU64>,
    /// The data size past which writes are refused, in bytes.
    pub quota_bytes: Gauge<u64, AtomicU64>,
    /// The store's revision.
    pub revision: Gauge,
    /// The compacted revision, read at each scrape.
    pub compact_revision: Gauge,
    /// The number of existing keys, read at each scrape.
    pub keys: Gauge,
    /// Free space on the disk of the data directory, in bytes.
    pub(crate) disk_free_bytes: Gauge<u64, AtomicU64>,
    /// 1 while writes that add data are refused because the disk is full.
    pub(crate) disk_full: Gauge,
    /// The number of corruptions in the data directory that would prevent a start, as of the last
    /// scrub.
    pub(crate) disk_damages: Gauge,
    /// 1 while apply is halted at an entry that this release does not understand.
    pub(crate) apply_halted: Gauge,
    /// Local snapshots that this member has written.
    pub snapshots_saved: Counter,
    /// How long writing a local snapshot took.
    pub(crate) snapshot_save_seconds: Histogram,
    /// Connections on the client port.
    pub clients: PortMetrics,
    /// The memory metrics of unary requests on the client port.
    pub calls: RequestMetrics,
    /// The memory metrics of request streams on the client port.
    pub streams: RequestMetrics,
    /// The memory metrics of large responses on the client port, read at each scrape.
    pub responses: RequestMetrics,
    /// Connections on the peer port.
    pub peers: PortMetrics,
    /// The round-trip time to each peer.
    round_trip_seconds: Family<Labels, Histogram, fn() -> Histogram>,
}

fn to(peer: u64) -> Labels {
    vec![("To", format!("{peer:x}"))]
}

/// Histogram buckets from 50 µs to about 1.6 s.
fn latency_buckets() -> impl Iterator<Item = f64> {
    prometheus_client::metrics::histogram::exponential_buckets(0.000_05, 2.0, 16)
}

/// Histogram buckets from 1 ms to about half a minute.
fn pause_buckets() -> impl Iterator<Item = f64> {
    prometheus_client::metrics::histogram::exponential_buckets(0.001, 2.0, 16)
}

/// The label set of a metric family.
type Labels = Vec<(&'static str, String)>;

fn latency_histogram() -> Histogram {
    Histogram::new(latency_buckets())
}

impl Metrics {
    /// Zeroed metrics, without constant labels or RPC methods.
    pub fn new() -> Self {
        Self::of(Constants::default(), [])
    }

    /// Zeroed metrics for a member that serves `rpcs`.
    pub fn of(constants: Constants, rpcs: impl IntoIterator<Item = RpcName>) -> Self {
        let mut metrics = Self {
            registry: Registry::default(),
            rpcs: Arc::new(Rpcs::new(rpcs)),
            peer_traffic: Arc::new(Peers::new(constants.server_id.clone())),
            client_traffic: Arc::default(),
            health_checks: HealthChecks::default(),
            delays: DelayMetrics::default(),
            tasks: TaskMetrics::default(),
            watches: WatchMetrics::default(),
            store: StoreMetrics::default(),
            leases: LeaseMetrics::default(),
            backups: BackupMetrics::default(),
            archive: ArchiveMetrics::default(),
            traces: TraceMetrics::default(),
            conditions: ConditionMetrics::default(),
            is_learner: Gauge::default(),
            slow_applies: Counter::default(),
            compact_revision: Gauge::default(),
            keys: Gauge::default(),
            snapshot_save_seconds: Histogram::new(pause_buckets()),
            has_leader: Gauge::default(),
            is_leader: Gauge::default(),
            leader_changes: Counter::default(),
            committed_index: Counter::default(),
            applied_index: Counter::default(),
            proposals_pending: Gauge::default(),
            proposals_failed: Counter::default(),
            term: Gauge::default(),
            election_timeout_seconds: Gauge::default(),
            write_gap_seconds: Histogram::new(pause_buckets()),
            wal_fsync_seconds: Histogram::new(latency_buckets()),
            wal_fsyncs: DurationCounts::default(),
            apply_seconds: Histogram::new(latency_buckets()),
            db_size_bytes: Gauge::default(),
            db_size_in_use_bytes: Gauge::default(),
            quota_bytes: Gauge::default(),
            revision: Gauge::default(),
            disk_free_bytes: Gauge::default(),
            disk_full: Gauge::default(),
            disk_damages: Gauge::default(),
            apply_halted: Gauge::default(),
            snapshots_saved: Counter::default(),
            clients: PortMetrics::default(),
            calls: RequestMetrics::default(),
            streams: RequestMetrics::default(),
            responses: RequestMetrics::default(),
            peers: PortMetrics::default(),
            round_trip_seconds: Family::new_with_constructor(latency_histogram),
        };
        metrics.register(constants);
        metrics
    }

    fn register(&mut self, constants: Constants) {
        self.register_plain();
        self.register_sizes_and_durations();
        self.client_traffic.register(&mut self.registry);
        self.health_checks.register(&mut self.registry);
        self.delays.register(&mut self.registry);
        self.tasks.register(&mut self.registry);
        self.watches.register(&mut self.registry);
        self.store.register(&mut self.registry);
        self.leases.register(&mut self.registry);
        self.backups.register(self.registry.sub_registry_with_prefix("raft_node_backup"));
        self.archive.register(self.registry.sub_registry_with_prefix("raft_node_archive"));
        self.traces.register(self.registry.sub_registry_with_prefix("raft_node_traces"));
        self.conditions.register(&mut self.registry);
        self.registry.register_collector(Box::new(constants));
        self.registry.register_collector(Box::new(process::Process));
        self.registry.register_collector(Box::new(Arc::clone(&self.rpcs)));
        self.registry.register_collector(Box::new(Arc::clone(&self.peer_traffic)));
        self.calls.register(self.registry.sub_registry_with_prefix("raft_node_calls"));
        self.streams.register(self.registry.sub_registry_with_prefix("raft_node_streams"));
        self.responses.register(self.registry.sub_registry_with_prefix("raft_node_responses"));
        self.clients
            .register(self.registry.sub_registry_with_prefix("raft_node_client_connections"));
        self.peers.register(self.registry.sub_registry_with_prefix("raft_node_peer_connections"));
    }

    fn register_plain(&mut self) {
        let r = &mut self.registry;
        let gauges = [
            ("etcd_server_has_leader", "Whether a leader is known", &self.has_leader),
            ("etcd_server_is_leader", "Whether this member leads", &self.is_leader),
            ("etcd_server_is_learner", "Whether this member is a learner", &self.is_learner),
            (
                "etcd_server_proposals_pending",
                "Pending proposals of this member's clients",
                &self.proposals_pending,
            ),
            ("etcd_debugging_mvcc_current_revision", "The store's revision", &self.revision),
            (
                "etcd_debugging_mvcc_compact_revision",
                "The compacted revision",
                &self.compact_revision,
            ),
            ("raft_node_term", "The Raft term", &self.term),
            (
                "raft_node_disk_full",
                "Whether writes are refused because the disk is full",
                &self.disk_full,
            ),
            (
                "raft_node_disk_damages",
                "Damaged places in the data directory, as of the last scrub",
                &self.disk_damages,
            ),
            (
                "raft_node_apply_halted",
                "Whether a committed entry is not understood by this version",
                &self.apply_halted,
            ),
        ];
        for (name, help, gauge) in gauges {
            r.register(name, help, gauge.clone());
        }
        let counters = [
            ("etcd_server_leader_changes_seen", "Leaders seen", &self.leader_changes),
            ("etcd_server_proposals_failed", "Failed proposals", &self.proposals_failed),
            (
                "etcd_server_proposals_committed",
                "The highest committed index",
                &self.committed_index,
            ),
            ("etcd_server_proposals_applied", "The highest applied index", &self.applied_index),
            (
                "etcd_server_slow_apply",
                "Batches of entries that took more than 100 ms to apply",
                &self.slow_applies,
            ),
            ("raft_node_snapshots_saved", "Snapshots written", &self.snapshots_saved),
            ("raft_node_log_lines_lost", "Log lines that were not written", &LOG_LINES_LOST),
        ];
        for (name, help, counter) in counters {
            r.register(name, help, counter.clone());
        }
        r.register_collector(Box::new(Untyped {
            name: "etcd_debugging_mvcc_keys_total",
            help: "Keys that exist",
            value: self.keys.clone(),
        }));
    }

    fn register_sizes_and_durations(&mut self) {
        let r = &mut self.registry;
        let sizes = [
            (
                "etcd_mvcc_db_total_size_in_bytes",
                "Data held, history included",
                &self.db_size_bytes,
            ),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Data held, history included and unused slots excluded",
                &self.db_size_in_use_bytes,
            ),
            (
                "raft_node_disk_free_bytes",
                "Free space on the data directory's disk",
                &self.disk_free_bytes,
            ),
            (
                "etcd_server_quota_backend_bytes",
                "The data size past which writes are refused",
                &self.quota_bytes,
            ),
        ];
        for (name, help, gauge) in sizes {
            r.register(name, help, gauge.clone());
        }
        r.register(
            "raft_node_election_timeout_seconds",
            "The shortest election timeout in force; beyond RAFT_ELECTION_TIMEOUT_MIN_MS where \
             heartbeats come late",
            self.election_timeout_seconds.clone(),
        );
        r.register(
            "raft_node_write_gap_seconds",
            "How long no leader could commit, as measured by this member when it became the leader",
            self.write_gap_seconds.clone(),
        );
        r.register(
            "etcd_disk_wal_fsync_duration_seconds",
            "Duration of fdatasync of the log",
            self.wal_fsync_seconds.clone(),
        );
        r.register(
            "etcd_disk_backend_commit_duration_seconds",
            "Duration of applying a batch of entries",
            self.apply_seconds.clone(),
        );
        r.register(
            "etcd_snap_db_save_total_duration_seconds",
            "Duration of writing a local snapshot",
            self.snapshot_save_seconds.clone(),
        );
        r.register(
            "etcd_network_peer_round_trip_time_seconds",
            "Round-trip time to a peer",
            self.round_trip_seconds.clone(),
        );
    }

    /// Renders all metrics in `format`.
    pub fn render(&self, format: Format) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.registry);
        match format {
            Format::OpenMetrics => text,
            Format::Prometheus => text::prometheus(&text),
        }
    }

    /// Records the duration of one `fdatasync` of the log.
    pub(crate) fn observe_wal_fsync(&self, took: Duration) {
        self.wal_fsync_seconds.observe(took.as_secs_f64());
        self.wal_fsyncs.observe(took.as_nanos() as u64);
    }

    /// Records a round-trip time to `peer`.
    pub(crate) fn observe_round_trip(&self, peer: u64, took: Duration) {
        self.round_trip_seconds.get_or_create(&to(peer)).observe(took.as_secs_f64());
    }

    /// Removes the round-trip time metric of a former peer.
    pub(crate) fn forget_round_trips(&self, peer: u64) {
        self.round_trip_seconds.remove(&to(peer));
    }

    /// Records the duration of applying one batch.
    pub(crate) fn observe_apply(&self, took: Duration) {
        self.apply_seconds.observe(took.as_secs_f64());
        if took > SLOW_APPLY {
            self.slow_applies.inc();
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}
