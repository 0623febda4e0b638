//! Runs hyper on the connections of the client port.
//!
//! tonic's server, which the peer port uses, adds seven allocations to each request. Here hyper
//! calls the [`ClientService`] directly, with the connection as an argument.

use std::future::Future;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::GracefulShutdown;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tonic::transport::server::Connected;

use crate::net::listener::{
    CONNECTION_WINDOW_BYTES, ClientConnection, Connection, Incoming, PING_INTERVAL,
    STREAM_WINDOW_BYTES,
};
use crate::net::tunnel::Tunnel;

use super::batching::batching;
use super::service::ClientService;
use super::tunnel_server;

/// Effectively disables hyper's ping timeout. [`Connection`] has its own, which does not expire
/// while the client is still reading data that was sent before the ping.
const PING_TIMEOUT_NEVER: Duration = Duration::from_hours(365 * 24);

/// Maximum header size that hyper reads. It exceeds the metadata limit in `service`, so that
/// moderately oversized headers get a gRPC error. Much larger headers close the connection.
const HEADER_BYTES_MAX: u32 = 512 << 10;

/// The connection is closed after h2 has reset this many streams because of client errors.
const ERROR_RESETS_MAX: usize = 4096;

/// Limits the HTTP/2 streams that a client resets before hyper has accepted them. Each such stream
/// takes 1 or 2 kB. The port's rate limiter throttles the client before it reaches this limit.
const PENDING_RESETS_MAX: usize = 32 * 1024;

/// The versions of HTTP that a port speaks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Protocols {
    All,
    /// HTTP/1 only, so gRPC clients cannot connect.
    Http1,
}

/// Serves the requests on all `incoming` connections and `tunnels` until `stopped` is ready. Then
/// the listener closes at once, the streams end, and this waits until the requests in progress are
/// answered and all connections are closed.
pub(crate) async fn serve_http(
    service: ClientService,
    incoming: Incoming<ClientConnection>,
    tunnels: Option<mpsc::Receiver<Tunnel>>,
    protocols: Protocols,
    stopped: impl Future<Output = ()>,
) {
    let builder = match protocols {
        Protocols::All => builder(incoming.requests_max()),
        Protocols::Http1 => builder(incoming.requests_max()).http1_only(),
    };
    let connections = GracefulShutdown::new();
    let accepting = async {
        let (mut incoming, mut tunnels) = (incoming, tunnels);
        // This loop never ends by itself: `Incoming` is endless and handles all accept errors.
        loop {
            tokio::select! {
                Some(Ok(connection)) = incoming.next() => {
                    start(&builder, &connections, connection, service.clone());
                }
                Some(tunnel) = async { tunnels.as_mut()?.recv().await } => {
                    let delays_the_stop = connections.watcher();
                    let clients = incoming.forwarded();
                    let serving = tunnel_server::serve(tunnel, service.clone(), clients);
                    tokio::spawn(serving.map(|()| drop(delays_the_stop)));
                }
            }
        }
    };
    // Leaving this `select!` drops `accepting`, which closes the listener.
    tokio::select! {
        () = stopped => {}
        () = accepting => {}
    }
    service.multiplexer.server().end_streams();
    connections.shutdown().await;
}

/// Configures hyper for the client port. A connection may have `requests_max` requests in flight;
/// the client queues any further requests.
fn builder(requests_max: u32) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    // Without a timer, the headers of HTTP/1 would have no time limit.
    builder.http1().timer(TokioTimer::new());
    // Without vectored writes, hyper would copy each payload of HTTP/1, and keep the buffer for the
    // life of the connection.
    builder.http1().writev(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        // Send no `Date` header, to match etcd's gRPC responses.
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(requests_max)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT_NEVER)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_local_error_reset_streams(ERROR_RESETS_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX);
    builder
}

/// Starts the task of a connection. hyper starts another one for each stream of HTTP/2.
fn start(
    builder: &Builder<TokioExecutor>,
    connections: &GracefulShutdown,
    connection: Connection<ClientConnection>,
    service: ClientService,
) {
    let info = connection.connect_info();
    let (client, traffic) = (info.clone(), info.traffic.clone());
    let pause_end = service.multiplexer.reconnects().pause_end(&info, Instant::now());
    let connection = connection.with_handshake_after(pause_end);
    let requests = service_fn(move |request| service.serve(request, Some(&info)));
    let serving = builder.serve_connection(TokioIo::new(connection), requests);
    let serving = connections.watch(serving.into_owned());
    let serving = batching(serving, move || client.requests() > 1);
    tokio::spawn(async move {
        if let Err(error) = serving.await {
            traffic.report_end(&*error);
        }
    });
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::{Arc, RwLock};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::{Barrier, oneshot};

    use super::*;
    use crate::api::{self, CallLogs, Names, Scheme, Schemes};
    use crate::handlers::{ResponseMemory, Server};
    use crate::kv::Machine;
    use crate::net::listener::Connections;
    use crate::net::listener::{IntakeLimits, listen};
    use crate::node::Handle;
    use crate::telemetry::metrics::{Constants, Metrics, PortMetrics};

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// A service with one page, which waits twice at `barrier` before it responds.
    fn service(barrier: Arc<Barrier>) -> ClientService {
        let (handle, _) = Handle::for_tests(Arc::new(RwLock::new(Machine::new())), Vec::new());
        let (work, _) = std::sync::mpsc::sync_channel(1);
        let server = Server::new(handle, ResponseMemory::new(1 << 20, work));
        let page = move || async move {
            barrier.wait().await;
            barrier.wait().await;
            "done"
        };
        let pages = |_| axum::Router::new().route("/page", axum::routing::get(page));
        let rpcs = Arc::clone(&Metrics::of(Constants::default(), api::rpc_names()).rpcs);
        let schemes = Schemes { peers: Scheme::Http, clients: Scheme::Http };
        api::client_service(server, pages, rpcs, Names::default(), schemes, CallLogs::default())
    }

    #[test]
    fn shutdown_closes_the_listener_and_drains_requests_in_flight() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
        let addr = listener.local_addr().expect("its address");
        let port = Connections::new("clients", 8, PortMetrics::default());
        let incoming =
            Incoming::new(&runtime, listener, port, IntakeLimits::PEERS, |_, slot, _| {
                slot.client_connection().clone()
            });
        let incoming = incoming.expect("the listener is set up");
        runtime.block_on(async {
            let barrier = Arc::new(Barrier::new(2));
            let (stop, stopped) = oneshot::channel::<()>();
            let service = service(Arc::clone(&barrier));
            let stopped = async { drop(stopped.await) };
            let serving = serve_http(service, incoming, None, Protocols::All, stopped);
            let asking = async {
                let mut client = TcpStream::connect(addr).await.expect("it listens");
                let request = b"GET /page HTTP/1.1\r\nhost: localhost\r\n\r\n";
                client.write_all(request).await.expect("written");
                barrier.wait().await;
                drop(stop);
                while TcpStream::connect(addr).await.is_ok() {}
                barrier.wait().await;
                let mut response = String::new();
                client.read_to_string(&mut response).await.expect("the connection ends");
                assert!(response.ends_with("done"), "{response}");
            };
            let both = async { tokio::join!(serving, asking) };
            tokio::time::timeout(TIMEOUT, both).await.expect("server and client finish in time");
        });
    }
}
