//! Tests a pipe between the two ends of an HTTP/2 connection in memory.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use tokio::sync::oneshot;
use tonic::Code;

use super::*;
use crate::handlers::STALL_TIMEOUT;
use crate::net::budget::FairBudget;
use crate::net::listener::{Direction, Traffic};
use crate::proto::frame;
use crate::telemetry::metrics::PortMetrics;

const WINDOW_BYTES: usize = 16 << 10;

struct Tunnel {
    calls: SendRequest<Bytes>,
    replies: mpsc::UnboundedReceiver<SendResponse<Bytes>>,
    budget: Arc<FairBudget>,
}

impl Tunnel {
    /// A tunnel in which h2 keeps the small frames of one window, but not those of two.
    async fn new(budget_bytes: usize) -> Self {
        let (near, far) = tokio::io::duplex(1 << 10);
        let (accepted, replies) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(far).await.expect("HTTP/2");
            while let Some(Ok((_, reply))) = connection.accept().await {
                accepted.send(reply).expect("the test runs");
            }
        });
        let handshake = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES as u32)
            .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
            .data_frame_budget(3000 * 256)
            .handshake(near);
        let (calls, connection) = handshake.await.expect("HTTP/2");
        tokio::spawn(connection);
        Self { calls, replies, budget: Arc::new(FairBudget::new(budget_bytes, 0)) }
    }

    /// Pipes a response that consists of `frames`, and returns the receiving body.
    async fn response(
        &mut self,
        frames: Vec<Bytes>,
        stall: Option<Stall>,
        interruption: impl Future<Output = Status> + Send + 'static,
    ) -> Body {
        let request = http::Request::post("http://localhost/").body(()).expect("a request");
        let (response, _) = self.calls.send_request(request, true).expect("an open tunnel");
        let mut reply = self.replies.recv().await.expect("an open tunnel");
        let mut outbound = reply.send_response(http::Response::new(()), false).expect("a stream");
        let frames = frames.into_iter().map(|data| Ok(Frame::data(data)));
        let frames = stream::iter(frames.chain([trailers(&Status::ok(""))]));
        tokio::spawn(async move { send(Body::new(StreamBody::new(frames)), &mut outbound).await });
        let (inflow, body) = Inflow::of_response(Held::empty(&self.budget, &Arc::default()), stall);
        tokio::spawn(inflow.run(response.await.expect("a response").into_body(), interruption));
        body
    }
}

fn messages(count: usize, bytes: usize) -> Vec<Bytes> {
    (0..count).map(|number| frame::encode(&vec![number as u8; bytes])).collect()
}

/// With paused time, a sleep ends only when no task can go on.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

async fn read(body: Body) -> (Bytes, Code) {
    let all = body.collect().await.expect("an error arrives as trailers");
    let code = all.trailers().and_then(Status::from_header_map).expect("a status").code();
    (all.to_bytes(), code)
}

#[tokio::test(start_paused = true)]
async fn unread_small_messages_take_bounded_memory_and_disturb_no_other_call() {
    let mut tunnel = Tunnel::new(1 << 20).await;
    let sent = messages(20_000, 1);
    let stuck = tunnel.response(sent.clone(), None, pending()).await;
    settle().await;
    assert!((1..=4 * WINDOW_BYTES).contains(&tunnel.budget.used_bytes()));
    let other = tunnel.response(sent.clone(), None, pending()).await;
    for body in [other, stuck] {
        assert_eq!(read(body).await, (sent.concat().into(), Code::Ok));
    }
    assert_eq!(tunnel.budget.used_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn exhausted_memory_ends_a_large_unread_response_but_not_a_small_one() {
    let mut tunnel = Tunnel::new(0).await;
    for (count, expected) in [(1000, Code::Unavailable), (10, Code::Ok)] {
        let sent = messages(count, 100);
        let body = tunnel.response(sent.clone(), None, pending()).await;
        settle().await;
        let (received, code) = read(body).await;
        assert_eq!(code, expected);
        assert!(sent.concat().starts_with(&received));
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_response_ends_between_two_messages() {
    let mut tunnel = Tunnel::new(1 << 20).await;
    for bytes in [1, 1000, 3 * WINDOW_BYTES] {
        let messages = messages(2 + 20 * WINDOW_BYTES / bytes.max(8), bytes);
        let sent = Bytes::from(messages.concat());
        let (interrupt, interruption) = oneshot::channel();
        let interruption = interruption.map(|_| Status::aborted(""));
        let body = tunnel.response(vec![sent.clone()], None, interruption).await;
        settle().await;
        interrupt.send(()).expect("the response is under way");
        let (received, code) = read(body).await;
        assert_eq!((code, received.len() % messages[0].len()), (Code::Aborted, 0), "{bytes}");
        assert!(!received.is_empty() && sent.starts_with(&received));
    }
}

#[tokio::test(start_paused = true)]
async fn response_is_cancelled_only_if_the_clients_own_connection_stalls() {
    let mut tunnel = Tunnel::new(1 << 20).await;
    for (bytes_per_s, expected) in [(0, Code::ResourceExhausted), (1000, Code::Ok)] {
        let traffic = Traffic::for_tests(&PortMetrics::default());
        let stall = Some(Stall::new(&traffic));
        let body = tunnel.response(messages(1, 1 << 20), stall, pending()).await;
        for _ in 0..2 * STALL_TIMEOUT.as_secs() {
            sleep(Duration::from_secs(1)).await;
            traffic.pretend(Direction::ToClient, bytes_per_s);
        }
        assert_eq!(read(body).await.1, expected);
    }
}
