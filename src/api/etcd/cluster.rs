//! `etcdserverpb.Cluster`: listing and changing the members.

use tonic::{Request, Response, Status};

use crate::handlers::{Error, Membership};
use crate::kv::Access;
use crate::net::address::HostPort;
use crate::node::Member;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::cluster_server::{Cluster, ClusterServer};
use crate::raft::{ChangeError, NodeId, TargetRole};

use super::context::Context;
use super::error::to_status;

/// The URL schemes (`http` or `https`) of the members' peer and client addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schemes {
    /// The scheme of peer URLs.
    pub peers: Scheme,
    /// The scheme of client URLs.
    pub clients: Scheme,
}

/// A URL scheme. All members are configured alike, so this member's schemes are used for every
/// member's URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Plain text.
    Http,
    /// TLS.
    Https,
}

impl Scheme {
    /// Returns `Https` if `tls` is true, and `Http` otherwise.
    pub fn of(tls: bool) -> Self {
        if tls { Self::Https } else { Self::Http }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Http => "http://",
            Self::Https => "https://",
        }
    }

    fn url(self, addr: &str) -> String {
        format!("{}{addr}", self.prefix())
    }
}

/// Implements `etcdserverpb.Cluster`.
pub(crate) struct ClusterService {
    context: Context,
    membership: Membership,
    schemes: Schemes,
}

impl ClusterService {
    pub(crate) fn server(context: Context, schemes: Schemes) -> ClusterServer<Self> {
        let decode_max = context.decode_bytes_max();
        let membership = Membership::new(context.server.handle().clone());
        ClusterServer::new(Self { context, membership, schemes })
            .max_decoding_message_size(decode_max)
    }

    /// The response header. Its revision is 0, as in etcd's membership responses.
    fn header(&self) -> pb::ResponseHeader {
        self.context.header_now(0)
    }

    async fn admit_change<T>(&self, request: &Request<T>) -> Result<(), Status> {
        self.context.authorize(request, Access::Administration).await.map(drop)
    }

    fn members(&self) -> Vec<pb::Member> {
        self.membership.list().into_iter().map(|listed| member(listed, self.schemes)).collect()
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        self.context.authorize(&request, Access::Anything).await?;
        if request.get_ref().linearizable {
            self.membership.list_linearizable().await.map_err(to_status)?;
        }
        let (header, members) = (Some(self.header()), self.members());
        Ok(Response::new(pb::MemberListResponse { header, members }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let address = address_in(&request.get_ref().peer_ur_ls, self.schemes.peers);
        let address = address.map_err(to_status)?;
        self.admit_change(&request).await?;
        let request = request.into_inner();
        let role = if request.is_learner {
            TargetRole::Learner
        } else {
            TargetRole::Voter { replaces: None }
        };
        let id = self.membership.add(&address, role).await.map_err(to_status)?;
        let (header, members) = (Some(self.header()), self.members());
        let added = members.iter().find(|member| member.id == id.get()).cloned();
        Ok(Response::new(pb::MemberAddResponse { header, member: added, members }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.admit_change(&request).await?;
        let id = known_id(request.get_ref().id).map_err(to_status)?;
        self.context.server.drain(id).await;
        self.membership.remove(id).await.map_err(to_status)?;
        let (header, members) = (Some(self.header()), self.members());
        Ok(Response::new(pb::MemberRemoveResponse { header, members }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let address = address_in(&request.get_ref().peer_ur_ls, self.schemes.peers);
        let address = address.map_err(to_status)?;
        self.admit_change(&request).await?;
        let request = request.into_inner();
        let id = known_id(request.id).map_err(to_status)?;
        self.membership.update_address(id, &address).await.map_err(to_status)?;
        let (header, members) = (Some(self.header()), self.members());
        Ok(Response::new(pb::MemberUpdateResponse { header, members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        self.admit_change(&request).await?;
        let id = known_id(request.get_ref().id).map_err(to_status)?;
        self.membership.promote(id).await.map_err(to_status)?;
        let (header, members) = (Some(self.header()), self.members());
        Ok(Response::new(pb::MemberPromoteResponse { header, members }))
    }
}

/// Parses a member id. Zero is invalid.
fn known_id(raw: u64) -> Result<NodeId, Error> {
    NodeId::new(raw).ok_or(Error::from(ChangeError::Unknown))
}

/// Parses the peer URLs of a request. There must be exactly one, since a member has one address.
fn address_in(urls: &[String], scheme: Scheme) -> Result<HostPort, Error> {
    let [url] = urls else { return Err(Error::BadUrls) };
    let address = url.strip_prefix(scheme.prefix()).ok_or(Error::BadUrls)?;
    let address = address.strip_suffix('/').unwrap_or(address);
    address.parse().map_err(|_| Error::BadUrls)
}

fn member(member: Member, schemes: Schemes) -> pb::Member {
    // Add the default scheme only if the address has none. A TLS member publishes its extra
    // plain-text addresses with an explicit scheme.
    let client_url =
        |addr: &String| if addr.contains("://") { addr.clone() } else { schemes.clients.url(addr) };
    pb::Member {
        id: member.id.get(),
        name: member.name,
        peer_ur_ls: vec![schemes.peers.url(&member.peer_addr)],
        client_ur_ls: member.client_addrs.iter().map(client_url).collect(),
        is_learner: member.learner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_must_be_one_host_and_port_with_the_right_scheme() {
        let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
        let address_in = |given: &[&str], scheme| {
            address_in(&urls(given), scheme).map(|address| address.to_string())
        };
        assert_eq!(address_in(&["http://node4:5001"], Scheme::Http).expect("plain"), "node4:5001");
        assert_eq!(address_in(&["http://[::1]:5001/"], Scheme::Http).expect("plain"), "[::1]:5001");
        assert_eq!(
            address_in(&["https://node4:5001"], Scheme::Https).expect("plain"),
            "node4:5001"
        );
        assert_eq!(address_in(&["http://node4:5001"], Scheme::Https), Err(Error::BadUrls));
        for bad in [
            &[][..],
            &[""],
            &["node4:5001"],
            &["https://node4:5001"],
            &["http://node4"],
            &["http://node4:5001/path"],
            &["http://node4:5001", "http://node5:5001"],
        ] {
            assert_eq!(address_in(bad, Scheme::Http), Err(Error::BadUrls), "{bad:?}");
        }
    }
}
