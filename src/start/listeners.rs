//! Binds all ports, so that a wrong address is reported before anything changes.

use std::net::{SocketAddr, TcpListener};

use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::config::{Config, Endpoint};
use crate::net::listener::{
    self, ConnectionLimits, ConnectionSlot, Connections, Incoming, IntakeLimits, remote_addr,
};
use crate::net::tls::{PeerConnection, PresentedCertificate};
use crate::platform::threads::SystemError;
use crate::telemetry::metrics::PortMetrics;

use super::error::StartError;
use super::security::Security;

pub(crate) struct Listeners {
    pub(crate) clients: ClientListeners,
    pub(crate) peers: TcpListener,
}

/// The listeners that the runtime for clients serves.
pub(crate) struct ClientListeners {
    pub(crate) first: TcpListener,
    pub(crate) more: Vec<Endpoint<TcpListener>>,
    pub(crate) metrics: Vec<Endpoint<TcpListener>>,
}

impl Listeners {
    pub(crate) fn bind(config: &Config) -> Result<Self, StartError> {
        let clients = ClientListeners {
            first: listen("RAFT_CLIENT_LISTEN", config.client_listen)?,
            more: listen_all("RAFT_CLIENT_LISTEN", &config.more_client_listen)?,
            metrics: listen_all("RAFT_METRICS_LISTEN", &config.metrics_listen)?,
        };
        Ok(Self { clients, peers: listen("RAFT_PEER_LISTEN", config.peer_listen)? })
    }
}

/// The connections to the peer port.
pub(crate) fn peer_port(
    runtime: &Runtime,
    listener: TcpListener,
    metrics: PortMetrics,
    security: &Security,
) -> Result<Incoming<PeerConnection>, SystemError> {
    let slots = ConnectionLimits::of_process().peers;
    let connections = Connections::new("peers", slots, metrics);
    Incoming::new(runtime, listener, connections, IntakeLimits::PEERS, peer_connection)?
        .with_tls("peers", security.peers.clone())
}

/// The connection info of requests to the peer port.
fn peer_connection(
    stream: &TcpStream,
    slot: &ConnectionSlot,
    certificate: Option<PresentedCertificate>,
) -> PeerConnection {
    let (address, member_streams) = (remote_addr(stream), slot.member_streams().clone());
    PeerConnection { address, certificate, has_secret: false, member_streams }
}

fn listen_all(
    variable: &'static str,
    endpoints: &[Endpoint<SocketAddr>],
) -> Result<Vec<Endpoint<TcpListener>>, StartError> {
    let bound = |&Endpoint { address, tls }: &Endpoint<SocketAddr>| {
        listen(variable, address).map(|address| Endpoint { address, tls })
    };
    endpoints.iter().map(bound).collect()
}

fn listen(variable: &'static str, addr: SocketAddr) -> Result<TcpListener, StartError> {
    listener::listen(addr).map_err(|source| StartError::Listen { variable, addr, source })
}
