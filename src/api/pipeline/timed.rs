//! Measures the stages of calls, for the log of slow requests and for traces.
//!
//! Streams are not measured, nor are calls that wait for other clients by design.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use http::HeaderMap;
use http_body::Body as _;
use tonic::Code;
use tonic::body::Body;

use crate::net::listener::client_connection::ClientConnection;
use crate::telemetry::metrics::RpcKind;
use crate::telemetry::stages::Stages;
use crate::telemetry::trace::{Call, Trace};

use super::logs::CallLogs;
use super::methods::{ELECTION, LOCK, Method};
use super::slow_log::SlowLog;

/// A call whose stages are measured.
pub(crate) struct Timed {
    method: &'static Method,
    client: Option<SocketAddr>,
    stages: Stages,
    slow: Option<SlowLog>,
    trace: Option<Box<Trace>>,
}

impl Timed {
    /// Begins to measure the stages of a call, unless it may take long by design or neither the log
    /// nor a trace needs them.
    pub(crate) fn begin(
        logs: &CallLogs,
        method: &'static Method,
        headers: &HeaderMap,
        connection: Option<&ClientConnection>,
        at: Instant,
    ) -> Option<Self> {
        let waits_for_others =
            matches!((method.service, method.name), (LOCK, "Lock") | (ELECTION, "Campaign"));
        if method.kind != RpcKind::Unary || waits_for_others {
            return None;
        }
        let trace = logs.traces.as_ref().and_then(|tracer| tracer.begin(headers, at));
        let (slow, trace) = (logs.slow.clone(), trace.map(Box::new));
        if slow.is_none() && trace.is_none() {
            return None;
        }
        let client = connection.and_then(ClientConnection::address);
        Some(Self { method, client, stages: Stages::begin(at), slow, trace })
    }

    /// Does a part of the call's work, and measures it.
    pub(super) fn during<R>(&mut self, work: impl FnOnce() -> R) -> R {
        match &mut self.trace {
            None => self.stages.during(work),
            Some(trace) => trace.during(&mut self.stages, work),
        }
    }

    /// Reports the call, if it was slow or is traced. There is no `response` if the client has
    /// cancelled it.
    pub(crate) fn end(self, began: Instant, took: Duration, code: Code, response: Option<&Body>) {
        let is_slow = self.slow.as_ref().is_some_and(|log| log.is_slow(took));
        if is_slow || self.trace.is_some() {
            self.report(is_slow, began, took, code, response);
        }
    }

    #[cold]
    fn report(
        self,
        is_slow: bool,
        began: Instant,
        took: Duration,
        code: Code,
        response: Option<&Body>,
    ) {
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
        if let Some(log) = slow.filter(|_| is_slow) {
            log.report(&call, client, stages);
        }
        if let Some(trace) = trace {
            trace.end(call);
        }
    }
}
