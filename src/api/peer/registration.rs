//! `proto.NodeRegistration` on the peer port: the original service of this project.
//!
//! Its messages lack fields that Raft needs: a heartbeat has no term, and a vote request has no log
//! position. So each call does only what is safe without those fields. A registered node becomes a
//! voter, whether it is already running or is started later.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tonic::{Code, Request, Response, Status};

use crate::handlers::{Membership, Registered};
use crate::node::NoStore;
use crate::proto::TOKEN_KEY;
use crate::proto::node::node_registration_server::{NodeRegistration, NodeRegistrationServer};
use crate::proto::node::{
    Empty, NodeInfo, NodeList, RegisterResponse, RequestVoteArgs, RequestVoteReply, Signal,
};
use crate::raft::{NodeId, Term};

use super::admission::Demand;
use super::call_back::Claim;
use super::callers::{self, has_credentials};
use super::membership::{MembershipService, Role};

/// Requests this member's vote on behalf of a candidate with an empty log.
pub(crate) type RequestVote =
    Box<dyn Fn(NodeId, Term) -> BoxFuture<'static, Result<bool, Status>> + Send + Sync>;

/// Implements `proto.NodeRegistration`.
pub(crate) struct Registration {
    joins: Arc<MembershipService>,
    request_vote: RequestVote,
}

impl Registration {
    pub(crate) fn server(
        joins: Arc<MembershipService>,
        request_vote: RequestVote,
    ) -> NodeRegistrationServer<Self> {
        NodeRegistrationServer::new(Self { joins, request_vote })
    }

    fn membership(&self) -> &Membership<NoStore> {
        self.joins.membership()
    }

    fn is_voter(&self, id: NodeId) -> bool {
        self.membership().list().iter().any(|member| member.id == id && !member.learner)
    }
}

#[tonic::async_trait]
impl NodeRegistration for Registration {
    async fn register_node(
        &self,
        request: Request<NodeInfo>,
    ) -> Result<Response<RegisterResponse>, Status> {
        let (metadata, extensions, info) = request.into_parts();
        let id = parse_id(&info.id).ok_or_else(|| {
            Status::invalid_argument(format!("id {:?} is not a positive integer", info.id))
        })?;
        callers::check_caller(&extensions, id.get(), || Some(info.addr.clone()))?;
        let addr = callers::parse_address(&info.addr)?;
        let claim = Claim {
            id,
            address: &addr,
            directory: None,
            metadata: &metadata,
            extensions: &extensions,
        };
        let message = match self.joins.register(&claim, Role::Voter { replaces: None }).await? {
            Registered::Already => format!("node {id} is a member already, at {addr}"),
            Registered::Added => {
                format!("node {id} is a member now, at {addr}: it votes once it has caught up")
            }
        };
        Ok(Response::new(RegisterResponse { message }))
    }

    async fn get_nodes(&self, _: Request<Empty>) -> Result<Response<NodeList>, Status> {
        let members = self.membership().list().into_iter();
        let nodes = members
            .map(|member| NodeInfo { id: member.id.to_string(), addr: member.peer_addr })
            .collect();
        let mut response = Response::new(NodeList { nodes });
        if let Some(hash) = self.membership().token_hash() {
            response.metadata_mut().insert(TOKEN_KEY, hash.into());
        }
        Ok(response)
    }

    /// Says whether this node is connected to a leader. A leader without a quorum does not count.
    async fn send_heart_beat(&self, _: Request<Signal>) -> Result<Response<Signal>, Status> {
        let status = self.membership().handle().status();
        let flag = match status.leader {
            Some(leader) if leader == status.node_id => status.leader_confirmed,
            Some(_) => true,
            None => false,
        };
        Ok(Response::new(Signal { flag }))
    }

    /// Handles a vote request as if the candidate's log were empty. Only voters can get the vote.
    async fn request_vote(
        &self,
        request: Request<RequestVoteArgs>,
    ) -> Result<Response<RequestVoteReply>, Status> {
        let (_, extensions, args) = request.into_parts();
        // The request names a voter without any proof, and can raise this member's term.
        if !has_credentials(&extensions) && self.joins.demand(&extensions, None) != Demand::Nothing
        {
            return Err(Status::permission_denied(
                "this cluster is closed to other hosts, so the call needs a member's certificate \
                 or the secret in RAFT_PEER_SECRET_FILE",
            ));
        }
        let candidate = parse_id(&args.candidate_id);
        if let Some(candidate) = candidate {
            let address = || callers::address_of(self.membership().handle(), candidate.get());
            callers::check_caller(&extensions, candidate.get(), address)?;
        }
        let term = u64::try_from(args.candidate_term).ok().map(Term);
        let vote_granted = match (candidate, term) {
            (Some(candidate), Some(term)) if self.is_voter(candidate) => {
                match (self.request_vote)(candidate, term).await {
                    // Treat a timeout as a denied vote. A member that abstains, for example while
                    // it starts, sends no reply, but this service must answer yes or no.
                    Err(status) if status.code() == Code::DeadlineExceeded => false,
                    granted => granted?,
                }
            }
            (None | Some(_), None | Some(_)) => false,
        };
        Ok(Response::new(RequestVoteReply { vote_granted }))
    }
}

/// Reads the id of a member: a positive number, with decimal digits only.
fn parse_id(text: &str) -> Option<NodeId> {
    let digits_only = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if digits_only { text.parse().ok().and_then(NodeId::new) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_id_parser_accepts_only_positive_decimal_numbers() {
        assert_eq!(parse_id("7").map(NodeId::get), Some(7));
        assert_eq!(parse_id(&u64::MAX.to_string()).map(NodeId::get), Some(u64::MAX));
        for bad in ["", "0", "-1", "+1", " 1", "node1", "0x1", "1.0", "18446744073709551616"] {
            assert_eq!(parse_id(bad), None, "{bad:?}");
        }
    }
}
