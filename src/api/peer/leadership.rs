//! `raft.v1.Leadership` on the peer port: a member requests a leadership transfer, either because
//! it is the preferred leader or on behalf of an operator.
//!
//! The leader first calls the member back at its registered address to confirm the request, because
//! a clone of that member has the same credentials.

use tonic::{Request, Response, Status};

use crate::api::etcd::error::to_status;
use crate::api::health::{PREFERRED_LEADER, transfer_to};
use crate::api::health_client;
use crate::net::dial::Dialer;
use crate::node::{Handle, NoStore};
use crate::proto::TRANSFEREE_KEY;
use crate::proto::raft as wire;
use crate::proto::raft::leadership_server::{Leadership, LeadershipServer};
use crate::raft::NodeId;

use super::callers::{self, Callers};

/// Implements `raft.v1.Leadership`.
pub(crate) struct LeadershipService {
    handle: Handle<NoStore>,
    callers: Callers,
    dialer: Dialer,
}

impl LeadershipService {
    pub(crate) fn server(
        handle: Handle<NoStore>,
        callers: Callers,
        dialer: Dialer,
    ) -> LeadershipServer<Self> {
        LeadershipServer::new(Self { handle, callers, dialer })
    }
}

#[tonic::async_trait]
impl Leadership for LeadershipService {
    async fn transfer(
        &self,
        request: Request<wire::TransferRequest>,
    ) -> Result<Response<wire::TransferReply>, Status> {
        let (metadata, extensions, wire::TransferRequest { route }) = request.into_parts();
        self.callers.check_route(&self.handle, &metadata, &extensions, route)?;
        let from = route.unwrap_or_default().from;
        let caller = self.handle.members().into_iter().find(|member| member.id.get() == from);
        let caller = caller
            .ok_or_else(|| Status::permission_denied("the caller is not a cluster member"))?;
        let address = callers::parse_address(&caller.peer_addr)?;
        let chosen = metadata.get(TRANSFEREE_KEY);
        let chosen = chosen.and_then(|id| NodeId::new(id.to_str().ok()?.parse().ok()?));
        let (target, service, role) = match chosen {
            Some(target) => (target, transfer_to(target), "the sender"),
            None => (caller.id, PREFERRED_LEADER.to_owned(), "the preferred leader"),
        };
        let confirmed =
            health_client::health(&self.dialer.to_member(from), &address, &service).await;
        confirmed.map_err(|why| {
            Status::permission_denied(format!(
                "leadership transfer refused: node {from} is not confirmed as {role}: {why}"
            ))
        })?;
        self.handle
            .request_leadership_transfer(Some(target), chosen.is_none())
            .await
            .map_err(to_status)?;
        Ok(Response::new(wire::TransferReply {}))
    }
}
