//! The port for probes and metrics (`RAFT_METRICS_LISTEN`). It serves no stored data, so it can use
//! plain HTTP even if the client port requires certificates.

use std::net::TcpListener;

use axum::Router;
use axum::http::{Request, StatusCode};
use axum::response::IntoResponse;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use prometheus_client::metrics::gauge::Gauge;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt;
use tower::ServiceExt;

use crate::config::Endpoint;
use crate::net::listener::{Connections, Incoming, IntakeLimits};
use crate::net::tls;
use crate::os::threads::SystemError;
use crate::telemetry::metrics::PortMetrics;

/// The first segments of the served paths: the paths of etcd's metrics port, and `/version`.
const SERVED: [&str; 5] = ["metrics", "health", "livez", "readyz", "version"];

/// The connection limit per listener. These connections use reserved file descriptors. At the
/// limit, an idle connection is evicted.
const CONNECTIONS_MAX: usize = 32;
const STREAMS_MAX: u32 = 16;

/// Serves the probe and metrics routes of `pages` until `runtime` ends. Closed connections are
/// counted in `clients`, the metrics of the client port.
pub(crate) fn start(
    runtime: &Runtime,
    listeners: Vec<Endpoint<TcpListener>>,
    pages: &Router,
    client_tls: Option<&tls::Port>,
    clients: &PortMetrics,
) -> Result<(), SystemError> {
    for Endpoint { address, tls } in listeners {
        let counts = PortMetrics { open: Gauge::default(), ..clients.clone() };
        let slots = Connections::new("metrics", CONNECTIONS_MAX, counts);
        let incoming = Incoming::new(runtime, address, slots, IntakeLimits::PEERS, |_, _, _| ())?
            .with_tls("metrics", client_tls.filter(|_| tls).cloned())?;
        runtime.spawn(serve(incoming, pages.clone()));
    }
    Ok(())
}

async fn serve(mut incoming: Incoming<()>, pages: Router) {
    let mut builder = Builder::new(TokioExecutor::new());
    // hyper enforces its timeout for reading headers only if it has a timer.
    builder.http1().timer(TokioTimer::new()).writev(true);
    builder.http2().max_concurrent_streams(STREAMS_MAX);
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let pages = pages.clone();
        async move {
            if request.uri().path().split('/').nth(1).is_some_and(|first| SERVED.contains(&first)) {
                pages.oneshot(request).await
            } else {
                Ok((StatusCode::NOT_FOUND, "404 page not found\n").into_response())
            }
        }
    });
    while let Some(Ok(connection)) = incoming.next().await {
        let traffic = connection.traffic();
        let serving =
            builder.serve_connection(TokioIo::new(connection), service.clone()).into_owned();
        tokio::spawn(async move {
            if let Err(error) = serving.await {
                traffic.report_end(&*error);
            }
        });
    }
}
