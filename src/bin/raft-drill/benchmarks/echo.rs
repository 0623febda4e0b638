//! `echo`: a bare h2 server that answers each call with its own request.
//!
//! `load put` against this server measures the cost of HTTP/2 alone, without a store.

use crate::shared::runtime;
use bytes::Bytes;
use clap::Args;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpStream};

/// The same flow-control window as on a member's client port.
const WINDOW_BYTES: u32 = 1 << 20;

/// `echo`'s arguments.
#[derive(Args)]
pub struct EchoArgs {
    /// Where to listen
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
}

/// `raft-drill echo`. It runs until it is killed.
pub fn run(args: &EchoArgs) -> Result<(), String> {
    let serving = async { accept(TcpListener::bind(args.listen).await?).await };
    runtime::runtime().block_on(serving).map_err(|error| format!("{}: {error}", args.listen))
}

async fn accept(listener: TcpListener) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(serve(stream));
    }
}

async fn serve(stream: TcpStream) -> Result<(), h2::Error> {
    let mut builder = h2::server::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let mut connection = builder.handshake(stream).await?;
    while let Some((request, respond)) = connection.accept().await.transpose()? {
        tokio::spawn(answer(request.into_body(), respond));
    }
    Ok(())
}

async fn answer(
    mut request: RecvStream,
    mut respond: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut response = respond.send_response(head, false)?;
    while let Some(data) = request.data().await.transpose()? {
        request.flow_control().release_capacity(data.len())?;
        response.send_data(data, false)?;
    }
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    response.send_trailers(trailers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::grpc;

    #[tokio::test]
    async fn echo_server_responds_with_the_body_of_the_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = listener.local_addr().expect("its address").to_string();
        tokio::spawn(accept(listener));
        let links =
            runtime::connect(&[endpoint.parse().expect("valid")], 1).await.expect("it listens");
        let request = "x".repeat(100_000);
        let answer = links[0].unary::<String>(grpc::PUT, &request, runtime::CONNECT_DEADLINE).await;
        assert_eq!(answer.expect("an answer"), request);
    }
}
