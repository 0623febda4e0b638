//! `raft.v1.Leadership` on the peer port: a preferred leader asks the leader for a transfer.
//!
//! Without TLS any host can name a member as the caller. So the leader first asks that member, at
//! its address, whether it is a preferred leader.

use tonic::{Request, Response, Status};

use crate::api::etcd::error::to_status;
use crate::api::health::PREFERRED_LEADER;
use crate::api::health_client;
use crate::net::dial::Dialer;
use crate::node::{Handle, NoStore};
use crate::proto::raft as wire;
use crate::proto::raft::leadership_server::{Leadership, LeadershipServer};

use super::{leader, membership};

/// The implementation of the service.
pub(crate) struct LeadershipService {
    handle: Handle<NoStore>,
    dialer: Dialer,
}

impl LeadershipService {
    pub(crate) fn server(handle: Handle<NoStore>, dialer: Dialer) -> LeadershipServer<Self> {
        LeadershipServer::new(Self { handle, dialer })
    }
}

#[tonic::async_trait]
impl Leadership for LeadershipService {
    async fn transfer(
        &self,
        request: Request<wire::TransferRequest>,
    ) -> Result<Response<wire::TransferReply>, Status> {
        let (_, extensions, wire::TransferRequest { route }) = request.into_parts();
        leader::check(&self.handle, &extensions, route)?;
        let from = route.unwrap_or_default().from;
        let caller = self.handle.members().into_iter().find(|member| member.id.get() == from);
        let caller = caller.ok_or_else(|| Status::permission_denied("the caller is no member"))?;
        let address = membership::parse_address(&caller.peer_addr)?;
        let confirmed =
            health_client::health(&self.dialer.to_member(from), &address, PREFERRED_LEADER).await;
        confirmed.map_err(|why| {
            Status::permission_denied(format!("node {from} is not confirmed as preferred: {why}"))
        })?;
        self.handle.transfer_leadership(Some(caller.id)).await.map_err(to_status)?;
        Ok(Response::new(wire::TransferReply {}))
    }
}
