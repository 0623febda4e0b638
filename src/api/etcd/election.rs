//! `v3electionpb.Election`. As in the lock service, most errors have the code `UNKNOWN`.

use futures_util::stream;
use tonic::Status;
use tonic::body::Body;

use crate::api::pipeline::response_body::{any, small, streamed};
use crate::handlers::{LeaderKey, Outcome};
use crate::proto::v3electionpb as pb;

use super::context::Call;
use super::convert;
use super::encode::Parts;
use super::lock::uncoded;

fn required(leader: Option<pb::LeaderKey>) -> Result<LeaderKey, Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let pb::LeaderKey { name, key, rev, lease } = leader;
    Ok(LeaderKey { name, key, rev, lease })
}

pub(crate) async fn campaign(call: Call, body: Body) -> Result<Body, Status> {
    let pb::CampaignRequest { name, lease, value } = call.receive(body).await?;
    let won = call.context.server.campaign(&call.caller, name, lease, value).await;
    let won = won.map_err(uncoded)?;
    let LeaderKey { name, key, rev, lease } = won.leader;
    let header = Some(call.context.header_now(won.revision));
    let leader = Some(pb::LeaderKey { name, key, rev, lease });
    Ok(small(&pb::CampaignResponse { header, leader }))
}

pub(crate) async fn proclaim(call: Call, body: Body) -> Result<Body, Status> {
    let pb::ProclaimRequest { leader, value } = call.receive(body).await?;
    let outcome = call.context.server.proclaim(&call.caller, required(leader)?, value).await;
    let Outcome { response, term, .. } = outcome.map_err(uncoded)?;
    Ok(small(&pb::ProclaimResponse { header: Some(call.context.header(response.revision, term)) }))
}

pub(crate) async fn leader(call: Call, body: Body) -> Result<Body, Status> {
    let pb::LeaderRequest { name } = call.receive(body).await?;
    let outcome = call.context.server.leader_of(&call.caller, &name).await;
    let Outcome { response: (revision, leader), term, reservation } = outcome.map_err(uncoded)?;
    let header = Some(call.context.header(revision, term));
    let message = pb::LeaderResponse { header, kv: Some(convert::key_value(leader)) };
    any(call.recipient(), reservation, &message)
}

pub(crate) async fn observe(call: Call, body: Body) -> Result<Body, Status> {
    let pb::LeaderRequest { name } = call.receive(body).await?;
    let observer = call.context.server.observe(&call.caller, &name, call.requires_leader);
    let state = (observer, call.context.clone());
    let leaders = stream::try_unfold(state, |(mut observer, context)| async move {
        let outcome = observer.next().await.map_err(uncoded)?;
        let Outcome { response: (revision, leader), term, reservation } = outcome;
        let header = Some(context.header(revision, term));
        let message = pb::LeaderResponse { header, kv: Some(convert::key_value(leader)) };
        Ok(Some(((Parts::message(&message), reservation), (observer, context))))
    });
    Ok(streamed(call.recipient(), leaders))
}

pub(crate) async fn resign(call: Call, body: Body) -> Result<Body, Status> {
    let pb::ResignRequest { leader } = call.receive(body).await?;
    let outcome = call.context.server.resign(&call.caller, required(leader)?).await;
    let Outcome { response, term, .. } = outcome.map_err(uncoded)?;
    Ok(small(&pb::ResignResponse { header: Some(call.context.header(response.revision, term)) }))
}
