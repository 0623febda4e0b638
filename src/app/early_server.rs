//! Serves the client port while no node exists: during startup, and while a fence is retried.
//!
//! The real services run on a [`Handle`] without a driver and without data. So the member is alive
//! but not ready, requests for data fail with `UNAVAILABLE`, and the operator advice in the status
//! says what the startup is waiting for.

use std::sync::{Arc, mpsc as thread_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tracing::warn;

use crate::api::{self, admin};
use crate::app::tasks::metrics_port;
use crate::config::Config;
use crate::handlers;
use crate::node::clock::Watchdog;
use crate::node::{Event, Handle, Member, Reply, ReplyChannels, RequestError};
use crate::os::threads::{SystemError, end_runtime, runtime, start_thread};
use crate::raft::NodeId;
use crate::start::listeners::ClientListeners;
use crate::start::security::Security;
use crate::start::{Awaited, StartError};

use super::host::Host;
use super::peer_calls::CallsByTransport;
use super::scrape::scrape;
use super::serve::{allowed_names, client_port, json_routes, schemes};
use super::settings::{REQUESTS_MAX, VERSIONS, first_status, limits, new_metrics};
use super::tasks::fencing::RETRY_NOTICE;

/// How often the watchdog is fed, and the reported startup status is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// How long in-flight requests may take to finish when a phase ends.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// A step in which the member has no node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    Identify,
    FindCluster(NodeId),
    Open(NodeId),
    WriteFence(NodeId),
}

impl Phase {
    /// How long the temporary startup server waits before it accepts connections. Most startup
    /// phases end sooner, so the queued connections usually reach the real node.
    fn delay(self) -> Duration {
        match self {
            Self::Identify | Self::FindCluster(_) => Duration::from_millis(750),
            Self::Open(_) => Duration::from_secs(1),
            Self::WriteFence(_) => Duration::ZERO,
        }
    }

    /// The protocols served in this phase. gRPC is off while the data directory is read. A
    /// connected gRPC client would send some of its writes here, and would not retry them when they
    /// fail.
    fn protocols(self) -> api::Protocols {
        match self {
            Self::Identify | Self::FindCluster(_) | Self::WriteFence(_) => api::Protocols::All,
            Self::Open(_) => api::Protocols::Http1,
        }
    }

    /// What the member does in this phase, worded as a sentence without its subject.
    fn activity(self, config: &Config) -> &'static str {
        match self {
            Self::Identify if config.etcd_data_dir.is_some() => {
                "imports etcd's data, or waits for the other members to report this member's id \
                 or the state of their data"
            }
            Self::Identify => "waits to learn its id from the other members",
            Self::FindCluster(_) => "looks for its cluster, or reads the backup to restore",
            Self::Open(_) => "reads its data directory",
            Self::WriteFence(_) => RETRY_NOTICE,
        }
    }
}

/// The server for one startup phase. Dropping it stops the server.
pub(super) struct EarlyServer {
    awaited: Awaited,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl EarlyServer {
    /// Starts the server for `phase`. An embedded member gets no server, because the embedding
    /// program waits until the start is complete.
    pub(super) fn start(
        config: &Config,
        security: &Security,
        host: &Host,
        listeners: Option<&ClientListeners>,
        phase: Phase,
    ) -> Result<Self, StartError> {
        let awaited = Awaited::default();
        awaited.set(phase.activity(config));
        let (Some(listeners), Host::Process) = (listeners, host) else {
            return Ok(Self { awaited, thread: None });
        };
        let parts = Parts {
            config: config.clone(),
            security: security.clone(),
            listeners: listeners.try_clone()?,
            phase,
            awaited: awaited.clone(),
        };
        let runtime = runtime(Builder::new_current_thread())?;
        let (end, mut ended) = oneshot::channel();
        let thread = start_thread("early-server", move || {
            let is_due =
                runtime.block_on(async { timeout(phase.delay(), &mut ended).await.is_err() });
            if is_due && let Err(error) = parts.serve(&runtime, ended) {
                warn!(%error, "the temporary startup server failed: health probes get no \
                    response until this member has started");
            }
            end_runtime(runtime);
        })?;
        Ok(Self { awaited, thread: Some((end, thread)) })
    }

    pub(super) fn awaited(&self) -> &Awaited {
        &self.awaited
    }
}

impl Drop for EarlyServer {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.thread.take() {
            drop(end);
            drop(thread.join());
        }
    }
}

struct Parts {
    config: Config,
    security: Security,
    listeners: ClientListeners,
    phase: Phase,
    awaited: Awaited,
}

impl Parts {
    fn serve(self, runtime: &Runtime, ended: oneshot::Receiver<()>) -> Result<(), SystemError> {
        let Self { config, security, listeners, phase, awaited } = self;
        let id = match phase {
            Phase::Identify => NodeId::from(config.node_id),
            Phase::FindCluster(id) | Phase::Open(id) | Phase::WriteFence(id) => id,
        };
        let (requests, requested) = mpsc::channel(REQUESTS_MAX);
        let (_status, statuses) = watch::channel(Arc::new(first_status(&config, id, 0)));
        let local_member = Member {
            id,
            name: config.node_name.clone(),
            peer_addr: config.peer_advertise.to_string(),
            client_addrs: vec![config.client_advertise.to_string()],
            learner: false,
            replica: false,
        };
        let (watchdog, machine) = (Watchdog::new(), Arc::default());
        let handle = Handle::new(
            requests,
            statuses,
            watchdog.clone(),
            machine,
            vec![local_member],
            limits(&config),
        );
        handle.conditions().start_awaits = Some(awaited.get());
        runtime.spawn(refuse(requested, handle.clone(), watchdog, awaited));

        let memory = handlers::ResponseMemory::new(0, thread_channel::sync_channel(0).0);
        let operations = handlers::Server::new(handle.clone(), memory).without_node();
        let overview =
            handlers::Overview::new(handle, Arc::new(CallsByTransport::new(Arc::default())));
        runtime.spawn(operations.leases().clone().run());
        runtime.spawn(operations.health().clone().run());
        runtime.spawn(overview.clone().run());
        let metrics = Arc::new(new_metrics(&config, id));
        let scrape = scrape(
            operations.clone(),
            overview.clone(),
            &metrics,
            Arc::default(),
            security.clone(),
        );
        let pages = admin::router(operations.clone(), overview, VERSIONS, scrape);
        let tls = security.clients.as_ref();
        metrics_port::start(runtime, listeners.metrics, &pages, tls, &metrics.clients)?;
        let incoming = client_port(runtime, &config, listeners.sockets, &metrics, &security)?;
        let http = |calls| pages.merge(json_routes(&config, calls));
        let (rpcs, names) = (Arc::clone(&metrics.rpcs), allowed_names(&config));
        let logs = api::CallLogs::default();
        let service = api::client_service(operations, http, rpcs, names, schemes(&config), logs)
            .with_memory(config.client_limits.request_memory_bytes, &metrics);
        runtime.block_on(async {
            let (drain, draining) = oneshot::channel::<()>();
            let stopped = async { drop(draining.await) };
            let deadline = async {
                drop(ended.await);
                drop(drain);
                tokio::time::sleep(DRAIN_TIMEOUT).await;
            };
            tokio::select! {
                () = api::serve_http(service, incoming, None, phase.protocols(), stopped) => {}
                () = deadline => {}
            }
        });
        Ok(())
    }
}

/// Stands in for the driver: feeds the watchdog, and fails every request with `NoLeader`.
async fn refuse(
    mut requests: mpsc::Receiver<Event<ReplyChannels>>,
    handle: Handle,
    watchdog: Watchdog,
    awaited: Awaited,
) {
    loop {
        watchdog.beat();
        handle.conditions().start_awaits = Some(awaited.get());
        let reply = match timeout(REFRESH_INTERVAL, requests.recv()).await {
            Ok(Some(Event::Propose { reply, .. })) => Reply::Proposal(reply),
            Ok(Some(Event::LeaseTimes { reply, .. })) => Reply::LeaseTimes(reply),
            Ok(Some(
                Event::Read { reply } | Event::Transfer { reply, .. } | Event::Change { reply, .. },
            )) => Reply::<ReplyChannels>::Done(reply),
            Ok(Some(_)) | Err(_) => continue,
            Ok(None) => return,
        };
        reply.fail(RequestError::NoLeader);
    }
}
