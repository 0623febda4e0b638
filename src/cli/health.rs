//! The command `raft-node health`: asks the member on this machine whether it is healthy.

use std::io;
use std::process::ExitCode;

use crate::api::health_client;
use crate::config::{Config, NodeConfig};
use crate::process::{exit, log};

use super::neighbour::own_dialer;

/// Asks the node with this configuration whether `service` is healthy.
pub fn health(config: &Config, service: &str) -> ExitCode {
    check(&NodeConfig::with_defaults(config), service)
}

pub(super) fn check(config: &NodeConfig, service: &str) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let answer = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
        if config.client_listen.port() == 0 {
            return Err("RAFT_CLIENT_LISTEN must begin with a fixed TCP port for this".to_owned());
        }
        let (dialer, itself) = (own_dialer(config), config.client_loopback());
        let asked = health_client::health(&dialer, &itself, service);
        runtime.block_on(asked).map_err(|error| error.to_string())
    });
    match answer {
        Ok(true) => {
            log::print(&mut io::stdout(), "SERVING");
            ExitCode::from(exit::CLEAN)
        }
        Ok(false) => {
            log::print(&mut io::stdout(), "NOT_SERVING");
            ExitCode::from(exit::UNHEALTHY)
        }
        Err(why) => {
            log::print(&mut io::stderr(), &why);
            ExitCode::from(exit::UNHEALTHY)
        }
    }
}
