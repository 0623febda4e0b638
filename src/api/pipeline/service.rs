//! The entry of every request to the client port. It checks the request's origin, reserves its
//! memory, and passes it to the router.
//!
//! A request takes memory before its content is known: for its stream, its headers, and the message
//! that is arriving. A client can hold that memory indefinitely, so all of it is counted.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode, Version, header};
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt;
use tonic::Status;
use tonic::body::Body;
use tower::{BoxError, Service};

use crate::api::NAME_BYTES_MAX;
use crate::api::etcd::context::traffic_of;
use crate::net::budget::{Exhausted, FairBudget, Held};
use crate::net::listener::{ClientConnection, RequestGuard};
use crate::telemetry::metrics::{ClientTraffic, Metrics, RpcKind};

use super::answer::MultiplexFuture;
use super::budgets::RequestBudgets;
use super::compression::Encoding;
use super::json_lines::whole_lines;
use super::methods::{LONG, METHODS, SMALL};
use super::origin::{self, Names};
use super::request_body::{Arriving, BodyDelivery, Memory, NO_MEMORY, RequestKind, UntilAnswered};
use super::router::{Multiplexer, Route};

/// The fixed memory overhead of a request, excluding its headers and its message. The value was
/// measured with idle streams.
const REQUEST_BYTES: usize = 8 << 10;

/// The maximum size of the decoded headers of a gRPC call. They normally hold little more than an
/// auth token.
const METADATA_BYTES_MAX: usize = 32 << 10;

fn has_grpc_type(headers: &HeaderMap) -> bool {
    let Some(kind) = headers.get(header::CONTENT_TYPE) else { return false };
    let rest = kind.as_bytes().strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| rest.first().is_none_or(|next| b"+;".contains(next)))
}

/// The size of headers as HTTP/2 defines it.
fn header_bytes(headers: &HeaderMap) -> usize {
    const OVERHEAD_BYTES: usize = 32;
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + OVERHEAD_BYTES).sum()
}

/// The name of the JSON gateway call at `path`, such as `kv/put`. `None` for a path outside the
/// gateway.
fn json_call(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// Classifies a request as unary or streaming for two purposes: first for receiving its messages,
/// and second for choosing its memory budget. Long-lived unary calls use the budget of streams, so
/// that they cannot starve short calls.
fn kinds(route: Route, path: &str) -> (RequestKind, RequestKind) {
    let call = if route == Route::Http { json_call(path) } else { None };
    let (is_stream, is_long) = match (route, call) {
        (Route::Method(at), _) => (METHODS[at].kind == RpcKind::BidiStream, METHODS[at].is(LONG)),
        (Route::Http, Some("watch" | "lease/keepalive")) => (true, true),
        (Route::Http, Some("lock/lock" | "election/campaign" | "election/observe")) => {
            (false, true)
        }
        // `/cluster` is the console's event stream.
        _ => (false, path == "/cluster"),
    };
    let kind = |is_stream| if is_stream { RequestKind::Stream } else { RequestKind::Single };
    (kind(is_stream), kind(is_long))
}

/// The paths that the commands `health`, `doctor` and `hold` may call from the local machine
/// without a client certificate.
const PROBE_PATHS: [&str; 3] = ["/grpc.health.v1.Health/Check", "/advice", "/status"];

/// The JSON gateway's streaming calls, whose responses have one line per message.
const JSON_STREAMS: [&str; 4] =
    ["watch", "lease/keepalive", "election/observe", "maintenance/snapshot"];

/// The client port's service: checks each request, and then routes it. Clones share all state.
#[derive(Clone)]
pub struct ClientService {
    pub(super) multiplexer: Multiplexer,
    names: Arc<Names>,
    budgets: RequestBudgets,
    traffic: Arc<ClientTraffic>,
}

impl ClientService {
    /// Wraps `multiplexer` in the request checks. `names` are the host names allowed for browsers.
    pub(crate) fn new(multiplexer: Multiplexer, names: Names) -> Self {
        let (budgets, traffic) = (RequestBudgets::default(), Arc::default());
        Self { multiplexer, names: Arc::new(names), budgets, traffic }
    }

    /// Sets the memory budgets of unary calls and of streams. Reports both, and the traffic of
    /// calls, in `metrics`.
    #[must_use]
    pub(crate) fn with_memory(self, bytes: u64, metrics: &Metrics) -> Self {
        self.with_budgets(RequestBudgets::new(bytes, metrics), metrics)
    }

    /// Like [`with_memory`](Self::with_memory), for budgets that the forwarder shares.
    pub(crate) fn with_budgets(self, budgets: RequestBudgets, metrics: &Metrics) -> Self {
        Self { budgets, traffic: Arc::clone(&metrics.client_traffic), ..self }
    }

    /// Serves a request. If `connection` is `None`, its memory and traffic are not counted.
    pub fn serve<B>(
        &self,
        request: Request<B>,
        connection: Option<&ClientConnection>,
    ) -> ClientServiceFuture
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
    {
        let served = self.try_serve(request, connection);
        served.unwrap_or_else(|refusal| ClientServiceFuture::Refused(Some(refusal)))
    }

    fn try_serve<B>(
        &self,
        mut request: Request<B>,
        connection: Option<&ClientConnection>,
    ) -> Result<ClientServiceFuture, Box<Response<Body>>>
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
    {
        let route = route(&self.names, &request, connection)?;
        let (arrival, kind) = kinds(route, request.uri().path());
        let header_bytes = header_bytes(request.headers());
        let bytes_max = match route {
            Route::Method(at) if METHODS[at].is(SMALL) => NAME_BYTES_MAX,
            _ => self.multiplexer.message_bytes_max(),
        };
        // If the call might wait, keep the request's memory reserved until it is answered. A
        // long-lived call, such as `Lock`, can wait for days. A call to a member that is not ready
        // can wait for seconds.
        let mut keeps_message = kind != arrival
            || (arrival == RequestKind::Single && !self.multiplexer.server().is_ready());
        let delivery = if route == Route::Http {
            BodyDelivery::http(arrival)
        } else {
            let encoding = Encoding::take(request.headers_mut())
                .map_err(|status| Box::new(status.into_http()))?;
            let budget = self.budgets.of(kind);
            check_metadata(header_bytes, budget).map_err(|status| Box::new(status.into_http()))?;
            // Also keep a compressed message's memory reserved until the response. Such a message
            // is cheap to send, but may be large once decompressed.
            keeps_message |= encoding == Encoding::Gzip;
            BodyDelivery::grpc(arrival, encoding, bytes_max)
        };
        let (mut admitted, mut memory) = (None, None);
        if let Some(connection) = connection {
            let message = keeps_message.then(UntilAnswered::default);
            let mut held = self.budgets.reservation(connection, kind);
            // Count the headers twice: in memory, short headers take double their HTTP/2 size.
            held.resize(REQUEST_BYTES + 2 * header_bytes).map_err(|Exhausted| no_memory(route))?;
            let call = (route == Route::Http).then(|| json_call(request.uri().path())).flatten();
            let lines = call.filter(|call| JSON_STREAMS.contains(call));
            admitted = Some(Admitted {
                is_grpc: route != Route::Http,
                traffic: (route != Route::Http || call.is_some()).then(|| self.traffic.clone()),
                lines: lines.map(|_| self.budgets.reservation(connection, RequestKind::Stream)),
                _count: connection.begin_request(),
                _memory: held,
                _message: message.clone(),
            });
            memory =
                Some(Memory::new(self.budgets.reservation(connection, kind), bytes_max, message));
        }
        let traffic = admitted.as_ref().and_then(|admitted| admitted.traffic.clone());
        let arriving = |body| {
            Arriving::new(body, arrival, delivery, memory)
                .over(traffic_of(connection))
                .counted_in(traffic)
        };
        let request = request.map(|body| Body::new(arriving(body)));
        let answer = self.multiplexer.serve(route, request, connection);
        Ok(ClientServiceFuture::Served { answer, admitted })
    }

    /// An empty reservation in the budget of the gRPC method at `path`.
    pub(super) fn reservation_for(&self, path: &str, connection: &ClientConnection) -> Held {
        let (_, kind) = kinds(Route::of_grpc(path), path);
        self.budgets.reservation(connection, kind)
    }
}

/// Determines the route of `request`, or returns a refusal if the sender may not use that route.
pub(super) fn route<B>(
    names: &Names,
    request: &Request<B>,
    connection: Option<&ClientConnection>,
) -> Result<Route, Box<Response<Body>>> {
    let (path, headers) = (request.uri().path(), request.headers());
    if connection.is_some_and(ClientConnection::is_probe) && !PROBE_PATHS.contains(&path) {
        let why = "a connection without a client certificate serves health checks only";
        return Err(Box::new(Status::permission_denied(why).into_http()));
    }
    let has_grpc_type = has_grpc_type(headers);
    let is_grpc = has_grpc_type && request.version() == Version::HTTP_2;
    // Skip the browser checks for gRPC without `Origin`: a browser would always send that header.
    if !is_grpc || headers.contains_key(header::ORIGIN) {
        origin::check(request, has_grpc_type, names)?;
    }
    if !is_grpc && !connection.is_some_and(ClientConnection::has_tls) {
        origin::check_plain(request, names)?;
    }
    Ok(if is_grpc { Route::of_grpc(path) } else { Route::Http })
}

fn check_metadata(bytes: usize, budget: &FairBudget) -> Result<(), Status> {
    if bytes <= METADATA_BYTES_MAX {
        return Ok(());
    }
    budget.refused().inc();
    let why = format!("the metadata has {bytes} bytes, but the limit is {METADATA_BYTES_MAX}");
    Err(Status::resource_exhausted(why))
}

fn no_memory(route: Route) -> Response<Body> {
    if route == Route::Http {
        return origin::refusal(StatusCode::SERVICE_UNAVAILABLE, format!("{NO_MEMORY}\n"));
    }
    Status::resource_exhausted(NO_MEMORY).into_http()
}

/// Lets tower call the service. The client's connection is taken from the request's extensions.
impl Service<Request<Body>> for ClientService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ClientServiceFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> ClientServiceFuture {
        let connection = request.extensions_mut().remove::<ClientConnection>();
        self.serve(request, connection.as_ref())
    }
}

/// A guard that counts a request as in flight, and holds its memory reservations.
pub struct Admitted {
    is_grpc: bool,
    /// The counters for an API call's bytes. `None` for pages and probes.
    traffic: Option<Arc<ClientTraffic>>,
    /// The reservation for buffering response lines. `None` unless the call is a JSON stream.
    lines: Option<Held>,
    _count: RequestGuard,
    _memory: Held,
    _message: Option<UntilAnswered>,
}

/// The future that resolves to a response of [`ClientService`].
#[allow(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
pub enum ClientServiceFuture {
    /// The request passed the checks.
    Served {
        /// The response.
        answer: MultiplexFuture,
        /// The request's reservations, held until the response is sent. `None` if the connection is
        /// unknown.
        admitted: Option<Admitted>,
    },
    /// The request failed a check.
    Refused(Option<Box<Response<Body>>>),
}

impl Future for ClientServiceFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Served { answer, admitted } => {
                let response = ready!(Pin::new(answer).poll(cx))?;
                Poll::Ready(Ok(until_sent(response, admitted.take())))
            }
            Self::Refused(refusal) => {
                let refusal = refusal.take().expect("a future is not polled after its end");
                Poll::Ready(Ok(*refusal))
            }
        }
    }
}

/// Wraps `response` so that the request's memory reservations (`admitted`) are held until the
/// response is fully sent.
fn until_sent(response: Response<Body>, admitted: Option<Admitted>) -> Response<Body> {
    match admitted {
        Some(mut admitted) if !response.body().is_end_stream() => {
            let response = match admitted.lines.take().filter(|_| response.status().is_success()) {
                Some(memory) => response.map(|body| whole_lines(body, memory)),
                None => response,
            };
            response.map(|body| sending(body, admitted))
        }
        Some(_) | None => response,
    }
}

/// Wraps a response `body` to count the bytes sent. The wrapper holds the request's memory
/// reservations (`admitted`) until it is dropped.
fn sending(body: Body, admitted: Admitted) -> Body {
    let is_grpc = admitted.is_grpc;
    let count = move |frame: &Frame<Bytes>| {
        // Capture all of `admitted`. Capturing only `traffic` would drop the reservations early.
        let admitted = &admitted;
        if let (Some(traffic), Some(data)) = (&admitted.traffic, frame.data_ref()) {
            traffic.sent_bytes.inc_by(data.len() as u64);
        }
    };
    let body = body.inspect_frame(count);
    // `map_frame` hides the size of a gRPC response, so that hyper sends no `content-length`.
    if is_grpc { Body::new(body.map_frame(|frame| frame)) } else { Body::new(body) }
}

#[cfg(test)]
mod tests {
    use super::RequestKind::{Single, Stream};
    use super::*;

    fn kinds(path: &str) -> (RequestKind, RequestKind) {
        super::kinds(if path.contains('.') { Route::of_grpc(path) } else { Route::Http }, path)
    }

    #[test]
    fn call_with_oversized_grpc_metadata_is_refused_and_counted() {
        let budget = FairBudget::default();
        check_metadata(METADATA_BYTES_MAX, &budget).expect("it fits");
        let status = check_metadata(METADATA_BYTES_MAX + 1, &budget).expect_err("too much");
        assert_eq!((status.code(), budget.refused().get()), (tonic::Code::ResourceExhausted, 1));
    }

    #[test]
    fn long_lived_calls_use_the_memory_budget_of_streams() {
        for (path, expected) in [
            ("/etcdserverpb.KV/Put", (Single, Single)),
            ("/etcdserverpb.Lease/LeaseGrant", (Single, Single)),
            ("/v3/kv/put", (Single, Single)),
            ("/v3lockpb.Lock/Lock", (Single, Stream)),
            ("/v3/election/campaign", (Single, Stream)),
            ("/cluster", (Single, Stream)),
            ("/v3/watch", (Stream, Stream)),
        ] {
            assert_eq!(kinds(path), expected, "{path}");
        }
        // These two streams are finite, so they do not count as long calls.
        let short = ["RangeStream", "Snapshot"];
        let streams = METHODS.iter().filter(|method| method.kind != RpcKind::Unary);
        for method in streams.filter(|method| !short.contains(&method.name)) {
            let path = format!("/{}/{}", method.service, method.name);
            assert_eq!(kinds(&path).1, Stream, "{path}");
        }
    }
}
