//! Sends traces to the collector, in batches that each cover up to one second.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{timeout, timeout_at};
use tonic::transport::Channel;
use tracing::warn;

use crate::proto::otlp::trace_service_client::TraceServiceClient;
use crate::telemetry::causes::describe;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::TraceMetrics;

use super::spans::{self, MemberTimes, Reporter};
use super::{Job, Traced, Tracer};

/// How long traces are collected for one batch. The delay also gives the other members time to
/// apply the traced entries.
const INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of calls per batch: well below a collector's message limit of 4 MiB.
const BATCH_MAX: usize = 512;

/// The timeout of one export. New traces wait in the queue during an export.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum interval between log lines about lost traces.
const LOG_PERIOD: Duration = Duration::from_mins(10);

/// Asks all members, including this one, when they wrote and applied the entries at these indexes.
pub(crate) type AskMembers =
    Box<dyn Fn(Vec<u64>) -> BoxFuture<'static, Vec<MemberTimes>> + Send + Sync>;

/// Sends traces to a collector.
pub(crate) struct Exporter {
    jobs: mpsc::Receiver<Job>,
    reporter: Reporter,
    ask: AskMembers,
    metrics: TraceMetrics,
    failures: LogLimit<()>,
}

impl Exporter {
    /// Creates an exporter and its tracer. The sampling ratio, in parts per million, applies to
    /// calls without a trace context.
    pub(crate) fn with_tracer(
        samples_per_million: u32,
        reporter: Reporter,
        ask: AskMembers,
        metrics: TraceMetrics,
    ) -> (Self, Tracer) {
        let (tracer, jobs) = Tracer::new(samples_per_million, metrics.clone());
        let failures = LogLimit::new(1, LOG_PERIOD);
        (Self { jobs, reporter, ask, metrics, failures }, tracer)
    }

    /// Exports to `collector` until all tracers are dropped. Spawn this as a task.
    pub(crate) async fn run(mut self, collector: Channel) {
        let mut collector = TraceServiceClient::new(collector);
        while let Some((batch, flushed)) = self.next_batch().await {
            if !batch.is_empty() {
                self.export(&batch, &mut collector).await;
            }
            if let Some(flushed) = flushed {
                // Ignore an error: the caller of `flush` may have timed out.
                let _ = flushed.send(());
            }
        }
    }

    /// Collects traces until the interval ends, the batch is full, or a flush is requested. For a
    /// flush, also returns the channel on which to confirm it.
    async fn next_batch(&mut self) -> Option<(Vec<Traced>, Option<oneshot::Sender<()>>)> {
        let mut next = Some(self.jobs.recv().await?);
        let due = tokio::time::Instant::now() + INTERVAL;
        let mut batch = Vec::new();
        while let Some(job) = next {
            match job {
                Job::Export(traced) => batch.push(traced),
                Job::Flush(flushed) => return Some((batch, Some(flushed))),
            }
            if batch.len() == BATCH_MAX {
                break;
            }
            next = timeout_at(due, self.jobs.recv()).await.ok().flatten();
        }
        Some((batch, None))
    }

    async fn export(&mut self, batch: &[Traced], collector: &mut TraceServiceClient<Channel>) {
        let count = batch.len() as u64;
        let stages = batch.iter().flat_map(|traced| &traced.stages);
        let mut entries: Vec<u64> = stages.filter_map(|stage| stage.entry).collect();
        entries.sort_unstable();
        entries.dedup();
        let members = if entries.is_empty() { Vec::new() } else { (self.ask)(entries).await };
        let request = spans::export(&self.reporter, batch, &members);
        let (lost, error) = match timeout(EXPORT_TIMEOUT, collector.export(request)).await {
            Ok(Ok(response)) => {
                let partial = response.into_inner().partial_success.unwrap_or_default();
                // Count one lost trace per rejected span: the collector does not say which spans it
                // rejected.
                let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0);
                (rejected.min(count), format!("{rejected} spans rejected; see the collector's log"))
            }
            Ok(Err(status)) => (count, describe(&status)),
            Err(_) => (count, "no answer".to_owned()),
        };
        self.metrics.sent.inc_by(count - lost);
        if lost == 0 {
            return;
        }
        self.metrics.lost.inc_by(lost);
        if let Some(suppressed) = self.failures.admit((), Instant::now()) {
            let suppressed = (suppressed > 0).then_some(suppressed);
            warn!(error, suppressed, "traces are lost: could not export them to the collector");
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;
    use tonic::{Request, Response, Status};

    use super::*;
    use crate::net::dial::Dialer;
    use crate::proto::otlp;
    use crate::proto::otlp::trace_service_server::{TraceService, TraceServiceServer};
    use crate::telemetry::trace::testing;

    /// Rejects one span of each export.
    struct Rejecting;

    #[tonic::async_trait]
    impl TraceService for Rejecting {
        async fn export(
            &self,
            _: Request<otlp::ExportTraceServiceRequest>,
        ) -> Result<Response<otlp::ExportTraceServiceResponse>, Status> {
            let partial = otlp::ExportTracePartialSuccess { rejected_spans: 1 };
            Ok(Response::new(otlp::ExportTraceServiceResponse { partial_success: Some(partial) }))
        }
    }

    /// Exports two traces to `addr`. Returns how many count as sent and as lost.
    async fn export_two(addr: &str) -> (u64, u64) {
        let dialer = Dialer::plain();
        let endpoint = dialer.endpoint(&addr.parse().expect("an address"), Duration::from_secs(1));
        let reporter = Reporter { service: "raft-node".to_owned(), member: "node1".to_owned() };
        let ask: AskMembers = Box::new(|_| Box::pin(async { Vec::new() }));
        let metrics = TraceMetrics::default();
        let (exporter, tracer) = Exporter::with_tracer(1_000_000, reporter, ask, metrics.clone());
        tokio::spawn(exporter.run(dialer.connect_lazily(&endpoint)));
        let now = Instant::now();
        for _ in 0..2 {
            let trace = tracer.begin(&HeaderMap::new(), now).expect("all are traced");
            trace.end(testing::call(now, now));
        }
        tracer.flush().await;
        let counted = async {
            while metrics.sent.get() + metrics.lost.get() < 2 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(20), counted).await.expect("both traces are counted");
        (metrics.sent.get(), metrics.lost.get())
    }

    #[tokio::test]
    async fn spans_rejected_by_the_trace_collector_are_counted_as_lost() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("bound").to_string();
        let collector = Server::builder().add_service(TraceServiceServer::new(Rejecting));
        tokio::spawn(collector.serve_with_incoming(TcpIncoming::from(listener)));
        assert_eq!(export_two(&addr).await, (1, 1));
    }

    #[tokio::test]
    async fn unreachable_collector_drops_traces_without_blocking() {
        // Nothing listens on port 1. A closed ephemeral port could be assigned to a parallel test.
        assert_eq!(export_two("127.0.0.1:1").await, (0, 2));
    }
}
