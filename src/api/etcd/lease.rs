//! `etcdserverpb.Lease`.
//!
//! An etcd client keeps all its leases alive with one stream. So many keep-alives of a stream are
//! in progress at the same time, and the responses have the order of the requests.

use std::collections::VecDeque;
use std::pin::Pin;

use futures_util::stream;
use tokio::sync::watch;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use crate::api::pipeline::router;
use crate::kv::LeaseId;
use crate::node::{LeaseTime, RequestError};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::lease_server::{Lease, LeaseServer};
use crate::server::{Caller, Error, LeaseAnswer, Outcome};

use super::context::Context;
use super::error::to_status;
use super::identity::caller;

/// Most keep-alives of one stream in progress. Further ones wait in the HTTP library, and
/// at the client once the window of the stream is full.
const UNDER_WAY_MAX: usize = 1024;

/// The implementation of the service.
pub(crate) struct LeaseService {
    context: Context,
}

impl LeaseService {
    pub(crate) fn server(context: Context) -> LeaseServer<Self> {
        let decode_max = context.decode_bytes_max();
        LeaseServer::new(Self { context })
            .max_decoding_message_size(decode_max)
            .max_encoding_message_size(crate::api::ANSWER_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let caller = caller(&request);
        let pb::LeaseGrantRequest { ttl, id } = *request.get_ref();
        let granted = self.context.server.lease_grant(&caller, LeaseId(id), ttl).await;
        let outcome = granted.map_err(to_status)?;
        Ok(Response::new(pb::LeaseGrantResponse {
            header: Some(self.context.header(outcome.response.revision, outcome.term)),
            id: outcome.response.id.0,
            ttl: outcome.response.ttl_s,
            error: String::new(),
        }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let caller = caller(&request);
        let id = LeaseId(request.get_ref().id);
        let outcome = self.context.server.lease_revoke(&caller, id).await.map_err(to_status)?;
        let header = Some(self.context.header(outcome.response.revision, outcome.term));
        Ok(Response::new(pb::LeaseRevokeResponse { header }))
    }

    type LeaseKeepAliveStream =
        Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let health = self.context.server.health();
        let requires_leader = router::requires_leader(request.metadata().as_ref());
        let calling = KeepAlives {
            caller: caller(&request),
            context: self.context.clone(),
            requests: Some(request.into_inner()),
            under_way: VecDeque::new(),
            failure: None,
            stopping: health.stopping(),
            leaderless: requires_leader.then(|| health.leaderless()),
        };
        let answers = stream::unfold(Some(calling), |calling| async move {
            let mut calling = calling?;
            match calling.next().await {
                Ok(answer) => answer.map(|answer| (Ok(answer), Some(calling))),
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let caller = caller(&request);
        let pb::LeaseTimeToLiveRequest { id, keys } = *request.get_ref();
        let asked = self.context.server.lease_time_to_live(&caller, LeaseId(id), keys).await;
        let details = asked.map_err(to_status)?;
        // As in etcd, a lease that does not exist has a TTL of -1.
        let (ttl, granted_ttl) =
            details.time.map_or((-1, 0), |time| (time.remaining_s, time.granted_ttl_s));
        let header = Some(self.context.header_now(details.revision));
        let keys = details.keys;
        let response = pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys };
        self.context.respond(response, details.reservation)
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let listed = self.context.server.lease_list(&caller(&request)).await;
        let Outcome { response: (revision, ids), term, reservation } = listed.map_err(to_status)?;
        let leases = ids.into_iter().map(|LeaseId(id)| pb::LeaseStatus { id }).collect();
        let header = Some(self.context.header(revision, term));
        self.context.respond(pb::LeaseLeasesResponse { header, leases }, reservation)
    }
}

/// A keep-alive without a response yet.
struct UnderWay {
    id: i64,
    /// Made before the lease is renewed: the response must not show a revision at which the lease
    /// has ended.
    header: pb::ResponseHeader,
    answer: LeaseAnswer,
}

/// One stream of keep-alives.
struct KeepAlives {
    caller: Caller,
    context: Context,
    /// `None` after the client's last request, or after one that failed.
    requests: Option<Streaming<pb::LeaseKeepAliveRequest>>,
    under_way: VecDeque<UnderWay>,
    /// The error of the request that failed. As in etcd, those before it are answered first.
    failure: Option<Status>,
    /// Becomes true when the member stops.
    stopping: watch::Receiver<bool>,
    /// Becomes true when the member has had no leader for too long. `None` if the client does not
    /// require one.
    leaderless: Option<watch::Receiver<bool>>,
}

impl KeepAlives {
    /// The next response; `None` after the last.
    async fn next(&mut self) -> Result<Option<pb::LeaseKeepAliveResponse>, Status> {
        loop {
            let hears = self.requests.is_some() && self.under_way.len() < UNDER_WAY_MAX;
            if !hears && self.under_way.is_empty() {
                return self.failure.take().map_or(Ok(None), Err);
            }
            tokio::select! {
                (id, header, time) = first(&mut self.under_way) => {
                    self.under_way.pop_front();
                    // As in etcd, a lease that does not exist has a TTL of 0, and ends no stream.
                    let ttl = time.map_err(to_status)?.map_or(0, |time| time.granted_ttl_s);
                    return Ok(Some(pb::LeaseKeepAliveResponse { header: Some(header), id, ttl }));
                }
                request = next_request(&mut self.requests), if hears => {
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
        // Each keep-alive uses the token, so its user is checked each time.
        let caller = self.caller.clone();
        let asked = self.context.server.lease_keep_alive(&caller, LeaseId(id)).await;
        let answer = asked.map_err(to_status)?;
        self.under_way.push_back(UnderWay { id, header, answer });
        Ok(())
    }
}

/// Waits until this is true.
async fn becomes_true(flag: &mut watch::Receiver<bool>) {
    // An error: the member has ended.
    let _ = flag.wait_for(|flag| *flag).await;
}

/// Waits until the client requires a leader that the member does not have.
async fn lacks_leader(leaderless: &mut Option<watch::Receiver<bool>>) {
    match leaderless {
        Some(leaderless) => becomes_true(leaderless).await,
        None => std::future::pending().await,
    }
}

/// Waits for the answer to the oldest keep-alive.
async fn first(
    under_way: &mut VecDeque<UnderWay>,
) -> (i64, pb::ResponseHeader, Result<Option<LeaseTime>, Error>) {
    match under_way.front_mut() {
        Some(UnderWay { id, header, answer }) => (*id, *header, answer.receive().await),
        None => std::future::pending().await,
    }
}

/// Waits for the next request; `None` after the last.
async fn next_request(
    requests: &mut Option<Streaming<pb::LeaseKeepAliveRequest>>,
) -> Result<Option<pb::LeaseKeepAliveRequest>, Status> {
    match requests {
        Some(requests) => requests.message().await.map_err(router::requests_error),
        None => Ok(None),
    }
}
