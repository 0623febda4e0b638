//! Keeps this member out of a client's rotation for a moment after a `GOAWAY`.
//!
//! A client reconnects at once, and its retry must not find this member again. So the next HTTP/2
//! handshake from that address waits. A gRPC probe from the same address waits too, which is why
//! each pause is shorter than a probe's usual time-out of one second.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::net::listener::ClientConnection;
use crate::os::sync::MutexExt;

use super::methods::Method;

/// For a call that its library repeats at once.
const PAUSE: Duration = Duration::from_millis(250);

/// etcd's Go client reopens a stream of keep-alives after 500 ms and a login.
const KEEP_ALIVE_PAUSE: Duration = Duration::from_millis(800);

/// The end of the pause of each address. The port's rate of new connections bounds their number.
#[derive(Default)]
pub(super) struct Reconnects(Mutex<BTreeMap<Option<IpAddr>, Instant>>);

impl Reconnects {
    /// Begins the pause for the client whose call of `method` has got a `GOAWAY`.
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
    fn only_the_refused_host_waits_and_only_for_its_longest_pause() {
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
