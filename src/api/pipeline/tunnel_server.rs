//! The voter's end of a tunnel: it serves the calls that another member forwards (ADR 51).
//!
//! A tunnel has none of the limits of a client's connection, because all of its clients would share
//! them. The forwarding member limits each client's requests, frames and idle time. This member
//! limits the memory that each client takes here.

use std::future::{pending, poll_fn};

use bytes::Bytes;
use futures_util::future::FutureExt;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{Request, Response};
use http_body::Body as _;

use crate::api::etcd::error::to_status;
use crate::handlers::Error;
use crate::net::listener::{ForwardedConnections, STREAM_WINDOW_BYTES};
use crate::net::tunnel::Tunnel;

use super::forwarding::take_client;
use super::pipe::{self, Inflow, TUNNEL_WINDOW_BYTES};
use super::response_body::trailers;
use super::service::{ClientService, ClientServiceFuture};

/// Serves `tunnel` until the other member closes it. Only a voter with a leader serves tunnels;
/// otherwise a stale replica could forward its reads to a member that is equally stale.
///
/// A shutdown sends no `GOAWAY` here, since that would fail the calls in flight. The forwarding
/// member sees the shutdown in its health watch, and closes the tunnel after its last call.
pub(super) async fn serve(tunnel: Tunnel, service: ClientService, clients: ForwardedConnections) {
    let server = service.multiplexer.server();
    if server.handle().status().learner {
        return;
    }
    let mut leaderless = server.health().leaderless();
    let accepting = async {
        let handshake = h2::server::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
            // One client's cancelled calls could reach these limits, and close the tunnel for all.
            .data_frame_budget(usize::MAX)
            .max_local_error_reset_streams(None)
            .max_pending_accept_reset_streams(usize::MAX)
            .handshake(tunnel);
        let Ok(mut connection) = handshake.await else { return };
        while let Some(Ok((request, reply))) = connection.accept().await {
            start_call(request, reply, &service, &clients);
        }
    };
    tokio::select! {
        () = accepting => {}
        _ = leaderless.wait_for(|is_leaderless| *is_leaderless) => {}
    }
}

fn start_call(
    request: Request<RecvStream>,
    mut reply: SendResponse<Bytes>,
    service: &ClientService,
    clients: &ForwardedConnections,
) {
    let (mut head, inbound) = request.into_parts();
    let forwarded = take_client(&mut head.headers);
    // A member with a root password serves nobody while authentication is off, not even through
    // this member.
    let is_open = service.multiplexer.server().handle().auth().revision().is_none();
    if forwarded.requires_authentication && is_open {
        let is_complete = true;
        return drop(reply.send_response(to_status(Error::NotReady).into_http(), is_complete));
    }
    let connection = clients.of(&forwarded);
    let client = connection.client.clone().on_behalf_of(forwarded);
    let (inflow, body) = Inflow::of_request(service.reservation_for(head.uri.path(), &client));
    let response = service.serve(Request::from_parts(head, body), Some(&client));
    tokio::spawn(async move {
        // A call that ends without a complete response resets its stream.
        tokio::select! {
            biased;
            () = connection.shed.cancelled() => {}
            () = inflow.run(inbound, pending()).then(|()| pending()) => {}
            () = respond(response, reply) => {}
        }
    });
}

/// Sends the `response`, or drops it as soon as the client cancels the call.
async fn respond(response: ClientServiceFuture, mut reply: SendResponse<Bytes>) {
    let (head, body) = tokio::select! {
        biased;
        _ = poll_fn(|cx| reply.poll_reset(cx)) => return,
        Ok(response) = response => response.into_parts(),
    };
    let is_empty = body.is_end_stream();
    let outbound = reply.send_response(Response::from_parts(head, ()), is_empty);
    if let (Ok(mut outbound), false) = (outbound, is_empty)
        && let Err(status) = pipe::send(body, &mut outbound).await
        && let Some(trailers) = trailers(&status).ok().and_then(|last| last.into_trailers().ok())
    {
        drop(outbound.send_trailers(trailers));
    }
}
