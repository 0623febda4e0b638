//! Calls the address that an applicant claims, and refuses the applicant unless it answers there
//! (`node::survey::applicants`).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::Semaphore;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use crate::net::address::HostPort;
use crate::net::address_token::AddressToken;
use crate::net::dial::Dialer;
use crate::net::tls::PeerConnection;
use crate::node::survey::{Application, Occupant, Report};
use crate::node::{Handle, NoStore, clock};
use crate::proto::NOT_AT_ADDRESS_KEY;
use crate::raft::{DirectoryId, NodeId};

use super::{survey, vacant};

/// Maximum number of applicants that are called at once.
const CALLS_MAX: usize = 64;
/// The timeout of each of the lookup, the dial and the response. An applicant waits longer than all
/// three together.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The id and the address that a join request claims.
pub(super) struct Claim<'a> {
    pub(super) id: NodeId,
    pub(super) address: &'a HostPort,
    pub(super) directory: Option<DirectoryId>,
    pub(super) metadata: &'a MetadataMap,
    pub(super) extensions: &'a Extensions,
}

pub(crate) struct CallBack {
    pub(in crate::api) dialer: Dialer,
    /// The metadata that carries the cluster's secret, if there is one.
    credentials: MetadataMap,
    /// The addresses in `RAFT_PEER_OVERRIDES`, at which this member dials those peers.
    overrides: BTreeMap<NodeId, HostPort>,
    calls: Semaphore,
}

impl CallBack {
    pub(crate) fn new(
        dialer: Dialer,
        credentials: MetadataMap,
        overrides: BTreeMap<NodeId, HostPort>,
    ) -> Self {
        Self { dialer, credentials, overrides, calls: Semaphore::new(CALLS_MAX) }
    }

    async fn inquire(&self, address: &HostPort, own: Report) -> Result<Report, Status> {
        let endpoint = self.dialer.endpoint(address, TIMEOUT).timeout(TIMEOUT);
        let connected = self.dialer.connect(&endpoint, TIMEOUT).await;
        let channel = connected.map_err(|error| Status::unavailable(error.to_string()))?;
        survey::exchange(channel, self.credentials.clone(), own).await
    }

    /// Checks that the applicant answers at the claimed address. `own` is the inquiry with which
    /// this member introduces itself.
    pub(super) async fn check(
        &self,
        handle: &Handle<NoStore>,
        own: Report,
        claim: &Claim<'_>,
    ) -> Result<(), Status> {
        let busy = |_| Status::unavailable("too many applicants are being called back");
        let _permit = self.calls.try_acquire().map_err(busy)?;
        let Claim { id, directory, .. } = *claim;
        let address = self.overrides.get(&id).unwrap_or(claim.address);
        let token = AddressToken::read(claim.metadata);
        let answer = self.inquire(address, own).await;
        let occupant = occupant(&answer, id, token);

        let caller = claim.extensions.get::<PeerConnection>().and_then(|from| from.address);
        let caller = caller.map_or_default(|from| from.ip().to_canonical().to_string());
        let application = Application { id, directory, caller };
        if handle.conditions().refused_applicants.admits(application, occupant, clock::unix_ms()) {
            return Ok(());
        }
        let why = match (occupant, answer) {
            (Occupant::Nobody, Err(status)) => status.message().to_owned(),
            _ => "another process answers there".to_owned(),
        };
        let mut status = Status::unavailable(format!(
            "only the process at {address} can be member {id}, and the call to that address has \
             not reached this process: {why}"
        ));
        status.metadata_mut().insert(NOT_AT_ADDRESS_KEY, 1.into());
        Err(status)
    }
}

/// Who has given this `answer`, if the applicant for member `id` has sent `token`. A member with
/// another id counts as nobody, because a stale DNS record can lead to it.
fn occupant(answer: &Result<Report, Status>, id: NodeId, token: Option<AddressToken>) -> Occupant {
    match answer.as_ref().map_err(vacant::label_in) {
        Err(Some(label)) if token.is_some_and(|token| label == vacant::applicant_label(token)) => {
            Occupant::Applicant
        }
        Err(Some(label)) if vacant::is_applicant(label) => Occupant::OtherProcess,
        Ok(report) if report.id == id => Occupant::OtherProcess,
        Ok(_) | Err(_) => Occupant::Nobody,
    }
}
