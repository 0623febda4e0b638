//! `raft.v1.Membership.Join` and `raft.v1.Replicas.Join`, and the one path by which they and
//! `NodeRegistration.RegisterNode` add a member.

use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

use crate::api::etcd::error::to_status;
use crate::handlers::{self, LostDirectory, NewMember, NotRegistered, Registered};
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::node::{NoStore, RequestError};
use crate::proto::raft as wire;
use crate::proto::raft::membership_server::Membership;
use crate::proto::raft::replicas_server::Replicas;
use crate::proto::{CAPACITY_KEY, FORMS_ALONE_KEY, ID_TO_USE_KEY, ONLY_COPY_KEY};
use crate::raft::{
    ADDRESS_BYTES_MAX, ChangeError, DirectoryId, NodeId, REMOVED_MAX, REPLICAS_MAX, Term,
};

use super::admission::{self, Admission, Demand, Facts};
use super::call_back::{CallBack, Claim};
use super::callers::{Callers, address_of, check_caller, has_credentials, parse_address};
use super::root_proof::Permit;

// Every address that is accepted here must fit into the log.
const _: () = assert!(HostPort::BYTES_MAX <= ADDRESS_BYTES_MAX);

/// The status for a failed registration. The code says whether the node should try again.
fn refusal(error: NotRegistered) -> Status {
    let (key, value) = match error {
        NotRegistered::AddressInUse(id) | NotRegistered::IdSpent(id) => (ID_TO_USE_KEY, id.get()),
        NotRegistered::OtherCluster | NotRegistered::MembersEmptied(_) => (ONLY_COPY_KEY, 1),
        NotRegistered::FounderFormsAlone => (FORMS_ALONE_KEY, 1),
        _ => return status_of(error),
    };
    let mut status = status_of(error);
    status.metadata_mut().insert(key, value.into());
    status
}

fn status_of(error: NotRegistered) -> Status {
    let why = match error {
        NotRegistered::NotAdded => return admission::not_added(),
        NotRegistered::IdInUse { id, address } => {
            return Status::already_exists(format!(
                "node {id} is a member already, at {address}: a new machine needs an id that was \
                 never used; `etcdctl member update` moves a member to another address"
            ));
        }
        NotRegistered::AddressInUse(id) => {
            return Status::already_exists(format!(
                "node {id} has this address. If this machine takes over from node {id}, start it \
                 with RAFT_NODE_ID={id} and without RAFT_REPLACES: the cluster rebuilds the \
                 member. Otherwise choose another address"
            ));
        }
        NotRegistered::IdSpent(free) => {
            return Status::failed_precondition(format!(
                "{}, or the id counts as removed because {REMOVED_MAX} members with higher ids \
                 were removed. Start the node with an empty directory, with RAFT_JOIN instead of \
                 RAFT_PEERS, and with RAFT_NODE_ID={free}",
                ChangeError::WasRemoved
            ));
        }
        NotRegistered::OtherCluster => {
            return Status::unavailable(
                "the node cannot rejoin: its data belongs to another cluster, and may be the \
                 only copy",
            );
        }
        NotRegistered::MembersEmptied(ids) => {
            let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
            return Status::unavailable(format!(
                "members {} have lost their data since this node first saw them, so the \
                 data directory of this node may hold the only copy. Copy the directory if its \
                 data may be needed. Then empty it, so that the node can rejoin",
                ids.join(", ")
            ));
        }
        NotRegistered::FounderFormsAlone => {
            return Status::unavailable(
                "the cluster's only voter would form a second cluster if it lost its disk, so it \
                 adds no voter until it runs with RAFT_BOOTSTRAP=never and RAFT_JOIN",
            );
        }
        NotRegistered::TooManyReplicas => {
            return Status::failed_precondition(format!(
                "a cluster has at most {REPLICAS_MAX} replicas: remove one with `etcdctl member \
                 remove`"
            ));
        }
        NotRegistered::Request(RequestError::Change(why)) => why,
        NotRegistered::Request(error) => return to_status(error),
    };
    let text = why.to_string();
    match why {
        ChangeError::InProgress | ChangeError::LeaderNotReady | ChangeError::InTouch => {
            Status::unavailable(text)
        }
        ChangeError::Exists => Status::already_exists(text),
        ChangeError::Unknown => Status::not_found(text),
        ChangeError::WasRemoved
        | ChangeError::NotLearner
        | ChangeError::NotCaughtUp
        | ChangeError::NoQuorum
        | ChangeError::TooMany
        | ChangeError::NoChange => Status::failed_precondition(text),
    }
}

/// The status for a refused rejoin of a member that has lost its data directory. Unlike `refusal`,
/// this makes a missing quorum and a wrong address retryable, because the quorum may return, and an
/// operator may correct the address.
fn refusal_to_rejoin(error: NotRegistered) -> Status {
    match error {
        NotRegistered::IdInUse { id, address } => {
            let mut status = Status::unavailable(format!(
                "cannot rejoin from a different address: node {id} is the member at {address}; \
                 set RAFT_PEER_ADVERTISE to that address if this machine is node {id}. Otherwise \
                 give this machine an id that was never used"
            ));
            status.metadata_mut().insert(ID_TO_USE_KEY, id.get().into());
            status
        }
        NotRegistered::Request(RequestError::Change(ChangeError::NoQuorum)) => Status::unavailable(
            "cannot rejoin while the other members have no quorum: this member may have held the \
             only copy of some writes",
        ),
        other => refusal(other),
    }
}

/// The role in which a node asks to join.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Voter { replaces: Option<NodeId> },
    Replica,
}

/// The checks that a caller of the peer port has to pass.
pub(crate) struct Guards {
    pub(crate) callers: Callers,
    pub(crate) admission: Admission,
    pub(crate) call_back: CallBack,
}

/// Implements `raft.v1.Membership` and `raft.v1.Replicas`.
pub(crate) struct MembershipService {
    membership: handlers::Membership<NoStore>,
    guards: Guards,
}

impl MembershipService {
    pub(crate) fn new(membership: handlers::Membership<NoStore>, guards: Guards) -> Self {
        Self { membership, guards }
    }

    pub(super) fn membership(&self) -> &handlers::Membership<NoStore> {
        &self.membership
    }

    fn is_listed(&self, Claim { id, address, .. }: &Claim<'_>) -> bool {
        self.membership
            .list()
            .iter()
            .any(|member| member.id == *id && member.peer_addr == **address)
    }

    async fn call_back(&self, claim: &Claim<'_>) -> Result<(), Status> {
        let handle = self.membership.handle();
        let own = handle.status().node_id;
        let inquiry = Report::inquiry(own, address_of(handle, own.get()).unwrap_or_default());
        self.guards.call_back.check(handle, inquiry, claim).await
    }

    /// What the caller needs in order to become a member, by this member's applied state.
    pub(super) fn demand(&self, extensions: &Extensions, address: Option<&HostPort>) -> Demand {
        let Admission { policy, is_pod, .. } = &self.guards.admission;
        policy.demand(Facts {
            has_credentials: has_credentials(extensions),
            is_pod: address.is_some_and(is_pod),
            are_logins_on: self.membership.handle().auth().revision().is_some(),
        })
    }

    /// Checks that a node which is no member may add itself.
    async fn check_admission(&self, claim: &Claim<'_>, role: Role) -> Result<(), Status> {
        let Claim { id, address, metadata, extensions, .. } = *claim;
        match self.demand(extensions, Some(address)) {
            Demand::Nothing => Ok(()),
            Demand::AnswerAtAddress => self.call_back(claim).await,
            Demand::RootPassword => {
                let replaces = match role {
                    Role::Voter { replaces } => replaces.map_or(0, NodeId::get),
                    Role::Replica => 0,
                };
                let permit = Permit { id: id.get(), address: address.as_str(), replaces };
                self.guards.admission.check_password(permit, metadata).await
            }
            Demand::Addition => Err(admission::not_added()),
        }
    }

    /// Ensures that the node is a member at its address. Every new member passes through here.
    pub(super) async fn register(
        &self,
        claim: &Claim<'_>,
        role: Role,
    ) -> Result<Registered, Status> {
        let Claim { id, address, metadata, .. } = *claim;
        // Catch up first: this member may not know yet that logins are on.
        self.membership.handle().read_index().await.map_err(to_status)?;
        let admitted = self.check_admission(claim, role).await;
        if admitted.is_ok() || self.is_listed(claim) {
            let asks_to_vote = matches!(role, Role::Voter { .. });
            check_capacity(&self.membership, metadata, id, asks_to_vote).await?;
        }
        let new_member = if admitted.is_ok() { NewMember::Admitted } else { NewMember::Refused };
        let registered = match role {
            Role::Voter { replaces } => {
                self.membership.register(id, address, replaces, new_member).await
            }
            Role::Replica => self.membership.register_replica(id, address, new_member).await,
        };
        registered.map_err(|error| match (error, admitted) {
            (NotRegistered::NotAdded, Err(why)) => why,
            (error, _) => refusal(error),
        })
    }

    /// Checks that an applicant for a rebuild is the process at the member's address. Without this
    /// check, any host could take the place of a member that is down.
    async fn check_rebuild(&self, claim: &Claim<'_>) -> Result<(), Status> {
        let Claim { id, address, directory, .. } = *claim;
        // Ask for a quorum only if the local member list may be stale. Without a quorum, the other
        // members still have to learn that this applicant waits.
        if !self.is_listed(claim) {
            self.membership.check_address(id, address).await.map_err(refusal_to_rejoin)?;
        }
        // The cluster has accepted this very directory before, so the request changes nothing.
        let named = self.membership.handle().membership().directories.get(&id).copied();
        let is_repeat = directory.is_some_and(|directory| {
            self.guards.callers.is_directory_of(id, directory) && named == Some(directory)
        });
        if !is_repeat {
            self.call_back(claim).await?;
        }
        self.membership.note_rejoin_request(id, address);
        Ok(())
    }
}

#[tonic::async_trait]
impl Membership for MembershipService {
    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let wire::JoinRequest { id, address, replaces, directory_id, cluster, met } = request;
        check_caller(&extensions, id, || Some(address.clone()))?;
        let id = NodeId::new(id).ok_or_else(|| Status::invalid_argument("id is 0"))?;
        let replaces = NodeId::new(replaces);
        if replaces == Some(id) {
            return Err(Status::invalid_argument(format!("node {id} cannot replace itself")));
        }
        let address = parse_address(&address)?;
        let directory = (directory_id != 0).then_some(DirectoryId(directory_id));
        let claim = Claim {
            id,
            address: &address,
            directory,
            metadata: &metadata,
            extensions: &extensions,
        };
        let (directory, term) = if directory_id == 0 {
            // A new member that replaces nobody takes nobody's place.
            if self.is_listed(&claim) || replaces.is_some() {
                self.call_back(&claim).await?;
            }
            self.register(&claim, Role::Voter { replaces }).await?;
            (DirectoryId(0), Term(0))
        } else {
            let cluster = Some(cluster).filter(|cluster| *cluster != 0);
            // Check the cluster id first. A member of another cluster must get this retryable
            // error, and not a permanent one from the later checks.
            if cluster
                .is_some_and(|claimed| claimed != self.membership.handle().status().cluster_id)
            {
                return Err(refusal_to_rejoin(NotRegistered::OtherCluster));
            }
            self.check_rebuild(&claim).await?;
            self.membership.check_address(id, &address).await.map_err(refusal_to_rejoin)?;
            let asks_to_vote = true;
            check_capacity(&self.membership, &metadata, id, asks_to_vote).await?;
            let met = met.into_iter();
            let met = met
                .filter_map(|peer| Some((NodeId::new(peer.id)?, DirectoryId(peer.directory_id))));
            let lost = LostDirectory { cluster, met: met.collect() };
            let directory = DirectoryId(directory_id);
            let rejoined = self.membership.rejoin(id, &address, directory, &lost).await;
            rejoined.map_err(refusal_to_rejoin)?
        };
        let reply = acceptance(&self.membership);
        Ok(Response::new(wire::JoinReply { term: term.0, directory_id: directory.0, ..reply }))
    }
}

#[tonic::async_trait]
impl Replicas for MembershipService {
    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinReply>, Status> {
        let (metadata, extensions, wire::JoinRequest { id, address, .. }) = request.into_parts();
        check_caller(&extensions, id, || Some(address.clone()))?;
        let id = NodeId::new(id).ok_or_else(|| Status::invalid_argument("id is 0"))?;
        let address = &parse_address(&address)?;
        let claim =
            Claim { id, address, directory: None, metadata: &metadata, extensions: &extensions };
        if self.is_listed(&claim) {
            self.call_back(&claim).await?;
        }
        self.register(&claim, Role::Replica).await?;
        Ok(Response::new(acceptance(&self.membership)))
    }
}

/// Refuses a joining node whose capacity is too small for the cluster's data. The check depends on
/// the node's role. An existing member keeps its current role; for a new member, `asks_to_vote`
/// gives the role. A request without a capacity passes, because the check only protects the node
/// that asks.
async fn check_capacity(
    membership: &handlers::Membership<NoStore>,
    metadata: &MetadataMap,
    id: NodeId,
    asks_to_vote: bool,
) -> Result<(), Status> {
    let bytes = metadata.get_bin(CAPACITY_KEY).and_then(|value| value.to_bytes().ok());
    let Some(capacity) = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()) else {
        return Ok(());
    };
    let handle = membership.handle();
    handle.read_index().await.map_err(to_status)?;
    let config = handle.membership();
    let votes = if config.is_member(id) { !config.stays_learner(id) } else { asks_to_vote };
    let checked = handle.space().check_node(capacity, votes);
    checked.map_err(|why| Status::failed_precondition(why.to_string()))
}

/// Builds the reply to a successful join: the cluster id and the members' addresses.
fn acceptance(membership: &handlers::Membership<NoStore>) -> wire::JoinReply {
    let members = membership.list().into_iter();
    let members = members
        .map(|member| wire::Address { id: member.id.get(), address: member.peer_addr })
        .collect();
    let cluster = membership.handle().status().cluster_id;
    wire::JoinReply { cluster, members, ..wire::JoinReply::default() }
}
