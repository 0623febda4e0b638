//! `etcdserverpb.Lease`.
//!
//! An etcd client keeps all its leases alive with one stream. Keep-alives are therefore pipelined,
//! and answered in request order.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::stream;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codec::{Codec, EncodeBody, SingleMessageCompressionOverride};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use crate::api::pipeline::response_body::{any, small};
use crate::handlers::{Caller, Error, LeaseAnswer, Outcome};
use crate::kv::LeaseId;
use crate::node::{LeaseTime, RequestError};
use crate::proto::etcdserverpb as pb;

use super::context::{Call, Context};
use super::error::to_status;

/// Maximum keep-alives in progress on one stream. Beyond it, HTTP/2's flow control applies
/// backpressure.
const IN_FLIGHT_MAX: usize = 1024;

pub(crate) async fn grant(call: Call, body: Body) -> Result<Body, Status> {
    let pb::LeaseGrantRequest { ttl, id } = call.receive(body).await?;
    let outcome = call.context.server.lease_grant(&call.caller, LeaseId(id), ttl).await;
    let Outcome { response, term, .. } = outcome.map_err(to_status)?;
    let header = Some(call.context.header(response.revision, term));
    let (id, ttl) = (response.id.0, response.ttl_s);
    Ok(small(&pb::LeaseGrantResponse { header, id, ttl, error: String::new() }))
}

pub(crate) async fn revoke(call: Call, body: Body) -> Result<Body, Status> {
    let pb::LeaseRevokeRequest { id } = call.receive(body).await?;
    let outcome = call.context.server.lease_revoke(&call.caller, LeaseId(id)).await;
    let Outcome { response, term, .. } = outcome.map_err(to_status)?;
    let header = Some(call.context.header(response.revision, term));
    Ok(small(&pb::LeaseRevokeResponse { header }))
}

pub(crate) async fn time_to_live(call: Call, body: Body) -> Result<Body, Status> {
    let pb::LeaseTimeToLiveRequest { id, keys } = call.receive(body).await?;
    let server = &call.context.server;
    let details = server.lease_time_to_live(&call.caller, LeaseId(id), keys).await;
    let details = details.map_err(to_status)?;
    // As in etcd, a lease that does not exist has a TTL of -1.
    let (ttl, granted_ttl) =
        details.time.map_or((-1, 0), |time| (time.remaining_s, time.granted_ttl_s));
    let header = Some(call.context.header_now(details.revision));
    let message = pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys: details.keys };
    any(call.recipient(), details.reservation, &message)
}

pub(crate) async fn leases(call: Call, body: Body) -> Result<Body, Status> {
    let pb::LeaseLeasesRequest {} = call.receive(body).await?;
    let outcome = call.context.server.lease_list(&call.caller).await;
    let Outcome { response: (revision, ids), term, reservation } = outcome.map_err(to_status)?;
    let leases = ids.into_iter().map(|LeaseId(id)| pb::LeaseStatus { id }).collect();
    let header = Some(call.context.header(revision, term));
    let message = pb::LeaseLeasesResponse { header, leases };
    any(call.recipient(), reservation, &message)
}

#[allow(clippy::unused_async, reason = "all handlers share one async signature")]
pub(crate) async fn keep_alive(call: Call, body: Body) -> Result<Body, Status> {
    let health = call.context.server.health();
    let keep_alives = KeepAlives {
        requests: Some(call.receive_stream(body)),
        in_flight: VecDeque::new(),
        failure: None,
        stopping: health.stopping(),
        leaderless: call.requires_leader.then(|| health.leaderless()),
        caller: call.caller,
        context: call.context,
    };
    let responses = stream::try_unfold(keep_alives, |mut keep_alives| async move {
        Ok(keep_alives.next().await?.map(|response| (response, keep_alives)))
    });
    let encoder = ProstCodec::<pb::LeaseKeepAliveResponse, ()>::default().encoder();
    let compression = SingleMessageCompressionOverride::default();
    Ok(Body::new(EncodeBody::new_server(encoder, responses, None, compression, None)))
}

/// A keep-alive without a response yet.
struct InFlight {
    id: i64,
    /// The response header. It is built before the renewal, so that it cannot show a revision at
    /// which the lease had already expired.
    header: pb::ResponseHeader,
    answer: LeaseAnswer,
}

/// One stream of keep-alives.
struct KeepAlives {
    caller: Caller,
    context: Arc<Context>,
    /// The incoming requests. `None` once the client has sent its last, or a request has failed.
    requests: Option<Streaming<pb::LeaseKeepAliveRequest>>,
    in_flight: VecDeque<InFlight>,
    /// The error of a failed request. As in etcd, it is sent after all earlier responses.
    failure: Option<Status>,
    /// Becomes true when the member stops.
    stopping: watch::Receiver<bool>,
    /// Becomes true when the member has had no leader for too long. `None` if the client does not
    /// require a leader.
    leaderless: Option<watch::Receiver<bool>>,
}

impl KeepAlives {
    /// The next response; `None` after the last.
    async fn next(&mut self) -> Result<Option<pb::LeaseKeepAliveResponse>, Status> {
        loop {
            let accepts_requests = self.requests.is_some() && self.in_flight.len() < IN_FLIGHT_MAX;
            if !accepts_requests && self.in_flight.is_empty() {
                return self.failure.take().map_or(Ok(None), Err);
            }
            tokio::select! {
                (id, header, time) = oldest_response(&mut self.in_flight) => {
                    self.in_flight.pop_front();
                    // As in etcd, an unknown lease gets a TTL of 0, and the stream stays open.
                    let ttl = time.map_err(to_status)?.map_or(0, |time| time.granted_ttl_s);
                    return Ok(Some(pb::LeaseKeepAliveResponse { header: Some(header), id, ttl }));
                }
                request = next_request(&mut self.requests), if accepts_requests => {
                    if let Err(status) = self.take(request).await {
                        self.requests = None;
                        self.failure = Some(status);
                    }
                }
                () = becomes_true(&mut self.stopping) => {
                    return Err(to_status(RequestError::Stopped));
                }
                () = lacks_leader(&mut self.leaderless) => {
                    return Err(to_status(RequestError::NoLeader));
                }
            }
        }
    }

    async fn take(
        &mut self,
        request: Result<Option<pb::LeaseKeepAliveRequest>, Status>,
    ) -> Result<(), Status> {
        let Some(pb::LeaseKeepAliveRequest { id }) = request? else {
            self.requests = None;
            return Ok(());
        };
        let header = self.context.header_now(self.context.server.revision());
        // Authenticate each keep-alive separately, so that each counts as a use of the token.
        let caller = self.caller.clone();
        let asked = self.context.server.lease_keep_alive(&caller, LeaseId(id)).await;
        let answer = asked.map_err(to_status)?;
        self.in_flight.push_back(InFlight { id, header, answer });
        Ok(())
    }
}

/// Waits until `flag` is true, or its sender is dropped.
async fn becomes_true(flag: &mut watch::Receiver<bool>) {
    // `wait_for` fails only if the member has stopped, which should end the wait too.
    let _ = flag.wait_for(|flag| *flag).await;
}

/// Waits until the member has been leaderless for too long. Never returns if the client does not
/// require a leader.
async fn lacks_leader(leaderless: &mut Option<watch::Receiver<bool>>) {
    match leaderless {
        Some(leaderless) => becomes_true(leaderless).await,
        None => std::future::pending().await,
    }
}

/// Waits for the answer to the oldest keep-alive.
async fn oldest_response(
    in_flight: &mut VecDeque<InFlight>,
) -> (i64, pb::ResponseHeader, Result<Option<LeaseTime>, Error>) {
    match in_flight.front_mut() {
        Some(InFlight { id, header, answer }) => (*id, *header, answer.receive().await),
        None => std::future::pending().await,
    }
}

/// Waits for the next request; `None` after the last.
async fn next_request(
    requests: &mut Option<Streaming<pb::LeaseKeepAliveRequest>>,
) -> Result<Option<pb::LeaseKeepAliveRequest>, Status> {
    match requests {
        Some(requests) => requests.message().await,
        None => Ok(None),
    }
}
