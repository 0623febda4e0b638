//! `raft.v1.Import`: members compare their copies of etcd's data (`etcd::data_dir`).

use std::num::NonZeroU64;

use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Extensions, Request, Response, Status};

use crate::etcd::data_dir::{Offer, Outcome, Position, Successor};
use crate::net::address::HostPort;
use crate::proto::raft as wire;
use crate::proto::raft::import_client::ImportClient;
use crate::proto::raft::import_server::{Import, ImportServer};
use crate::proto::raft::import_state::Stage;
use crate::proto::raft::survey_server::SurveyServer;

use super::callers::parse_address;
use super::survey::SurveyService;

/// The maximum response size: more than twice what the largest cluster needs.
const BYTES_MAX: usize = 64 << 10;

/// The metadata key for [`Outcome::store_checksum`].
const STORE_CHECKSUM: &str = "store-checksum";

/// The progress of a member's import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ImportState {
    Offered(Offer),
    Done(Outcome),
}

/// Implements `raft.v1.Import`. The state is `None` if the member has imported nothing.
pub(crate) struct ImportService(Option<ImportState>);

impl ImportService {
    pub(crate) fn server(state: Option<ImportState>) -> ImportServer<Self> {
        ImportServer::new(Self(state))
    }

    /// The routes that the peer port serves until the members have agreed on the import.
    pub(crate) fn waiting(offer: Offer, surveys: SurveyServer<SurveyService>) -> Routes {
        let offered = Self::server(Some(ImportState::Offered(offer)));
        let routes = Routes::new(offered).add_service(surveys);
        let receive = axum::middleware::map_request(super::limits::receive);
        Routes::from(routes.into_axum_router().layer(receive))
    }
}

#[tonic::async_trait]
impl Import for ImportService {
    async fn state(
        &self,
        _: Request<wire::ImportStateRequest>,
    ) -> Result<Response<wire::ImportState>, Status> {
        let state = self.0.clone().ok_or_else(|| Status::not_found("no etcd data was imported"))?;
        let mut metadata = MetadataMap::new();
        if let ImportState::Done(Outcome { store_checksum: Some(checksum), .. }) = state {
            metadata.insert(STORE_CHECKSUM, checksum.into());
        }
        Ok(Response::from_parts(metadata, encode(state), Extensions::new()))
    }
}

/// Asks the member at the other end of `channel` for the progress of its etcd import.
pub(crate) async fn ask(channel: Channel, metadata: MetadataMap) -> Result<ImportState, Status> {
    let mut client = ImportClient::new(channel).max_decoding_message_size(BYTES_MAX);
    let request = Request::from_parts(metadata, Extensions::new(), wire::ImportStateRequest {});
    let (metadata, state, _) = client.state(request).await?.into_parts();
    decode(state, metadata.get(STORE_CHECKSUM).and_then(|value| value.to_str().ok()?.parse().ok()))
}

fn encode(state: ImportState) -> wire::ImportState {
    let successor = |member: Successor| wire::Successor {
        etcd_id: member.etcd_id,
        id: member.id.get(),
        address: member.address,
        learner: member.is_learner,
    };
    let (cluster, last, progress) = match state {
        ImportState::Offered(Offer { cluster_id, member_id, last, is_candidate }) => {
            let offer = wire::ImportOffer { etcd_id: member_id, candidate: is_candidate };
            (cluster_id, last, Stage::Offer(offer))
        }
        ImportState::Done(Outcome { cluster_id, last, members, .. }) => {
            let members = members.into_iter().map(successor).collect();
            (cluster_id, last, Stage::Outcome(wire::ImportOutcome { members }))
        }
    };
    let last = Some(wire::EntryId { term: last.term, index: last.index });
    wire::ImportState { cluster, last, stage: Some(progress) }
}

fn decode(state: wire::ImportState, store_checksum: Option<u32>) -> Result<ImportState, Status> {
    let incomplete =
        || Status::invalid_argument("the peer's report of its etcd import is incomplete");
    let successor = |member: wire::Successor| {
        let address: HostPort = parse_address(&member.address)?;
        Ok(Successor {
            etcd_id: member.etcd_id,
            id: NonZeroU64::new(member.id).ok_or_else(incomplete)?,
            address: address.to_string(),
            is_learner: member.learner,
        })
    };
    let wire::EntryId { term, index } = state.last.ok_or_else(incomplete)?;
    let (cluster_id, last) = (state.cluster, Position { term, index });
    Ok(match state.stage.ok_or_else(incomplete)? {
        Stage::Offer(wire::ImportOffer { etcd_id: member_id, candidate: is_candidate }) => {
            ImportState::Offered(Offer { cluster_id, member_id, last, is_candidate })
        }
        Stage::Outcome(outcome) => {
            let members = outcome.members.into_iter().map(successor);
            let members = members.collect::<Result<_, Status>>()?;
            ImportState::Done(Outcome { cluster_id, last, members, store_checksum })
        }
    })
}
