//! `raft.v1.Leader` on the peer port: requests of other members to the leader.

use tonic::{Request, Response, Status};

use crate::api::etcd::error::to_status;
use crate::kv::LeaseId;
use crate::node::{Handle, LeaseRequest, LeaseTime, NoStore};
use crate::proto::raft as wire;
use crate::proto::raft::leader_server::{Leader, LeaderServer};

use super::callers::Callers;

/// Maximum number of lease requests in one call. Genuine members stay within this limit.
const QUESTIONS_MAX: usize = 4096;

/// Implements `raft.v1.Leader`.
pub(crate) struct LeaderService {
    handle: Handle<NoStore>,
    callers: Callers,
}

impl LeaderService {
    pub(crate) fn server(handle: Handle<NoStore>, callers: Callers) -> LeaderServer<Self> {
        LeaderServer::new(Self { handle, callers })
    }
}

#[tonic::async_trait]
impl Leader for LeaderService {
    async fn lease_times(
        &self,
        request: Request<wire::LeaseTimesRequest>,
    ) -> Result<Response<wire::LeaseTimesReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let wire::LeaseTimesRequest { route, questions } = request;
        self.callers.check_route(&self.handle, &metadata, &extensions, route)?;
        if questions.len() > QUESTIONS_MAX {
            return Err(Status::invalid_argument(format!(
                "the call contains more than {QUESTIONS_MAX} lease requests"
            )));
        }
        let times = self.handle.lease_times(lease_requests(questions)).await;
        let times = lease_times(times.map_err(to_status)?);
        Ok(Response::new(wire::LeaseTimesReply { times }))
    }
}

/// Converts the lease requests of another member.
pub fn lease_requests(questions: Vec<wire::LeaseQuestion>) -> Vec<LeaseRequest> {
    let request = |wire::LeaseQuestion { lease, renews }| {
        let lease = LeaseId(lease);
        LeaseRequest { lease, keep_alive: renews }
    };
    questions.into_iter().map(request).collect()
}

/// Converts lease times to their wire format. An unknown lease gets `found: false`.
pub fn lease_times(times: Vec<Option<LeaseTime>>) -> Vec<wire::LeaseTime> {
    let time = |LeaseTime { granted_ttl_s, remaining_s }| wire::LeaseTime {
        found: true,
        granted_ttl_s,
        remaining_s,
    };
    times.into_iter().map(|found| found.map_or_default(time)).collect()
}
