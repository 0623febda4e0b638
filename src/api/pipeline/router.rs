//! Passes each request of the client port to its handler: gRPC and HTTP share one listener.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use axum::Router;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service;

use crate::api::etcd::context::{Call, Context, caller_of};
use crate::api::etcd::error::to_status;
use crate::handlers::{Error, Server};
use crate::net::listener::{Arrival, ClientConnection};
use crate::node::RequestError;
use crate::proto::timeout::{TIMEOUT_HEADER, parse_timeout};
use crate::telemetry::metrics::{RpcKind, Rpcs};

use super::answer::{Answer, MultiplexFuture};
use super::diversion::{Destination, Diversion};
use super::failover::{Client, Failover, Retry};
use super::forwarding::{ForwardedCall, Forwarder, RealClient, Shown, Upstream};
use super::methods::{AUDITED, LEARNER, METHODS, Method, OWN, WATCH};
use super::needs::Needs;
use super::observer::{CallLogs, Observer};
use super::reconnects::{Reconnects, needs_goaway};

/// The target of a request. It is determined once, so that the checks and the dispatch agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// The gRPC method at this index of [`METHODS`].
    Method(usize),
    UnknownMethod,
    /// A plain HTTP request: a console page, a health probe, or a call to the JSON gateway.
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

/// Dispatches the requests of the client port. The JSON gateway sends its gRPC calls through a
/// separate instance, which it clones for each request.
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
    forwarder: Option<Forwarder>,
    reconnects: Arc<Reconnects>,
}

/// The properties of a call that the router derives from its headers and its connection.
#[derive(Clone, Copy)]
struct Head {
    /// The index in [`METHODS`].
    at: usize,
    failover: Failover,
    timeout: Option<Duration>,
    arrival: Arrival,
    /// Whether the call is a watch stream beyond the limit of its connection. This is decided on
    /// arrival, because later streams must not count against a call that waits.
    is_surplus: bool,
}

impl Multiplexer {
    pub(crate) fn new(
        context: Context,
        rpcs: Arc<Rpcs>,
        logs: CallLogs,
        services: Routes,
        forwarder: Option<Forwarder>,
        http: impl FnOnce(Self) -> Router,
    ) -> Self {
        let context = Arc::new(context);
        let services = services.prepare();
        let pages = Routes::default();
        let calls = Shared {
            context,
            rpcs,
            logs,
            services,
            pages,
            behind_gateway: true,
            forwarder,
            reconnects: Arc::default(),
        };
        let gateway = Self { shared: Arc::new(calls.clone()) };
        let not_found = || async { (StatusCode::NOT_FOUND, "404 page not found\n") };
        let pages = Routes::from(http(gateway).fallback(not_found)).prepare();
        Self { shared: Arc::new(Shared { pages, behind_gateway: false, ..calls }) }
    }

    pub(crate) fn server(&self) -> &Server {
        &self.shared.context.server
    }

    /// The largest message that a request may have.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.shared.context.decode_bytes_max()
    }

    pub(super) fn reconnects(&self) -> &Reconnects {
        &self.shared.reconnects
    }

    pub(super) fn serve(
        &self,
        route: Route,
        request: Request<Body>,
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
            return MultiplexFuture::new(answer, None, None, timeout);
        };
        let method = &METHODS[at];
        let client_minor = client_minor_version(request.headers());
        shared.rpcs.count_client(client_minor, method.kind);
        let forwarded = connection.and_then(ClientConnection::forwarded);
        let uses_json = shared.behind_gateway || forwarded.is_some_and(|client| client.uses_json);
        let client = match client_minor {
            _ if uses_json => Client::Json,
            Some(..6) => Client::OldGo,
            Some(_) => Client::Go,
            None => Client::Grpc,
        };
        let requires_leader = requires_leader(request.headers());
        let failover =
            Failover { method, client, has_deadline: timeout.is_some(), requires_leader };
        let arrival = connection.map_or_default(|known| known.goaway.arrival());
        let is_surplus = method.service == WATCH
            && connection.is_some_and(|known| !known.has_room_for_watches());
        let head = Head { at, failover, timeout, arrival, is_surplus };
        let is_direct = !shared.audits(method) && !shared.may_go_back(connection);
        if self.server().is_ready() && is_direct && head.accept(connection) {
            return shared.begin(head, request, connection, None);
        }
        let deferred = Arc::clone(shared).defer(head, request, connection.cloned());
        MultiplexFuture::new(Answer::Deferred(deferred), None, Some(failover), timeout)
    }
}

impl Head {
    /// Marks the call as accepted, so that a later `GOAWAY` does not make the client retry it.
    /// Returns false if an earlier `GOAWAY` may already cause a retry; the call must not run then.
    ///
    /// Probes are idempotent, so they always run and are not marked. Marking a probe would also
    /// prevent the retry of calls that arrived with it.
    fn accept(self, connection: Option<&ClientConnection>) -> bool {
        let method = self.failover.method;
        let is_probe = method.is(OWN) && method.is(LEARNER) && method.kind == RpcKind::Unary;
        is_probe || connection.is_none_or(|known| known.goaway.accept(self.arrival))
    }
}

impl Shared {
    /// Serves a call that may have to wait: the member is not ready, its store may have to catch
    /// up, or the call is audited, which requires a lock on the store.
    fn defer(
        self: Arc<Self>,
        head: Head,
        request: Request<Body>,
        connection: Option<ClientConnection>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(self.serve_deferred(head, request, connection))
    }

    async fn serve_deferred(
        self: Arc<Self>,
        head: Head,
        mut request: Request<Body>,
        connection: Option<ClientConnection>,
    ) -> Response<Body> {
        let refusal = match self.divert(head, &mut request, connection.as_ref()).await {
            Ok(Some(upstream)) => {
                let request = self.renewing_its_token(request);
                return self.forwarded(head, connection).send(upstream, request).await;
            }
            Ok(None) => None,
            Err(refusal) => Some(refusal),
        };
        let (server, connection) = (&self.context.server, connection.as_ref());
        let begin = || self.begin(Head { timeout: None, ..head }, request, connection, refusal);
        let answer = if self.audits(head.failover.method) {
            server.handle().store_gate().when_open(begin).await
        } else {
            begin()
        };
        let Ok(response) = answer.await;
        response
    }

    /// Makes each message of a forwarded `request` renew its token here, as a direct one does.
    fn renewing_its_token(&self, request: Request<Body>) -> Request<Body> {
        let (context, caller) = (Arc::clone(&self.context), caller_of(request.headers(), None));
        let renew = move |_: &_| context.server.renew_forwarded(&caller);
        request.map(|body| Body::new(body.inspect_frame(renew)))
    }

    fn forwarded(
        self: Arc<Self>,
        head: Head,
        connection: Option<ClientConnection>,
    ) -> ForwardedCall {
        let Failover { method, client, .. } = head.failover;
        let uses_json = client == Client::Json;
        ForwardedCall {
            method,
            client: RealClient {
                connection: connection.clone().unwrap_or_default(),
                uses_json,
                requires_authentication: self.context.server.handle().requires_authentication(),
                shown: self.shown(),
            },
            stopping: self.context.server.health().stopping(),
            serve_again: Box::new(move |request| self.defer(head, request, connection)),
        }
    }

    /// Returns the voter to forward the call to, or `None` if this member should serve it.
    async fn divert(
        &self,
        head: Head,
        request: &mut Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Result<Option<Upstream>, Status> {
        let Head { failover, timeout, .. } = head;
        let is_forwarded = connection.and_then(ClientConnection::forwarded).is_some();
        let retry = if is_forwarded { Retry::Never } else { failover.retry(request.headers()) };
        if let Some(known) = connection.filter(|_| !failover.is_simply_reopened(request.headers()))
        {
            known.goaway.set_needed();
        }
        let forwarder = self.forwarder.as_ref().filter(|_| !is_forwarded);
        let needs = Needs::of(failover.method, request).await?;
        // A read that could go back is served like a linearizable one.
        let must_catch_up = needs.may_be_stale() && self.may_go_back(connection);
        let diversion = Diversion {
            server: &self.context.server,
            forwarder,
            is_confidential: forwarder.zip(connection).is_some_and(|(forwarder, connection)| {
                forwarder.would_expose(failover.method, request.headers(), connection)
            }),
            method: failover.method,
            needs: if must_catch_up { Needs::Quorum } else { needs },
            requires_leader: failover.requires_leader,
            timeout,
            fails_over: retry != Retry::Never,
        };
        let destination = diversion.destination().await;
        if matches!(destination, Destination::Here) {
            let (shown, handle) = (self.shown(), self.context.server.handle());
            if must_catch_up {
                shown.catch_up(handle).await.map_err(to_status)?;
            } else if needs == Needs::Quorum && shown.is_ahead() {
                // A member that has served this call must answer reads without a quorum afterwards.
                shown.catch_up(handle).await.ok();
            }
        }
        let reason = to_status(match destination {
            Destination::Here if head.accept(connection) => return Ok(None),
            Destination::Peer(_) if head.is_surplus => {
                return Err(to_status(RequestError::TooManyRequests));
            }
            Destination::Peer(upstream) if head.accept(connection) => return Ok(Some(upstream)),
            Destination::Here | Destination::Peer(_) => Error::NotReady,
            Destination::Elsewhere(reason) => reason,
            Destination::Nowhere(reason) => return Err(to_status(reason)),
        });
        if let (Retry::ByGoAway, Some(connection)) = (retry, connection)
            && needs_goaway(connection, failover.method, request.body_mut()).await
        {
            self.reconnects.pause(connection, failover.method, Instant::now());
            connection.goaway.send(reason.message()).await;
        }
        Err(failover.repeatable(reason))
    }

    /// Whether the client may have seen newer data than this member's store has. The client of a
    /// forwarded call may have seen the store of any member.
    fn may_go_back(&self, connection: Option<&ClientConnection>) -> bool {
        connection.and_then(ClientConnection::forwarded).is_some()
            || self.forwarder.as_ref().is_some_and(|forwarder| forwarder.shown.is_ahead())
    }

    fn shown(&self) -> Shown {
        self.forwarder.as_ref().map_or_default(|forwarder| forwarder.shown.clone())
    }

    fn audits(&self, method: &Method) -> bool {
        method.is(AUDITED) && self.logs.audit.is_some()
    }

    /// Starts the call on this member: responds with `refusal` if given, or else runs the handler.
    fn begin(
        &self,
        head: Head,
        mut request: Request<Body>,
        connection: Option<&ClientConnection>,
        refusal: Option<Status>,
    ) -> MultiplexFuture {
        let Head { at, failover, timeout, .. } = head;
        let sinks = (&self.rpcs, &self.logs, &self.context.server);
        let observer = Observer::begin(sinks, at, &mut request, connection);
        let answer = match refusal.or_else(|| self.admit(head, connection).err().map(to_status)) {
            Some(refusal) => Answer::refused(refusal),
            None if failover.client == Client::Json => {
                // As in etcd, a certificate does not identify a user at the JSON gateway.
                let connection = connection.cloned().map(ClientConnection::anonymous);
                self.answer(failover, request, connection.as_ref())
            }
            None => self.answer(failover, request, connection),
        };
        MultiplexFuture::new(answer, Some(observer), Some(failover), timeout)
    }

    fn admit(&self, head: Head, connection: Option<&ClientConnection>) -> Result<(), Error> {
        let at_gateway = connection.filter(|_| head.failover.client == Client::Json);
        let certificate = at_gateway.and_then(ClientConnection::certificate_name);
        if certificate.is_some_and(|name| !name.is_empty())
            && self.context.server.handle().auth().revision().is_some()
        {
            return Err(Error::CertificateAtGateway);
        }
        if head.is_surplus {
            return Err(RequestError::TooManyRequests.into());
        }
        Ok(())
    }

    fn answer(
        &self,
        Failover { method, requires_leader, .. }: Failover,
        request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Answer {
        let Some(handler) = method.handler else {
            return Answer::routed(&self.services, request, connection);
        };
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

fn timeout(headers: &HeaderMap) -> Option<Duration> {
    headers.get(TIMEOUT_HEADER)?.to_str().ok().and_then(parse_timeout)
}

/// Whether the client wants an error if there is no leader, so that it can try another member.
fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// Parses the minor version from the `client-api-version` header that etcd's Go client sends.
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
