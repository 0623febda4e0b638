//! Size and time limits for requests to the peer port.
//!
//! A unary request must arrive completely, within tight limits, before its service sees it. The
//! limits are needed because any host can call the health check, even without the peer secret.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use http::{Request, Response};
use tonic::Status;

/// The paths of client-streaming calls.
const STREAMS: [&str; 5] = [
    "/raft.v1.Raft/AppendEntries",
    "/raft.v1.Raft/Forward",
    "/raft.v1.Raft/InstallSnapshot",
    "/raft.v1.Tunnel/Open",
    "/grpc.reflection.",
];

/// The maximum size of a unary request: twice the largest that members send (about 4096 leases).
const BYTES_MAX: usize = 128 << 10;

/// The timeout for receiving the body of a unary request.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for the message of a unary request.
pub(crate) async fn receive(request: Request<Body>) -> Result<Request<Body>, Response<Body>> {
    let path = request.uri().path();
    if STREAMS.iter().any(|start| path.starts_with(start)) {
        return Ok(request);
    }
    let (head, body) = request.into_parts();
    let refusal = match tokio::time::timeout(ARRIVAL_TIMEOUT, to_bytes(body, BYTES_MAX)).await {
        Ok(Ok(bytes)) => return Ok(Request::from_parts(head, Body::from(bytes))),
        Ok(Err(error)) => Status::resource_exhausted(format!("the request is refused: {error}")),
        Err(_) => Status::deadline_exceeded("the request did not arrive in time"),
    };
    Err(refusal.into_http())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use tonic::Code;

    use super::*;

    const CHECK: &str = "/grpc.health.v1.Health/Check";

    fn request(path: &str, body: Body) -> Request<Body> {
        Request::post(path).body(body).expect("a request")
    }

    fn endless() -> Body {
        Body::from_stream(tokio_stream::pending::<Result<Bytes, Infallible>>())
    }

    async fn refused(body: Body) -> Code {
        let refusal = receive(request(CHECK, body)).await.expect_err("refused");
        Status::from_header_map(refusal.headers()).expect("a status").code()
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_or_oversized_unary_request_is_refused() {
        assert_eq!(refused(endless()).await, Code::DeadlineExceeded);
        assert_eq!(refused(Body::from(vec![0; BYTES_MAX + 1])).await, Code::ResourceExhausted);
        let whole = receive(request(CHECK, Body::from("whole"))).await.expect("passed on");
        assert_eq!(to_bytes(whole.into_body(), BYTES_MAX).await.expect("read"), "whole");
    }

    #[tokio::test]
    async fn peer_port_does_not_buffer_the_body_of_a_streaming_request() {
        let stream = request("/raft.v1.Raft/AppendEntries", endless());
        receive(stream).await.expect("passed on");
    }
}
