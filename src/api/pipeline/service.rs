//! The checks and limits that every request to the client port passes before it is served:
//! admission, the time that it may take to arrive, and the memory that requests may take. Requests
//! in progress are counted here too.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tower::{BoxError, Service};

use crate::net::listener::client_connection::{ClientConnection, RequestGuard};
use crate::telemetry::metrics::{ClientTraffic, Metrics, RpcKind};

use super::compression::Encoding;
use super::json_lines::WholeLines;
use super::methods::{self, METHODS};
use super::origin::{self, Names, Protocol};
use super::request_body::{Arriving, BodyDelivery, Memory, UntilAnswered};
use super::request_memory::{Exhausted, Held, RequestKind, RequestMemory};
use super::router::{MultiplexFuture, Multiplexer, Route};

/// The name of a call in JSON, such as `kv/put`, if `path` is that of one.
fn json_call(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// How a request arrives, and with which requests its memory is counted. Long calls count with
/// streams, so that they leave room for short ones.
fn kinds(route: Route, path: &str) -> (RequestKind, RequestKind) {
    let (is_stream, is_long) = match (route, json_call(path)) {
        (Route::Method(at), _) => {
            (METHODS[at].kind == RpcKind::BidiStream, methods::is_long(&METHODS[at]))
        }
        (Route::Http, Some("watch" | "lease/keepalive")) => (true, true),
        (Route::Http, Some("lock/lock" | "election/campaign" | "election/observe")) => {
            (false, true)
        }
        // That is the stream of the status page.
        _ => (false, path == "/cluster"),
    };
    let kind = |is_stream| if is_stream { RequestKind::Stream } else { RequestKind::Single };
    (kind(is_stream), kind(is_long))
}

/// Whether the response to `path` has a line of JSON for each message.
fn answers_in_lines(path: &str) -> bool {
    let streams = ["watch", "lease/keepalive", "election/observe", "maintenance/snapshot"];
    json_call(path).is_some_and(|call| streams.contains(&call))
}

/// Everything that the client port serves, behind the checks. Clones share everything.
#[derive(Clone)]
pub struct ClientService {
    multiplexer: Multiplexer,
    names: Arc<Names>,
    memory: RequestMemory,
    traffic: Arc<ClientTraffic>,
}

impl ClientService {
    /// Serves what `multiplexer` does. Browsers may call this member by `names`.
    pub(crate) fn new(multiplexer: Multiplexer, names: Names) -> Self {
        let (memory, traffic) = (RequestMemory::default(), Arc::default());
        Self { multiplexer, names: Arc::new(names), memory, traffic }
    }

    /// Sets the memory of calls with one request, and that of streams, and shows both in `metrics`,
    /// with the bytes of calls.
    #[must_use]
    pub fn with_memory(self, bytes: u64, metrics: &Metrics) -> Self {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let memory = RequestMemory::new(bytes, metrics.calls.clone(), metrics.streams.clone());
        Self { memory, traffic: Arc::clone(&metrics.client_traffic), ..self }
    }

    /// Reserves memory for a request, and gives what will count the memory of
    /// its messages. The memory of a message is kept until the request is answered if
    /// `keeps_message`.
    fn admit(
        &self,
        request: &Request<impl Sized>,
        connection: &ClientConnection,
        protocol: Protocol,
        kind: RequestKind,
        keeps_message: bool,
    ) -> Result<(Admitted, Memory), Exhausted> {
        // A short header takes twice the memory that HTTP/2 counts for it.
        let header_bytes = 2 * origin::header_bytes(request.headers());
        let memory = self.memory.begin(connection.memory(), kind, header_bytes)?;
        let message = keeps_message.then(UntilAnswered::default);
        let path = request.uri().path();
        let is_call = protocol == Protocol::Grpc || json_call(path).is_some();
        let lines = || self.memory.nothing(connection.memory(), RequestKind::Stream);
        let admitted = Admitted {
            protocol,
            traffic: is_call.then(|| Arc::clone(&self.traffic)),
            lines: answers_in_lines(path).then(lines),
            _count: connection.begin_request(),
            _memory: memory,
            _message: message.clone(),
        };
        let held = self.memory.nothing(connection.memory(), kind);
        Ok((admitted, Memory::new(held, self.multiplexer.message_bytes_max(), message)))
    }

    /// Answers a request that came in on `connection`. Without that, the request is not counted.
    pub fn serve<B>(
        &self,
        mut request: Request<B>,
        connection: Option<&ClientConnection>,
    ) -> ClientServiceFuture
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
    {
        let refused = |refusal| ClientServiceFuture::Refused(Some(refusal));
        if connection.is_some_and(ClientConnection::is_probe)
            && request.uri().path() != "/grpc.health.v1.Health/Check"
        {
            let status = Status::permission_denied("this connection serves health checks only");
            return refused(Box::new(status.into_http()));
        }
        let protocol = match origin::classify(&request, &self.names) {
            Ok(protocol) => protocol,
            Err(refusal) => return refused(refusal),
        };
        let encoding = match protocol {
            Protocol::Grpc => Encoding::take(request.headers_mut()),
            Protocol::Http => Ok(Encoding::Identity),
        };
        let encoding = match encoding {
            Ok(encoding) => encoding,
            Err(status) => return refused(Box::new(status.into_http())),
        };
        let route = Route::of(protocol, request.uri().path());
        let (arrival, kind) = kinds(route, request.uri().path());
        if protocol == Protocol::Grpc
            && let Err(refusal) = origin::check_metadata(request.headers())
        {
            self.memory.count_refusal(kind);
            return refused(refusal);
        }
        // A compressed message may cost the client next to nothing, and a long call may keep its
        // message for days.
        let keeps_message = encoding == Encoding::Gzip || kind != arrival;
        let admit = |known| self.admit(&request, known, protocol, kind, keeps_message);
        let (admitted, memory) = match connection.map(admit).transpose() {
            Ok(room) => room.unzip(),
            Err(exhausted) => return refused(Box::new(origin::exhausted(protocol, exhausted))),
        };
        let message_bytes_max = self.multiplexer.message_bytes_max();
        let delivery = BodyDelivery::new(protocol, arrival, encoding, message_bytes_max);
        let traffic = admitted.as_ref().and_then(|admitted| admitted.traffic.clone());
        let arriving = |body| Arriving::new(body, arrival, delivery, memory).counted_in(traffic);
        let request = request.map(|body| Body::new(arriving(body)));
        let answer = self.multiplexer.serve(route, request, connection);
        ClientServiceFuture::Served { answer, admitted }
    }
}

/// For callers that know only services of tower. The connection may be in the extensions.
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

/// Keeps the count and the memory of a request in progress.
pub struct Admitted {
    protocol: Protocol,
    /// Counts the bytes of a call. Pages and probes have none.
    traffic: Option<Arc<ClientTraffic>>,
    /// The memory for the lines of a stream in JSON.
    lines: Option<Held>,
    _count: RequestGuard,
    _memory: Held,
    _message: Option<UntilAnswered>,
}

/// A response of [`ClientService`] in progress.
#[allow(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
pub enum ClientServiceFuture {
    /// The request passed the checks.
    Served {
        /// The response.
        answer: MultiplexFuture,
        /// Kept until the response is sent; none if the connection is not known.
        admitted: Option<Admitted>,
    },
    /// The request did not pass them.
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

/// `response`, which keeps `admitted` until all of it is sent.
fn until_sent(response: Response<Body>, admitted: Option<Admitted>) -> Response<Body> {
    match admitted {
        Some(mut admitted) if !response.body().is_end_stream() => {
            let response = match admitted.lines.take().filter(|_| response.status().is_success()) {
                Some(memory) => response.map(|body| Body::new(WholeLines::new(body, memory))),
                None => response,
            };
            response.map(|body| Body::new(Sending { body, admitted }))
        }
        Some(_) | None => response,
    }
}

/// The body of a response, with what is kept until it is sent.
struct Sending {
    body: Body,
    admitted: Admitted,
}

impl HttpBody for Sending {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let (Some(traffic), Some(Ok(frame))) = (&self.admitted.traffic, &frame) {
            traffic.sent_bytes.inc_by(frame.data_ref().map_or(0, Bytes::len) as u64);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    /// Of a known size the HTTP library makes a header, which gRPC does not need.
    fn size_hint(&self) -> SizeHint {
        match self.admitted.protocol {
            Protocol::Grpc => SizeHint::default(),
            Protocol::Http => self.body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RequestKind::{Single, Stream};
    use super::*;

    fn kinds(path: &str) -> (RequestKind, RequestKind) {
        let protocol = if path.contains('.') { Protocol::Grpc } else { Protocol::Http };
        super::kinds(Route::of(protocol, path), path)
    }

    #[test]
    fn calls_that_last_count_as_streams() {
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
        // These end by themselves.
        let short = ["RangeStream", "Snapshot"];
        let streams = METHODS.iter().filter(|method| method.kind != RpcKind::Unary);
        for method in streams.filter(|method| !short.contains(&method.name)) {
            let path = format!("/{}/{}", method.service, method.name);
            assert_eq!(kinds(&path).1, Stream, "{path}");
        }
    }
}
