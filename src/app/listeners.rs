//! Binds both ports, so that a wrong address is reported before anything changes.

use std::net::{SocketAddr, TcpListener};

use crate::config::Config;
use crate::net::listener;

use super::error::StartError;

/// The listeners of both ports.
pub(super) struct Listeners {
    pub(super) clients: TcpListener,
    pub(super) peers: TcpListener,
}

impl Listeners {
    pub(super) fn bind(config: &Config) -> Result<Self, StartError> {
        Ok(Self {
            clients: listen("RAFT_CLIENT_LISTEN", config.client_listen)?,
            peers: listen("RAFT_PEER_LISTEN", config.peer_listen)?,
        })
    }
}

fn listen(variable: &'static str, addr: SocketAddr) -> Result<TcpListener, StartError> {
    listener::listen(addr).map_err(|source| StartError::Listen { variable, addr, source })
}
