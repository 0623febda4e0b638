//! `raft.v1.Tunnel`: a connection from one member to the client port of another (ADR 51).
//!
//! The callee trusts the client identities that the caller forwards. So only a member that has
//! proven its id gets a tunnel, and the tunnel ends when that member is removed. Each tunnel has
//! its own TCP connection, so that client traffic cannot delay heartbeats.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::net::tunnel::{self, Tunnel};
use crate::proto::raft::tunnel_client::TunnelClient;
use crate::proto::raft::{DrainReply, DrainRequest, TunnelFrame, tunnel_server};
use crate::raft::types::NodeId;

use super::decode::Decoder;
use super::peer::Peer;
use super::peers::Peers;
use super::server::{Service, connection_of, first};
use super::{Inbox, dial};

/// How often a tunnel checks that a control connection with its peer is still open.
const CONTACT_INTERVAL: Duration = Duration::from_millis(100);
/// How long the caller may be silent before the callee closes the tunnel. This exceeds the control
/// connection's default timeout, because heavy tunnel traffic can delay that connection's frames.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Drains this member's clients before its removal.
pub(crate) type Drain = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct TunnelService<I> {
    pub(super) peers: Arc<Peers>,
    pub(super) callers: Service<I, ()>,
    /// Passes accepted tunnels to the client port.
    pub(super) accepted: mpsc::Sender<Tunnel>,
    pub(super) drain: Drain,
}

#[tonic::async_trait]
impl<I: Inbox> tunnel_server::Tunnel for TunnelService<I> {
    type OpenStream = BoxStream<'static, Result<TunnelFrame, Status>>;

    async fn drain(&self, request: Request<DrainRequest>) -> Result<Response<DrainReply>, Status> {
        let (metadata, extensions, DrainRequest { route }) = request.into_parts();
        self.callers.proven_member(&connection_of(&extensions), &metadata, route.as_ref())?;
        (self.drain)().await;
        Ok(Response::new(DrainReply {}))
    }

    async fn open(
        &self,
        request: Request<Streaming<TunnelFrame>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let (metadata, extensions, mut frames) = request.into_parts();
        let connection = connection_of(&extensions);
        let hello = first(&mut frames).await?;
        let peer = self.callers.proven_member(&connection, &metadata, hello.route.as_ref())?;
        let route = Some(self.peers.route(peer.id));
        let (writer, outbound) = tunnel::outbound();
        let end = tunnel::end(inbound(&self.peers, peer.id, frames, loss_of_caller(peer)), writer);
        self.accepted.try_send(end).or(Err(Status::unavailable(
            "this member cannot accept a tunnel to its client port now",
        )))?;
        let member_stream = connection.member_streams.begin();
        Ok(Response::new(Box::pin(outbound.map(move |data| {
            let _protects_from_eviction = &member_stream;
            Ok(TunnelFrame { route, data })
        }))))
    }
}

/// Opens a tunnel to the client port of `member`. Fails unless the control connection to `member`
/// is open, because only that connection verifies the member's data directory id.
pub(super) async fn open(peers: &Peers, member: NodeId) -> io::Result<Tunnel> {
    let config = &peers.config;
    let peer = peers.peer(member).filter(|peer| peer.is_connected());
    let peer = peer.ok_or(io::ErrorKind::NotConnected)?;
    let endpoint = dial::for_streams(config, peer.addr().ok_or(io::ErrorKind::NotConnected)?);
    let endpoint = endpoint.map_err(io::Error::other)?;
    let gauge = peer.contact.gauges.tunnel.clone();
    let dialer = config.dialer.to_member(member.get()).with_gauge(gauge);
    let channel = dialer.connect(&endpoint, config.dial_timeout).await.map_err(io::Error::other)?;
    let route = Some(peers.route(member));
    let (writer, outbound) = tunnel::outbound();
    let frames = stream::iter([Bytes::new()]).chain(outbound);
    let request = peers.signed(frames.map(move |data| TunnelFrame { route, data }));
    let response = timeout(config.dial_timeout, TunnelClient::new(channel).open(request)).await?;
    let frames = response.map_err(io::Error::other)?.into_inner();
    Ok(tunnel::end(inbound(peers, member, frames, loss_of_callee(peer)), writer))
}

/// Resolves when the transport drops its control connection to `callee`. The callee's own
/// connection to this member proves nothing, because it stays open while the callee is frozen.
async fn loss_of_callee(callee: Arc<Peer>) {
    while callee.is_connected() && !callee.is_removed() {
        sleep(CONTACT_INTERVAL).await;
    }
}

/// Resolves when both control connections with `caller` have closed or fallen silent. Either
/// connection is enough, because this member may be unable to dial the caller.
async fn loss_of_caller(caller: Arc<Peer>) {
    let disconnection = async {
        while caller.is_reached() && !caller.is_removed() {
            sleep(CONTACT_INTERVAL).await;
        }
    };
    tokio::select! {
        () = disconnection => {}
        _ = caller.contact.silence(SILENCE_MAX) => {}
    }
}

/// Converts the `frames` from `peer` to a byte stream, which lasts until `loss` resolves. Pings on
/// the tunnel's own connection could not detect a dead peer, because they would queue behind the
/// data.
///
/// The stream always ends with an error. After an orderly end, HTTP/2 would wait until it has
/// written its last frames, which a frozen peer never reads.
fn inbound(
    peers: &Peers,
    peer: NodeId,
    frames: Streaming<TunnelFrame>,
    loss: impl Future<Output = ()> + Send + 'static,
) -> BoxStream<'static, io::Result<Bytes>> {
    let decoder = Decoder { cluster: peers.config.cluster, me: peers.config.me, peer };
    let data = move |frame: Result<TunnelFrame, Status>| {
        let TunnelFrame { route, data } = frame.map_err(io::Error::other)?;
        decoder.admit(route.as_ref()).map_err(io::Error::other)?;
        Ok(data)
    };
    let end = stream::iter([Err(io::ErrorKind::ConnectionAborted.into())]);
    frames.map(data).take_until(loss).chain(end).boxed()
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tunnel_lasts_at_the_caller_only_while_its_own_control_connection_does() {
        let id = |id| NodeId::new(id).expect("positive");
        let peer = Arc::new(Peer::new(id(2)));
        let _from_the_peer = peer.beat_replies.open(Config::new(1, id(1)).control);
        for is_connected in [true, false] {
            peer.set_connected(is_connected);
            let outgoing = timeout(SILENCE_MAX / 2, loss_of_callee(Arc::clone(&peer))).await;
            assert_eq!(outgoing.is_err(), is_connected);
            let incoming = timeout(SILENCE_MAX / 2, loss_of_caller(Arc::clone(&peer))).await;
            incoming.expect_err("the peer's connection is enough");
        }
    }
}
