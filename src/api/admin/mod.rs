//! Probes, metrics and the console, over HTTP/1.1.
//!
//! They share the client port with gRPC: [`router`] is merged into the routes of `api`. `/health`,
//! `/livez`, `/readyz` and `/version` have the paths and texts of etcd, so probes and dashboards
//! for etcd work unchanged. etcd lacks `/`, `/console/`, `/status`, `/advice` and `/cluster`.
//!
//! No route changes anything, and none authenticates its caller.

pub(crate) mod advice;
mod cluster;
mod console;
mod health;
mod probes;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::handler::Handler;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, any, get, on};
use serde::Serialize;

use crate::handlers::{Overview, Server};
use crate::telemetry::metrics::{Format, HealthChecks};

/// The response of `/version`.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Versions {
    /// The etcd version that this server emulates.
    #[serde(rename = "etcdserver")]
    pub(crate) server: &'static str,
    /// The lowest version that every member supports.
    #[serde(rename = "etcdcluster")]
    pub(crate) cluster: &'static str,
    /// The version of the stored data.
    pub(crate) storage: &'static str,
    /// The version of this program. etcd does not have this field, and its clients ignore unknown
    /// ones.
    #[serde(rename = "raft_node")]
    pub(crate) node: &'static str,
}

/// The state that all handlers share.
#[derive(Clone)]
struct Admin {
    server: Server,
    overview: Overview,
    versions: Versions,
    metrics: Arc<dyn Fn(Format) -> String + Send + Sync>,
    checks: HealthChecks,
}

/// Builds the admin routes. `metrics` renders the metrics in the format that the scraper asks for.
pub(crate) fn router(
    server: Server,
    overview: Overview,
    versions: Versions,
    metrics: impl Fn(Format) -> String + Send + Sync + 'static,
) -> Router {
    counting_router(server, overview, versions, metrics, HealthChecks::default())
}

/// Like [`router`], but counts the results of `/health` in `checks`.
pub(crate) fn counting_router(
    server: Server,
    overview: Overview,
    versions: Versions,
    metrics: impl Fn(Format) -> String + Send + Sync + 'static,
    checks: HealthChecks,
) -> Router {
    Router::new()
        .route("/", readable(console::page))
        .route("/console/{*file}", readable(console::file))
        .route("/status", readable(status::show))
        .route("/advice", readable(advice::show))
        .route("/cluster", get(cluster::show).head(refuse_stream).fallback(refuse_stream))
        .route("/health", readable(health::show))
        .route("/livez", readable(probes::livez))
        .route("/livez/{check}", readable(probes::livez_one))
        .route("/readyz", readable(probes::readyz))
        .route("/readyz/{check}", readable(probes::readyz_one))
        .route("/version", readable(version))
        .route("/v2/{*path}", any(refuse_v2))
        .route("/metrics", readable(metrics_text))
        .with_state(Admin { server, overview, versions, metrics: Arc::new(metrics), checks })
}

/// Builds a route that answers HEAD and OPTIONS like GET, because load balancers probe with all
/// three. The OPTIONS response has no CORS headers, so it permits no cross-origin request.
fn readable<H, T>(handler: H) -> MethodRouter<Admin>
where
    H: Handler<T, Admin>,
    T: 'static,
{
    let methods = MethodFilter::GET.or(MethodFilter::HEAD).or(MethodFilter::OPTIONS);
    on(methods, handler).fallback(async || method_not_allowed("GET, HEAD, OPTIONS"))
}

/// Refuses methods other than GET on a route whose response is an endless stream.
async fn refuse_stream() -> Response {
    method_not_allowed("GET")
}

async fn refuse_v2() -> Response {
    let why = "there is no v2 API: use v3, with ETCDCTL_API=3 or JSON under /v3/\n";
    text(StatusCode::NOT_FOUND, why.to_owned())
}

fn method_not_allowed(allowed: &'static str) -> Response {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

async fn version(State(admin): State<Admin>) -> Response {
    axum::Json(admin.versions).into_response()
}

async fn metrics_text(State(admin): State<Admin>, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let format = Format::accepted(accept);
    let content_type = HeaderValue::from_static(format.content_type());
    ([(header::CONTENT_TYPE, content_type)], (admin.metrics)(format)).into_response()
}

/// Builds a plain-text response. `nosniff` stops browsers from guessing another content type.
fn text(status: StatusCode, body: String) -> Response {
    const PLAIN: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
    const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");
    let headers = [(header::CONTENT_TYPE, PLAIN), (header::X_CONTENT_TYPE_OPTIONS, NOSNIFF)];
    (status, headers, body).into_response()
}

/// The values of the query parameter `name`, in order. A bare parameter such as `?verbose` yields
/// `[""]`, and an absent parameter yields an empty list.
fn query_values<'q>(query: Option<&'q str>, name: &str) -> Vec<&'q str> {
    let pairs = query.unwrap_or_default().split('&');
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .filter(|(key, _)| *key == name)
        .map(|(_, value)| value)
        .collect()
}
