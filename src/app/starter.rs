//! The sequence that starts a member, in a process of its own or embedded: read the certificates,
//! identify the member, find its cluster, and start the node. A [`StandIn`] answers at the client
//! port meanwhile.

use std::cell::Cell;
use std::convert::Infallible;

use tokio::runtime::{Builder, Runtime};

use crate::config::{Config, NodeConfig};
use crate::platform::threads::runtime;
use crate::start::identify::identify;
use crate::start::listeners::ClientListeners;
use crate::start::security::Security;
use crate::start::wipe::Lost;
use crate::start::{self, Bootstrap, Identity, StartError, join};
use crate::storage::{Fence, RealDisk};

use super::authentication;
use super::host::Host;
use super::node::Node;
use super::stand_in::{Phase, StandIn};

/// Runs the steps that wait for other members, which may take for ever.
pub(super) trait Wait {
    /// What can cut a wait short.
    type Signal;

    fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Self::Signal>;
}

impl Wait for Runtime {
    type Signal = Infallible;

    fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Infallible> {
        Ok(self.block_on(work))
    }
}

/// Why a step has no result.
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

/// An identified member. It starts another node whenever its directory is rebuilt.
pub(super) struct Starter<'a> {
    pub(super) config: &'a NodeConfig,
    pub(super) identity: Identity,
    security: Security,
    host: Host,
    /// The client port, while no node has it.
    listeners: Cell<Option<ClientListeners>>,
}

impl<'a> Starter<'a> {
    pub(super) fn new<W: Wait>(
        config: &'a NodeConfig,
        host: Host,
        waiter: &mut W,
    ) -> Result<Self, Abort<W::Signal>> {
        start::pod::prepare(config)?;
        let security = Security::load(config, authentication::faults(config))?;
        // A failure is reported later. The cause may be an etcd that still runs, which the import
        // explains better.
        let listeners = ClientListeners::bind(config).ok();
        let stand_in =
            StandIn::start(config, &security, &host, listeners.as_ref(), Phase::Identify)?;
        let identity = waiter
            .wait(identify(config, &security, stand_in.awaited()))
            .map_err(Abort::Signalled)??;
        drop(stand_in);
        Ok(Self { config, identity, security, host, listeners: Cell::new(listeners) })
    }

    /// Starts a node in the cluster that has just taken the member back, or else in the one that
    /// its directory leads to.
    pub(super) fn start<W: Wait>(
        &self,
        rejoined: Option<Bootstrap>,
        waiter: &mut W,
    ) -> Result<Node, Abort<W::Signal>> {
        let Self { config, identity, security, host, .. } = self;
        let listeners = self.take_listeners()?;
        let bootstrap = if let Some(bootstrap) = rejoined {
            bootstrap
        } else {
            let stand_in = self.stand_in(&listeners, Phase::FindCluster(identity.node_id()))?;
            let found = start::find_cluster(config, identity, security, stand_in.awaited());
            waiter.wait(found).map_err(Abort::Signalled)?.inspect_err(|_| {
                self.listeners.set(listeners.try_clone().ok());
            })?
        };
        let stand_in = self.stand_in(&listeners, Phase::Open(identity.node_id()))?;
        let clients = listeners.try_clone().map_err(StartError::from)?;
        let node = Node::assemble(config, identity, security, bootstrap, host, clients, stand_in);
        Ok(node.inspect_err(|_| self.listeners.set(Some(listeners)))?)
    }

    /// Ends a node whose `fence` asks for a rebuild. Returns its directory if that may be wiped.
    pub(super) fn abandon(&self, mut node: Node, fence: Fence) -> Result<Lost, StartError> {
        self.listeners.set(node.spare_listeners.take());
        node.abandon(self.config, &self.identity, fence)
    }

    /// Asks the cluster to take the member back with an empty directory.
    pub(super) fn rejoin<W: Wait>(
        &self,
        lost: &Lost,
        waiter: &mut W,
    ) -> Result<Bootstrap, Abort<W::Signal>> {
        let Self { config, identity, security, .. } = self;
        let listeners = self.take_listeners()?;
        let stand_in = self.stand_in(&listeners, Phase::FindCluster(identity.node_id()))?;
        self.listeners.set(Some(listeners));
        let asked = join::rejoin(config, identity, security, lost, stand_in.awaited());
        Ok(waiter.wait(asked).map_err(Abort::Signalled)??)
    }

    fn take_listeners(&self) -> Result<ClientListeners, StartError> {
        if let Some(listeners) = self.listeners.take() {
            return Ok(listeners);
        }
        // A Unix socket may lie in the data directory. Opening the directory reports an error.
        drop(RealDisk::open(&self.config.data_dir));
        ClientListeners::bind(self.config)
    }

    fn stand_in(&self, listeners: &ClientListeners, phase: Phase) -> Result<StandIn, StartError> {
        StandIn::start(self.config, &self.security, &self.host, Some(listeners), phase)
    }
}

impl Node {
    /// Starts a node. Returns when it serves its ports, which may be before it knows a leader. If
    /// it has to join a cluster first, this waits until the cluster accepts it.
    ///
    /// # Errors
    ///
    /// [`StartError`]. Nothing is running after that.
    pub fn start(config: &Config) -> Result<Self, StartError> {
        let mut runtime = runtime(Builder::new_current_thread())?;
        let config = &NodeConfig::of_view(config).map_err(StartError::Security)?;
        Ok(Starter::new(config, Host::Process, &mut runtime)?.start(None, &mut runtime)?)
    }
}
