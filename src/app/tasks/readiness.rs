//! Announces that the member has started: in the log, and to systemd for units of `Type=notify`.

use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;

use tracing::{info, warn};

use crate::config::Config;
use crate::node::Handle;
use crate::os::socket_address;

/// Announces readiness once the member knows a leader and has applied its log, as etcd does. A
/// learner announces it too, because it is promoted only after its systemd unit has started.
pub(crate) fn announce(
    config: &Config,
    handle: Handle,
    addresses: Vec<String>,
) -> impl Future<Output = ()> + use<> {
    let console = console_url(config, &addresses);
    run(handle, addresses, console, config.notifies_systemd)
}

/// The console's URL at the advertised address. `None` if the member has only Unix sockets, which a
/// browser cannot reach.
fn console_url(config: &Config, bound: &[String]) -> Option<String> {
    let bound = bound.iter().find_map(|address| address.parse::<SocketAddr>().ok())?;
    let scheme = if config.client_tls.is_some() { "https" } else { "http" };
    let advertised = &config.client_advertise;
    let port = if advertised.port() == 0 { bound.port() } else { advertised.port() };
    Some(format!("{scheme}://{}/", advertised.with_port(port)))
}

async fn run(
    handle: Handle,
    addresses: Vec<String>,
    console: Option<String>,
    notifies_systemd: bool,
) {
    let mut status = handle.watch_status();
    let started = status.wait_for(|status| {
        status.shutting_down || status.leader.is_some() && status.applied_at_start
    });
    if started.await.is_ok_and(|status| !status.shutting_down) {
        for address in addresses {
            // Keep etcd's exact wording, because test harnesses wait for this line.
            info!(address, console, "ready to serve client requests");
        }
        if notifies_systemd {
            notify("READY=1\n");
        }
    }
    if notifies_systemd && status.wait_for(|status| status.shutting_down).await.is_ok() {
        notify("STOPPING=1\n");
    }
}

/// Sends `state` to systemd, using the protocol of `sd_notify(3)`.
fn notify(state: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let send = |address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address);
    if let Err(error) = socket_address(&name).and_then(send) {
        warn!(%error, "systemd cannot be notified at NOTIFY_SOCKET");
    }
}
