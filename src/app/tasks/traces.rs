//! Starts the trace exporter, and lets it ask each member when that member wrote and applied an
//! entry.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::config::Config;
use crate::net::dial::Dialer;
use crate::node::{EntryTime, Handle, Interval};
use crate::proto::raft as wire;
use crate::raft::NodeId;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::trace::{AskMembers, Exporter, MemberTimes, Reporter, Tracer};
use crate::transport::PeerCalls;

/// The timeout for connecting to the collector.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The keepalive interval for the collector. If a ping gets no reply, the exporter reconnects.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The timeout for asking a member when it wrote and applied entries.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the exporter, if there is a collector.
pub(crate) fn start(
    runtime: &Runtime,
    config: &Config,
    handle: &Handle,
    metrics: &Metrics,
    peer_calls: &Arc<OnceLock<PeerCalls>>,
) -> Option<Tracer> {
    let settings = config.traces.as_ref()?;
    let dialer = Dialer::plain();
    let endpoint = dialer
        .endpoint(&settings.address, CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_while_idle(true);
    let (handle, peer_calls) = (handle.clone(), Arc::clone(peer_calls));
    let ask: AskMembers = Box::new(move |entries| {
        Box::pin(members_times(handle.clone(), Arc::clone(&peer_calls), entries))
    });
    let (service, member) = (settings.service_name.clone(), config.node_name.clone());
    let reporter = Reporter { service, member };
    let (exporter, tracer) =
        Exporter::with_tracer(settings.samples_per_million, reporter, ask, metrics.traces.clone());
    // Connect inside the runtime, because the connection spawns tasks of its own.
    runtime.spawn(async move { exporter.run(dialer.connect_lazily(&endpoint)).await });
    Some(tracer)
}

/// The times at which each member wrote and applied these entries.
async fn members_times(
    handle: Handle,
    peer_calls: Arc<OnceLock<PeerCalls>>,
    entries: Vec<u64>,
) -> Vec<MemberTimes> {
    let local_id = handle.status().node_id;
    let (handle, peer_calls, entries) = (&handle, peer_calls.get(), &entries);
    // Skip the other replicas: a write does not wait for them, so its trace does not either.
    let members =
        handle.members().into_iter().filter(|member| !member.replica || member.id == local_id);
    let times = members.map(|member| async move {
        let entries = match peer_calls {
            _ if member.id == local_id => handle.entry_times().of(entries),
            Some(calls) => peer_times(calls, member.id, entries.clone()).await,
            None => Vec::new(),
        };
        MemberTimes { member: member.name, entries }
    });
    join_all(times).await
}

/// Asks another member for its entry times. Empty if it is down.
async fn peer_times(calls: &PeerCalls, id: NodeId, entries: Vec<u64>) -> Vec<EntryTime> {
    let answer = timeout(ANSWER_TIMEOUT, calls.entry_times(id, entries)).await;
    let times = answer.ok().and_then(Result::ok).unwrap_or_default();
    times.into_iter().map(entry_time).collect()
}

fn entry_time(time: wire::EntryTime) -> EntryTime {
    let interval = |wire::Interval { from_ns, to_ns }| Interval { from_ns, to_ns };
    EntryTime {
        index: time.index,
        written: time.written.map(interval),
        applied: time.applied.map(interval),
    }
}
