//! Delays a client's reconnection after a `GOAWAY`, so that its retry goes to another member.
//!
//! Clients reconnect at once, so all HTTP/2 handshakes from the client's IP address are paused
//! briefly. This also delays gRPC probes from that address, so the pause is shorter than their
//! usual timeout of one second.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::net::listener::ClientConnection;
use crate::os::sync::MutexExt;

use super::methods::Method;

/// The default reconnection delay. It suits calls that the client library retries at once.
const PAUSE: Duration = Duration::from_millis(250);

/// The reconnection delay after a refused keep-alive stream. It is longer than the default, because
/// etcd's Go client waits 500 ms and logs in before it reopens the stream.
const KEEP_ALIVE_PAUSE: Duration = Duration::from_millis(800);

/// Maps each paused IP address to the end of its pause. The port's rate limit for new connections
/// bounds the size of the map.
#[derive(Default)]
pub(super) struct Reconnects(Mutex<BTreeMap<Option<IpAddr>, Instant>>);

impl Reconnects {
    /// Pauses new connections from the IP address of `client`, after a `GOAWAY` for `method`.
    pub(super) fn pause(&self, client: &ClientConnection, method: &Method, now: Instant) {
        let pause = if method.name == "LeaseKeepAlive" { KEEP_ALIVE_PAUSE } else { PAUSE };
        let mut ends = self.0.locked();
        ends.retain(|_, end| *end > now);
        let end = ends.entry(host(client)).or_insert(now);
        *end = (now + pause).max(*end);
    }

    pub(super) fn pause_end(&self, client: &ClientConnection, now: Instant) -> Option<Instant> {
        self.0.locked().get(&host(client)).copied().filter(|end| *end > now)
    }
}

fn host(client: &ClientConnection) -> Option<IpAddr> {
    client.address().map(|address| address.ip())
}

#[cfg(test)]
mod tests {
    use super::super::methods::METHODS;
    use super::*;

    #[test]
    fn short_reconnection_delay_does_not_override_a_longer_one_for_the_same_host() {
        let from = |address: &str| ClientConnection::default().with_address(address.parse().ok());
        let (reconnects, now) = (Reconnects::default(), Instant::now());
        for name in ["LeaseKeepAlive", "Put"] {
            let method = METHODS.iter().find(|method| method.name == name).expect("a method");
            reconnects.pause(&from("10.0.0.1:1"), method, now);
        }
        let end = now + KEEP_ALIVE_PAUSE;
        assert_eq!(reconnects.pause_end(&from("10.0.0.1:2"), now), Some(end));
        assert_eq!(reconnects.pause_end(&from("10.0.0.1:2"), end), None);
        assert_eq!(reconnects.pause_end(&from("10.0.0.2:1"), now), None);
    }
}
