//! `raft.v1.Diagnostics` on the peer port. Other members fetch this member's state for their
//! consoles, and the write and apply times of log entries for their traces.

use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::node::status::load::CountedSample;
use crate::node::{CallSample, Handle, MemberReport, NoStore, TimelineEvent};
use crate::proto::CONDITIONS_KEY;
use crate::proto::raft as wire;
use crate::proto::raft::diagnostics_server::{Diagnostics, DiagnosticsServer};
use crate::telemetry::times::{EntryTime, Interval};

use super::callers::Callers;

/// Maximum number of log entries whose timings one call may request. Genuine members stay within
/// this limit.
const ENTRIES_MAX: usize = 4096;

/// Implements `raft.v1.Diagnostics`.
pub(crate) struct DiagnosticsService {
    handle: Handle<NoStore>,
    callers: Callers,
}

impl DiagnosticsService {
    pub(crate) fn server(handle: Handle<NoStore>, callers: Callers) -> DiagnosticsServer<Self> {
        DiagnosticsServer::new(Self { handle, callers })
    }
}

#[tonic::async_trait]
impl Diagnostics for DiagnosticsService {
    async fn report(
        &self,
        request: Request<wire::ReportRequest>,
    ) -> Result<Response<wire::ReportReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        self.callers.check_route(&self.handle, &metadata, &extensions, request.route)?;
        let samples = self.handle.load().counted_after(request.samples_after_ms);
        let report = self.handle.report();
        let conditions = serde_json::to_vec(&report.conditions).expect("plain data serializes");
        let mut response = Response::new(reply(report, samples));
        response.metadata_mut().insert_bin(CONDITIONS_KEY, MetadataValue::from_bytes(&conditions));
        Ok(response)
    }

    async fn entry_times(
        &self,
        request: Request<wire::EntryTimesRequest>,
    ) -> Result<Response<wire::EntryTimesReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        self.callers.check_route(&self.handle, &metadata, &extensions, request.route)?;
        let asked = &request.indexes[..request.indexes.len().min(ENTRIES_MAX)];
        let entries = self.handle.entry_times().of(asked).into_iter().map(entry_time).collect();
        Ok(Response::new(wire::EntryTimesReply { entries }))
    }
}

fn reply(report: MemberReport, samples: Vec<CountedSample>) -> wire::ReportReply {
    let event =
        |TimelineEvent { at_ms, term, text }| wire::ReportEvent { at_ms, term: term.0, text };
    let match_indexes = report.match_indexes.iter();
    let match_indexes = match_indexes
        .map(|(member, index)| wire::MatchIndex { member: member.get(), index: index.0 })
        .collect();
    wire::ReportReply {
        version: report.version,
        role: report.role,
        term: report.term.0,
        commit_index: report.commit_index.0,
        applied_index: report.applied_index.0,
        revision: report.revision,
        data_bytes: report.data_bytes,
        quota_bytes: report.quota_bytes,
        alive: report.alive,
        ready: report.ready,
        leader_confirmed: report.leader_confirmed,
        shutting_down: report.shutting_down,
        events: report.events.into_iter().map(event).collect(),
        samples: samples.into_iter().map(load_sample).collect(),
        uptime_ms: report.uptime.as_millis() as u64,
        log_bytes: report.log_bytes,
        match_indexes,
    }
}

fn entry_time(time: EntryTime) -> wire::EntryTime {
    let interval = |Interval { from_ns, to_ns }| wire::Interval { from_ns, to_ns };
    wire::EntryTime {
        index: time.index,
        written: time.written.map(interval),
        applied: time.applied.map(interval),
    }
}

fn load_sample(CountedSample { load: sample, failed_calls }: CountedSample) -> wire::LoadSample {
    let calls =
        |CallSample { calls, p50_us, p99_us }| Some(wire::CallSample { calls, p50_us, p99_us });
    wire::LoadSample {
        at_ms: sample.at_ms,
        reads: calls(sample.reads),
        writes: calls(sample.writes),
        syncs: calls(sample.syncs),
        connections: sample.connections,
        watches: sample.watches,
        leases: sample.leases,
        failed_calls,
    }
}
