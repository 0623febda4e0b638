//! Binds all ports, so that a wrong address is reported before anything changes.

use std::net::{SocketAddr, TcpListener};

use crate::config::{Config, Endpoint};
use crate::net::listener;

use super::error::StartError;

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
