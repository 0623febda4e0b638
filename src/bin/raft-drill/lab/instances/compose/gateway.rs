//! Hands the connections that arrive at a gateway to the lab's proxy.

use super::containers::Containers;
use crate::lab::instances::relay::{Pipe, Tunnel};
use crate::lab::run::Stage;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpSocket;

/// One port of a gateway, and the lab's address behind it.
#[derive(Clone)]
pub struct Bridge {
    pub stage: Arc<Stage>,
    pub containers: Arc<Containers>,
    pub port: u16,
    pub to: SocketAddr,
}

impl Bridge {
    pub async fn serve(self, gateway: Tunnel) {
        loop {
            match gateway.accept(self.port).await {
                Ok((pipe, Some(caller))) => drop(tokio::spawn(self.clone().carry(pipe, caller))),
                Ok((_, None)) => {}
                Err(why) => {
                    return self.containers.give_up(&format!("a gateway has failed: {why}"));
                }
            }
        }
    }

    /// Connects `pipe` to the proxy, which finds the `caller` by the connection's local address. If
    /// the proxy refuses, as for a member that is down, the caller's connection is reset.
    async fn carry(self, pipe: Pipe, caller: IpAddr) -> io::Result<()> {
        let (stage, accepted) = (&self.stage, self.stage.now());
        let process = self.containers.process_at(caller).await;
        stage.history().add_hold(accepted..stage.now());
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let origin = socket.local_addr()?;
        stage.callers().origins.extend(process.map(|process| (origin, process)));
        if let Ok(proxy) = socket.connect(self.to).await {
            pipe.splice(proxy).await;
        }
        stage.callers().origins.remove(&origin);
        Ok(())
    }
}
