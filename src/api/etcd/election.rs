//! `v3electionpb.Election`. Its errors are like those of locks.

use futures_util::future::BoxFuture;
use tonic::{Request, Response, Status};

use crate::api::pipeline::response_body::Handover;
use crate::api::pipeline::router;
use crate::proto::v3electionpb as pb;
use crate::proto::v3electionpb::election_server::{Election, ElectionServer};
use crate::server::{LeaderKey, Observer, Outcome};

use super::context::Context;
use super::convert;
use super::encode::Parts;
use super::identity::caller;
use super::lock::uncoded;
use super::messages::{Collect, NextMessage};

/// The implementation of the service.
pub(crate) struct ElectionService {
    context: Context,
}

impl ElectionService {
    pub(crate) fn server(context: Context) -> ElectionServer<Self> {
        let decode_max = context.decode_bytes_max();
        ElectionServer::new(Self { context })
            .max_decoding_message_size(decode_max)
            .max_encoding_message_size(crate::api::ANSWER_BYTES_MAX)
    }
}

/// What an observer sees, as messages.
struct Leaders {
    observer: Observer,
    context: Context,
}

impl Leaders {
    async fn see(&mut self) -> NextMessage {
        let Outcome { response: (revision, leader), term, reservation } =
            self.observer.next().await.map_err(uncoded)?;
        let header = Some(self.context.header(revision, term));
        let message = pb::LeaderResponse { header, kv: Some(convert::key_value(leader)) };
        Ok(Some((Parts::message(&message), reservation)))
    }
}

impl Collect for Leaders {
    fn next(&mut self) -> BoxFuture<'_, NextMessage> {
        Box::pin(self.see())
    }
}

fn given(leader: Option<pb::LeaderKey>) -> Result<LeaderKey, Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let pb::LeaderKey { name, key, rev, lease } = leader;
    Ok(LeaderKey { name, key, rev, lease })
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<pb::CampaignRequest>,
    ) -> Result<Response<pb::CampaignResponse>, Status> {
        let caller = caller(&request);
        let pb::CampaignRequest { name, lease, value } = request.into_inner();
        let won = self.context.server.campaign(&caller, name, lease, value).await;
        let won = won.map_err(uncoded)?;
        let LeaderKey { name, key, rev, lease } = won.leader;
        let header = Some(self.context.header_now(won.revision));
        let leader = Some(pb::LeaderKey { name, key, rev, lease });
        Ok(Response::new(pb::CampaignResponse { header, leader }))
    }

    async fn proclaim(
        &self,
        request: Request<pb::ProclaimRequest>,
    ) -> Result<Response<pb::ProclaimResponse>, Status> {
        let caller = caller(&request);
        let pb::ProclaimRequest { leader, value } = request.into_inner();
        let proclaimed = self.context.server.proclaim(&caller, given(leader)?, value).await;
        let proclaimed = proclaimed.map_err(uncoded)?;
        let header = Some(self.context.header(proclaimed.response.revision, proclaimed.term));
        Ok(Response::new(pb::ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<pb::LeaderResponse>, Status> {
        let caller = caller(&request);
        let name = request.into_inner().name;
        let found = self.context.server.leader_of(&caller, &name).await;
        let Outcome { response: (revision, leader), term, reservation } = found.map_err(uncoded)?;
        let header = Some(self.context.header(revision, term));
        let kv = Some(convert::key_value(leader));
        self.context.respond(pb::LeaderResponse { header, kv }, reservation)
    }

    /// Always empty: `multiplex` replaces the body of the response by one with the messages.
    type ObserveStream = tokio_stream::Empty<Result<pb::LeaderResponse, Status>>;

    async fn observe(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let caller = caller(&request);
        let requires_leader = router::requires_leader(request.metadata().as_ref());
        let name = request.into_inner().name;
        let observer = self.context.server.observe(&caller, &name, requires_leader);
        let (memory, context) = (self.context.server.response_memory(), self.context.clone());
        let leaders = Box::new(Leaders { observer, context });
        Ok(Handover::streaming(memory, leaders, tokio_stream::empty()))
    }

    async fn resign(
        &self,
        request: Request<pb::ResignRequest>,
    ) -> Result<Response<pb::ResignResponse>, Status> {
        let caller = caller(&request);
        let leader = given(request.into_inner().leader)?;
        let resigned = self.context.server.resign(&caller, leader).await.map_err(uncoded)?;
        let header = Some(self.context.header(resigned.response.revision, resigned.term));
        Ok(Response::new(pb::ResignResponse { header }))
    }
}
