//! Paces the connections of refused clients, which reconnect at once after a `GOAWAY`.
//!
//! All HTTP/2 handshakes from the client's IP address are paused briefly, so that its retry goes to
//! another member. This also delays gRPC probes from that address, so the pause is shorter than
//! their usual timeout of one second. A longer backoff is therefore impossible, and a client that
//! needs no `GOAWAY` gets none.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use http_body_util::BodyExt;
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;

use crate::net::listener::ClientConnection;
use crate::os::sync::MutexExt;

use super::methods::{LEASE, Method};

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

/// Whether a refused stream needs a `GOAWAY`. The answer can take `PAUSE`, which paces a client
/// that opens the stream again at once.
///
/// etcd's Go client reopens its streams at the next endpoint in turn, so a status alone moves them.
/// Other calls take turns too, and can bring each attempt back to this member: those calls make the
/// `GOAWAY` needed. A lease cannot wait for such evidence, so its keep-alive needs one at once.
pub(super) async fn needs_goaway(
    client: &ClientConnection,
    method: &Method,
    body: &mut Body,
) -> bool {
    if client.goaway.is_needed() {
        return true;
    }
    if method.service != LEASE {
        sleep(PAUSE).await;
    } else if timeout(PAUSE, body.frame()).await.is_ok() {
        return true;
    }
    client.goaway.is_needed()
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

    #[tokio::test(start_paused = true)]
    async fn refused_stream_needs_a_goaway_only_beside_other_calls_or_with_a_lease() {
        enum Beside {
            Nothing,
            Message,
            OtherCall,
        }
        for (name, beside, expected, took) in [
            ("Watch", Beside::Message, false, PAUSE),
            ("Watch", Beside::OtherCall, true, Duration::ZERO),
            ("LeaseKeepAlive", Beside::Nothing, false, PAUSE),
            ("LeaseKeepAlive", Beside::Message, true, Duration::ZERO),
            ("LeaseKeepAlive", Beside::OtherCall, true, Duration::ZERO),
        ] {
            let method = METHODS.iter().find(|method| method.name == name).expect("a method");
            let client = ClientConnection::default();
            let silence = tokio_stream::pending::<Result<bytes::Bytes, tonic::Status>>();
            let mut body = Body::new(axum::body::Body::from_stream(silence));
            match beside {
                Beside::Nothing => {}
                Beside::Message => body = Body::new(axum::body::Body::from("message")),
                Beside::OtherCall => client.goaway.set_needed(),
            }
            let start = Instant::now();
            let is_needed = needs_goaway(&client, method, &mut body).await;
            assert_eq!((is_needed, start.elapsed()), (expected, took), "{name}");
        }
    }
}
