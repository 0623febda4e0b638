//! `raft-drill lab relay`: the lab's agent in a container's network, or on docker's host.
//!
//! The lab may run where no container's address is reachable, and it publishes no port. So the
//! relay carries connections over its standard input and output, each as one HTTP/2 stream. The
//! relay exits at the end of its input, and so with the lab.

mod freezer;
mod interfaces;
mod splice;
mod tunnel;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{Request, Response, StatusCode};
use splice::{CONNECTION_WINDOW, STREAM_WINDOW};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tunnel::{ORDER, Order, PEER, REASON};

pub use freezer::Tree;
pub use splice::Pipe;
pub use tunnel::Tunnel;

type Listeners = BTreeMap<u16, TcpListener>;

/// Listens on `ports`, and obeys the lab until the end of the standard input.
pub async fn main(ports: &[u16]) -> Result<(), String> {
    let mut listeners = Listeners::new();
    for &port in ports {
        let listener = match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
            Ok(listener) => Ok(listener),
            Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await,
        };
        listeners.insert(port, listener.map_err(|why| format!("cannot listen on {port}: {why}"))?);
    }
    let lab = tokio::io::join(tokio::io::stdin(), tokio::io::stdout());
    serve(lab, listeners).await.map_err(|why| format!("the tunnel to the lab broke: {why}"))
}

async fn serve(
    lab: impl AsyncRead + AsyncWrite + Unpin,
    listeners: Listeners,
) -> Result<(), h2::Error> {
    // The defences against floods of resets are off, because faults reset many connections.
    let mut connection = h2::server::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_pending_accept_reset_streams(usize::MAX)
        .max_local_error_reset_streams(None)
        .handshake(lab)
        .await?;
    let listeners = Arc::new(listeners);
    while let Some((request, responder)) = connection.accept().await.transpose()? {
        tokio::spawn(answer(request, responder, listeners.clone()));
    }
    Ok(())
}

async fn answer(
    request: Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
    listeners: Arc<Listeners>,
) -> Option<()> {
    let order = serde_json::from_slice(request.headers().get(ORDER)?.as_bytes());
    let obeyed = tokio::select! {
        obeyed = async { obey(order?, &listeners).await } => obeyed,
        _ = std::future::poll_fn(|context| responder.poll_reset(context)) => return None,
    };
    let peer = obeyed.iter().flatten().find_map(|stream| stream.peer_addr().ok());
    let response = match (&obeyed, peer) {
        (Err(why), _) => Response::builder()
            .status(StatusCode::BAD_GATEWAY)
            .header(REASON, why.to_string().escape_default().to_string()),
        (Ok(_), Some(peer)) => Response::builder().header(PEER, peer.ip().to_string()),
        (Ok(_), None) => Response::builder(),
    };
    let stream = obeyed.ok().flatten();
    let sender = responder.send_response(response.body(()).ok()?, stream.is_none()).ok()?;
    Pipe { sender, receiver: request.into_body() }.splice(stream?).await;
    Some(())
}

/// Carries `order` out, and returns the connection that it has asked for.
async fn obey(order: Order, listeners: &Listeners) -> io::Result<Option<TcpStream>> {
    match order {
        Order::Greet => Ok(None),
        Order::Accept { port } => {
            let listener = listeners.get(&port).ok_or(io::ErrorKind::AddrNotAvailable)?;
            Ok(Some(listener.accept().await?.0))
        }
        Order::Dial { host, port } => TcpStream::connect((host, port)).await.map(Some),
        Order::Isolate => interfaces::set_isolated(true).map(|()| None),
        Order::Rejoin => interfaces::set_isolated(false).map(|()| None),
        Order::CloseBridge { name } => interfaces::close_bridge(&name).map(|()| None),
        Order::Freeze(tree) => tree.freeze().map(|()| None),
        Order::Thaw(tree) => tree.thaw().map(|()| None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// A tunnel to a relay, and the port on which the relay listens.
    async fn tunnel() -> (Tunnel, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::spawn(serve(far, [(port, listener)].into()));
        (Tunnel::over(near, ()).await.unwrap().0, port)
    }

    /// The two ends of a connection that enters at the relay, and leaves at the lab.
    async fn connection(tunnel: &Tunnel, port: u16) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (pipe, peer) = tunnel.accept(port).await.unwrap();
        assert_eq!(peer, Some(Ipv4Addr::LOCALHOST.into()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bridge = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        tokio::spawn(pipe.splice(bridge));
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn tunnel_carries_a_large_request_and_answers_after_its_end() {
        let (tunnel, port) = tunnel().await;
        let (mut client, mut server) = connection(&tunnel, port).await;
        let request: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
        let (mut received, mut response) = (Vec::new(), Vec::new());
        let sending = async {
            client.write_all(&request).await.unwrap();
            client.shutdown().await.unwrap();
        };
        tokio::join!(sending, server.read_to_end(&mut received)).1.unwrap();
        assert!(received == request);
        server.write_all(b"done").await.unwrap();
        drop(server);
        client.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"done");
    }

    #[tokio::test]
    async fn reset_crosses_the_tunnel_as_a_reset() {
        let (tunnel, port) = tunnel().await;
        let (mut client, server) = connection(&tunnel, port).await;
        rustix::net::sockopt::set_socket_linger(&server, Some(Duration::ZERO)).unwrap();
        drop(server);
        assert_eq!(client.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn connection_that_nobody_reads_delays_no_other() {
        let (tunnel, port) = tunnel().await;
        let (_frozen, mut flood) = connection(&tunnel, port).await;
        let block = vec![0; 1 << 16];
        let patience = Duration::from_millis(200);
        while tokio::time::timeout(patience, flood.write_all(&block)).await.is_ok() {}
        let (mut client, mut server) = connection(&tunnel, port).await;
        server.write_u8(7).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn failed_dial_names_its_cause() {
        let (tunnel, port) = tunnel().await;
        assert!(tunnel.dial("127.0.0.1", port).await.is_ok());
        let closed = crate::shared::cluster::port::Port::free(1).unwrap();
        let why = tunnel.dial("127.0.0.1", closed[0].number()).await.err().unwrap();
        assert!(why.contains("refused"), "{why}");
    }
}
