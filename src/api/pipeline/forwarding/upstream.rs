//! The forwarding member's end of a tunnel: it sends each call, and relays the response.

use std::convert::Infallible;
use std::future::pending;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::client::SendRequest;
use http::{Request, Response};
use http_body_util::BodyExt;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::api::etcd::error::to_status;
use crate::handlers::Error;
use crate::net::listener::{ClientConnection, ForwardedClient};
use crate::net::tunnel::Tunnel;
use crate::node::RequestError;

use super::super::budgets::RequestBudgets;
use super::super::pipe::{self, Inflow, TUNNEL_WINDOW_BYTES};
use super::super::request_body::RequestKind;
use super::super::stall::Stall;
use super::{Shown, metadata};

/// The flow-control window of one response. It bounds the bytes that wait for a slow client.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;

/// A tunnel to a ready voter. The tunnel closes with its last clone and its last call.
#[derive(Clone)]
pub(in super::super) struct Upstream {
    calls: SendRequest<Bytes>,
    budgets: RequestBudgets,
    /// Cancelled once this member serves its clients itself.
    pub(super) recovery: CancellationToken,
}

/// The client of a forwarded call.
#[derive(Default)]
pub(in super::super) struct RealClient {
    pub(in super::super) connection: ClientConnection,
    pub(in super::super) uses_json: bool,
    pub(in super::super) requires_authentication: bool,
    /// Counts what the voter shows to this client.
    pub(in super::super) shown: Shown,
}

impl RealClient {
    fn described(&self) -> ForwardedClient {
        ForwardedClient {
            address: self.connection.address(),
            connection: self.connection.id(),
            certificate_name: self.connection.certificate_name().map(|name| name.to_string()),
            uses_json: self.uses_json,
            requires_authentication: self.requires_authentication,
        }
    }
}

impl Upstream {
    pub(super) async fn open(
        tunnel: Tunnel,
        budgets: RequestBudgets,
        recovery: CancellationToken,
    ) -> Result<Self, h2::Error> {
        let (calls, connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
            // One client's cancelled calls could reach these limits, and close the tunnel for all.
            .data_frame_budget(usize::MAX)
            .max_local_error_reset_streams(None)
            .handshake(tunnel)
            .await?;
        tokio::spawn(connection);
        Ok(Self { calls, budgets, recovery })
    }

    /// Makes the call at the voter. If `interruption` resolves before the call ends, the call ends
    /// with that status between two messages. A long-lived call has the `kind` of a stream.
    pub(super) async fn relay(
        &self,
        kind: RequestKind,
        request: Request<Body>,
        client: &RealClient,
        interruption: impl Future<Output = Status> + Send + 'static,
    ) -> Response<Body> {
        let head = metadata::head(&request, &client.described());
        let calls = self.calls.clone().ready().await;
        let Ok((response, mut outbound)) =
            calls.and_then(|mut calls| calls.send_request(head, false))
        else {
            // The voter has not seen the call, so the client may repeat it.
            return to_status(Error::NotReady).into_http();
        };
        // This future also sends the request, so it must be polled for as long as the call lasts.
        let mut interruption = Box::pin(async move {
            tokio::select! {
                Err(invalid) = pipe::send(request.into_body(), &mut outbound) => invalid,
                status = interruption => status,
            }
        });
        let response = tokio::select! {
            response = response => response.map_err(|_| to_status(RequestError::ConnectionLost)),
            status = &mut interruption => Err(status),
        };
        let (head, inbound) = match response {
            Ok(response) => response.into_parts(),
            Err(status) => return status.into_http(),
        };
        let shown = client.shown.clone();
        shown.count();
        if head.headers.contains_key(Status::GRPC_STATUS) {
            return Response::from_parts(head, Body::empty());
        }
        // Only this member sees the client's socket, so it decides whether the client has stalled.
        let stall = (kind == RequestKind::Single).then(|| Stall::new(&client.connection.traffic));
        let memory = self.budgets.reservation(&client.connection, kind);
        let (inflow, body) = Inflow::of_response(memory, stall);
        tokio::spawn(inflow.run(inbound, interruption));
        Response::from_parts(head, Body::new(body.inspect_frame(move |_| shown.count())))
    }
}

/// Lets a generated client open this member's own streams to the voter.
impl Service<Request<Body>> for Upstream {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let upstream = self.clone();
        Box::pin(async move {
            Ok(upstream
                .relay(RequestKind::Stream, request, &RealClient::default(), pending())
                .await)
        })
    }
}
