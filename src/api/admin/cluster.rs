//! `/cluster`: a stream of server-sent events for the console. Each event contains the whole
//! cluster as this member sees it. The first one has the load samples of the last 15 minutes, and
//! later ones have only new samples.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde::Serialize;

use crate::handlers::{ClusterView, MemberView, Outage, Overview};
use crate::node::status::load::CountedSample;
use crate::node::status::log_terms::LogOutline;
use crate::node::{CallSample, MemberReport, TimelineEvent, clock};
use crate::raft::NodeId;
use crate::telemetry::metrics::ArchiveReport;

use super::Admin;
use super::advice::{self, Advice};
use super::health::alarm_name;
use super::status::LagView;

/// The payload of one server-sent event.
#[derive(Debug, Serialize)]
struct Cluster {
    /// The member that sent the event. Ids are strings, because JavaScript numbers cannot hold
    /// every 64-bit integer.
    by: String,
    /// The sender's current time. Compare event times with this, since the browser's clock may be
    /// skewed.
    now_ms: u64,
    /// The leader known to the member that sends this event. It is set even if that member cannot
    /// fetch the leader's reports.
    leader: Option<String>,
    compact_revision: i64,
    alarms: Vec<&'static str>,
    advice: Vec<Advice>,
    members: Vec<MemberOfCluster>,
}

#[derive(Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the console reads each flag by name")]
struct MemberOfCluster {
    id: String,
    name: String,
    client_addrs: Vec<String>,
    learner: bool,
    replica: bool,
    lag: Option<LagView>,
    /// For a member that has stopped reporting: the time since its last report.
    silent_ms: Option<u64>,
    /// Why the member's report could not be fetched.
    silent_why: Option<String>,
    /// Whether the member announced a shutdown before it stopped reporting.
    stopped: bool,
    /// Whether the member sends no reports because it has lost its data and awaits a rebuild.
    awaits_rebuild: bool,
    /// Earlier periods in which the member was unreachable.
    outages: Vec<OutageView>,
    report: Option<Report>,
    /// The samples of client load taken since the previous server-sent event.
    samples: Vec<LoadView>,
}

#[derive(Debug, Serialize)]
struct OutageView {
    from_ms: u64,
    to_ms: u64,
    stopped: bool,
}

/// The last report of a member.
#[derive(Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the console reads each flag by name")]
struct Report {
    version: String,
    role: String,
    term: u64,
    commit_index: u64,
    applied_index: u64,
    uptime_ms: u64,
    log_bytes: u64,
    log: Option<LogOutline>,
    /// On a leader: the match index of each member.
    match_indexes: BTreeMap<String, u64>,
    revision: i64,
    data_bytes: u64,
    quota_bytes: u64,
    alive: bool,
    ready: bool,
    leader_confirmed: bool,
    shutting_down: bool,
    events: Vec<TimelineView>,
    archive: Option<ArchiveReport>,
    leader_priority: u16,
}

#[derive(Debug, Serialize)]
struct TimelineView {
    at_ms: u64,
    term: u64,
    text: String,
}

/// The JSON form of a [`CountedSample`].
#[derive(Debug, Serialize)]
struct LoadView {
    at_ms: u64,
    reads: CallsView,
    writes: CallsView,
    syncs: CallsView,
    failed_calls: u64,
    connections: u64,
    watches: u64,
    leases: u64,
}

#[derive(Debug, Serialize)]
struct CallsView {
    calls: u64,
    p50_us: u64,
    p99_us: u64,
}

/// For each member, the time of the latest load sample that was sent to the browser.
type Seen = BTreeMap<NodeId, u64>;

pub(super) async fn show(State(admin): State<Admin>) -> Response {
    const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
    let views = admin.overview.subscribe();
    let events = stream::unfold(Some((views, Seen::new())), move |state| {
        let admin = admin.clone();
        async move {
            let (mut views, mut seen) = state?;
            views.changed().await.ok()?;
            let view = Arc::clone(&views.borrow_and_update());
            // End the stream after the event that reports this member's shutdown. The console then
            // reconnects to another member.
            let stops = admin.server.handle().status().shutting_down;
            let cluster = cluster(&view, &admin, &mut seen);
            let event = Event::default().json_data(cluster).ok()?;
            Some((Ok::<_, Infallible>(event), (!stops).then_some((views, seen))))
        }
    });
    let events = Sse::new(events).keep_alive(KeepAlive::default());
    ([(header::CACHE_CONTROL, NO_STORE)], events).into_response()
}

fn cluster(view: &ClusterView, admin: &Admin, seen: &mut Seen) -> Cluster {
    let Admin { server, overview, .. } = admin;
    seen.retain(|id, _| view.members.iter().any(|view| view.member.id == *id));
    Cluster {
        by: view.by.to_string(),
        now_ms: clock::unix_ms(),
        leader: server.handle().status().leader.map(|id| id.to_string()),
        compact_revision: server.handle().figures().summary().compacted_revision,
        alarms: server.known_alarms().into_iter().map(|alarm| alarm_name(alarm.kind)).collect(),
        advice: advice::of(admin, view),
        members: view
            .members
            .iter()
            .map(|member_view| member(view, member_view, overview, seen))
            .collect(),
    }
}

fn member(
    cluster: &ClusterView,
    view: &MemberView,
    overview: &Overview,
    seen: &mut Seen,
) -> MemberOfCluster {
    let MemberView { member, report, load, silent, has_stopped, .. } = view;
    let seen_ms = seen.entry(member.id).or_default();
    let samples = load.counted_after(*seen_ms);
    *seen_ms = samples.last().map_or(*seen_ms, |last| last.load.at_ms);
    let outages = overview.outages(member.id).into_iter();
    let outage =
        |Outage { ms, is_stop }| OutageView { from_ms: ms.start, to_ms: ms.end, stopped: is_stop };
    MemberOfCluster {
        id: member.id.to_string(),
        name: member.name.clone(),
        client_addrs: member.client_addrs.clone(),
        learner: member.learner,
        replica: member.replica,
        lag: view.replica_lag.map(LagView::from),
        silent_ms: silent.as_ref().map(|(time, _)| time.as_millis() as u64),
        silent_why: silent.as_ref().map(|(_, why)| why.clone()),
        stopped: *has_stopped,
        awaits_rebuild: cluster.awaits_rebuild(view),
        outages: outages.map(outage).collect(),
        report: report.as_deref().map(report_view),
        samples: samples.into_iter().map(load_view).collect(),
    }
}

fn report_view(report: &MemberReport) -> Report {
    let event = |event: &TimelineEvent| TimelineView {
        at_ms: event.at_ms,
        term: event.term.0,
        text: event.text.clone(),
    };
    let match_indexes = report.match_indexes.iter();
    Report {
        version: report.version.clone(),
        role: report.role.clone(),
        term: report.term.0,
        commit_index: report.commit_index.0,
        applied_index: report.applied_index.0,
        uptime_ms: report.uptime.as_millis() as u64,
        log_bytes: report.log_bytes,
        log: report.conditions.log.clone(),
        match_indexes: match_indexes.map(|(id, index)| (id.to_string(), index.0)).collect(),
        revision: report.revision,
        data_bytes: report.data_bytes,
        quota_bytes: report.quota_bytes,
        alive: report.alive,
        ready: report.ready,
        leader_confirmed: report.leader_confirmed,
        shutting_down: report.shutting_down,
        events: report.events.iter().map(event).collect(),
        archive: report.conditions.archive.clone(),
        leader_priority: report.conditions.rank.priority.0,
    }
}

fn load_view(CountedSample { load: sample, failed_calls }: CountedSample) -> LoadView {
    let calls = |CallSample { calls, p50_us, p99_us }| CallsView { calls, p50_us, p99_us };
    LoadView {
        at_ms: sample.at_ms,
        reads: calls(sample.reads),
        writes: calls(sample.writes),
        syncs: calls(sample.syncs),
        failed_calls,
        connections: sample.connections,
        watches: sample.watches,
        leases: sample.leases,
    }
}
