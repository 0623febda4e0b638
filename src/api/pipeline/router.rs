//! Passes each request of the client port to its handler: gRPC and HTTP share one listener.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};

use axum::Router;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::util::Oneshot;
use tower::{Service, ServiceExt};

use crate::api::etcd::context::{Call, Context};
use crate::api::etcd::error::to_status;
use crate::handlers::{Error, Server};
use crate::net::listener::ClientConnection;
use crate::node::RequestError;
use crate::proto::timeout::{TIMEOUT_HEADER, parse_timeout};
use crate::telemetry::metrics::Rpcs;

use super::failover::{Client, Failover};
use super::methods::{LEARNER, METHODS, Method, WATCH};
use super::observer::{CallLogs, Observer};

/// The target of a request. It is decided once, and all checks and the dispatch follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// The gRPC method at this index of [`METHODS`].
    Method(usize),
    UnknownMethod,
    /// A page, a probe, or a call in JSON.
    Http,
}

impl Route {
    pub(super) fn of_grpc(path: &str) -> Self {
        let names = path.strip_prefix('/').and_then(|path| path.split_once('/'));
        let (service, name) = names.unwrap_or_default();
        let at = METHODS.iter().position(|method| method.name == name && method.service == service);
        at.map_or(Self::UnknownMethod, Self::Method)
    }
}

/// Everything that the client port serves. The JSON gateway gets one with only the gRPC services,
/// and clones it for each request.
#[derive(Clone)]
pub struct Multiplexer {
    shared: Arc<Shared>,
}

#[derive(Clone)]
struct Shared {
    context: Arc<Context>,
    rpcs: Arc<Rpcs>,
    logs: CallLogs,
    /// The gRPC methods without a handler in [`METHODS`].
    services: Routes,
    pages: Routes,
    behind_gateway: bool,
}

impl Multiplexer {
    pub(crate) fn new(
        context: Context,
        rpcs: Arc<Rpcs>,
        logs: CallLogs,
        services: Routes,
        http: impl FnOnce(Self) -> Router,
    ) -> Self {
        let (context, services, pages) = (Arc::new(context), services.prepare(), Routes::default());
        let calls = Shared { context, rpcs, logs, services, pages, behind_gateway: true };
        let gateway = Self { shared: Arc::new(calls.clone()) };
        let not_found = || async { (StatusCode::NOT_FOUND, "404 page not found\n") };
        let pages = Routes::from(http(gateway).fallback(not_found)).prepare();
        Self { shared: Arc::new(Shared { pages, behind_gateway: false, ..calls }) }
    }

    pub(crate) fn server(&self) -> &Server {
        &self.shared.context.server
    }

    /// The largest message that a request may have.
    pub fn message_bytes_max(&self) -> usize {
        self.shared.context.decode_bytes_max()
    }

    pub(super) fn serve(
        &self,
        route: Route,
        mut request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> MultiplexFuture {
        let shared = &self.shared;
        let timeout = timeout(request.headers());
        let Route::Method(at) = route else {
            let answer = if route == Route::Http {
                Answer::routed(&shared.pages, request, connection)
            } else {
                Answer::refused(unknown_method(request.uri().path()))
            };
            return MultiplexFuture { observer: None, failover: None, timeout, answer };
        };
        let method = &METHODS[at];
        let client_minor = client_minor_version(request.headers());
        shared.rpcs.count_client(client_minor, method.kind);
        let sinks = (&shared.rpcs, &shared.logs, &shared.context.server);
        let observer = Some(Observer::begin(sinks, at, &mut request, connection));
        let answer = match shared.admit(method, request.headers(), connection) {
            Ok(()) if shared.behind_gateway => {
                // As in etcd, certificates do not identify users there.
                let connection = connection.cloned().map(|known| known.with_certificate(None));
                shared.answer(method, request, connection.as_ref())
            }
            Ok(()) => shared.answer(method, request, connection),
            Err(error) => Answer::refused(to_status(error)),
        };
        let client = match client_minor {
            _ if shared.behind_gateway => Client::Json,
            Some(..6) => Client::OldGo,
            Some(_) | None => Client::Grpc,
        };
        MultiplexFuture { observer, failover: Some(Failover { method, client }), timeout, answer }
    }
}

impl Shared {
    fn admit(
        &self,
        method: &Method,
        headers: &HeaderMap,
        connection: Option<&ClientConnection>,
    ) -> Result<(), Error> {
        let server = &self.context.server;
        let at_gateway = connection.filter(|_| self.behind_gateway);
        let certificate = at_gateway.and_then(ClientConnection::certificate_name);
        if certificate.is_some_and(|name| !name.is_empty())
            && server.handle().auth().revision().is_some()
        {
            return Err(Error::CertificateAtGateway);
        }
        if !method.is(LEARNER) {
            server.admit()?;
        }
        if requires_leader(headers) {
            server.require_leader()?;
        }
        if method.service == WATCH && connection.is_some_and(|one| !one.has_room_for_watches()) {
            return Err(RequestError::TooManyRequests.into());
        }
        Ok(())
    }

    fn answer(
        &self,
        method: &Method,
        request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Answer {
        let Some(handler) = method.handler else {
            return Answer::routed(&self.services, request, connection);
        };
        let requires_leader = requires_leader(request.headers());
        let call = Call::new(Arc::clone(&self.context), &request, connection, requires_leader);
        Answer::Handler(handler(call, request.into_body()))
    }
}

impl Service<Request<Body>> for Multiplexer {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = MultiplexFuture;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> MultiplexFuture {
        let connection = request.extensions_mut().remove::<ClientConnection>();
        self.serve(Route::of_grpc(request.uri().path()), request, connection.as_ref())
    }
}

fn timeout(headers: &HeaderMap) -> Option<Pin<Box<Sleep>>> {
    let timeout = headers.get(TIMEOUT_HEADER)?.to_str().ok().and_then(parse_timeout)?;
    Some(Box::pin(tokio::time::sleep(timeout)))
}

/// Whether the client wants an error if there is no leader, so that it can try another member.
fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// The `x` of the version `3.x` that etcd's Go client sends with each call.
fn client_minor_version(headers: &HeaderMap) -> Option<u8> {
    let version = headers.get("client-api-version")?.to_str().ok()?;
    version.strip_prefix("3.")?.split('.').next()?.parse().ok()
}

/// The status for an unknown method `path`, with grpc-go's text.
fn unknown_method(path: &str) -> Status {
    let name = path.strip_prefix('/').unwrap_or(path);
    let (service, method) = name.rsplit_once('/').unwrap_or((name, ""));
    Status::unimplemented(if crate::api::CLIENT_SERVICES.contains(&service) {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    })
}

enum Answer {
    Handler(BoxFuture<'static, Result<Body, Status>>),
    /// Boxed, to keep the future of frequent calls small.
    Routed(Box<Oneshot<Routes, Request<Body>>>),
}

impl Answer {
    fn refused(status: Status) -> Self {
        Self::Handler(Box::pin(std::future::ready(Err(status))))
    }

    fn routed(
        routes: &Routes,
        mut request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Self {
        if let Some(connection) = connection {
            request.extensions_mut().insert(connection.clone());
        }
        Self::Routed(Box::new(routes.clone().oneshot(request)))
    }

    fn poll(&mut self, cx: &mut task::Context<'_>) -> Poll<Response<Body>> {
        match self {
            Self::Handler(answer) => answer.as_mut().poll(cx).map(|answer| match answer {
                Ok(body) => {
                    let mut response = Response::new(body);
                    let grpc = HeaderValue::from_static("application/grpc");
                    response.headers_mut().insert(CONTENT_TYPE, grpc);
                    response
                }
                Err(status) => status.into_http(),
            }),
            Self::Routed(answer) => Pin::new(answer).poll(cx).map(|Ok(response)| response),
        }
    }
}

/// A response of [`Multiplexer`] in progress.
pub struct MultiplexFuture {
    observer: Option<Observer>,
    failover: Option<Failover>,
    timeout: Option<Pin<Box<Sleep>>>,
    answer: Answer,
}

impl Future for MultiplexFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let Self { observer, failover, timeout, answer } = self.get_mut();
        let answered = match observer {
            Some(observer) => observer.during(|| answer.poll(cx)),
            None => answer.poll(cx),
        };
        let mut response = match (answered, timeout) {
            (Poll::Ready(response), _) => response,
            (Poll::Pending, None) => return Poll::Pending,
            (Poll::Pending, Some(timeout)) => {
                ready!(timeout.as_mut().poll(cx));
                Failover::timed_out(*failover).into_http()
            }
        };
        if let Some(failover) = failover {
            failover.adapt(&mut response);
        }
        Poll::Ready(Ok(match observer.take() {
            Some(observer) => observer.end(response),
            None => response,
        }))
    }
}

impl Drop for MultiplexFuture {
    fn drop(&mut self) {
        if let Some(observer) = self.observer.take() {
            observer.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_path_names_a_method() {
        for (at, Method { service, name, .. }) in METHODS.iter().enumerate() {
            assert_eq!(Route::of_grpc(&format!("/{service}/{name}")), Route::Method(at));
        }
        let of_kv = ["", "/", "/Put/", "/x/Put"].map(|rest| format!("/etcdserverpb.KV{rest}"));
        let others = ["", "/", "etcdserverpb.KV/Put", "/etcdserverpb.Cluster/Put"];
        for path in of_kv.iter().map(String::as_str).chain(others) {
            assert_eq!(Route::of_grpc(path), Route::UnknownMethod, "{path:?}");
        }
    }
}
