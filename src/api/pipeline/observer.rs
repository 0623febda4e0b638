//! Observes a call from its start to its end, for the metrics, the audit log, the log of slow
//! requests, and traces.
//!
//! The status of a unary call is in its response headers. A stream's status is in its trailers, so
//! stream bodies are observed too.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Request, Response};
use http_body::Body as _;
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::handlers::Server;
use crate::net::listener::ClientConnection;
use crate::proto::frame::MessageCounter;
use crate::telemetry::metrics::{RpcCall, RpcKind, Rpcs};
use crate::telemetry::stages::Stages;
use crate::telemetry::trace::{Call, Trace, Tracer};

use super::audit::{AuditLog, Audited};
use super::methods::{AUDITED, LONG, METHODS, Method};
use super::slow_log::SlowLog;

/// The logs that the client port keeps of its calls.
#[derive(Clone, Default)]
pub struct CallLogs {
    /// The log of administrative calls.
    pub audit: Option<AuditLog>,
    /// The log of slow calls.
    pub slow: Option<SlowLog>,
    /// The tracer, which sends sampled calls to a collector.
    pub traces: Option<Tracer>,
}

/// A call in progress.
pub(super) struct Observer {
    counted: RpcCall,
    timed: Option<Timed>,
    audited: Option<Box<Audited>>,
}

impl Observer {
    /// Starts observing a call of the method at index `at` in [`METHODS`].
    pub(super) fn begin(
        (rpcs, logs, server): (&Arc<Rpcs>, &CallLogs, &Server),
        at: usize,
        request: &mut Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Self {
        let method = &METHODS[at];
        let counted = rpcs.begin(at);
        if method.kind == RpcKind::BidiStream {
            let (rpcs, mut messages) = (Arc::clone(rpcs), MessageCounter::default());
            let body = std::mem::take(request.body_mut()).map_frame(move |frame| {
                rpcs.received(at, frame.data_ref().map_or(0, |data| messages.take(data)));
                frame
            });
            *request.body_mut() = Body::new(body);
        } else {
            counted.received(1);
        }
        let timed = Timed::begin(logs, method, request, connection, counted.began());
        let audit = logs.audit.as_ref().filter(|_| method.is(AUDITED));
        let audited = audit.map(|log| log.begin(server, method, request, connection));
        Self { counted, timed, audited }
    }

    /// Runs `work`, and attributes the stages that it enters to this call.
    pub(super) fn during<R>(&mut self, work: impl FnOnce() -> R) -> R {
        match &mut self.timed {
            None => work(),
            Some(Timed { trace: None, stages, .. }) => stages.during(work),
            Some(Timed { trace: Some(trace), stages, .. }) => trace.during(stages, work),
        }
    }

    /// Records the end of the call. For a stream, this is deferred until its trailers are sent.
    pub(super) fn end(mut self, response: Response<Body>) -> Response<Body> {
        if let Some(audited) = self.audited.take() {
            audited.end(&response);
        }
        let code = match Status::from_header_map(response.headers()) {
            Some(status) => status.code(),
            None if self.counted.kind() == RpcKind::Unary => {
                self.counted.sent(1);
                Code::Ok
            }
            None => return response.map(|body| observe_stream(self.counted, body)),
        };
        self.finish(code, Some(response.body()));
        response
    }

    /// Ends a call that its client has cancelled.
    pub(super) fn cancel(mut self) {
        if let Some(audited) = self.audited.take() {
            audited.cancelled();
        }
        self.finish(Code::Cancelled, None);
    }

    fn finish(mut self, code: Code, response: Option<&Body>) {
        let took = self.counted.end(code as usize);
        let Some(mut timed) = self.timed else { return };
        timed.slow.take_if(|log| !log.is_slow(took));
        if timed.slow.is_some() || timed.trace.is_some() {
            timed.report(self.counted.began(), took, code, response);
        }
    }
}

/// Wraps a streaming `body` to count its messages and record its final status. A body that is
/// dropped before its trailers counts as cancelled.
fn observe_stream(mut call: RpcCall, body: Body) -> Body {
    let mut messages = MessageCounter::default();
    Body::new(body.map_frame(move |frame| {
        if let Some(data) = frame.data_ref() {
            call.sent(messages.take(data));
        } else {
            let status = frame.trailers_ref().and_then(Status::from_header_map);
            call.end(status.map_or(Code::Unknown, |status| status.code()) as usize);
        }
        frame
    }))
}

/// A call whose stages are measured.
struct Timed {
    method: &'static Method,
    client: Option<SocketAddr>,
    stages: Stages,
    slow: Option<SlowLog>,
    trace: Option<Box<Trace>>,
}

impl Timed {
    /// Starts timing a call. `None` for streams and long-lived calls, or if neither the slow log
    /// nor a trace needs the timings.
    fn begin(
        logs: &CallLogs,
        method: &'static Method,
        request: &Request<Body>,
        connection: Option<&ClientConnection>,
        at: Instant,
    ) -> Option<Self> {
        if method.kind != RpcKind::Unary || method.is(LONG) {
            return None;
        }
        let trace = logs.traces.as_ref().and_then(|tracer| tracer.begin(request.headers(), at));
        let (slow, trace) = (logs.slow.clone(), trace.map(Box::new));
        if slow.is_none() && trace.is_none() {
            return None;
        }
        let client = connection.and_then(ClientConnection::address);
        Some(Self { method, client, stages: Stages::begin(at), slow, trace })
    }

    #[cold]
    fn report(self, began: Instant, took: Duration, code: Code, response: Option<&Body>) {
        let Self { method, client, stages, slow, trace } = self;
        let call = Call {
            service: method.service,
            method: method.name,
            began,
            ended: began + took,
            code,
            request_bytes: stages.received_bytes(),
            response_bytes: response.and_then(|body| body.size_hint().exact()),
        };
        if let Some(log) = slow {
            log.report(&call, client, stages);
        }
        if let Some(trace) = trace {
            trace.end(call);
        }
    }
}
