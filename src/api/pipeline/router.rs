//! Passes each request of the client port to its service: gRPC and HTTP share one listener.
//!
//! Nearly all requests are key-value calls. They go directly to their service, without the router,
//! which allocates and copies for each request. All calls are counted here, and calls that a
//! learner does not serve are refused.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::Router;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response, StatusCode};
use tokio::time::Sleep;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::util::Oneshot;
use tower::{Service, ServiceExt};

use crate::api::etcd::context;
use crate::api::etcd::error::to_status;
use crate::api::etcd::kv::KvCalls;
use crate::net::listener::client_connection::ClientConnection;
use crate::node::RequestError;
use crate::proto::timeout::{TIMEOUT_HEADER, parse_timeout};
use crate::server::{Error, Server};
use crate::telemetry::metrics::{RpcCall, Rpcs};

use super::audit::Audited;
use super::logs::CallLogs;
use super::methods::{self, LearnerPolicy, METHODS, Method};
use super::origin::Protocol;
use super::response_body::Handover;
use super::timed::Timed;
use super::{metrics, unary};

/// What a request is for. This is decided once, and all checks and the dispatch follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The gRPC method at this place of [`METHODS`].
    Method(usize),
    /// A gRPC call of no such method.
    UnknownMethod,
    /// A page, a probe, or a call in JSON.
    Http,
}

impl Route {
    pub(crate) fn of(protocol: Protocol, path: &str) -> Self {
        match protocol {
            Protocol::Grpc => methods::find(path).map_or(Self::UnknownMethod, Self::Method),
            Protocol::Http => Self::Http,
        }
    }
}

/// Everything that the client port serves. The JSON gateway gets one with only the gRPC services.
///
/// The gateway clones it for each request, so it contains a single reference.
#[derive(Clone)]
pub struct Multiplexer {
    shared: Arc<Shared>,
}

#[derive(Clone)]
struct Shared {
    server: Server,
    rpcs: Arc<Rpcs>,
    logs: CallLogs,
    kv: KvCalls,
    services: Routes,
    pages: Routes,
    /// Whether it serves the calls of the JSON gateway.
    behind_gateway: bool,
}

impl Multiplexer {
    pub(crate) fn new(
        server: Server,
        rpcs: Arc<Rpcs>,
        logs: CallLogs,
        kv: KvCalls,
        services: Routes,
        http: impl FnOnce(Self) -> Router,
    ) -> Self {
        let (services, pages) = (services.prepare(), Routes::default());
        let calls = Shared { server, rpcs, logs, kv, services, pages, behind_gateway: true };
        let gateway = Self { shared: Arc::new(calls.clone()) };
        let not_found = || async { (StatusCode::NOT_FOUND, "404 page not found\n") };
        let pages = Routes::from(http(gateway).fallback(not_found)).prepare();
        Self { shared: Arc::new(Shared { pages, behind_gateway: false, ..calls }) }
    }

    /// The largest message that a request may have.
    pub fn message_bytes_max(&self) -> usize {
        context::decode_bytes_max(&self.shared.server)
    }

    /// Answers a request that came in on `connection`, if that is known.
    pub(crate) fn serve(
        &self,
        route: Route,
        request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> MultiplexFuture {
        let shared = &self.shared;
        let limit = time_limit(request.headers());
        let Route::Method(at) = route else {
            let answer = if route == Route::Http {
                Answer::routed(&shared.pages, request, connection)
            } else {
                Answer::Refusal(Some(unknown_method(request.uri().path()).into_http()))
            };
            return MultiplexFuture { call: None, timed: None, audited: None, limit, answer };
        };
        let method = &METHODS[at];
        let client_minor = client_minor_version(request.headers());
        shared.rpcs.count_client(client_minor, method.kind);
        let (call, mut request) = metrics::begin(&shared.rpcs, at, request);
        let timed = Timed::begin(&shared.logs, method, request.headers(), connection, call.began());
        let audit = shared.logs.audit.as_ref();
        let audited =
            audit.and_then(|log| log.begin(&shared.server, method, &mut request, connection));
        let answer = match shared.admit(method, request.headers(), connection) {
            Ok(()) if shared.behind_gateway => {
                // As in etcd, certificates do not identify users there.
                let connection = connection.cloned().map(|known| known.with_certificate(None));
                shared.answer(method, request, connection.as_ref())
            }
            Ok(()) => shared.answer(method, request, connection),
            Err(error) => Answer::Refusal(Some(to_status(error).into_http())),
        };
        let call = Some(Call { counted: call, method, client_minor });
        MultiplexFuture { call, timed, audited, limit, answer }
    }
}

impl Shared {
    /// Refuses calls that a learner does not serve. If there is no leader, also refuses calls with
    /// the metadata `hasleader: true`: clients send that to find out soon that they should use
    /// another member.
    fn admit(
        &self,
        method: &Method,
        headers: &HeaderMap,
        connection: Option<&ClientConnection>,
    ) -> Result<(), Error> {
        let connection = connection.filter(|_| self.behind_gateway);
        let certificate = connection.and_then(ClientConnection::certificate_name);
        if certificate.is_some_and(|name| !name.is_empty())
            && self.server.handle().auth().revision().is_some()
        {
            return Err(Error::CertificateAtGateway);
        }
        if method.learner_policy == LearnerPolicy::Refused {
            self.server.refuse_at_learner()?;
        }
        if requires_leader(headers) {
            self.server.require_leader()?;
        }
        Ok(())
    }

    fn answer(
        &self,
        method: &Method,
        request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Answer {
        if method.service == methods::KV {
            return Answer::Kv(self.kv.answer(method, request, connection));
        }
        Answer::routed(&self.services, request, connection)
    }
}

impl Service<Request<Body>> for Multiplexer {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = MultiplexFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> MultiplexFuture {
        let connection = request.extensions_mut().remove::<ClientConnection>();
        self.serve(Route::of(Protocol::Grpc, request.uri().path()), request, connection.as_ref())
    }
}

/// Ends with the time that the client has given for a request, if it has set a limit.
fn time_limit(headers: &HeaderMap) -> Option<Pin<Box<Sleep>>> {
    let limit = headers.get(TIMEOUT_HEADER)?.to_str().ok().and_then(parse_timeout)?;
    Some(Box::pin(tokio::time::sleep(limit)))
}

/// Whether the client wants an error if there is no leader.
pub(crate) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// The `x` of the version `3.x` that etcd's Go client sends with each call.
fn client_minor_version(headers: &HeaderMap) -> Option<u8> {
    let version = headers.get("client-api-version")?.to_str().ok()?;
    version.strip_prefix("3.")?.split('.').next()?.parse().ok()
}

/// A call of a known method.
struct Call {
    counted: RpcCall,
    method: &'static Method,
    client_minor: Option<u8>,
}

impl Call {
    /// Clients before 3.6 leave a learner for another endpoint only if it answers `UNAVAILABLE`.
    /// Later ones do so only for `FAILED_PRECONDITION`.
    fn adapt_learner_refusal(&self, response: &mut Response<Body>) {
        if self.client_minor.is_some_and(|minor| minor < 6)
            && let Some(status) = Status::from_header_map(response.headers())
            && status.message() == to_status(Error::Learner).message()
        {
            *response = Status::unavailable(status.message()).into_http();
        }
    }
}

/// The status of a request whose `grpc-timeout` has ended. etcd's Go client repeats any call that
/// fails with `DEADLINE_EXCEEDED` while its own deadline has not come, and a write may still apply.
fn timed_out(call: Option<&Call>) -> Status {
    if call.is_some_and(|call| methods::is_write(call.method)) {
        return to_status(RequestError::Timeout);
    }
    Status::deadline_exceeded("context deadline exceeded")
}

/// A response of [`Multiplexer`] in progress.
pub struct MultiplexFuture {
    call: Option<Call>,
    /// Measures its stages, for the log of slow calls and for traces.
    timed: Option<Timed>,
    /// Writes it to the audit log, if it is an administrative call.
    audited: Option<Box<Audited>>,
    /// The time that the client has given for it, if it has set a limit.
    limit: Option<Pin<Box<Sleep>>>,
    answer: Answer,
}

enum Answer {
    /// From the key-value service.
    Kv(BoxFuture<'static, Response<Body>>),
    /// From all other services. Boxed, so that key-value calls do not have its size.
    Rest(Box<Oneshot<Routes, Request<Body>>>),
    /// The request was refused here.
    Refusal(Option<Response<Body>>),
}

impl Answer {
    fn routed(
        routes: &Routes,
        mut request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Self {
        if let Some(connection) = connection {
            connection.attach_to(&mut request);
        }
        Self::Rest(Box::new(routes.clone().oneshot(request)))
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Response<Body>> {
        Poll::Ready(match self {
            Self::Kv(answer) => {
                let mut response = ready!(answer.as_mut().poll(cx));
                // The headers of a successful response have only the content type, and its status
                // is in the trailers. Only a refusal has more headers.
                if response.headers().len() > 1 {
                    oversize_as_in_etcd(&mut response);
                }
                with_handover(response)
            }
            Self::Rest(answer) => match ready!(Pin::new(answer).poll(cx)) {
                Ok(mut response) => {
                    oversize_as_in_etcd(&mut response);
                    with_handover(response)
                }
                Err(never) => match never {},
            },
            Self::Refusal(response) => {
                response.take().expect("a future is not polled after its end")
            }
        })
    }
}

impl Future for MultiplexFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { call, timed, audited, limit, answer } = self.get_mut();
        let answered = match timed {
            Some(timed) => timed.during(|| answer.poll(cx)),
            None => answer.poll(cx),
        };
        let mut response = match answered {
            Poll::Ready(response) => response,
            Poll::Pending => {
                let Some(limit) = limit else { return Poll::Pending };
                ready!(limit.as_mut().poll(cx));
                timed_out(call.as_ref()).into_http()
            }
        };
        if let Some(call) = call {
            call.adapt_learner_refusal(&mut response);
        }
        if let Some(audited) = audited.take() {
            audited.end(&response);
        }
        Poll::Ready(Ok(match call.take() {
            Some(call) => metrics::end(call.counted, timed.take(), response),
            None => response,
        }))
    }
}

impl Drop for MultiplexFuture {
    fn drop(&mut self) {
        if let Some(audited) = self.audited.take() {
            audited.cancelled();
        }
        if let Some(call) = self.call.take() {
            metrics::cancelled(call.counted, self.timed.take());
        }
    }
}

/// `response` with the body that its handler has left for it, if that is another one.
fn with_handover(mut response: Response<Body>) -> Response<Body> {
    if let Some(handover) = response.extensions_mut().remove::<Handover>() {
        *response.body_mut() = handover.into_body();
    }
    response
}

/// Corrects the status for an oversized message. gRPC in Go, and so every etcd client, expects
/// `RESOURCE_EXHAUSTED`. tonic sends `OUT_OF_RANGE`, by which an etcd client understands a
/// compacted or future revision.
fn oversize_as_in_etcd(response: &mut Response<Body>) {
    let Some(status) = Status::from_header_map(response.headers()) else { return };
    let Some((found, limit)) = oversize(&status) else { return };
    // If this fails, the old status stays, which is a refusal too.
    let _ = unary::oversized(found, limit).add_header(response.headers_mut());
}

/// Corrects the error at the end of a stream of requests in the same way.
pub(crate) fn requests_error(status: Status) -> Status {
    oversize(&status).map_or(status, |(found, limit)| unary::oversized(found, limit))
}

/// The size and the limit, if `status` is tonic's refusal of an oversized message.
fn oversize(status: &Status) -> Option<(u64, u64)> {
    if status.code() != Code::OutOfRange {
        return None;
    }
    let sizes = status.message().strip_prefix("Error, decoded message length too large: found ")?;
    let (found, rest) = sizes.split_once(" bytes, the limit is: ")?;
    let limit = rest.strip_suffix(" bytes")?;
    Some((found.parse().ok()?, limit.parse().ok()?))
}

/// The status of a call to `path`, which names no method, in the words of gRPC in Go.
fn unknown_method(path: &str) -> Status {
    let name = path.strip_prefix('/').unwrap_or(path);
    let (service, method) = name.rsplit_once('/').unwrap_or((name, ""));
    Status::unimplemented(if crate::api::CLIENT_SERVICES.contains(&service) {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tonics_refusal_of_an_oversized_message_becomes_gos() {
        let text = "Error, decoded message length too large: found 10 bytes, the limit is: 4 bytes";
        let mut response = Status::out_of_range(text).into_http::<Body>();
        oversize_as_in_etcd(&mut response);
        let status = Status::from_header_map(response.headers()).expect("a status");
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.message(), "grpc: received message larger than max (10 vs. 4)");
    }

    #[test]
    fn other_errors_out_of_range_stay_as_they_are() {
        let text = "etcdserver: mvcc: required revision has been compacted";
        let mut response = Status::out_of_range(text).into_http::<Body>();
        oversize_as_in_etcd(&mut response);
        let status = Status::from_header_map(response.headers()).expect("a status");
        assert_eq!((status.code(), status.message()), (Code::OutOfRange, text));
    }
}
