//! Takes long-lived calls back from the voter once this member can serve them. They would
//! otherwise depend on that voter for as long as they last, which may be weeks.
//!
//! | call | on recovery | reason |
//! |---|---|---|
//! | keep-alives | the stream continues here | the stream has no state |
//! | `Lock`, `Campaign` | the call is repeated here | the repeated call takes over the queue's key |
//! | `Watch`, `Observe` | the stream ends with `UNAVAILABLE` | only the client knows where to resume |
//! | any other | the voter finishes the call | the call is short |

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, StreamExt};
use http::request::Parts;
use http::{Request, Response, Uri};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use prost::Message;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::api::etcd::error::to_status;
use crate::handlers::SESSION_TTL_S;
use crate::node::RequestError;
use crate::proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse};
use crate::proto::frame;
use crate::proto::v3electionpb::CampaignRequest;
use crate::telemetry::metrics::RpcKind;

use super::super::methods::{LEASE, LONG, Method};
use super::super::request_body::RequestKind;
use super::upstream::{RealClient, Upstream};

/// How long a watch or a `Lock` stays at the voter after the recovery. In this time, a watch for a
/// single event normally ends by itself. A `Lock` writes its key, which must not happen after the
/// repeated call has won the lock and the client has released it.
const GRACE: Duration = Duration::from_secs(1);

/// How long a `Lock` runs at both members, so that the repeated call can take over the key.
const OVERLAP: Duration = Duration::from_secs(1);

const RECALLED: &str = "etcdserver: member has stopped forwarding: open the stream again";

/// A call that is about to be forwarded.
pub(in super::super) struct ForwardedCall {
    pub(in super::super) method: &'static Method,
    pub(in super::super) client: RealClient,
    /// Becomes true when this member stops.
    pub(in super::super) stopping: watch::Receiver<bool>,
    /// Serves a request as if it had just arrived from the same client.
    pub(in super::super) serve_again: ServeAgain,
}

type ServeAgain = Box<dyn FnOnce(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send>;

impl ForwardedCall {
    pub(in super::super) async fn send(
        self,
        upstream: Upstream,
        request: Request<Body>,
    ) -> Response<Body> {
        let method = self.method;
        if !method.is(LONG) {
            upstream.relay(RequestKind::Single, request, &self.client, pending()).await
        } else if method.service == LEASE {
            self.continue_on_recovery(upstream, request).await
        } else if method.kind == RpcKind::Unary {
            self.repeat_on_recovery(upstream, request).await
        } else {
            self.end_on_recovery(upstream, request).await
        }
    }

    async fn end_on_recovery(self, upstream: Upstream, request: Request<Body>) -> Response<Body> {
        let recall = after_grace(upstream.recovery.clone());
        let end = async {
            tokio::select! {
                () = recall => Status::unavailable(RECALLED),
                status = stop(self.stopping) => status,
            }
        };
        upstream.relay(RequestKind::Stream, request, &self.client, end).await
    }

    async fn repeat_on_recovery(
        self,
        upstream: Upstream,
        request: Request<Body>,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let message = match body.collect().await {
            Ok(message) => message.to_bytes(),
            Err(status) => return status.into_http(),
        };
        // If the grant fails, the voter reports the cause in the form of the call's own errors.
        let message = with_lease(&upstream, &self.client, &head, &message).await.unwrap_or(message);
        let copy = || Request::from_parts(head.clone(), Body::new(Full::new(message.clone())));
        let (recovery, request) = (upstream.recovery.clone(), copy());
        let mut at_voter = Box::pin(async move {
            upstream.relay(RequestKind::Stream, request, &self.client, stop(self.stopping)).await
        });
        tokio::select! {
            biased;
            response = &mut at_voter => return response,
            () = after_grace(recovery) => {}
        }
        let mut here = (self.serve_again)(copy());
        // The voter deletes the key of a cancelled call, unless a later call has taken it over. So
        // the overlap keeps the client's place in the queue.
        if let Ok(response) = timeout(OVERLAP, &mut here).await {
            return response;
        }
        drop(at_voter);
        here.await
    }

    /// On recovery, the voter's stream gets no more requests. The voter answers the requests that
    /// it has, and ends the stream. This member then serves the remaining requests.
    async fn continue_on_recovery(
        self,
        upstream: Upstream,
        request: Request<Body>,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let (keep_rest, mut rest) = oneshot::channel();
        let start = (body, keep_rest, upstream.recovery.clone());
        let until_recovery = stream::unfold(start, |(mut body, keep_rest, recovery)| async {
            // Each frame of a request is a whole message.
            let Some(frame) = recovery.run_until_cancelled(body.frame()).await else {
                return keep_rest.send(body).ok().and(None);
            };
            Some((frame?, (body, keep_rest, recovery)))
        });
        let request = Request::from_parts(head.clone(), Body::new(StreamBody::new(until_recovery)));
        let response =
            upstream.relay(RequestKind::Stream, request, &self.client, stop(self.stopping)).await;
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return response;
        }
        let mut serve_rest = Some(|rest| (self.serve_again)(Request::from_parts(head, rest)));
        let frames_for = move |frame: Result<Frame<Bytes>, Status>| {
            if frame.as_ref().is_ok_and(is_clean_end)
                && let Some((serve_rest, rest)) = serve_rest.take().zip(rest.try_recv().ok())
            {
                return serve_rest(rest).map(frames_of).flatten_stream().boxed();
            }
            stream::iter([frame]).boxed()
        };
        response.map(|body| Body::new(StreamBody::new(BodyStream::new(body).flat_map(frames_for))))
    }
}

/// Grants the lease that the voter would grant for a `Lock` or a `Campaign` without one, and adds
/// it to the framed `message`. The repeated call would otherwise get a second lease and a second
/// key. `None` if the call has a lease, or if the grant fails.
async fn with_lease(
    upstream: &Upstream,
    client: &RealClient,
    head: &Parts,
    message: &Bytes,
) -> Option<Bytes> {
    // A `CampaignRequest` has all fields of a `LockRequest`, under the same numbers.
    let call: CampaignRequest = unframed(message.clone())?;
    if call.lease != 0 {
        return None;
    }
    let grant = frame::encode(&LeaseGrantRequest { ttl: SESSION_TTL_S, id: 0 });
    let mut grant = Request::from_parts(head.clone(), Body::new(Full::new(grant)));
    *grant.uri_mut() = Uri::from_static("/etcdserverpb.Lease/LeaseGrant");
    let response = upstream.relay(RequestKind::Single, grant, client, pending()).await;
    let granted: LeaseGrantResponse = unframed(response.collect().await.ok()?.to_bytes())?;
    Some(frame::encode(&CampaignRequest { lease: granted.id, ..call }))
}

fn unframed<M: Message + Default>(message: Bytes) -> Option<M> {
    M::decode(frame::payload(message, usize::MAX).ok()?).ok()
}

async fn after_grace(recovery: CancellationToken) {
    recovery.cancelled().await;
    sleep(GRACE).await;
}

async fn stop(mut stopping: watch::Receiver<bool>) -> Status {
    drop(stopping.wait_for(|is_stopping| *is_stopping).await);
    to_status(RequestError::Stopped)
}

fn is_clean_end(frame: &Frame<Bytes>) -> bool {
    let status = frame.trailers_ref().and_then(Status::from_header_map);
    status.is_some_and(|status| status.code() == Code::Ok)
}

/// The frames that continue an open stream with `response`. A refusal becomes the trailers.
fn frames_of(response: Response<Body>) -> impl stream::Stream<Item = Result<Frame<Bytes>, Status>> {
    let (head, body) = response.into_parts();
    let is_refusal = head.headers.contains_key(Status::GRPC_STATUS);
    let refusal = is_refusal.then(|| Ok(Frame::trailers(head.headers)));
    stream::iter(refusal).chain(BodyStream::new(body))
}
