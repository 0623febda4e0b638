//! Checks the member id and the address that a caller of the peer port claims.

use std::sync::Arc;
use std::time::Instant;

use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use crate::net::address::HostPort;
use crate::net::guesses::Guesses;
use crate::net::tls::PeerConnection;
use crate::node::{Handle, NoStore};
use crate::proto::DIRECTORY_ID_KEY;
use crate::proto::raft as wire;
use crate::raft::{DirectoryId, NodeId};

/// Tells members from other hosts, for the calls that do not pass through the transport.
#[derive(Clone)]
pub(crate) struct Callers {
    is_current: Arc<dyn Fn(NodeId, DirectoryId) -> bool + Send + Sync>,
    guesses: Arc<Guesses>,
}

impl Callers {
    /// `is_current` says whether a directory id is the one that is recorded for a member.
    pub(crate) fn new(
        is_current: impl Fn(NodeId, DirectoryId) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { is_current: Arc::new(is_current), guesses: Arc::new(Guesses::new(Instant::now())) }
    }

    /// Whether `directory`, which a caller has presented, is the directory id of member `id`.
    pub(super) fn is_directory_of(&self, id: NodeId, directory: DirectoryId) -> bool {
        self.guesses.check(Instant::now(), || (self.is_current)(id, directory))
    }

    /// Whether a call has the cluster's credentials, or the directory id of member `id`.
    pub(super) fn is_member(
        &self,
        id: u64,
        metadata: &MetadataMap,
        extensions: &Extensions,
    ) -> bool {
        let directory = metadata.get(DIRECTORY_ID_KEY);
        let directory = directory.and_then(|text| DirectoryId::parse(text.to_str().ok()?));
        let claim = NodeId::new(id).zip(directory);
        has_credentials(extensions)
            || claim.is_some_and(|(id, directory)| self.is_directory_of(id, directory))
    }

    /// Refuses a call that is meant for another member or cluster, or whose caller is not the
    /// member that it claims to be.
    pub(super) fn check_route(
        &self,
        handle: &Handle<NoStore>,
        metadata: &MetadataMap,
        extensions: &Extensions,
        route: Option<wire::Route>,
    ) -> Result<(), Status> {
        let status = handle.status();
        let is_meant = |route: &wire::Route| {
            (route.cluster, route.to) == (status.cluster_id, status.node_id.get())
        };
        let Some(wire::Route { from, .. }) = route.filter(is_meant) else {
            return Err(Status::invalid_argument(format!(
                "the request is addressed to another member or cluster: {route:?}"
            )));
        };
        check_caller(extensions, from, || address_of(handle, from))?;
        if self.is_member(from, metadata, extensions) {
            Ok(())
        } else {
            Err(Status::permission_denied(format!("the caller has not proved to be member {from}")))
        }
    }
}

/// Whether the caller has a certificate of the members' CA, or the members' secret.
pub(super) fn has_credentials(extensions: &Extensions) -> bool {
    extensions.get::<PeerConnection>().is_some_and(PeerConnection::is_authenticated)
}

/// Refuses the caller unless its certificate matches the member `id` at the peer `address`.
pub(super) fn check_caller(
    extensions: &Extensions,
    id: u64,
    address: impl FnOnce() -> Option<String>,
) -> Result<(), Status> {
    let Some(connection) = extensions.get::<PeerConnection>() else { return Ok(()) };
    let checked = connection.check_member_at(id, address);
    checked.map_err(|why| Status::permission_denied(why.to_string()))
}

/// The peer address of the member `id`, according to the local member list.
pub(super) fn address_of(handle: &Handle<NoStore>, id: u64) -> Option<String> {
    handle.members().into_iter().find(|member| member.id.get() == id).map(|found| found.peer_addr)
}

/// Reads the address of a member in a request.
pub(super) fn parse_address(text: &str) -> Result<HostPort, Status> {
    let refused = |why| Status::invalid_argument(format!("addr {text:?} {why}"));
    text.parse::<HostPort>().map_err(refused)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn peer_address_without_a_port_is_refused_as_an_invalid_argument() {
        let status = parse_address("node1").expect_err("there is no port");
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains("host:port"), "{status}");
    }
}
