//! Sends a join request to a member, and decodes the reason if the member refuses.

use std::time::Duration;

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Extensions, Request, Status};

use crate::api::peer::root_proof::Permit;
use crate::config::Config;
use crate::net::address::HostPort;
use crate::os::threads::off_loop;
use crate::proto::raft as wire;
use crate::proto::raft::membership_client::MembershipClient;
use crate::proto::raft::replicas_client::ReplicasClient;
use crate::proto::{
    CAPACITY_KEY, FORMS_ALONE_KEY, ID_TO_USE_KEY, NOT_ADDED_KEY, NOT_AT_ADDRESS_KEY, ONLY_COPY_KEY,
    ROOT_PROOF_KEY,
};
use crate::raft::NodeId;
use crate::start::capacity::Capacity;
use crate::start::join::{Applicant, Declined, Why};
use crate::start::security::root_password;
use crate::transport::{AddressToken, CallTimeouts, Callee, PeerClient};

const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a join request. It is long, because the response needs a leader and a quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a repeated join request. It is short, because a member that was already accepted
/// can start without a response.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn send(
    config: &Config,
    client: &PeerClient,
    applicant: &Applicant,
    join_target: &HostPort,
    request: wire::JoinRequest,
    token: AddressToken,
) -> Result<wire::JoinReply, Declined> {
    let response =
        if *applicant == Applicant::Rejoined { REPEAT_TIMEOUT } else { RESPONSE_TIMEOUT };
    let timeouts = CallTimeouts { dial: DIAL_TIMEOUT, response };
    let ask = |proof: Option<Vec<u8>>| {
        let request = request.clone();
        let call = async move |channel, mut metadata: MetadataMap| {
            let capacity = serde_json::to_vec(&Capacity::of(config)).expect("numbers");
            metadata.insert_bin(CAPACITY_KEY, MetadataValue::from_bytes(&capacity));
            if let Some(proof) = proof {
                metadata.insert_bin(ROOT_PROOF_KEY, MetadataValue::from_bytes(&proof));
            }
            token.add_to(&mut metadata);
            let request = Request::from_parts(metadata, Extensions::new(), request);
            match applicant {
                Applicant::Replica => ReplicasClient::new(channel).join(request).await,
                _ => MembershipClient::new(channel).join(request).await,
            }
        };
        client.call_peer(Callee::Address(join_target), timeouts, call)
    };
    let mut reply = ask(None).await;
    if let Err(refusal) = &reply
        && let Some(proof) = root_proof(config, &request, refusal).await
    {
        reply = ask(Some(proof)).await;
    }
    Ok(reply.map_err(|status| Declined::of(&status))?.into_inner())
}

/// The proof of root's password, if `refusal` asks for one and this node has the password.
async fn root_proof(
    config: &Config,
    request: &wire::JoinRequest,
    refusal: &Status,
) -> Option<Vec<u8>> {
    let challenge = challenge_in(refusal)?.to_owned();
    let password = root_password(config).ok()??;
    let wire::JoinRequest { id, address, replaces, .. } = request.clone();
    let prove = move || Ok(Permit { id, address: &address, replaces }.proof(&password, &challenge));
    off_loop(prove).await.ok()?
}

fn challenge_in(refusal: &Status) -> Option<&str> {
    refusal.metadata().get(NOT_ADDED_KEY)?.to_str().ok().filter(|text| !text.is_empty())
}

impl Declined {
    fn of(status: &Status) -> Self {
        let id = status.metadata().get(ID_TO_USE_KEY);
        let why =
            match (status.code(), id.and_then(|id| NodeId::new(id.to_str().ok()?.parse().ok()?))) {
                (Code::NotFound, _) => Why::NoMember,
                (Code::FailedPrecondition, Some(id)) => Why::IdSpent(id),
                (Code::AlreadyExists, Some(id)) => Why::AddressInUse(id),
                (Code::Unavailable, Some(id)) => Why::OtherAddress(id),
                (Code::AlreadyExists, None) => Why::IdInUse,
                (Code::InvalidArgument | Code::FailedPrecondition, _) => Why::Other,
                _ if status.metadata().contains_key(ONLY_COPY_KEY) => Why::OnlyCopy,
                _ if status.metadata().contains_key(NOT_AT_ADDRESS_KEY) => Why::NotAtAddress,
                _ if status.metadata().contains_key(FORMS_ALONE_KEY) => Why::FounderFormsAlone,
                _ if challenge_in(status).is_some() => Why::NoRootPassword,
                _ if status.metadata().contains_key(NOT_ADDED_KEY) => Why::NotAdded,
                _ => Why::NotNow,
            };
        Self { why, text: status.message().to_owned() }
    }
}
