//! Asks a running cluster to accept this node.
//!
//! The node sends a join request to one of its [`sponsors`] after the other until one accepts it.
//! The response contains the id of the cluster and its members. The node begins with an empty
//! configuration, so it can neither vote nor campaign. The leader connects to it and sends it the
//! log. Once it has data, later starts need no request.
//!
//! A member whose directory is damaged, or fenced to be rebuilt, sends the same request with the id
//! of a new directory (`raft::rejoin`). If it is restarted after that was accepted, but before it
//! has data, it repeats the request.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Extensions, Request, Status};
use tracing::{info, warn};

use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::proto::CAPACITY_KEY;
use crate::proto::raft as wire;
use crate::proto::raft::membership_client::MembershipClient;
use crate::proto::raft::replicas_client::ReplicasClient;
use crate::raft::{DirectoryId, NodeId, Term};
use crate::storage::{self, PeerDirectories, RealDisk, Rejoined};
use crate::transport::Callee;

use super::ask::{self, Awaited};
use super::bootstrap::Bootstrap;
use super::capacity::Capacity;
use super::error::StartError;
use super::identity::Identity;
use super::listeners::listen_for_peers;
use super::security::Security;
use super::sponsors::{self, Token};
use super::wipe::Lost;

/// How long a member that was accepted before asks for the present members.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(3);

const TOO_OLD: &str = "its release knows no replicas. Upgrade that member, or name a member of \
                       release 0.3.0 or later in RAFT_JOIN";

/// What a node asks to be accepted as.
#[derive(Clone, Copy, Debug)]
enum Applicant<'a> {
    Voter,
    Replica,
    /// A member that has lost its directory. It keeps its role.
    Returning(&'a NewDirectory),
}

/// A request, and the response that accepts it. Zero stands for a field that the response lacks.
#[derive(Clone, Copy, Debug)]
struct Facts {
    /// The directory that was offered in place of a lost one.
    offered: Option<DirectoryId>,
    cluster_id: u64,
    term: Term,
    /// The directory with which the cluster knows this member from now on.
    accepted: DirectoryId,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// The member opens its directory as it is.
    Enter,
    /// It empties its directory, which gets this id.
    BeginAgain(DirectoryId, Rejoined),
    Refuse(&'static str),
}

fn decide(Facts { offered, cluster_id, term, accepted }: Facts) -> Decision {
    match offered {
        None if cluster_id == 0 => Decision::Refuse("the response has no cluster id"),
        None => Decision::Enter,
        Some(_) if cluster_id == 0 || term.0 == 0 || accepted.0 == 0 => {
            Decision::Refuse("its release does not support rejoining after a disk loss")
        }
        // The cluster has accepted this directory before, so its votes count already.
        Some(offered) if offered == accepted => Decision::Enter,
        Some(_) => Decision::BeginAgain(accepted, Rejoined { cluster_id, term }),
    }
}

/// The new data directory of a member that has lost one.
#[derive(Clone, Debug)]
struct NewDirectory {
    id: DirectoryId,
    /// The cluster to which the old data belong, if that can be read.
    cluster: Option<u64>,
    /// The members' directory ids that the lost directory had recorded.
    met: BTreeMap<NodeId, DirectoryId>,
    /// The addresses of the cluster that fenced the lost directory.
    contacts: Vec<HostPort>,
}

impl NewDirectory {
    /// There is no old data.
    fn without_data(id: DirectoryId) -> Self {
        Self { id, cluster: None, met: BTreeMap::new(), contacts: Vec::new() }
    }
}

/// Joins as a new member.
pub(super) async fn join(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    disk: &RealDisk,
    awaited: &Awaited,
) -> Result<Bootstrap, StartError> {
    check_port(config)?;
    let applicant =
        if config.role.joins_as_replica { Applicant::Replica } else { Applicant::Voter };
    let bootstrap = enter(config, identity, security, &identity.join, applicant, awaited).await?;
    // The directory may have been made before the cluster got another id. The members then tell
    // this one that it has to begin again.
    let made_for = storage::identity(disk)?.map(|owner| owner.cluster_id);
    Ok(Bootstrap { cluster_id: made_for.unwrap_or(bootstrap.cluster_id), ..bootstrap })
}

/// Asks the cluster to accept this member with an empty data directory, since its own is lost or
/// damaged. Removes the old data only after the cluster has agreed. A cluster does not agree if the
/// old data do not belong to it, or if it has begun again without them.
pub(crate) async fn rejoin(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    lost: &Lost,
    awaited: &Awaited,
) -> Result<Bootstrap, StartError> {
    let mut new_directory = NewDirectory::without_data(DirectoryId::new(0, rand::random()));
    new_directory.contacts.clone_from(&lost.contacts);
    if !lost.is_empty {
        let disk = RealDisk::open(&config.data_dir)?;
        new_directory.cluster = storage::cluster(&disk)?;
        new_directory.met = storage::recorded_directories(&disk);
    }
    // Recently seen addresses come first: the configured ones may be gone.
    let configured = identity.others.iter().filter(|other| !lost.contacts.contains(other));
    let others: Vec<_> = lost.contacts.iter().chain(configured).cloned().collect();
    enter(config, identity, security, &others, Applicant::Returning(&new_directory), awaited).await
}

/// Asks again with a directory that was accepted, to learn the present members. `None` if nobody
/// answers: the configured members may all have been replaced, and the present ones call this
/// member only once it listens.
pub(super) async fn repeat_rejoin(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    disk: &RealDisk,
    awaited: &Awaited,
) -> Result<Option<Bootstrap>, StartError> {
    check_port(config)?;
    let own = PeerDirectories::open(disk, DirectoryId::new(0, rand::random()))?.own();
    let new_directory = NewDirectory::without_data(own);
    let asked = enter(
        config,
        identity,
        security,
        &identity.others,
        Applicant::Returning(&new_directory),
        awaited,
    );
    tokio::time::timeout(REPEAT_TIMEOUT, asked).await.ok().transpose()
}

/// A node that joined and could not listen would be a member that never starts. The peer port is
/// closed again, since nothing is served there yet. The caller holds the client port.
fn check_port(config: &NodeConfig) -> Result<(), StartError> {
    listen_for_peers(config, &[]).map(drop)
}

async fn enter(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    addrs: &[HostPort],
    applicant: Applicant<'_>,
    awaited: &Awaited,
) -> Result<Bootstrap, StartError> {
    let new_directory = match applicant {
        Applicant::Returning(new_directory) => Some(new_directory),
        Applicant::Voter | Applicant::Replica => None,
    };
    let request = request(config, identity, new_directory);
    let contacts = new_directory.map(|new| &new.contacts[..]);
    // A cluster id is better evidence than a token. And etcd ignores the token of a member that
    // joins, so its flags often lack it.
    let token =
        Token::of(config, identity).filter(|_| request.cluster == 0 && !identity.is_launched);
    let goal = if new_directory.is_some() { "rebuild" } else { "accept" };
    let (mut backoff, mut logged) = (ask::backoff(), BTreeSet::new());
    awaited.set(format!("waits for its cluster to {goal} it"));
    let (addr, reply) = 'answered: loop {
        let (sponsors, mut failures) =
            sponsors::find(&security.client, identity, token, addrs).await;
        for addr in sponsors {
            match send(security, addr, applicant, &request, Capacity::of(config)).await {
                Err(status) if !is_final(&status, addr, contacts) => {
                    failures.insert(0, (addr, status.message().to_owned()));
                }
                answer => break 'answered (addr, answer),
            }
        }
        // An address that has not answered may still lead to a later release.
        if failures.iter().filter(|(_, why)| why == TOO_OLD).count() == addrs.len().max(1) {
            break (&addrs[0], Err(Status::unimplemented(TOO_OLD)));
        }
        let reasons: Vec<_> = failures.iter().map(|(addr, why)| format!("{addr}: {why}")).collect();
        awaited.set(format!("waits for its cluster to {goal} it ({})", reasons.join("; ")));
        for (addr, why) in failures {
            if logged.insert((addr, why.clone())) {
                warn!(%addr, why, "not accepted yet; retrying");
            }
        }
        tokio::time::sleep(backoff.wait()).await;
    };
    let refused = |why: &str| StartError::JoinRefused { addr: addr.clone(), why: why.to_owned() };
    let reply = reply.map_err(|status| refused(status.message()))?;
    let facts = Facts {
        offered: new_directory.map(|new| new.id),
        cluster_id: reply.cluster,
        term: Term(reply.term),
        accepted: DirectoryId(reply.directory_id),
    };
    match decide(facts) {
        Decision::Enter => {}
        Decision::BeginAgain(directory, rejoined) => {
            storage::begin_again(&RealDisk::open(&config.data_dir)?, directory, rejoined)?;
            info!(
                by = %addr,
                term = reply.term,
                "this member begins again with an empty directory"
            );
        }
        Decision::Refuse(why) => return Err(refused(why)),
    }
    let peers: Vec<_> = reply
        .members
        .into_iter()
        .filter_map(|member| Some((NodeId::new(member.id)?, member.address)))
        .filter(|(id, address)| *id != identity.node_id() && !address.is_empty())
        .collect();
    info!(by = %addr, cluster = format!("{:016x}", reply.cluster), members = peers.len(), "joined");
    Ok(Bootstrap::joined(reply.cluster, peers))
}

fn request(
    config: &NodeConfig,
    identity: &Identity,
    new_directory: Option<&NewDirectory>,
) -> wire::JoinRequest {
    let met = new_directory.into_iter().flat_map(|new| &new.met);
    let met = met.map(|(id, directory)| wire::Directory {
        id: id.get(),
        directory_id: directory.fingerprint().0,
    });
    wire::JoinRequest {
        id: identity.id.get(),
        address: identity.address.to_string(),
        replaces: config.replaces.map_or(0, NonZeroU64::get),
        directory_id: new_directory.map_or(0, |new| new.id.0),
        cluster: new_directory.and_then(|new| new.cluster).unwrap_or_default(),
        met: met.collect(),
    }
}

async fn send(
    security: &Security,
    addr: &HostPort,
    applicant: Applicant<'_>,
    request: &wire::JoinRequest,
    capacity: Capacity,
) -> Result<wire::JoinReply, Status> {
    let call = async |channel, mut metadata: MetadataMap| {
        let capacity = serde_json::to_vec(&capacity).expect("numbers");
        metadata.insert_bin(CAPACITY_KEY, MetadataValue::from_bytes(&capacity));
        let request = Request::from_parts(metadata, Extensions::new(), request.clone());
        if !matches!(applicant, Applicant::Replica) {
            return Ok(MembershipClient::new(channel).join(request).await?.into_inner());
        }
        match ReplicasClient::new(channel).join(request).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Err(Status::unimplemented(TOO_OLD))
            }
            reply => Ok(reply?.into_inner()),
        }
    };
    security.client.call_peer(Callee::Address(addr), ask::TIMEOUTS, call).await
}

/// Whether no member would accept the request, now or later. A member that rejoins has `contacts`.
/// Its other addresses may have been reused, and the refusal of another cluster must not end it.
fn is_final(status: &Status, by: &HostPort, contacts: Option<&[HostPort]>) -> bool {
    match status.code() {
        Code::InvalidArgument | Code::AlreadyExists | Code::FailedPrecondition => {
            contacts.is_none_or(|contacts| contacts.is_empty() || contacts.contains(by))
        }
        Code::NotFound => contacts.is_none_or(|contacts| contacts.contains(by)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_cluster_ends_a_rejoin() {
        let [own, other] = ["a:1", "b:1"].map(|addr| addr.parse::<HostPort>().unwrap());
        let (unknown, removed) = (Status::not_found(""), Status::failed_precondition(""));
        let contacts = Some(std::slice::from_ref(&own));
        for status in [&unknown, &removed] {
            assert!(is_final(status, &own, contacts) && !is_final(status, &other, contacts));
            assert!(is_final(status, &other, None), "a node that joins has no cluster yet");
        }
        assert!(is_final(&removed, &other, Some(&[])) && !is_final(&unknown, &other, Some(&[])));
    }

    #[test]
    fn directory_is_emptied_only_for_a_complete_response_that_names_another() {
        let lacks_id = || Decision::Refuse("the response has no cluster id");
        let is_old =
            || Decision::Refuse("its release does not support rejoining after a disk loss");
        let rejoined = Rejoined { cluster_id: 7, term: Term(3) };
        for (offered, [cluster_id, term, accepted], expected) in [
            (None, [7, 0, 0], Decision::Enter),
            (None, [7, 3, 6], Decision::Enter),
            (None, [0, 3, 6], lacks_id()),
            (Some(5), [7, 3, 5], Decision::Enter),
            (Some(5), [7, 3, 6], Decision::BeginAgain(DirectoryId(6), rejoined)),
            (Some(5), [0, 3, 6], is_old()),
            (Some(5), [7, 0, 6], is_old()),
            (Some(5), [7, 3, 0], is_old()),
        ] {
            let (offered, accepted) = (offered.map(DirectoryId), DirectoryId(accepted));
            let facts = Facts { offered, cluster_id, term: Term(term), accepted };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }
}
