//! Binds all ports, so that a wrong address is reported before anything changes.

use std::net::{SocketAddr, TcpListener};

use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::config::{Config, Endpoint, Sockets};
use crate::net::dial::Gauge;
use crate::net::listener::{
    self, ConnectionLimits, ConnectionSlot, Connections, Encryption, Incoming, IntakeLimits,
    Socket, remote_addr,
};
use crate::net::tls::{PeerConnection, PresentedCertificate};
use crate::os::threads::SystemError;
use crate::telemetry::metrics::PortMetrics;

use super::error::StartError;
use super::security::Security;

const PEER_LISTEN: &str = "RAFT_PEER_LISTEN";
const CLIENT_LISTEN: &str = "RAFT_CLIENT_LISTEN";

/// The sockets of the client port and of the metrics port.
pub(crate) struct ClientListeners {
    /// The sockets of the client port. Never empty.
    pub(crate) sockets: Vec<(Socket, Encryption)>,
    pub(crate) metrics: Vec<Endpoint<TcpListener>>,
}

impl ClientListeners {
    pub(crate) fn bind(config: &Config) -> Result<Self, StartError> {
        let sockets = listen_for_clients(config)?;
        let metrics = listen_all("RAFT_METRICS_LISTEN", &config.metrics_listen)?;
        Self { sockets, metrics }.with_sockets(&config.client_sockets)
    }

    /// Duplicates the sockets' file descriptors. This keeps the ports open while one server
    /// replaces another, and the kernel queues new connections meanwhile.
    pub(crate) fn try_clone(&self) -> Result<Self, SystemError> {
        let failed = |source| SystemError { what: "duplicate a listener", source };
        let sockets = self.sockets.iter().map(|(socket, how)| Ok((socket.try_clone()?, *how)));
        let metrics = self.metrics.iter().map(|Endpoint { address, tls }| {
            Ok(Endpoint { address: address.try_clone()?, tls: *tls })
        });
        Ok(Self {
            sockets: sockets.collect::<Result<_, _>>().map_err(failed)?,
            metrics: metrics.collect::<Result<_, _>>().map_err(failed)?,
        })
    }

    /// Adds the Unix sockets.
    fn with_sockets(mut self, sockets: &Sockets) -> Result<Self, StartError> {
        if !sockets.is_tcp_served {
            self.sockets.clear();
        }
        for Endpoint { address, tls } in &sockets.listen {
            let socket = Socket::unix(address).map_err(|error| StartError::File {
                variable: CLIENT_LISTEN,
                why: format!("cannot listen at {}: {error}", address.display()),
            })?;
            self.sockets.push((socket, Encryption::of(*tls)));
        }
        Ok(self)
    }

    /// The port of the first listener, or `None` if that is a Unix socket.
    pub(crate) fn first_port(&self) -> Option<u16> {
        let (Socket::Tcp(first), _) = self.sockets.first()? else { return None };
        Some(first.local_addr().ok()?.port())
    }
}

/// Binds the main peer address, and the additional addresses in `more`.
pub(crate) fn listen_for_peers(
    config: &Config,
    more: &[SocketAddr],
) -> Result<Vec<TcpListener>, StartError> {
    [&config.peer_listen].into_iter().chain(more).map(|addr| listen(PEER_LISTEN, *addr)).collect()
}

/// Builds the stream of incoming connections to the peer port.
pub(crate) fn peer_port(
    runtime: &Runtime,
    listeners: Vec<TcpListener>,
    metrics: PortMetrics,
    security: &Security,
) -> Result<Incoming<PeerConnection>, SystemError> {
    let slots = ConnectionLimits::of_process().peers;
    let connections = Connections::new("peers", slots, metrics);
    let mut incoming = Incoming::without_sockets(connections, IntakeLimits::PEERS, peer_connection);
    for listener in listeners {
        incoming = incoming.with_listener(runtime, listener, true)?;
    }
    incoming.with_tls("peers", security.peers.clone())
}

/// The connection info of requests to the peer port.
fn peer_connection(
    stream: &TcpStream,
    slot: &ConnectionSlot,
    certificate: Option<PresentedCertificate>,
) -> PeerConnection {
    let address = remote_addr(stream);
    let member_streams = slot.member_streams().clone();
    let gauge = Gauge::default();
    gauge.follow(stream);
    PeerConnection { address, certificate, has_secret: false, member_streams, gauge }
}

/// Binds the TCP client addresses. An address listed both with and without TLS gets one socket.
fn listen_for_clients(config: &Config) -> Result<Vec<(Socket, Encryption)>, StartError> {
    let mut addresses = vec![(config.client_listen, Encryption::of(config.client_tls.is_some()))];
    for &Endpoint { address, tls } in &config.more_client_listen {
        match addresses.iter_mut().find(|(known, _)| *known == address && address.port() != 0) {
            Some((_, encryption)) => *encryption = Encryption::Optional,
            None => addresses.push((address, Encryption::of(tls))),
        }
    }
    let bound = |(address, encryption)| {
        listen(CLIENT_LISTEN, address).map(|listener| (Socket::Tcp(listener), encryption))
    };
    addresses.into_iter().map(bound).collect()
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
