//! Provides the timestamps for the tokens that this member issues.
//!
//! Tokens get the time of the member clock that is furthest ahead. Each member checks expiry by its
//! own clock, so a token stamped by a slow clock would look expired to the other members. Their
//! clocks are read from the `date` header of their responses, and only while clients log in.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use tokio::sync::OnceCell;
use tonic::{Extensions, Request};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tracing::warn;

use crate::os::sync::MutexExt;
use crate::transport::{CallTimeouts, Callee, PeerClient};

/// The maximum time that the first logins wait for the clock reading of an unresponsive member.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

const ASK_EVERY: Duration = Duration::from_mins(1);

/// The smallest clock skew that counts. Less is not measurable, because the `date` header has a
/// resolution of one second.
const SKEW_MIN: Duration = Duration::from_secs(2);

/// The most that a token's timestamp may be ahead of the local clock. This limits how far a peer's
/// fast clock can extend the lifetime of tokens.
const SKEW_MAX: Duration = Duration::from_hours(1);

/// The clocks of the other members.
pub(super) struct Clocks {
    client: PeerClient,
    first: OnceCell<()>,
    /// The time of the last poll, and its reading of the peer clock that was furthest ahead.
    last: Mutex<(Instant, Option<SystemTime>)>,
}

impl Clocks {
    pub(super) fn new(client: PeerClient) -> Arc<Self> {
        Arc::new(Self { client, first: OnceCell::new(), last: Mutex::new((Instant::now(), None)) })
    }

    /// The current time by the clock that is furthest ahead, among this member and `others`.
    /// Callers wait only for the first poll; later polls run in the background.
    pub(super) async fn latest(self: Arc<Self>, others: Vec<String>) -> SystemTime {
        self.first.get_or_init(|| self.ask(&others)).await;
        let mut last = self.last();
        let (polled_at, reading) = *last;
        let age = polled_at.elapsed();
        let peer_time = reading.map(|then| then + polled_at.elapsed());
        if age > ASK_EVERY {
            *last = (Instant::now(), peer_time);
            let clocks = Arc::clone(&self);
            tokio::spawn(async move { clocks.ask(&others).await });
        }
        let local_time = SystemTime::now();
        local_time
            + peer_time
                .and_then(|peer_time| lead(peer_time, local_time))
                .unwrap_or_default()
                .min(SKEW_MAX)
    }

    async fn ask(&self, others: &[String]) {
        let answers = others.iter().map(async |address| {
            let time = tokio::time::timeout(ASK_TIMEOUT, self.time_at(address)).await.ok()??;
            if let Some(ahead) = lead(time, SystemTime::now()) {
                warn!(
                    member = address,
                    ahead_s = ahead.as_secs(),
                    "a peer's clock is ahead of this member's: synchronize them. New tokens use \
                     the peer's time, up to an hour ahead; beyond that the peer may refuse them"
                );
            }
            Some(time)
        });
        let latest = join_all(answers).await.into_iter().flatten().max();
        *self.last() = (Instant::now(), latest);
    }

    async fn time_at(&self, address: &str) -> Option<SystemTime> {
        let timeouts = CallTimeouts { dial: ASK_TIMEOUT, response: ASK_TIMEOUT };
        let check = |channel, metadata| async move {
            let request =
                Request::from_parts(metadata, Extensions::new(), HealthCheckRequest::default());
            HealthClient::new(channel).check(request).await
        };
        let metadata = match self
            .client
            .call_peer(Callee::Address(&address.parse().ok()?), timeouts, check)
            .await
        {
            Ok(response) => response.into_parts().0,
            Err(refusal) => refusal.metadata().clone(),
        };
        httpdate::parse_http_date(metadata.get("date")?.to_str().ok()?).ok()
    }

    fn last(&self) -> MutexGuard<'_, (Instant, Option<SystemTime>)> {
        self.last.locked()
    }
}

/// How far `peer_time` is ahead of `local_time`, or `None` if that is less than [`SKEW_MIN`].
fn lead(peer_time: SystemTime, local_time: SystemTime) -> Option<Duration> {
    peer_time.duration_since(local_time).ok().filter(|lead| *lead >= SKEW_MIN)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a fake member whose clock shows `time` and which refuses every call. Returns its
    /// address.
    async fn member(time: SystemTime) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let refuse = service_fn(move |_| async move {
            let mut response = tonic::Status::unauthenticated("").into_http::<String>();
            let date = httpdate::fmt_http_date(time).try_into().expect("ASCII");
            response.headers_mut().insert("date", date);
            Ok::<_, Infallible>(response)
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = http2::Builder::new(TokioExecutor::new());
                drop(server.serve_connection(TokioIo::new(stream), refuse).await);
            }
        });
        address
    }

    #[tokio::test]
    async fn auth_tokens_use_the_time_of_a_fast_peer_clock_capped_at_one_hour_ahead() {
        let minutes = Duration::from_mins;
        for (peer_min, lead_min) in [(0, 0), (10, 0), (16, 6), (1000, 60)] {
            let local_time = SystemTime::now();
            let others = vec![member(local_time + minutes(peer_min) - minutes(10)).await];
            let mut seen = Vec::new();
            // Try up to five times, because the poll may time out on an overloaded machine.
            while seen.len() < 5 && seen.last() != Some(&lead_min) {
                let latest = Clocks::new(PeerClient::default()).latest(others.clone()).await;
                let lead = latest.duration_since(local_time).expect("never behind this host");
                seen.push((lead.as_secs() + 30) / 60);
            }
            assert_eq!(seen.last(), Some(&lead_min), "{peer_min}: {seen:?}");
        }
    }
}
