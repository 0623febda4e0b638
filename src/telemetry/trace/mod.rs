//! Traces of requests, for an OpenTelemetry collector (OTLP over gRPC).
//!
//! A [`Tracer`] decides at the start of a call whether to trace it. It follows the caller's trace
//! context, or samples at random if there is none. When a traced call ends, the [`Exporter`] task
//! asks all members when they wrote and applied the call's entries, builds the spans, and sends
//! them in batches. Tracing thus adds nothing to the log or to Raft messages, and affects no other
//! call.
//!
//! Nothing waits for the collector. If the queue is full, or the collector does not accept the
//! spans, they are lost and counted.

mod context;
mod exporter;
mod spans;

use std::num::{NonZeroU64, NonZeroU128};
use std::time::{Duration, Instant};

use http::HeaderMap;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::Code;

use crate::telemetry::metrics::TraceMetrics;
use crate::telemetry::stages::{Path, StageSpan, Stages};

use context::Caller;

pub(crate) use exporter::{AskMembers, Exporter};
pub(crate) use spans::{MemberTimes, Reporter};

/// Maximum number of finished calls queued for the exporter.
const QUEUE_MAX: usize = 1024;

/// The longest that [`Tracer::flush`] waits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

const MILLION: u32 = 1_000_000;

/// Decides which calls are traced. Clones share everything.
#[derive(Clone, Debug)]
pub struct Tracer {
    samples_per_million: u32,
    queue: mpsc::Sender<Job>,
    metrics: TraceMetrics,
}

/// Work for the exporter.
#[derive(Debug)]
enum Job {
    Export(Traced),
    /// Export the traces queued so far, then notify the sender.
    Flush(oneshot::Sender<()>),
}

/// A call that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The fully qualified service name.
    pub service: &'static str,
    /// The method name.
    pub method: &'static str,
    /// When the call arrived.
    pub began: Instant,
    /// When the call was answered or cancelled.
    pub ended: Instant,
    /// The gRPC status code of the call.
    pub code: Code,
    /// How many bytes of the request arrived.
    pub request_bytes: u32,
    /// The length of the response, if there is one of a known length.
    pub response_bytes: Option<u64>,
}

/// A call that has ended, with its trace.
#[derive(Debug)]
struct Traced {
    trace: NonZeroU128,
    /// The span of the caller.
    parent: Option<NonZeroU64>,
    call: Call,
    stages: Vec<StageSpan>,
}

/// The trace of a call in progress.
#[derive(Debug)]
pub struct Trace {
    tracer: Tracer,
    id: NonZeroU128,
    parent: Option<NonZeroU64>,
    path: Path,
}

impl Tracer {
    fn new(samples_per_million: u32, metrics: TraceMetrics) -> (Self, mpsc::Receiver<Job>) {
        let (queue, jobs) = mpsc::channel(QUEUE_MAX);
        (Self { samples_per_million, queue, metrics }, jobs)
    }

    /// Begins the trace of a call that arrived with `headers` at the time `at`, if it is sampled.
    pub fn begin(&self, headers: &HeaderMap, at: Instant) -> Option<Trace> {
        let (id, parent) = match Caller::of(headers) {
            Some(caller) if caller.is_sampled => (caller.trace, Some(caller.span)),
            None if rand::random_range(0..MILLION) < self.samples_per_million => {
                (rand::random(), None)
            }
            Some(_) | None => return None,
        };
        Some(Trace { tracer: self.clone(), id, parent, path: Path::begin(at) })
    }

    /// Sends the traces of all ended calls, and waits until that is done, for a second at most.
    pub async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        let flush = async {
            // If the send fails, the exporter has stopped, and there is nothing to wait for.
            if self.queue.send(Job::Flush(done)).await.is_ok() {
                drop(flushed.await);
            }
        };
        drop(timeout(FLUSH_TIMEOUT, flush).await);
    }
}

impl Trace {
    /// Runs `work`, and records the request stages that it enters in this trace and in `stages`.
    pub fn during<R>(&mut self, stages: &mut Stages, work: impl FnOnce() -> R) -> R {
        self.path.during(stages, work)
    }

    /// Ends the trace, and queues it for export.
    pub fn end(self, call: Call) {
        let Self { tracer, id, parent, path } = self;
        let stages = path.end(call.ended);
        let traced = Traced { trace: id, parent, call, stages };
        if tracer.queue.try_send(Job::Export(traced)).is_err() {
            tracer.metrics.lost.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(samples_per_million: u32, traceparent: Option<&str>) -> Option<Trace> {
        let (tracer, _jobs) = Tracer::new(samples_per_million, TraceMetrics::default());
        let mut headers = HeaderMap::new();
        if let Some(value) = traceparent {
            headers.insert("traceparent", value.parse().expect("a value"));
        }
        tracer.begin(&headers, Instant::now())
    }

    #[test]
    fn traceparent_header_overrides_the_sampling_ratio() {
        let sampled = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01";
        let unsampled = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-00";
        for samples_per_million in [0, MILLION] {
            let trace = begun(samples_per_million, Some(sampled)).expect("the caller is sampled");
            assert_eq!(trace.parent.map(NonZeroU64::get), Some(0x00f0_67aa_0ba9_02b7));
            assert!(begun(samples_per_million, Some(unsampled)).is_none());
        }
        for none in [None, Some("nonsense")] {
            assert!(begun(0, none).is_none());
            assert!(begun(MILLION, none).expect("every call is sampled").parent.is_none());
        }
    }

    #[test]
    fn traces_are_counted_as_lost_when_the_export_queue_is_full() {
        let metrics = TraceMetrics::default();
        let (tracer, _jobs) = Tracer::new(MILLION, metrics.clone());
        let now = Instant::now();
        for _ in 0..QUEUE_MAX + 3 {
            let trace = tracer.begin(&HeaderMap::new(), now).expect("all are traced");
            trace.end(testing::call(now, now));
        }
        assert_eq!(metrics.lost.get(), 3);
    }
}

#[cfg(test)]
mod testing {
    use super::*;

    /// A successful `Put` call.
    pub(super) fn call(began: Instant, ended: Instant) -> Call {
        Call {
            service: "etcdserverpb.KV",
            method: "Put",
            began,
            ended,
            code: Code::Ok,
            request_bytes: 9,
            response_bytes: Some(7),
        }
    }
}
