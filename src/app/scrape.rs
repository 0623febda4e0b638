//! Writes the metrics for a scraper. Values that change without an event, such as the size of the
//! store, are read at that time.

use std::sync::{Arc, OnceLock};

use crate::api::admin::advice;
use crate::handlers;
use crate::kv;
use crate::node::Handle;
use crate::start::security::Security;
use crate::telemetry::metrics::{self, Metrics};
use crate::transport::{self, PeerCalls};

/// Returns the function that updates and renders the metrics for each scrape.
pub(super) fn scrape(
    operations: handlers::Server,
    overview: handlers::Overview,
    metrics: &Arc<Metrics>,
    peer_calls: Arc<OnceLock<PeerCalls>>,
    security: Security,
) -> impl Fn(metrics::Format) -> String + Send + Sync + 'static {
    let metrics = Arc::clone(metrics);
    move |format| {
        let handle = operations.handle();
        note_store(&metrics, handle);
        let handlers::WatchCounts { streams, watches, behind, events, refused } =
            operations.watches().counts();
        let signed = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        metrics.watches.streams.set(signed(streams));
        metrics.watches.watches.set(signed(watches));
        metrics.watches.behind.set(signed(behind));
        metrics::mirror(&metrics.watches.events, events);
        metrics::mirror(&metrics.watches.refused, refused);
        let responses = operations.response_memory();
        metrics::mirror(&metrics.responses.refused, responses.refused());
        let reserved_bytes = i64::try_from(responses.reserved_bytes()).unwrap_or(i64::MAX);
        metrics.responses.memory_bytes.set(reserved_bytes);
        metrics.quota_bytes.set(handle.space().level().quota_bytes);
        metrics.disk_free_bytes.set(handle.disk_space().free_bytes());
        metrics.disk_full.set(i64::from(handle.disk_space().is_short()));
        let counts = peer_calls.get().map_or_default(PeerCalls::counts);
        metrics.peer_traffic.set(counts.into_iter().map(traffic).collect());
        note_conditions(&metrics.conditions, &operations, &security);
        advice::export(handle, &overview, &metrics.conditions);
        let lags = handle.members().into_iter().filter_map(|member| {
            let lag = overview.replica_lag(&member)?;
            Some((member.id.get(), lag.revisions, lag.ms))
        });
        metrics.conditions.set_replica_lags(lags);
        metrics.render(format)
    }
}

fn note_store(metrics: &Metrics, handle: &Handle) {
    let store = handle.figures().summary();
    metrics.db_size_bytes.set(store.size_bytes);
    metrics.db_size_in_use_bytes.set(store.sizes.used);
    metrics.revision.set(store.revision);
    metrics.compact_revision.set(store.compacted_revision);
    metrics.keys.set(i64::try_from(store.live_keys).unwrap_or(i64::MAX));
    let latest = handle.store_gate().if_open(|| handle.with_store(kv::Store::operations));
    let kv::OperationCounts { puts, deletes, ranges, txns } = latest.unwrap_or(store.operations);
    metrics::mirror(&metrics.store.puts, puts);
    metrics::mirror(&metrics.store.deletes, deletes);
    // Never lower these counters: an earlier scrape may have read newer values than the summary's.
    metrics::mirror(&metrics.store.ranges, ranges.max(metrics.store.ranges.get()));
    metrics::mirror(&metrics.store.txns, txns.max(metrics.store.txns.get()));
}

fn traffic(peer: transport::PeerCounts) -> metrics::PeerTraffic {
    metrics::PeerTraffic {
        id: format!("{:x}", peer.id.get()),
        // A peer counts as reached only if this member can dial it. An inbound connection is not
        // enough.
        reached: peer.connected && peer.reached,
        last_contact: peer.last_contact,
        losses: peer.losses,
        sent_bytes: peer.sent_bytes,
        received_bytes: peer.received_bytes,
        send_failures: peer.send_failures,
    }
}

fn note_conditions(
    metrics: &metrics::ConditionMetrics,
    operations: &handlers::Server,
    security: &Security,
) {
    metrics.disk_hung.set(i64::from(operations.handle().status().disk_hung));
    let alarms = operations.known_alarms();
    for (name, kind) in [("NOSPACE", kv::AlarmKind::NoSpace), ("CORRUPT", kv::AlarmKind::Corrupt)] {
        metrics.set_alarms(name, alarms.iter().filter(|alarm| alarm.kind == kind).count());
    }
    for (name, port) in security.ports() {
        if let Some(expires_s) = port.expires_s() {
            metrics.set_certificate_expiry(name, expires_s);
        }
        metrics.set_crl_expiry(name, port.revocations_expire_s());
    }
}
