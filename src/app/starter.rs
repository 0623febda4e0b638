//! The sequence that starts a member, in a process of its own or embedded: read the certificates,
//! identify the member, find its cluster, and start the node. An [`EarlyServer`] answers at the
//! client port meanwhile.

use std::convert::Infallible;

use tokio::runtime::Runtime;

use crate::config::Config;
use crate::start::listeners::ClientListeners;
use crate::start::security::Security;
use crate::start::{Identity, RealPlatform, Start, StartError, pod};
use crate::storage::{Fence, RealDisk};

use super::authentication;
use super::early_server::{EarlyServer, Phase};
use super::host::Host;
use super::node::Node;
use super::stop::Shutdown;

/// Blocks on a future until it completes or a signal interrupts it. The start uses this for the
/// steps that may wait for other members indefinitely.
pub(super) trait Wait {
    /// The event that can interrupt a wait.
    type Signal;

    fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Self::Signal>;
}

impl Wait for Runtime {
    type Signal = Infallible;

    fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Infallible> {
        Ok(self.block_on(work))
    }
}

/// Why a startup step did not complete.
pub(super) enum Abort<S> {
    Failed(StartError),
    Signalled(S),
}

impl<S> From<StartError> for Abort<S> {
    fn from(error: StartError) -> Self {
        Self::Failed(error)
    }
}

impl From<Abort<Infallible>> for StartError {
    fn from(Abort::Failed(error): Abort<Infallible>) -> Self {
        error
    }
}

/// Starts the nodes of a member whose identity is known: the first node, and a new one whenever the
/// data directory is rebuilt.
pub(super) struct Starter<'a> {
    pub(super) config: &'a Config,
    pub(super) identity: Identity,
    security: Security,
    host: Host,
    /// The client listeners, held here while no node is running.
    listeners: Option<ClientListeners>,
    start: Start<'a, RealPlatform<'a>>,
}

impl<'a> Starter<'a> {
    pub(super) fn new<W: Wait>(
        config: &'a Config,
        host: Host,
        waiter: &mut W,
    ) -> Result<Self, Abort<W::Signal>> {
        pod::prepare(config)?;
        let security = Security::load(config, authentication::faults(config))?;
        // Ignore a bind failure here: `start` binds again and reports it. The cause may be an etcd
        // that is still running, for which the import has a better error message.
        let listeners = ClientListeners::bind(config).ok();
        let early_server =
            EarlyServer::start(config, &security, &host, listeners.as_ref(), Phase::Identify)?;
        let platform = RealPlatform::new(config, security.clone(), early_server.awaited().clone());
        let identified =
            waiter.wait(Start::identify(config, platform)).map_err(Abort::Signalled)?;
        let start = identified.map_err(|failure| failure.into_error(config))?;
        let identity = start.identity().clone();
        drop(early_server);
        Ok(Self { config, identity, security, host, listeners, start })
    }

    /// Finds the member's cluster from its data directory, and starts a node in it. `may_rebuild`
    /// allows the cluster to rebuild a lost directory.
    pub(super) fn start<W: Wait>(
        &mut self,
        may_rebuild: bool,
        waiter: &mut W,
    ) -> Result<Node, Abort<W::Signal>> {
        let Self { config, identity, security, host, start, .. } = self;
        let listeners = if let Some(listeners) = self.listeners.take() {
            listeners
        } else {
            // Create the data directory first, because a Unix socket may be in it. An error is
            // reported later, when the node opens the directory.
            drop(RealDisk::open(&config.data_dir));
            ClientListeners::bind(config)?
        };
        let early_server =
            |phase| EarlyServer::start(config, security, host, Some(&listeners), phase);
        loop {
            let finding = early_server(Phase::FindCluster(identity.node_id()))?;
            start.platform().awaited = finding.awaited().clone();
            let found = waiter.wait(start.find_cluster(may_rebuild)).map_err(Abort::Signalled)?;
            let cluster = found.map_err(|failure| failure.into_error(config))?;
            drop(finding);
            let opening = early_server(Phase::Open(identity.node_id()))?;
            let clients = listeners.try_clone().map_err(StartError::from)?;
            match Node::assemble(config, security, start, cluster, host, clients, opening) {
                Err(error) => start.on_error(error)?,
                Ok(node) => return Ok(node),
            }
        }
    }

    /// Stops a node whose data directory must be rebuilt, for the reason in `fence`. Keeps the
    /// client port open for the node that starts after the rebuild.
    pub(super) fn abandon(&mut self, mut node: Node, fence: Fence) -> Result<(), StartError> {
        self.listeners = node.spare_listeners.take();
        self.start.on_fence(fence, node.abandon())
    }

    /// Stops a node whose fence is not on disk. The returned server reports the member as alive but
    /// not ready, because a failed liveness probe would restart the process.
    pub(super) fn serve_probes_only(&self, mut node: Node) -> Result<EarlyServer, StartError> {
        let listeners = node.spare_listeners.take();
        node.end(Shutdown::Abrupt);
        let phase = Phase::WriteFence(self.identity.node_id());
        EarlyServer::start(self.config, &self.security, &self.host, listeners.as_ref(), phase)
    }
}
