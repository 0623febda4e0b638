//! Starts the two threads that serve ports: `consensus` the peer port, and `clients` the client
//! port.

use std::net::TcpListener;
use std::sync::mpsc as thread_channel;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::TryFutureExt;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::service::Routes;
use tracing::{error, info};

use crate::api;
use crate::api::ClientConnection;
use crate::api::admin;
use crate::api::gateway;
use crate::config::{AutoCompaction, Config, Endpoint};
use crate::handlers;
use crate::net::dial;
use crate::net::listener::{
    ConnectionSlot, Connections, Encryption, Incoming, IntakeLimits, Socket, remote_addr,
};
use crate::net::tls::PresentedCertificate;
use crate::net::tunnel::Tunnel;
use crate::node::client::reply_batcher::{self, ReplyBatch};
use crate::node::client::{proposal_batcher, read_batcher};
use crate::node::driver::{Driver, DriverParts};
use crate::node::{Event, Handle, ReplyChannels};
use crate::os::errands::{Errands, RelievedRuntime};
use crate::os::threads::{SystemError, end_runtime, runtime, start_thread};
use crate::raft::Attributes;
use crate::start::StartError;
use crate::start::listeners::{ClientListeners, peer_port};
use crate::start::round::Token;
use crate::start::security::Security;
use crate::storage::{PeerDirectories, RealDisk};
use crate::telemetry::metrics::{Metrics, Task};
use crate::telemetry::trace::Tracer;
use crate::transport;
use crate::transport::PeerCalls;

use super::authentication::guards;
use super::bridge::{DriverInbox, TransportOutbox};
use super::host::Host;
use super::peer_calls::{CallsByTransport, drain_of};
use super::remedies::Remedies;
use super::round_trips::RoundTrips;
use super::scrape::scrape;
use super::settings::{REQUESTS_MAX, VERSIONS};
use super::snapshots::Transfers;
use super::tasks::fencing::StopReason;
use super::{acceptance, authentication, corruption};
use crate::app::tasks::survey::{self, SurveyParts};
use crate::app::tasks::{
    conditions, load, memory, memory_guard, metrics_port, preferred_leader, publish, quotas,
    readiness, replica_lag, scheduled_backups, scrub, size, stale_files, traces,
};
use crate::start::{Identity, import};

/// Maximum number of large responses queued for sorting or freeing.
pub(super) const RESPONSE_WORK_MAX: usize = 64;

/// The cap on the default number of client threads. With more threads, fewer responses share a
/// socket write, so each request costs more.
const DEFAULT_CLIENT_THREADS_MAX: usize = 4;

/// The consensus thread's links to the peers.
pub(super) struct Network {
    pub(super) messages: mpsc::Sender<Event<ReplyChannels>>,
    pub(super) directories: PeerDirectories<RealDisk>,
    pub(super) survey: SurveyParts,
    /// Lets the client threads call peers. It is set once the transport has started.
    pub(super) peer_calls: Arc<OnceLock<PeerCalls>>,
    /// Passes the tunnels of other members to the client port. A tunnel carries the client requests
    /// that a member forwards.
    pub(super) tunnels: mpsc::Sender<Tunnel>,
    /// The ids that this cluster had before each use of `RAFT_FORCE_NEW_CLUSTER`.
    pub(super) left: Vec<u64>,
    pub(super) attributes: Attributes,
    pub(super) host: Host,
}

/// The links from the client threads to the rest of the node, besides its handle.
pub(super) struct ClientLinks {
    pub(super) peer_calls: Arc<OnceLock<PeerCalls>>,
    pub(super) tunnels: mpsc::Receiver<Tunnel>,
    pub(super) replies: mpsc::UnboundedReceiver<ReplyBatch>,
    pub(super) reach: replica_lag::Reach,
    pub(super) attributes: Attributes,
    pub(super) disk: RealDisk,
    pub(super) host: Host,
    pub(super) stop_reason: watch::Sender<Option<StopReason>>,
}

/// The thread of the driver, the transport and the peer port.
pub(super) struct Consensus {
    end: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Consensus {
    pub(super) fn start(
        config: &Config,
        identity: &Identity,
        listeners: Vec<TcpListener>,
        handle: &Handle,
        network: Network,
        driver: DriverParts<RealDisk>,
        security: &Security,
    ) -> Result<Self, StartError> {
        let runtime = runtime(Builder::new_current_thread())?;
        let incoming = peer_port(&runtime, listeners, driver.metrics.peers.clone(), security)?;
        let transport_config =
            transport_config(config, identity, driver.identity.cluster_id, &network, security);
        let remedies = Remedies::new(config, identity);
        let round_trips = RoundTrips::new(config, identity.node_id(), Arc::clone(&driver.metrics));
        let Network { messages, directories, survey, peer_calls, tunnels, host, .. } = network;
        let directories = Arc::new(Mutex::new(directories));
        let guards = guards::of(config, identity, handle, &directories, &security.client);
        let (handle, client) = (handle.without_store(), security.client.clone());
        let imports = import::service(identity);
        let token_hash = Token::of(config, identity).map(|token| token.0);
        let has_archive = config.archiving.is_some();
        let lateness = lateness(config, &driver.metrics);
        let (end, ended) = oneshot::channel();
        let errands = Errands::default();
        let driver_errands = errands.clone();
        let main = async move {
            let mut server = transport::server_builder(&transport_config);
            let members = handle.member_registry();
            let member = survey::Member {
                events: messages.clone(),
                handle: handle.clone(),
                directories: Arc::clone(&directories),
                client: client.clone(),
            };
            let (surveys, links) = survey::start(survey, member, guards.callers.clone());
            let inbox = DriverInbox::new(
                messages,
                members.clone(),
                directories,
                links,
                remedies,
                round_trips,
                host,
            );
            let (transport, raft) = transport::start(
                transport_config,
                [],
                inbox.clone(),
                Transfers::of(&driver),
                Arc::new(|_name, work| tokio::spawn(work).abort_handle()),
            );
            // This cannot fail, because nothing else sets `peer_calls`.
            let _ = peer_calls.set(transport.calls());
            let tunnels = transport.tunnel_server(inbox.clone(), tunnels, drain_of(&handle));
            let membership = inbox.membership(handle).with_token_hash(token_hash);
            let votes = inbox.clone().vote_requests(transport.clone());
            let routes = Routes::new(raft).add_service(surveys).add_service(imports);
            let routes = routes.add_service(tunnels);
            let routes = api::peer_routes(membership, guards, votes, routes);
            let routes = match client.secret {
                Some(secret) => transport::guard(routes, secret),
                None => routes,
            };
            let serving = server.add_routes(routes).serve_with_incoming(incoming);
            let serving = tokio::spawn(serving.inspect_err(|error| {
                error!(error = dial::describe(error), "the peer port has failed");
            }));
            let outbox = TransportOutbox { transport: transport.clone(), inbox, has_archive };
            let driver = Driver::new(driver, outbox, driver_errands).with_names(members);
            tokio::select! {
                () = driver.run() => {}
                _ = ended => {}
            }
            serving.abort();
            disconnect(&transport, lateness()).await;
        };
        let runtime = RelievedRuntime::new(runtime, errands, main)?;
        let thread = start_thread("consensus", move || end_runtime(runtime.run()))?;
        Ok(Self { end, thread })
    }

    /// Ends the thread. The peers notice that the connections close.
    pub(super) fn end(self) {
        // The send fails only if the thread has ended already.
        let _ = self.end.send(());
        drop(self.thread.join());
    }
}

/// Returns a function that tells by how much late heartbeats have lengthened the election timeout.
fn lateness(config: &Config, metrics: &Metrics) -> impl Fn() -> Duration + use<> {
    let in_force = metrics.election_timeout_seconds.clone();
    let configured = Duration::from_millis(config.election_timeout_min_ms);
    move || Duration::from_secs_f64(in_force.get()).saturating_sub(configured)
}

/// Announces the stop to the peers, and closes the connections. Peers that are late need that much
/// longer to read the announcement, and would otherwise see a crash.
async fn disconnect(transport: &transport::Transport, lateness: Duration) {
    const LATENESS_MAX: Duration = Duration::from_secs(1);
    transport.calls().announce_stop().await;
    tokio::time::sleep(lateness.min(LATENESS_MAX)).await;
    transport.close();
}

/// The settings of the transport.
fn transport_config(
    config: &Config,
    identity: &Identity,
    cluster_id: u64,
    network: &Network,
    security: &Security,
) -> transport::Config {
    let mut settings = transport::Config::new(cluster_id, identity.node_id());
    let Attributes { name, client_addr } = network.attributes.clone();
    settings.introduction = transport::Introduction { name, client_addr };
    settings.address = config.peer_advertise.to_string();
    settings.directory_id = network.directories.own().0;
    settings.left_clusters.clone_from(&network.left);
    settings.id_without_data = identity.plain_cluster_id;
    security.apply(&mut settings);
    settings.scale_timeouts(Duration::from_millis(config.election_timeout_max_ms));
    settings
}

/// The threads of the client port.
pub(super) struct Clients {
    /// Dropping this sender makes the client port stop accepting connections.
    drain: Option<oneshot::Sender<()>>,
    /// Receives two signals: when the last request is answered, and when the traces are flushed.
    drained: thread_channel::Receiver<()>,
    end: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Clients {
    pub(super) fn start(
        config: &Config,
        identity: &Identity,
        listeners: ClientListeners,
        handle: &Handle,
        metrics: &Arc<Metrics>,
        links: ClientLinks,
        security: &Security,
    ) -> Result<Self, StartError> {
        let ClientLinks { peer_calls, attributes, disk, host, stop_reason, .. } = links;
        let runtime = runtime(clients_runtime(config.client_threads))?;
        let addresses = Addresses::of(&listeners);
        let ClientListeners { sockets, metrics: for_metrics } = listeners;
        let incoming = client_port(&runtime, config, sockets, metrics, security)?;
        let names = allowed_names(config);
        runtime.spawn(publish::publish(handle.clone(), attributes, config.role.joins_as_replica));
        preferred_leader::start(&runtime, config, handle, &peer_calls);
        replica_lag::start(&runtime, config, handle, links.reach);
        let handle = start_batchers(&runtime, handle, links.replies, metrics);
        let memory = response_memory(config)?;
        runtime.spawn(memory.clone().cancel_stalled());
        let progress_interval = Duration::from_millis(config.watch_progress_interval_ms);
        let operations = handlers::Server::new(handle.clone(), memory)
            .with_watch_memory(config.client_limits.watch_memory_bytes)
            .with_txn_ops_max(config.max_txn_ops)
            .with_progress_interval(progress_interval);
        let calls = Arc::new(CallsByTransport::new(Arc::clone(&peer_calls)));
        let ttl_min_s = handlers::lease_ttl_min_s(config.election_timeout_max_ms);
        let operations = operations.with_leases(ttl_min_s, Arc::clone(&calls) as _);
        let operations = operations.with_transfers(Arc::clone(&calls) as _);
        runtime.spawn(quotas::learn(handle.clone(), Arc::clone(&calls) as _));
        if let Some(pod) = config.pod.clone() {
            runtime.spawn(size::follow(pod, operations.clone(), Arc::clone(&calls) as _));
        }
        let overview = handlers::Overview::new(handle.clone(), Arc::clone(&calls) as _);
        runtime.spawn(overview.clone().run());
        let operations = operations.with_overview(overview.clone());
        let tokens = authentication::tokens(&runtime, config, security.client.clone())?;
        let passwords = authentication::passwords(config)?;
        let operations = operations.with_authentication(tokens, passwords);
        authentication::root_password::start(&runtime, config, &operations, &overview, security)?;
        guard_memory(config, &incoming, &operations, &host)?;
        start_server_tasks(&runtime, config, &operations, metrics);
        corruption::start(&runtime, config, identity, operations.clone(), disk, host, stop_reason);
        runtime.spawn(load::sample(operations.clone(), Arc::clone(metrics)));
        runtime.spawn(conditions::record(
            operations.clone(),
            Arc::clone(metrics),
            security.clone(),
            Arc::clone(&peer_calls),
        ));
        scheduled_backups::start(&runtime, config, &operations, metrics);
        scrub::start(config, &handle, metrics)?;
        stale_files::start(&runtime, config, identity, &handle);
        let traces = traces::start(&runtime, config, &handle, metrics, &peer_calls);
        let scrape =
            scrape(operations.clone(), overview.clone(), metrics, peer_calls, security.clone());
        let checks = metrics.health_checks.clone();
        let pages = admin::counting_router(operations.clone(), overview, VERSIONS, scrape, checks);
        let tls = security.clients.as_ref();
        metrics_port::start(&runtime, for_metrics, &pages, tls, &metrics.clients)?;
        let http = |calls| pages.merge(json_routes(config, calls));
        let (rpcs, schemes) = (Arc::clone(&metrics.rpcs), schemes(config));
        let logs = call_logs(config, traces.clone())?;
        let accepted = acceptance::wait(handle.clone(), Arc::clone(&calls) as _);
        let budgets = api::RequestBudgets::new(config.client_limits.request_memory_bytes, metrics);
        let forwarder = api::Forwarder::new(schemes.peers);
        // A replica exists to serve a site that is cut off, also after a restart.
        if !config.role.joins_as_replica {
            forwarder.assume_earlier_answers();
        }
        runtime.spawn(forwarder.clone().run(operations.clone(), calls, budgets.clone()));
        let service =
            api::forwarding_service(operations, Some(forwarder), http, rpcs, names, schemes, logs)
                .with_budgets(budgets, metrics);
        addresses.log(config, identity);
        runtime.spawn(readiness::announce(config, handle, addresses.into_clients()));
        Ok(Self::serve(runtime, service, incoming, links.tunnels, accepted, traces)?)
    }

    fn serve(
        runtime: Runtime,
        service: api::ClientService,
        incoming: Incoming<ClientConnection>,
        tunnels: mpsc::Receiver<Tunnel>,
        accepted: impl Future<Output = ()> + Send + 'static,
        traces: Option<Tracer>,
    ) -> Result<Self, SystemError> {
        let (drain, mut drain_asked) = oneshot::channel();
        let (done, drained) = thread_channel::channel();
        let (end, ended) = oneshot::channel();
        let thread = start_thread("clients", move || {
            let serving = async {
                tokio::select! {
                    () = accepted => {}
                    _ = &mut drain_asked => return,
                }
                let asked = async { drop(drain_asked.await) };
                api::serve_http(service, incoming, Some(tunnels), api::Protocols::All, asked).await;
            };
            runtime.block_on(async {
                tokio::select! {
                    () = serving => {}
                    Ok(()) = ended => {}
                }
            });
            // The receiver may have been dropped.
            let _ = done.send(());
            if let Some(traces) = traces {
                runtime.block_on(traces.flush());
            }
            let _ = done.send(());
            end_runtime(runtime);
        })?;
        Ok(Self { drain: Some(drain), drained, end, thread })
    }

    /// Stops accepting connections, and waits until `deadline` for the in-flight requests. Returns
    /// false if some are still unanswered.
    pub(super) fn drain(&mut self, deadline: Instant) -> bool {
        self.drain = None;
        let left = deadline.saturating_duration_since(Instant::now());
        self.drained.recv_timeout(left).is_ok()
    }

    /// Waits until the traces of all answered requests are sent to the collector, or until
    /// `deadline`. Call this after [`drain`](Self::drain).
    pub(super) fn flush_traces(&self, deadline: Instant) {
        let left = deadline.saturating_duration_since(Instant::now());
        // After a timeout, the remaining traces are lost.
        let _ = self.drained.recv_timeout(left);
    }

    /// Ends the threads and closes the remaining connections, which would otherwise last until the
    /// end of the process.
    pub(super) fn end(self) {
        // The send fails only if the threads have ended already.
        let _ = self.end.send(());
        drop(self.thread.join());
    }
}

fn call_logs(config: &Config, traces: Option<Tracer>) -> Result<api::CallLogs, StartError> {
    let slow = config.slow_request_ms;
    let slow = (slow > 0).then(|| api::SlowLog::new(Duration::from_millis(slow)));
    Ok(api::CallLogs { audit: authentication::audit_log(config)?, slow, traces })
}

/// The JSON routes: etcd's gateway and the console's API. Empty if the gateway is off.
pub(super) fn json_routes(config: &Config, calls: api::Multiplexer) -> axum::Router {
    if !config.has_gateway {
        return axum::Router::new();
    }
    let message_bytes_max = calls.message_bytes_max();
    api::console::router(calls.server().clone()).merge(gateway::router(calls, message_bytes_max))
}

/// Creates the stream of incoming client connections, with the configured limits and TLS.
pub(super) fn client_port(
    runtime: &Runtime,
    config: &Config,
    sockets: Vec<(Socket, Encryption)>,
    metrics: &Metrics,
    security: &Security,
) -> Result<Incoming<ClientConnection>, SystemError> {
    let limits = &config.client_limits;
    let connections = Connections::of_clients(
        limits.connections,
        limits.connections_per_address,
        limits.requests_per_connection,
        metrics.clients.clone(),
    );
    let opening = Duration::from_millis(limits.opening_timeout_ms);
    let unread = Duration::from_millis(limits.unread_timeout_ms);
    let limits = IntakeLimits::of_clients(limits.connections_per_s, opening, unread);
    let mut incoming = Incoming::without_sockets(connections, limits, client_connection)
        .with_tls("clients", security.clients.clone())?;
    for (socket, encryption) in sockets {
        incoming = incoming.with_socket(runtime, socket, encryption)?;
    }
    Ok(incoming)
}

/// Starts the memory guard, except for an embedded member, which shares the memory of its process.
fn guard_memory(
    config: &Config,
    port: &Incoming<ClientConnection>,
    operations: &handlers::Server,
    host: &Host,
) -> Result<(), SystemError> {
    let Host::Process = host else { return Ok(()) };
    memory_guard::start(config.memory_limit, port.connections(), operations.clone())
}

fn start_server_tasks(
    runtime: &Runtime,
    config: &Config,
    operations: &handlers::Server,
    metrics: &Metrics,
) {
    runtime.spawn(memory::purge_periodically());
    runtime.spawn(operations.leases().clone().run());
    runtime.spawn(operations.watches().clone().run());
    runtime.spawn(operations.health().clone().run());
    runtime.spawn(operations.clone().keep_alarms());
    runtime.spawn(operations.clone().delete_abandoned_keys());
    if let Some(retention) = retention(config) {
        let tasks = metrics.tasks.clone();
        let succeeded = move |limit| tasks.succeeded(Task::Compaction, limit);
        runtime.spawn(operations.clone().compact_and_report(retention, succeeded));
    }
}

/// Starts the tasks that pass requests and replies between `runtime` and the node in batches.
/// Returns the handle that uses them.
fn start_batchers(
    runtime: &Runtime,
    handle: &Handle,
    replies: mpsc::UnboundedReceiver<ReplyBatch>,
    metrics: &Metrics,
) -> Handle {
    let (reads, queued_reads) = mpsc::channel(REQUESTS_MAX);
    let (commands, queued_commands) = mpsc::channel(REQUESTS_MAX);
    let delays = metrics.delays.clone();
    runtime.spawn(read_batcher::run(queued_reads, handle.requests(), delays));
    runtime.spawn(proposal_batcher::run(queued_commands, handle.requests()));
    runtime.spawn(reply_batcher::run(replies));
    handle.clone().with_read_batcher(reads).with_proposal_batcher(commands)
}

/// Creates the memory limit for large responses, and starts the thread that sorts and frees them.
fn response_memory(config: &Config) -> Result<handlers::ResponseMemory, SystemError> {
    let (work, to_do) = thread_channel::sync_channel::<handlers::Work>(RESPONSE_WORK_MAX);
    // The thread ends when the services drop the sending end of the channel.
    start_thread("responses", move || {
        while let Ok(work) = to_do.recv() {
            work();
        }
    })?;
    Ok(handlers::ResponseMemory::new(config.response_memory_bytes, work))
}

/// The connection info of requests to the client port.
fn client_connection(
    stream: &TcpStream,
    slot: &ConnectionSlot,
    certificate: Option<PresentedCertificate>,
) -> ClientConnection {
    let connection = slot.client_connection().clone();
    connection.with_address(remote_addr(stream)).with_certificate(certificate)
}

/// The addresses of the listeners as they were bound, each with whether it offers TLS.
struct Addresses {
    clients: Vec<(String, bool)>,
    metrics: Vec<(String, bool)>,
}

impl Addresses {
    fn of(listeners: &ClientListeners) -> Self {
        let clients = listeners.sockets.iter();
        let metrics = listeners.metrics.iter().filter_map(|Endpoint { address, tls }| {
            Some((address.local_addr().ok()?.to_string(), *tls))
        });
        Self {
            clients: clients
                .map(|(socket, encryption)| (socket.address(), *encryption != Encryption::Plain))
                .collect(),
            metrics: metrics.collect(),
        }
    }

    fn into_clients(self) -> Vec<String> {
        self.clients.into_iter().map(|(address, _)| address).collect()
    }

    fn log(&self, config: &Config, identity: &Identity) {
        for (address, tls) in &self.clients[1..] {
            info!(%address, tls, "also listening for clients");
        }
        for (address, tls) in &self.metrics {
            info!(%address, tls, "listening for probes and metrics");
        }
        info!(
            clients = %self.clients[0].0,
            peers = %config.peer_listen,
            node_id = identity.id.get(),
            name = config.node_name,
            "serving"
        );
    }
}

/// How much history automatic compaction keeps, if the operator has turned it on.
fn retention(config: &Config) -> Option<handlers::Retention> {
    match config.auto_compaction {
        AutoCompaction::Off => None,
        AutoCompaction::Period(period) => Some(handlers::Retention::Period(period)),
        AutoCompaction::Revisions(kept) => Some(handlers::Retention::Revisions(kept)),
    }
}

pub(super) fn schemes(config: &Config) -> api::Schemes {
    api::Schemes {
        peers: api::Scheme::of(config.peer_tls.is_some()),
        clients: api::Scheme::of(config.client_tls.is_some()),
    }
}

/// The host names by which browsers may call this member: its own, and those that the operator
/// lists.
pub(super) fn allowed_names(config: &Config) -> api::Names {
    let Config { allowed_origins, plain_http_hosts, .. } = config;
    api::Names::new(config.client_advertise.host(), &config.allowed_hosts)
        .narrowed(allowed_origins.clone(), plain_http_hosts.clone())
}

/// The number of client threads. The default leaves one core for the consensus thread.
fn client_threads(configured: usize, cores: usize) -> usize {
    if configured == 0 { (cores - 1).clamp(1, DEFAULT_CLIENT_THREADS_MAX) } else { configured }
}

/// Configures the runtime for clients. One thread gets the current-thread runtime, which takes the
/// least CPU time per request: there is no work stealing, and no thread wakes another.
fn clients_runtime(configured: usize) -> Builder {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = client_threads(configured, cores);
    if threads <= 1 {
        return Builder::new_current_thread();
    }
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name("clients");
    builder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_number_of_client_threads_is_at_most_four() {
        assert_eq!([1, 2, 3, 5, 6, 64].map(|cores| client_threads(0, cores)), [1, 1, 2, 4, 4, 4]);
        assert_eq!(client_threads(15, 2), 15);
    }
}
