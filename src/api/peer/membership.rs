//! `raft.v1.Membership.Join` and `raft.v1.Replicas.Join`, and the refusals that they share with
//! `NodeRegistration.RegisterNode`.

use std::time::Duration;

use tokio::sync::Semaphore;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

use crate::api::etcd::error::to_status;
use crate::handlers::{self, LostDirectory, NotRegistered};
use crate::net::address::HostPort;
use crate::net::tls::PeerConnection;
use crate::node::survey::{Occupant, Report};
use crate::node::{NoStore, RequestError};
use crate::proto::raft as wire;
use crate::proto::raft::membership_server::Membership;
use crate::proto::raft::replicas_server::Replicas;
use crate::proto::{CAPACITY_KEY, ID_TO_USE_KEY, ONLY_COPY_KEY};
use crate::raft::{
    ADDRESS_BYTES_MAX, ChangeError, DirectoryId, NodeId, REMOVED_MAX, REPLICAS_MAX, Term,
};

use super::call_back::{CallBack, Claim};
use super::callers::{address_of, check_caller, parse_address};

/// Maximum number of rejoin requests that may wait for DNS lookups at once.
const LOOKUPS_MAX: usize = 64;
/// The timeout of a DNS lookup. It is half the timeout of a joining node's request.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

// Every address that is accepted here must fit into the log.
const _: () = assert!(HostPort::BYTES_MAX <= ADDRESS_BYTES_MAX);

/// The status for a failed registration. The code says whether the node should try again.
pub(crate) fn refusal(error: NotRegistered) -> Status {
    let (key, value) = match error {
        NotRegistered::AddressInUse(id) | NotRegistered::IdSpent(id) => (ID_TO_USE_KEY, id.get()),
        NotRegistered::OtherCluster | NotRegistered::MembersEmptied(_) => (ONLY_COPY_KEY, 1),
        _ => return status_of(error),
    };
    let mut status = status_of(error);
    status.metadata_mut().insert(key, value.into());
    status
}

fn status_of(error: NotRegistered) -> Status {
    let why = match error {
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

/// Implements `raft.v1.Membership` and `raft.v1.Replicas`.
pub(crate) struct MembershipService {
    membership: handlers::Membership<NoStore>,
    call_back: CallBack,
    /// Limits how many rejoin requests may wait for DNS lookups at once.
    lookups: Semaphore,
}

impl MembershipService {
    pub(crate) fn new(membership: handlers::Membership<NoStore>, call_back: CallBack) -> Self {
        Self { membership, call_back, lookups: Semaphore::new(LOOKUPS_MAX) }
    }

    fn is_listed(&self, Claim { id, address, .. }: &Claim<'_>) -> bool {
        self.membership
            .list()
            .iter()
            .any(|member| member.id == *id && member.peer_addr == **address)
    }

    async fn call_back(&self, claim: &Claim<'_>) -> Result<Occupant, Status> {
        let handle = self.membership.handle();
        let own = handle.status().node_id;
        let inquiry = Report::inquiry(own, address_of(handle, own.get()).unwrap_or_default());
        self.call_back.check(handle, inquiry, claim).await
    }

    /// Checks that an applicant for a rebuild is the process at the member's address.
    async fn check_rebuild(&self, claim: &Claim<'_>) -> Result<(), Status> {
        let Claim { id, address, directory, extensions, .. } = *claim;
        // Ask for a quorum only if the local member list may be stale. Without a quorum, the other
        // members still have to learn that this applicant waits.
        if !self.is_listed(claim) {
            self.membership.check_address(id, address).await.map_err(refusal_to_rejoin)?;
        }
        // The cluster has accepted this very directory before, so the request changes nothing.
        let named = self.membership.handle().membership().directories.get(&id).copied();
        let is_repeat = named.is_some() && named == directory;
        let has_answered = !is_repeat && self.call_back(claim).await? == Occupant::Applicant;
        self.membership.note_rejoin_request(id, address);
        if has_answered { Ok(()) } else { self.check_caller(extensions, id, address).await }
    }

    /// Checks that a request to rejoin as member `id` comes from that member's `address`, for an
    /// applicant that has not answered there. Callers with a certificate or the peer secret are
    /// exempt. Without this check, any host could permanently replace a member that is down.
    ///
    /// Only the names of existing members are resolved, with one lookup per name at a time, because
    /// a DNS lookup occupies a thread even after its request is cancelled.
    async fn check_caller(
        &self,
        extensions: &Extensions,
        id: NodeId,
        address: &HostPort,
    ) -> Result<(), Status> {
        let connection = match extensions.get::<PeerConnection>() {
            Some(connection) if !connection.is_authenticated() => connection,
            Some(_) | None => return Ok(()),
        };
        self.membership.check_address(id, address).await.map_err(refusal_to_rejoin)?;
        let Ok(_permit) = self.lookups.try_acquire() else {
            return Err(Status::unavailable(
                "too many rejoin requests are waiting for DNS lookups",
            ));
        };
        let found =
            self.call_back.dialer.resolve(address, LOOKUP_TIMEOUT).await.map_err(|error| {
                Status::unavailable(format!("could not resolve the address {address}: {error}"))
            })?;
        let caller = connection.address.map(|caller| caller.ip().to_canonical());
        if found.iter().any(|found| Some(found.to_canonical()) == caller) {
            return Ok(());
        }
        let caller = caller.map_or_else(|| "nowhere".to_owned(), |ip| ip.to_string());
        Err(Status::unavailable(format!(
            "cannot rejoin: the call comes from {caller}, but the member is at {address}. If \
             there is a proxy in between, the members need TLS or RAFT_PEER_SECRET_FILE"
        )))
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
        let directory = Some(DirectoryId(directory_id)).filter(|_| directory_id != 0);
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
            let asks_to_vote = true;
            check_capacity(&self.membership, &metadata, id, asks_to_vote).await?;
            self.membership.register(id, &address, replaces).await.map_err(refusal)?;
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
        let asks_to_vote = false;
        check_capacity(&self.membership, &metadata, id, asks_to_vote).await?;
        self.membership.register_replica(id, address).await.map_err(refusal)?;
        Ok(Response::new(acceptance(&self.membership)))
    }
}

/// Refuses a joining node whose capacity is too small for the cluster's data. The check depends on
/// the node's role. An existing member keeps its current role; for a new member, `asks_to_vote`
/// gives the role. Nodes before release 0.4.0 send no capacity, and always pass.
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

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::net::{IpAddr, SocketAddr};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, RwLock};

    use tokio::time::timeout;
    use tonic::Code;

    use super::*;
    use crate::kv;
    use crate::net::dial::Dialer;
    use crate::node::{Event, Handle, Member, TestEnds};

    const ADDRESS: &str = "node1:5001";

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    /// Builds the service for a cluster whose only member has id 1 and is at [`ADDRESS`].
    fn service(dialer: Dialer) -> MembershipService {
        let member = Member {
            id: id(1),
            name: String::new(),
            peer_addr: ADDRESS.to_owned(),
            client_addrs: Vec::new(),
            learner: false,
            replica: false,
        };
        let machine = Arc::new(RwLock::new(kv::Machine::new()));
        let (handle, ends) = Handle::for_tests(machine, vec![member]);
        let TestEnds { mut requests, .. } = ends;
        tokio::spawn(async move {
            while let Some(event) = requests.recv().await {
                if let Event::Read { reply } = event {
                    let _ = reply.send(Ok(()));
                }
            }
        });
        let call_back = CallBack::new(dialer, MetadataMap::new(), [].into());
        MembershipService::new(handlers::Membership::new(handle.without_store()), call_back)
    }

    /// Runs the caller check for an unauthenticated rejoin request from `ip`.
    async fn check(
        service: &MembershipService,
        ip: IpAddr,
        member: u64,
        address: &str,
    ) -> Result<(), Code> {
        let connection = PeerConnection {
            address: Some(SocketAddr::new(ip, 50_000)),
            ..PeerConnection::default()
        };
        let mut extensions = Extensions::new();
        extensions.insert(connection);
        let address = parse_address(address).expect("an address");
        let checked = service.check_caller(&extensions, id(member), &address).await;
        checked.map_err(|status| status.code())
    }

    #[tokio::test]
    async fn rejoin_must_come_from_the_members_address() {
        let [here, elsewhere] = [1, 2].map(|last: u8| IpAddr::from([10, 0, 0, last]));
        let found = SocketAddr::new(here, 0);
        let service = service(Dialer::with_lookup(move |_| ready(Ok(vec![found]))));
        assert_eq!(check(&service, here, 1, ADDRESS).await, Ok(()));
        assert_eq!(check(&service, elsewhere, 1, ADDRESS).await, Err(Code::Unavailable));
    }

    #[tokio::test(start_paused = true)]
    async fn rejoin_requests_share_one_dns_lookup_even_when_they_are_cancelled() {
        let begun = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&begun);
        let service = service(Dialer::with_lookup(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            pending()
        }));
        let ip = IpAddr::from([10, 0, 0, 1]);
        for _ in 0..100 {
            let check = check(&service, ip, 1, ADDRESS);
            timeout(LOOKUP_TIMEOUT / 2, check).await.expect_err("the DNS lookup never completes");
        }
        assert_eq!(check(&service, ip, 1, ADDRESS).await, Err(Code::Unavailable), "DNS times out");
        // An address that belongs to no member is refused without a lookup.
        assert_eq!(check(&service, ip, 1, "node2:5001").await, Err(Code::Unavailable));
        assert_eq!(check(&service, ip, 2, "node2:5001").await, Err(Code::NotFound));
        assert_eq!(begun.load(Ordering::Relaxed), 1);
    }
}
