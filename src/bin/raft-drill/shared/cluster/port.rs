//! Ports that stay reserved while the process that listens on them is down.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::{TcpListener, TcpSocket};

/// A bound port, which refuses connections while nothing listens on it.
pub struct Port {
    pub address: SocketAddr,
    _reservation: TcpSocket,
}

impl Port {
    pub fn reserve(address: SocketAddr) -> Result<Self, String> {
        let reserved = bind(address)
            .and_then(|socket| Ok(Self { address: socket.local_addr()?, _reservation: socket }));
        reserved.map_err(|why| format!("cannot listen on {address}: {why}"))
    }

    /// Reserves `count` free ports on loopback.
    pub fn free(count: usize) -> Result<Vec<Self>, String> {
        (0..count).map(|_| Self::reserve((Ipv4Addr::LOCALHOST, 0).into())).collect()
    }

    pub fn number(&self) -> u16 {
        self.address.port()
    }

    pub fn listen(&self) -> io::Result<TcpListener> {
        bind(self.address)?.listen(1024)
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
