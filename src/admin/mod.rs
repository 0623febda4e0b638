//! Probes, metrics and the console, over HTTP/1.1.
//!
//! They share the client port with gRPC: [`router`] is merged into the routes of `api`. `/health`,
//! `/livez`, `/readyz` and `/version` have the paths and texts of etcd, so probes and dashboards
//! for etcd work unchanged. `/`, `/console/`, `/status` and `/cluster` exist only here.
//!
//! All routes accept only GET, as in etcd; HEAD is rejected too. No route changes anything, and
//! none authenticates its caller.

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
use axum::routing::{MethodRouter, get};
use serde::Serialize;

use crate::server::{Overview, Server};
use crate::telemetry::metrics::{Format, HealthChecks};

/// The response of `/version`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Versions {
    /// The version of etcd whose behaviour this server has.
    #[serde(rename = "etcdserver")]
    pub server: &'static str,
    /// The lowest version that every member supports.
    #[serde(rename = "etcdcluster")]
    pub cluster: &'static str,
    /// The version of the stored data.
    pub storage: &'static str,
    /// The version of this program. etcd does not have this field, and its clients ignore unknown
    /// ones.
    #[serde(rename = "raft_node")]
    pub node: &'static str,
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

/// The routes. `metrics` writes the metrics in the format that the scraper asks for.
pub fn router(
    server: Server,
    overview: Overview,
    versions: Versions,
    metrics: impl Fn(Format) -> String + Send + Sync + 'static,
) -> Router {
    counting_router(server, overview, versions, metrics, HealthChecks::default())
}

/// The same routes, which count the results of `/health` in `checks`.
pub(crate) fn counting_router(
    server: Server,
    overview: Overview,
    versions: Versions,
    metrics: impl Fn(Format) -> String + Send + Sync + 'static,
    checks: HealthChecks,
) -> Router {
    Router::new()
        .route("/", get_only(console::page))
        .route("/console/{*file}", get_only(console::file))
        .route("/status", get_only(status::show))
        .route("/cluster", get_only(cluster::show))
        .route("/health", get_only(health::show))
        .route("/livez", get_only(probes::livez))
        .route("/livez/{check}", get_only(probes::livez_one))
        .route("/readyz", get_only(probes::readyz))
        .route("/readyz/{check}", get_only(probes::readyz_one))
        .route("/version", get_only(version))
        .route("/metrics", get_only(metrics_text))
        .with_state(Admin { server, overview, versions, metrics: Arc::new(metrics), checks })
}

/// A route for GET only. Axum would call the handler of GET for HEAD too.
fn get_only<H, T>(handler: H) -> MethodRouter<Admin>
where
    H: Handler<T, Admin>,
    T: 'static,
{
    get(handler).head(method_not_allowed).fallback(method_not_allowed)
}

async fn method_not_allowed() -> Response {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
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

/// A response in plain text. `nosniff` keeps browsers from taking it for something else.
fn text(status: StatusCode, body: String) -> Response {
    const PLAIN: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
    const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");
    let headers = [(header::CONTENT_TYPE, PLAIN), (header::X_CONTENT_TYPE_OPTIONS, NOSNIFF)];
    (status, headers, body).into_response()
}

/// The values of the query parameter `name`, in order. `?verbose` without a value has the one value
/// `""`; without the parameter there is none.
fn query_values<'q>(query: Option<&'q str>, name: &str) -> Vec<&'q str> {
    let pairs = query.unwrap_or_default().split('&');
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .filter(|(key, _)| *key == name)
        .map(|(_, value)| value)
        .collect()
}
