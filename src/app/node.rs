//! Assembles a node. First the peer port is bound, so that a wrong address is reported before
//! anything changes. Then the data directory is read, and then the threads are started, beginning
//! with those for the disk.

use std::net::TcpListener;
use std::sync::{Arc, RwLock};

use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};

use crate::config::Config;
use crate::kv::Machine;
use crate::node::clock::{Ticker, Watchdog};
use crate::node::driver::{self, DriverParts, Inboxes};
use crate::node::priority::Priority;
use crate::node::workers::staging::Staging;
use crate::node::{DiskSpace, Engine, EntryTimes, Event, Handle, Members, ReplyChannels, Status};
use crate::os::threads::{end_runtime, runtime};
use crate::raft::{Attributes, Configuration, NodeId};
use crate::start::StartError;
use crate::start::capacity::quota;
use crate::start::listeners::{ClientListeners, listen_for_peers};
use crate::start::security::Security;
use crate::storage::RealDisk;

use super::early_server::EarlyServer;
use super::host::Host;
use super::remedies::Remedies;
use super::serve::{ClientLinks, Clients, Consensus, Network};
use super::settings::{
    REQUESTS_MAX, engine_config, first_status, limits, members, new_metrics, tick,
    write_memory_bytes,
};
use super::tasks::fencing::StopReason;
use super::unused;
use super::workers::{Workers, WorkersParts, open_disk};
use crate::app::tasks::replica_lag::Reach;
use crate::app::tasks::survey::SurveyParts;
use crate::app::tasks::{archive, memory_guard};
use crate::start::{Bootstrap, Identity, Opened, RealPlatform, Start};

/// Maximum number of peer messages queued for the driver.
pub(super) const MESSAGES_MAX: usize = 1024;
/// Maximum number of completions from worker threads queued for the driver.
pub(super) const COMPLETIONS_MAX: usize = 1024;
/// Maximum number of tunnels (connections over which other members forward client requests) queued
/// for the client port.
pub(super) const TUNNELS_MAX: usize = 16;

/// A running node.
pub(crate) struct Node {
    pub(super) handle: Handle,
    stop_reason: watch::Receiver<Option<StopReason>>,
    pub(super) clients: Clients,
    /// Clones of the client listeners. They keep the port open while the member restarts its node
    /// with a rebuilt directory.
    pub(super) spare_listeners: Option<ClientListeners>,
    pub(super) consensus: Consensus,
    pub(super) workers: Workers,
    pub(super) archive: Option<archive::Running>,
    pub(super) host: Host,
}

/// The data directory, once it has been read.
struct Loaded {
    disk: RealDisk,
    opened: Opened<RealDisk>,
    /// While this sender lives, a thread logs an error if the start nears the memory limit.
    memory_watch: Option<std::sync::mpsc::Sender<()>>,
}

/// The threads' side of the [`Handle`]: the shared state and the other ends of its channels.
struct Links {
    machine: Arc<RwLock<Machine>>,
    requests: mpsc::Receiver<Event<ReplyChannels>>,
    status: watch::Sender<Arc<Status>>,
    revisions: watch::Sender<i64>,
    watchdog: Watchdog,
    disk_space: DiskSpace,
}

/// The inputs that all steps of assembling a node share.
struct Assembly<'a> {
    config: &'a Config,
    identity: &'a Identity,
    security: &'a Security,
    host: &'a Host,
}

/// The sockets of a node, which are bound before its directory is touched.
struct Ports {
    peers: Vec<TcpListener>,
    clients: ClientListeners,
    /// Serves the client port until the node takes it over.
    early_server: EarlyServer,
}

impl Assembly<'_> {
    /// Locks and reads the data directory, after carrying out any restore or forced start.
    fn load(
        &self,
        start: &mut Start<RealPlatform>,
        cluster: Bootstrap,
    ) -> Result<Loaded, StartError> {
        let Self { config, identity, host, .. } = *self;
        let disk = open_disk(&config.data_dir)?;
        // Do not watch an embedded member's memory, because it shares the process with others.
        let is_process = matches!(host, Host::Process);
        let memory_watch = is_process.then(|| memory_guard::watch_loading(config)).transpose()?;
        let log_sizes = host.log_sizes(disk.total_bytes()?);
        let runtime = runtime(Builder::new_current_thread())?;
        let opened = runtime.block_on(start.open(cluster, &disk, log_sizes));
        end_runtime(runtime);
        let opened = opened.map_err(|failure| failure.into_error(config))?;
        unused::warn_of(config, identity, opened.replayed.restored.membership());
        Ok(Loaded { disk, opened, memory_watch })
    }

    /// Creates the handle through which every service reaches the node.
    fn handle(&self, machine: Machine, bootstrap: &Bootstrap) -> (Handle, Links) {
        let Self { config, identity, .. } = *self;
        let (revisions, revisions_seen) = watch::channel(machine.store().revision());
        let machine = Arc::new(RwLock::new(machine));
        let (to_driver, requests) = mpsc::channel(REQUESTS_MAX);
        let first = first_status(config, identity.node_id(), bootstrap.cluster_id);
        let (status, status_seen) = watch::channel(Arc::new(first));
        let (watchdog, disk_space) = (Watchdog::new(), DiskSpace::default());
        let handle = Handle::new(
            to_driver,
            status_seen,
            watchdog.clone(),
            Arc::clone(&machine),
            members(config, identity, bootstrap),
            limits(config),
        )
        .with_disk_space(disk_space.clone())
        .with_write_memory(write_memory_bytes(config))
        .with_quota(quota(config))
        .with_required_authentication(config.root_password.is_some())
        .with_priority(Priority(config.role.priority))
        .with_lag_max(config.role.lag_max)
        .with_revisions(revisions_seen)
        .with_entry_times(EntryTimes::new(config.traces.is_some()));
        (handle, Links { machine, requests, status, revisions, watchdog, disk_space })
    }

    /// Starts the threads. Each thread starts after the threads to which it sends work.
    #[allow(clippy::too_many_lines, reason = "both ends of each channel are in one place")]
    fn start(
        &self,
        Loaded { disk, opened, memory_watch }: Loaded,
        Ports { peers, clients, early_server }: Ports,
        archive: Option<archive::Prepared>,
    ) -> Result<Node, StartError> {
        let Self { config, identity, security, host } = *self;
        let Opened { replayed, directories, ref bootstrap, mut survey } = opened;
        let id = identity.node_id();
        let directory_id = directories.own();
        let spare_listeners = Some(clients.try_clone()?);
        let attributes = Attributes {
            name: config.node_name.clone(),
            client_addr: config.published_client_addrs(clients.first_port().unwrap_or_default()),
        };
        let metrics = Arc::new(new_metrics(config, id));
        survey.forms_at_once = host.is_private();
        let left = survey.lineage.ancestry.forces.iter().map(|force| force.left).collect();
        let (report_stop, stop_reason) = watch::channel(None);
        let survey = SurveyParts::new(config, survey, disk.clone(), report_stop.clone());

        // Read these values now, because the state machine moves into the handle below.
        let reach = Reach { last: replayed.wal.last().index, applied: replayed.applied.index };
        let leases: Vec<_> = replayed.machine.store().leases().collect();
        let data_bytes = replayed.machine.store().size_bytes();
        let snapshot_bytes = replayed.snapshots.latest().map_or(0, |snapshot| snapshot.bytes);
        let feed = archive.as_ref().map(|archive| archive.feed(&replayed));
        let staging_limit = host.staging_limit(quota(config).costly_bytes);
        let staging = Staging::beside(&replayed.machine, staging_limit);
        let (handle, links) = self.handle(replayed.machine, bootstrap);
        name_members(&handle.member_registry(), &attributes, id, replayed.restored.membership());

        // The `archive` thread uploads the entries that the applier appends to the upload buffer
        // (`Feed`).
        let source = archive::ArchivedMember {
            handle: handle.clone(),
            machine: Arc::clone(&links.machine),
            disk: disk.clone(),
            directory: directory_id,
        };
        let archive = archive.zip(feed.clone());
        let archive =
            archive.map(|(prepared, feed)| prepared.start(feed, source, &metrics)).transpose()?;

        // The workers write the log, apply it and take snapshots, and report to the driver.
        let (completions, completed) = mpsc::channel(COMPLETIONS_MAX);
        let (replies, callers) = mpsc::unbounded_channel();
        let (workers, persister, applier) = Workers::start(WorkersParts {
            wal: replayed.wal,
            snapshots: replayed.snapshots,
            applied: replayed.applied,
            config: replayed.config,
            machine: links.machine,
            gate: handle.store_gate().clone(),
            completions,
            metrics: Arc::clone(&metrics),
            remedies: Remedies::new(config, identity),
            host: host.clone(),
            disk: disk.clone(),
            disk_space: links.disk_space.clone(),
            revisions: links.revisions,
            replies,
            feed,
            staging,
            demand: handle.large_writes().demand().clone(),
        })?;

        // The `consensus` thread runs the driver and the peer port. The engine takes no part in
        // Raft until the survey (the check for conflicting histories) allows it.
        let settings = engine_config(config, identity, bootstrap, directory_id, replayed.restarts);
        let confirm_ticks = settings.raft.election_ticks_max;
        let engine =
            Engine::new(settings, replayed.restored, replayed.latest_snapshot, replayed.log_bytes);
        let (messages, from_peers) = mpsc::channel(MESSAGES_MAX);
        let driver = DriverParts {
            identity: driver::Identity {
                node_id: id,
                cluster_id: bootstrap.cluster_id,
                name: config.node_name.as_str().into(),
            },
            engine: engine.with_leases(leases).with_sizes(snapshot_bytes, data_bytes).waiting(),
            inboxes: Inboxes { completions: completed, peers: from_peers, clients: links.requests },
            persister,
            applier,
            ticker: Ticker::new(tick(config), confirm_ticks + 1),
            watchdog: links.watchdog,
            status: links.status,
            metrics: Arc::clone(&metrics),
            disk_space: links.disk_space,
            timeline: handle.timeline().clone(),
            entry_times: handle.entry_times().clone(),
            large_writes: handle.large_writes().clone(),
            confirm_ticks,
        };
        let peer_calls = Arc::default();
        let host = host.clone();
        let (accepted_tunnels, tunnels) = mpsc::channel(TUNNELS_MAX);
        let network = Network {
            messages,
            directories,
            survey,
            peer_calls: Arc::clone(&peer_calls),
            tunnels: accepted_tunnels,
            left,
            attributes: attributes.clone(),
            host: host.clone(),
        };
        let consensus =
            Consensus::start(config, identity, peers, &handle, network, driver, security)?;

        // Stop the temporary startup server, so that the `clients` thread can serve the client
        // port.
        drop((early_server, memory_watch));
        let links = ClientLinks {
            peer_calls,
            tunnels,
            replies: callers,
            reach,
            attributes,
            disk,
            host: host.clone(),
            stop_reason: report_stop,
        };
        let clients =
            Clients::start(config, identity, clients, &handle, &metrics, links, security)?;
        Ok(Node {
            handle,
            stop_reason,
            clients,
            spare_listeners,
            consensus,
            workers,
            archive,
            host,
        })
    }
}

impl Node {
    pub(super) fn assemble(
        config: &Config,
        security: &Security,
        start: &mut Start<RealPlatform>,
        cluster: Bootstrap,
        host: &Host,
        clients: ClientListeners,
        early_server: EarlyServer,
    ) -> Result<Self, StartError> {
        let archive = archive::Prepared::new(config)?;
        let identity = &start.identity().clone();
        start.platform().peer_listeners = listen_for_peers(config, &config.more_peer_listen)?;
        let assembly = Assembly { config, identity, security, host };
        let loaded = assembly.load(start, cluster);
        let peers = std::mem::take(&mut start.platform().peer_listeners);
        assembly.start(loaded?, Ports { peers, clients, early_server }, archive)
    }

    /// Waits until this node must stop because it was removed or fenced, and returns the reason.
    pub(super) async fn stop_reason(&self) -> StopReason {
        let (mut status, mut reason) = (self.handle.watch_status(), self.stop_reason.clone());
        tokio::select! {
            Ok(_) = status.wait_for(|status| status.removed) => StopReason::Removed,
            Ok(reason) = reason.wait_for(Option::is_some) => reason.clone().expect("just seen"),
            else => std::future::pending().await,
        }
    }

    /// Like [`Self::stop_reason`], and calls `on_leader` when the node first knows a leader.
    pub(super) async fn stop_reason_after(&self, on_leader: impl FnOnce()) -> StopReason {
        let mut status = self.handle.watch_status();
        let has_leader = async { status.wait_for(|status| status.leader.is_some()).await.is_ok() };
        tokio::select! {
            biased;
            true = has_leader => on_leader(),
            reason = self.stop_reason() => return reason,
        }
        self.stop_reason().await
    }

    /// The handle to send requests to the node.
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

/// Sets the members' names from the Raft log. The local member's name comes from its settings
/// instead, because the log might not contain it yet.
fn name_members(
    members: &Members,
    attributes: &Attributes,
    local_id: NodeId,
    membership: &Configuration,
) {
    members.set(membership);
    let Attributes { name, client_addr } = attributes.clone();
    members.introduce(local_id, name, client_addr);
}
