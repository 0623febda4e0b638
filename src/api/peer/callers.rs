//! Checks the member id and the address that a caller of the peer port claims.

use tonic::{Extensions, Status};

use crate::net::address::HostPort;
use crate::net::tls::PeerConnection;
use crate::node::{Handle, NoStore};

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
