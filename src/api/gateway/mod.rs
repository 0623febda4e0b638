//! etcd's JSON gateway: calls such as `POST /v3/kv/range` on the client port.
//!
//! Each request becomes a call of the gRPC services in this process, and the response becomes JSON.
//! So limits, counts and permissions are those of gRPC. Paths and the form of the JSON are derived
//! from the descriptors of the services. The behaviour is that of grpc-gateway v2 as etcd 3.6
//! configures it: names as in the protos, 64-bit integers as strings, bytes in base64, and no
//! fields with default values.
//!
//! Deliberately absent: upgrades to `WebSocket`, and calls for which etcd has no path
//! (`RangeStream`).

mod answer;
mod error;
mod json;
mod request;
mod routes;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::LazyLock;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, Version, header};
use axum::response::Response;
use axum::routing::any;
use tonic::Status;
use tower::{Service, ServiceExt};

use routes::{Call, Routes};

/// The gRPC services, as one tower service.
pub(crate) trait Calls:
    Service<
        http::Request<tonic::body::Body>,
        Response = http::Response<tonic::body::Body>,
        Error = Infallible,
        Future: Send,
    > + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> Calls for S where
    S: Service<
            http::Request<tonic::body::Body>,
            Response = http::Response<tonic::body::Body>,
            Error = Infallible,
            Future: Send,
        > + Clone
        + Send
        + Sync
        + 'static
{
}

/// A JSON request may be this many times as large as the largest protobuf message, to allow for
/// base64 and field names.
const JSON_BYTES_PER_MESSAGE_BYTE: usize = 2;

/// The path prefix of etcd 3.4.
const BETA: &str = "/v3beta/";

/// The route table, built lazily. Most members never get a JSON request, and so never spend memory
/// on the descriptors.
static ROUTES: LazyLock<Routes> = LazyLock::new(Routes::from_descriptors);

#[derive(Clone)]
struct Gateway<S> {
    calls: S,
    json_bytes_max: usize,
}

/// Builds the JSON gateway's routes below `/v3/`. `calls` is the gRPC service that handles the
/// converted requests, and `message_bytes_max` is its message size limit.
pub(crate) fn router<S: Calls>(calls: S, message_bytes_max: usize) -> Router {
    let json_bytes_max = message_bytes_max.saturating_mul(JSON_BYTES_PER_MESSAGE_BYTE);
    let gateway = Gateway { calls, json_bytes_max };
    let serve = move |request: Request| gateway.clone().serve(request);
    Router::new()
        .route("/v3/", any(serve.clone()))
        .route("/v3/{*call}", any(serve.clone()))
        .route("/v3beta/", any(serve.clone()))
        .route("/v3beta/{*call}", any(serve))
}

impl<S: Calls> Gateway<S> {
    async fn serve(self, request: Request) -> Response {
        let origin = request.headers().get(header::ORIGIN).cloned();
        let mut response = if request.method() == Method::OPTIONS {
            Response::new(Body::empty())
        } else {
            self.answer(request).await.unwrap_or_else(|status| error::response(&status))
        };
        if let Some(origin) = origin {
            allow(origin, &mut response);
        }
        response
    }

    async fn answer(self, request: Request) -> Result<Response, Status> {
        let path = request.uri().path();
        let found = match path.strip_prefix(BETA) {
            Some(rest) => ROUTES.find(&format!("/v3/{rest}")),
            None => ROUTES.find(path),
        };
        let call = found.ok_or_else(|| Status::not_found("Not Found"))?;
        if request.method() != Method::POST {
            return Err(Status::unimplemented("Method Not Allowed"));
        }
        let timeout = request::timeout(request.headers())?;
        let (request, fault) = self.grpc(&call, request).await?;
        let fault = request::or_timeout(fault, timeout);
        answer::answer(self.calls.oneshot(request), &call, fault).await
    }

    /// Converts `request` to a gRPC call. The requests of a stream are read while the call is
    /// served; an invalid one ends the call through its `Fault`.
    async fn grpc(
        &self,
        call: &Call,
        request: Request,
    ) -> Result<(http::Request<tonic::body::Body>, request::Fault), Status> {
        let (parts, body) = request.into_parts();
        let (body, fault) = if call.client_streaming {
            request::stream(body, call.request.clone(), self.json_bytes_max)
        } else {
            let json = request::collect(body, self.json_bytes_max).await?;
            let message = request::message(&call.request, &json)?;
            (request::unary(message), request::no_fault())
        };
        let mut request = http::Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = call.grpc.clone();
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = request::metadata(&parts.headers);
        // The extensions carry the client's connection.
        *request.extensions_mut() = parts.extensions;
        Ok((request, fault))
    }
}

/// Sets the CORS headers that let pages of `origin` read `response`. `pipeline::origin` has already
/// refused disallowed origins.
fn allow(origin: HeaderValue, response: &mut Response) {
    const METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    const HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HEADERS);
    headers.insert(header::VARY, HeaderValue::from_static("origin"));
}
