//! Forwards calls to a ready voter while this member is in a transient state, such as starting,
//! joining or being rebuilt (ADR 51).
//!
//! The calls share one tunnel to the voter's client port, so the voter authenticates, limits,
//! counts and logs them like direct calls. The forwarder watches the voter's health, and looks for
//! another voter when it changes. A tunnel opens on demand, and closes after its last call.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::{BoxFuture, TryFutureExt};
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Body as _;
use http_body_util::{BodyExt, StreamBody};
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Streaming;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::{BoxError, ServiceExt, service_fn};
use tracing::{debug, info};

use crate::api::etcd::error::to_status;
use crate::handlers::Server;
use crate::net::backoff::Backoff;
use crate::net::listener::ForwardedClient;
use crate::net::tunnel::Tunnel;
use crate::node::RequestError;
use crate::proto::frame::MessageCounter;
use crate::proto::timeout::TIMEOUT_HEADER;
use crate::raft::NodeId;

use super::response_body::trailers;

/// The header that carries a [`ForwardedClient`] as base64 JSON. It is ignored outside tunnels.
const CLIENT_HEADER: &str = "raft-forwarded-client";

/// Calls wait for a ready voter only during this initial period of the search for one. The period
/// is long enough to connect and to hold an election. Later calls do not wait, so a partitioned
/// member delays only its first calls.
const SEARCH_WAIT: Duration = Duration::from_secs(2);

/// How often the forwarder looks at this member's state, and at the list of peers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const REDIAL_MIN: Duration = Duration::from_millis(10);
const REDIAL_MAX: Duration = Duration::from_millis(500);

/// The flow-control window of one forwarded call. It bounds the unread response bytes.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
/// The flow-control window of all calls in a tunnel together.
const TUNNEL_WINDOW_BYTES: u32 = 64 << 20;

/// Opens connections to the client ports of other members.
pub(crate) trait Tunnels: Send + Sync {
    /// The members that this member reaches now.
    fn peers(&self) -> Vec<NodeId>;

    fn open(&self, peer: NodeId) -> BoxFuture<'static, io::Result<Tunnel>>;
}

/// Finds a ready voter and keeps a tunnel to it. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Forwarder(watch::Sender<State>);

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
    /// The tunnel to the current voter, if one is connected.
    pub(super) fn upstream(&self) -> Option<Upstream> {
        match &*self.0.borrow() {
            State::Connected(upstream) => Some(upstream.clone()),
            State::Idle | State::Searching | State::CutOff => None,
        }
    }

    /// Waits for a ready voter. `None` if none is found in time, or if this member has recovered.
    pub(super) async fn search(&self) -> Option<Upstream> {
        self.0.send_if_modified(|state| {
            let is_idle = matches!(state, State::Idle);
            if is_idle {
                *state = State::Searching;
            }
            is_idle
        });
        drop(self.0.subscribe().wait_for(|state| !matches!(state, State::Searching)).await);
        self.upstream()
    }

    /// Runs the forwarder forever. Whenever `search` asks for a ready voter, this keeps a tunnel to
    /// one open until the local member can serve calls again.
    pub(crate) async fn run(self, server: Server, tunnels: Arc<dyn Tunnels>) {
        let started = Instant::now();
        loop {
            drop(self.0.subscribe().wait_for(|state| !matches!(state, State::Idle)).await);
            let recovered = async {
                while server.is_in_transient_state() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                () = recovered => {}
                () = self.follow_ready_voters(&tunnels, started) => {}
            }
            self.0.send_replace(State::Idle);
        }
    }

    async fn follow_ready_voters(&self, tunnels: &Arc<dyn Tunnels>, started: Instant) {
        loop {
            // If no peer is reachable, measure `SEARCH_WAIT` from startup. Calls then wait only
            // while the first peer connections are being established.
            let since = if tunnels.peers().is_empty() { started } else { Instant::now() };
            let mut search = pin!(first_ready_voter(tunnels));
            let found = timeout_at(since + SEARCH_WAIT, &mut search).await;
            let ReadyVoter { id, channel, mut health } = if let Ok(voter) = found {
                voter
            } else {
                self.0.send_replace(State::CutOff);
                search.await
            };
            info!(to = id.get(), "forwarding the calls of clients to a ready voter");
            self.0.send_replace(State::Connected(Upstream(channel)));
            // Wait until the voter is no longer ready. A health watch reports only changes, so the
            // content of the next message is irrelevant.
            drop(health.message().await);
            self.0.send_replace(State::Searching);
        }
    }
}

struct ReadyVoter {
    id: NodeId,
    channel: Channel,
    health: Streaming<HealthCheckResponse>,
}

/// Dials all peers at once, and returns the first that is ready, usually the nearest. That peer is
/// a voter, because learners refuse tunnels.
async fn first_ready_voter(tunnels: &Arc<dyn Tunnels>) -> ReadyVoter {
    loop {
        let peers = tunnels.peers();
        let attempts: FuturesUnordered<_> = peers.iter().map(|id| redial(tunnels, *id)).collect();
        let mut attempts = attempts.chain(stream::pending());
        while peers == tunnels.peers() {
            if let Ok(Some(voter)) = timeout(POLL_INTERVAL, attempts.next()).await {
                return voter;
            }
        }
    }
}

async fn redial(tunnels: &Arc<dyn Tunnels>, id: NodeId) -> ReadyVoter {
    let mut backoff = Backoff::new(REDIAL_MIN, REDIAL_MAX);
    loop {
        match dial_until_ready(Arc::clone(tunnels), id).await {
            Ok(voter) => return voter,
            Err(error) => {
                debug!(peer = id.get(), %error, "could not open a forwarding tunnel; retrying");
            }
        }
        sleep(backoff.wait()).await;
    }
}

async fn dial_until_ready(tunnels: Arc<dyn Tunnels>, id: NodeId) -> Result<ReadyVoter, BoxError> {
    let channel = Endpoint::from_static("http://localhost")
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
        .connect_with_connector_lazy(service_fn(move |_| tunnels.open(id).map_ok(TokioIo::new)));
    let request = HealthCheckRequest { service: "ready".to_owned() };
    let mut health = HealthClient::new(channel.clone()).watch(request).await?.into_inner();
    while let Some(response) = health.message().await? {
        if response.status() == ServingStatus::Serving {
            return Ok(ReadyVoter { id, channel, health });
        }
    }
    Err("the peer is shutting down".into())
}

/// The original client of a tunnelled call. Empty for the forwarder's own health watch.
pub(super) fn client_of(headers: &HeaderMap) -> ForwardedClient {
    let json = headers.get(CLIENT_HEADER).and_then(|value| BASE64_STANDARD.decode(value).ok());
    json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// A tunnel to a ready voter.
#[derive(Clone)]
pub(super) struct Upstream(Channel);

impl Upstream {
    /// Forwards `request` to the voter. For a long-lived call, pass `stopping`: the call ends when
    /// that flag becomes true.
    pub(super) async fn forward(
        self,
        mut request: Request<Body>,
        client: &ForwardedClient,
        mut stopping: Option<watch::Receiver<bool>>,
    ) -> Response<Body> {
        request.extensions_mut().clear();
        let headers = request.headers_mut();
        // Remove the headers that this member handles itself: it has checked the origin and
        // decompressed the body, and it enforces the deadline.
        for name in [HOST.as_str(), ORIGIN.as_str(), CONTENT_LENGTH.as_str()] {
            headers.remove(name);
        }
        headers.remove(TIMEOUT_HEADER);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        let client = BASE64_STANDARD.encode(serde_json::to_vec(client).expect("plain values"));
        headers.insert(CLIENT_HEADER, client.try_into().expect("base64 is ASCII"));
        let response = tokio::select! {
            response = self.0.oneshot(request) => response.or(Err(RequestError::ConnectionLost)),
            () = stop(&mut stopping) => Err(RequestError::Stopped),
        };
        match response {
            Ok(response) if response.body().is_end_stream() => response,
            Ok(response) => response.map(|body| relay(body, stopping)),
            Err(error) => to_status(error).into_http(),
        }
    }
}

async fn stop(stopping: &mut Option<watch::Receiver<bool>>) {
    match stopping {
        Some(stopping) => drop(stopping.wait_for(|is_stopping| *is_stopping).await),
        None => std::future::pending().await,
    }
}

/// Relays the voter's `body`. Ends it with an error if the tunnel breaks or this member stops.
fn relay(body: Body, stopping: Option<watch::Receiver<bool>>) -> Body {
    let frames = stream::unfold(Some((body, stopping, MessageCounter::default())), |state| async {
        let (mut body, mut stopping, mut messages) = state?;
        let frame = tokio::select! {
            frame = body.frame() => frame?.or(Err(RequestError::ConnectionLost)),
            () = stop(&mut stopping), if messages.is_between_messages() => {
                Err(RequestError::Stopped)
            }
        };
        Some(match frame {
            Ok(frame) => {
                messages.take(frame.data_ref().map_or(&[], |data| data));
                (Ok(frame), Some((body, stopping, messages)))
            }
            Err(error) => (trailers(&to_status(error)), None),
        })
    });
    Body::new(StreamBody::new(frames.fuse()))
}
