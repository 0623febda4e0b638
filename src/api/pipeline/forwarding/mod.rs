//! Forwards calls to a ready voter while this member is not ready (ADR 51).
//!
//! The calls share one tunnel to the voter's client port, so the voter authenticates, counts and
//! logs them like direct calls. The [`Forwarder`] watches the voter's health, and looks for another
//! voter when it changes. A tunnel opens on demand, and closes after its last call.
//!
//! `upstream` relays one call, with the `metadata` that the voter needs. `recall` takes long-lived
//! calls back when this member recovers. `shown` keeps its own answers from going back after that.

mod metadata;
mod recall;
mod shown;
mod upstream;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use http::HeaderMap;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::BoxError;
use tracing::{debug, info, warn};

use crate::api::etcd::cluster::Scheme;
use crate::api::etcd::context::token_of;
use crate::handlers::Server;
use crate::net::backoff::Backoff;
use crate::net::listener::ClientConnection;
use crate::net::tunnel::Tunnel;
use crate::node::Obstacle;
use crate::raft::NodeId;

use super::budgets::RequestBudgets;
use super::methods::{Method, PASSWORD};

pub(super) use metadata::take_client;
pub(super) use recall::ForwardedCall;
pub(super) use shown::Shown;
pub(super) use upstream::{RealClient, Upstream};

/// Calls wait for a ready voter only during this initial period of the search for one. The period
/// is long enough to connect and to hold an election. Later calls do not wait, so a partitioned
/// member delays only its first calls.
const SEARCH_WAIT: Duration = Duration::from_secs(2);

/// How often the forwarder looks at this member's state, and at the list of peers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often the tunnel is checked, and how long the answer may take.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

const REDIAL_MIN: Duration = Duration::from_millis(10);
const REDIAL_MAX: Duration = Duration::from_millis(500);

/// Opens connections to the client ports of other members.
pub(crate) trait Tunnels: Send + Sync {
    /// The members that this member reaches now.
    fn peers(&self) -> Vec<NodeId>;

    fn open(&self, peer: NodeId) -> BoxFuture<'static, io::Result<Tunnel>>;
}

/// Finds a ready voter and keeps a tunnel to it. Clones share the state.
#[derive(Clone)]
pub(crate) struct Forwarder {
    state: watch::Sender<State>,
    /// The scheme of the peer port, which carries the tunnels.
    peers: Scheme,
    has_warned_of_secrets: Arc<AtomicBool>,
    pub(super) shown: Shown,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Searching,
    /// No voter was found within `SEARCH_WAIT`. The search continues, but calls do not wait for it.
    CutOff,
    Connected(Upstream),
}

impl Forwarder {
    pub(crate) fn new(peers: Scheme) -> Self {
        let (state, shown) = (watch::Sender::default(), Shown::default());
        Self { state, peers, has_warned_of_secrets: Arc::default(), shown }
    }

    /// Assumes that an earlier process has shown clients more than the store has now. The log does
    /// not record the last commit index, nor the answers that were forwarded.
    pub(crate) fn assume_earlier_answers(&self) {
        self.shown.count();
    }

    /// Whether a tunnel would carry a password or a token in plain text that its client has sent
    /// encrypted.
    pub(super) fn would_expose(
        &self,
        method: &Method,
        headers: &HeaderMap,
        connection: &ClientConnection,
    ) -> bool {
        let has_secret = method.is(PASSWORD) || token_of(headers).is_some();
        has_secret && connection.has_tls() && self.peers == Scheme::Http
    }

    /// Explains once why a call with a secret was refused and not forwarded.
    pub(super) fn warn_of_secrets(&self) {
        if !self.has_warned_of_secrets.swap(true, Ordering::Relaxed) {
            warn!(
                "this member is not ready, and cannot forward a password or a token that came over \
                 TLS, because the members have no TLS between them: see docs/security.md"
            );
        }
    }

    /// The tunnel to the current voter, if one is connected.
    pub(super) fn upstream(&self) -> Option<Upstream> {
        match &*self.state.borrow() {
            State::Connected(upstream) => Some(upstream.clone()),
            State::Idle | State::Searching | State::CutOff => None,
        }
    }

    /// Waits for a ready voter. `None` if none is found in time, or if this member has recovered.
    pub(super) async fn search(&self) -> Option<Upstream> {
        self.state.send_if_modified(|state| {
            let is_idle = matches!(state, State::Idle);
            if is_idle {
                *state = State::Searching;
            }
            is_idle
        });
        drop(self.state.subscribe().wait_for(|state| !matches!(state, State::Searching)).await);
        self.upstream()
    }

    /// Whenever `search` asks for a ready voter or the leader is lost, keeps a tunnel to such a
    /// voter open until the local member can serve calls again. Responses that wait for their
    /// clients count in `budgets`.
    pub(crate) async fn run(
        self,
        server: Server,
        tunnels: Arc<dyn Tunnels>,
        budgets: RequestBudgets,
    ) {
        tokio::join!(self.keep_tunnel(&server, &*tunnels, &budgets), self.shown.follow(&server));
    }

    async fn keep_tunnel(&self, server: &Server, tunnels: &dyn Tunnels, budgets: &RequestBudgets) {
        let started = Instant::now();
        loop {
            let (mut state, mut health) = (self.state.subscribe(), server.health().changes());
            tokio::select! {
                _ = state.wait_for(|state| !matches!(state, State::Idle)) => {}
                // Search without a call, because only a ready voter shows that the open watches
                // miss changes.
                _ = health.wait_for(|status| status.obstacle() == Some(Obstacle::NoLeader)) => {}
            }
            self.state.send_replace(State::Searching);
            let recovered = async {
                while server.diverts_calls() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let recovery = CancellationToken::new();
            let voters = VoterSearch { tunnels, budgets, recovery };
            tokio::select! {
                () = recovered => {}
                () = self.follow_ready_voters(server, &voters, started) => {}
            }
            server.handle().set_reaches_ready_voter(false);
            self.state.send_replace(State::Idle);
            voters.recovery.cancel();
        }
    }

    async fn follow_ready_voters(
        &self,
        server: &Server,
        voters: &VoterSearch<'_>,
        started: Instant,
    ) {
        loop {
            // If no peer is reachable, measure `SEARCH_WAIT` from startup. Calls then wait only
            // while the first peer connections are being established.
            let since = if voters.tunnels.peers().is_empty() { started } else { Instant::now() };
            let mut search = pin!(voters.first_ready_voter());
            let found = timeout_at(since + SEARCH_WAIT, &mut search).await;
            let ReadyVoter { id, upstream, mut health } = if let Ok(voter) = found {
                voter
            } else {
                self.state.send_replace(State::CutOff);
                search.await
            };
            info!(to = id.get(), "forwarding the calls of clients to a ready voter");
            self.state.send_replace(State::Connected(upstream.clone()));
            server.handle().set_reaches_ready_voter(true);
            tokio::select! {
                // A health watch reports only changes, so any message means that the voter is no
                // longer ready.
                _ = health.message() => {}
                () = blockage(upstream) => {}
            }
            server.handle().set_reaches_ready_voter(false);
            self.state.send_replace(State::Searching);
        }
    }
}

/// Resolves once the tunnel has left a health check unanswered for [`CHECK_TIMEOUT`].
///
/// Example: the link drops large packets, so one large call blocks all later ones. New calls then
/// get a new tunnel. The old one stays open for its calls, because it may only be slow.
async fn blockage(upstream: Upstream) {
    let mut client = HealthClient::new(upstream);
    loop {
        sleep(CHECK_INTERVAL).await;
        if timeout(CHECK_TIMEOUT, client.check(HealthCheckRequest::default())).await.is_err() {
            return;
        }
    }
}

struct ReadyVoter {
    id: NodeId,
    upstream: Upstream,
    health: Streaming<HealthCheckResponse>,
}

/// Opens the tunnels of one period in which this member cannot serve.
struct VoterSearch<'a> {
    tunnels: &'a dyn Tunnels,
    budgets: &'a RequestBudgets,
    /// Cancelled at the end of the period.
    recovery: CancellationToken,
}

impl VoterSearch<'_> {
    /// Dials all peers at once, and returns the first that is ready, usually the nearest. That peer
    /// is a voter, because learners refuse tunnels.
    async fn first_ready_voter(&self) -> ReadyVoter {
        loop {
            let peers = self.tunnels.peers();
            let attempts: FuturesUnordered<_> = peers.iter().map(|id| self.redial(*id)).collect();
            let mut attempts = attempts.chain(stream::pending());
            while peers == self.tunnels.peers() {
                if let Ok(Some(voter)) = timeout(POLL_INTERVAL, attempts.next()).await {
                    return voter;
                }
            }
        }
    }

    async fn redial(&self, id: NodeId) -> ReadyVoter {
        let mut backoff = Backoff::new(REDIAL_MIN, REDIAL_MAX);
        loop {
            match self.dial_until_ready(id).await {
                Ok(voter) => return voter,
                Err(error) => {
                    debug!(peer = id.get(), %error, "could not open a forwarding tunnel; retrying");
                }
            }
            sleep(backoff.wait()).await;
        }
    }

    async fn dial_until_ready(&self, id: NodeId) -> Result<ReadyVoter, BoxError> {
        let tunnel = self.tunnels.open(id).await?;
        let upstream = Upstream::open(tunnel, self.budgets.clone(), self.recovery.clone()).await?;
        let mut client = HealthClient::new(upstream.clone());
        let request = HealthCheckRequest { service: "ready".to_owned() };
        let mut health = client.watch(request).await?.into_inner();
        while let Some(response) = health.message().await? {
            if response.status() == ServingStatus::Serving {
                return Ok(ReadyVoter { id, upstream, health });
            }
        }
        Err("the peer is shutting down".into())
    }
}

#[cfg(test)]
mod tests {
    use super::super::methods::METHODS;
    use super::*;
    use crate::net::tls::PresentedCertificate;

    #[test]
    fn only_a_secret_that_arrived_encrypted_needs_an_encrypted_tunnel() {
        let plain = ClientConnection::default();
        let encrypted = plain.clone().with_certificate(Some(PresentedCertificate::of("ann")));
        for (name, header, has_secret) in [
            ("Authenticate", "hasleader", true),
            ("UserAdd", "hasleader", true),
            ("UserChangePassword", "hasleader", true),
            ("Put", "token", true),
            ("Watch", "authorization", true),
            ("Put", "hasleader", false),
        ] {
            let method = METHODS.iter().find(|method| method.name == name).expect("a method");
            let mut headers = HeaderMap::new();
            headers.insert(header, "value".parse().expect("text"));
            let exposes = |connection, peers| {
                Forwarder::new(peers).would_expose(method, &headers, connection)
            };
            assert_eq!(exposes(&encrypted, Scheme::Http), has_secret, "{name} {header}");
            assert!(!exposes(&encrypted, Scheme::Https) && !exposes(&plain, Scheme::Http));
        }
    }
}
