//! Assembles a node. First the peer port is bound, so that a wrong address is reported before
//! anything changes. Then the data directory is read, and then the threads are started, beginning
//! with those for the disk.

use std::sync::{Arc, RwLock};

use tokio::sync::{mpsc, watch};

use crate::config::FullConfig;
use crate::node::clock::{Ticker, Watchdog};
use crate::node::driver::{self, DriverParts, Inboxes};
use crate::node::priority::Priority;
use crate::node::survey::Verdict;
use crate::node::workers::staging::Staging;
use crate::node::{DiskSpace, EntryTimes, Handle, Members, Replica};
use crate::raft::{Attributes, Configuration, NodeId};
use crate::start::StartError;
use crate::start::capacity::quota;
use crate::start::listeners::{ClientListeners, listen_for_peers};
use crate::start::security::Security;
use crate::telemetry::metrics::Metrics;

use super::advice::Advice;
use super::host::Host;
use super::serve::{ClientLinks, Clients, Consensus, Network};
use super::settings::{
    REQUESTS_MAX, first_status, limits, members, new_metrics, replica_config, tick,
    write_memory_bytes,
};
use super::stand_in::StandIn;
use super::unused;
use super::workers::{Workers, WorkersParts, open_disk};
use crate::start::open::{Opened, open};
use crate::start::{Bootstrap, Identity};
use crate::tasks::survey::SurveyParts;
use crate::tasks::{archive, memory_guard};

/// Maximum number of peer messages queued for the driver.
pub(super) const MESSAGES_MAX: usize = 1024;
/// Maximum number of completions from worker threads queued for the driver.
pub(super) const COMPLETIONS_MAX: usize = 1024;

/// A running node.
pub struct Node {
    pub(super) handle: Handle,
    verdict: watch::Receiver<Option<Verdict>>,
    metrics: Arc<Metrics>,
    pub(super) clients: Clients,
    /// Keep the client port open, if the member goes on with another directory.
    pub(super) spare_listeners: Option<ClientListeners>,
    pub(super) consensus: Consensus,
    pub(super) workers: Workers,
    pub(super) archive: Option<archive::Running>,
    pub(super) host: Host,
}

impl Node {
    #[allow(clippy::too_many_lines, reason = "both ends of each channel are in one place")]
    pub(super) fn assemble(
        config: &FullConfig,
        identity: &Identity,
        security: &Security,
        bootstrap: Bootstrap,
        host: &Host,
        clients: ClientListeners,
        stand_in: StandIn,
    ) -> Result<Self, StartError> {
        let archive = archive::Prepared::new(config)?;
        let peers = listen_for_peers(config, &config.more_peer_listen)?;
        let spare_listeners = Some(clients.try_clone()?);
        let attributes = Attributes {
            name: config.node_name.clone(),
            client_addr: config.published_client_addrs(clients.first_port().unwrap_or_default()),
        };
        let disk = open_disk(&config.data_dir)?;
        let loading = matches!(host, Host::Process).then(|| memory_guard::watch_loading(config));
        let loading = loading.transpose()?;
        let log_sizes = host.log_sizes(disk.total_bytes()?);
        let Opened { replayed, directories, ref bootstrap, left } =
            open(config, identity, security, bootstrap, &disk, log_sizes)?;
        let (membership, own) = (replayed.restored.membership().clone(), directories.own());
        unused::warn_of(config, identity, &membership);
        let last_index = replayed.wal.last().index;

        let (metrics, disk_space) =
            (Arc::new(new_metrics(config, identity.node_id())), DiskSpace::default());
        let (watchdog, (replies, callers)) = (Watchdog::new(), mpsc::unbounded_channel());
        let (revisions, revisions_seen) = watch::channel(replayed.machine.store().revision());
        let leases: Vec<_> = replayed.machine.store().leases().collect();
        let feed = archive.as_ref().map(|archive| archive.feed(&replayed));
        let quota = quota(config);
        let staging = Staging::beside(&replayed.machine, host.staging_limit(quota.costly_bytes));
        let machine = Arc::new(RwLock::new(replayed.machine));
        let (requests, from_clients) = mpsc::channel(REQUESTS_MAX);
        let (messages, from_peers) = mpsc::channel(MESSAGES_MAX);
        let (completions, completed) = mpsc::channel(COMPLETIONS_MAX);
        let (status, status_seen) = watch::channel(Arc::new(first_status(
            config,
            identity.node_id(),
            bootstrap.cluster_id,
        )));
        let (survey, verdict) =
            SurveyParts::new(identity, bootstrap, &disk, own, host.is_private())?;
        let handle = Handle::new(
            requests,
            status_seen,
            watchdog.clone(),
            Arc::clone(&machine),
            members(config, identity, bootstrap),
            limits(config),
        )
        .with_disk_space(disk_space.clone())
        .with_write_memory(write_memory_bytes(config))
        .with_quota(quota)
        .with_priority(Priority(config.role.priority))
        .with_lag_max(config.role.lag_max)
        .with_revisions(revisions_seen)
        .with_entry_times(EntryTimes::new(config.traces.is_some()));
        name_members(&handle.member_registry(), &attributes, identity.node_id(), &membership);

        let source = archive::Source {
            handle: handle.clone(),
            machine: Arc::clone(&machine),
            disk: disk.clone(),
            directory: own,
        };
        let archive = archive.zip(feed.clone());
        let archive = archive.map(|(one, feed)| one.start(feed, source, &metrics)).transpose()?;

        let settings = replica_config(config, identity, bootstrap, own, replayed.restarts);
        let confirm_ticks = settings.raft.election_ticks_max;
        let (latest, log_bytes) = (replayed.latest_snapshot, replayed.log_bytes);
        let replica = Replica::new(settings, replayed.restored, latest, log_bytes);
        let (workers, persister, applier) = Workers::start(WorkersParts {
            wal: replayed.wal,
            snapshots: replayed.snapshots,
            applied: replayed.applied,
            config: replayed.config.clone(),
            machine,
            completions,
            metrics: Arc::clone(&metrics),
            advice: Advice::new(config, identity),
            host: host.clone(),
            disk,
            disk_space: disk_space.clone(),
            revisions,
            replies,
            feed,
            staging,
            demand: handle.large_writes().demand().clone(),
        })?;
        let driver = DriverParts {
            identity: driver::Identity {
                node_id: identity.node_id(),
                cluster_id: bootstrap.cluster_id,
                name: config.node_name.as_str().into(),
            },
            replica: replica.with_leases(leases).waiting(),
            inboxes: Inboxes { completions: completed, peers: from_peers, clients: from_clients },
            persister,
            applier,
            ticker: Ticker::new(tick(config), confirm_ticks + 1),
            watchdog,
            status,
            metrics: Arc::clone(&metrics),
            disk_space,
            timeline: handle.timeline().clone(),
            entry_times: handle.entry_times().clone(),
            large_writes: handle.large_writes().clone(),
            confirm_ticks,
        };
        let peer_calls = Arc::default();
        let links = ClientLinks {
            peer_calls: Arc::clone(&peer_calls),
            replies: callers,
            last_index,
            attributes: attributes.clone(),
            host: host.clone(),
        };
        let network = Network {
            messages,
            directories,
            survey,
            peer_calls,
            left,
            attributes,
            host: host.clone(),
        };
        let consensus =
            Consensus::start(config, identity, peers, &handle, network, driver, security)?;
        drop((stand_in, loading));
        let clients =
            Clients::start(config, identity, clients, &handle, &metrics, links, security)?;
        Ok(Self {
            handle,
            verdict,
            metrics,
            clients,
            spare_listeners,
            consensus,
            workers,
            archive,
            host: host.clone(),
        })
    }

    /// Waits until this node has to end.
    pub(super) async fn verdict(&self) -> Verdict {
        let (mut status, mut verdict) = (self.handle.watch_status(), self.verdict.clone());
        tokio::select! {
            Ok(_) = status.wait_for(|status| status.removed) => Verdict::Removed,
            Ok(verdict) = verdict.wait_for(Option::is_some) => verdict.clone().expect("just seen"),
            else => std::future::pending().await,
        }
    }

    /// Like [`verdict`](Self::verdict), and calls `on_leader` when the node first knows a leader.
    pub(super) async fn verdict_after(&self, on_leader: impl FnOnce()) -> Verdict {
        let mut status = self.handle.watch_status();
        let has_leader = async { status.wait_for(|status| status.leader.is_some()).await.is_ok() };
        tokio::select! {
            biased;
            true = has_leader => on_leader(),
            verdict = self.verdict() => return verdict,
        }
        self.verdict().await
    }

    /// The handle to send requests to the node.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// The metrics of the node.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }
}

/// Sets the names of the members as the log has them. This member may not have its name there yet,
/// so that comes from the configuration.
fn name_members(
    members: &Members,
    attributes: &Attributes,
    own: NodeId,
    membership: &Configuration,
) {
    members.set(membership);
    let Attributes { name, client_addr } = attributes.clone();
    members.introduce(own, name, client_addr);
}
