//! Serves the peer port while a start waits for other members, before there is a node.

use std::thread::JoinHandle;

use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tonic::service::Routes;
use tracing::error;

use crate::config::NodeConfig;
use crate::os::threads::{end_runtime, runtime, start_thread};
use crate::raft::NodeId;
use crate::telemetry::metrics::PortMetrics;
use crate::transport;

use super::error::StartError;
use super::listeners::{listen_for_peers, peer_port};
use super::security::Security;

/// The port is open until this is dropped.
pub(super) struct EarlyPort {
    end: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl EarlyPort {
    /// Serves `routes`, and runs `task` beside them.
    pub(super) fn open(
        config: &NodeConfig,
        security: &Security,
        routes: Routes,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Self, StartError> {
        let listeners = listen_for_peers(config, &config.more_peer_listen)?;
        let runtime = runtime(Builder::new_current_thread())?;
        let incoming = peer_port(&runtime, listeners, PortMetrics::default(), security)?;
        // The server takes only limits and times from these.
        let settings = transport::Config::new(1, NodeId::from(config.node_id));
        let (end, ended) = oneshot::channel();
        let thread = start_thread("early-port", move || {
            runtime.spawn(task);
            runtime.block_on(async {
                let server = transport::server_builder(&settings).add_routes(routes);
                tokio::select! {
                    Err(error) = server.serve_with_incoming(incoming) => {
                        error!(%error, "the peer port has failed");
                    }
                    _ = ended => {}
                }
            });
            end_runtime(runtime);
        })?;
        Ok(Self { end: Some(end), thread: Some(thread) })
    }
}

impl Drop for EarlyPort {
    /// Waits until the port is free for the member.
    fn drop(&mut self) {
        drop(self.end.take());
        drop(self.thread.take().map(JoinHandle::join));
    }
}
