//! Asks a running cluster to accept this node.
//!
//! The response contains the id of the cluster and its members. The node begins with an empty
//! configuration, so it can neither vote nor campaign. The leader connects to it and sends it the
//! log. Once it has data, later starts need no request.
//!
//! A member whose directory is damaged, or fenced to be rebuilt, sends the same request with the id
//! of a new directory (`raft::rejoin`). The old data are removed only after the cluster has agreed.
//! A cluster does not agree if they do not belong to it, or if it has begun again without them.

use tracing::info;

use crate::net::address::HostPort;
use crate::proto::raft as wire;
use crate::raft::{DirectoryId, NodeId, Term};
use crate::storage::{self, Disk, PeerDirectories, Rejoined};

use super::identity::{Bootstrap, Identity};

/// What a node asks to be accepted as. A member that returns keeps its role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applicant {
    Voter,
    Replica,
    /// A member that has lost its directory, which `is_empty` if it has no data of any cluster.
    /// `contacts` are the addresses of the cluster that fenced the directory.
    Lost {
        is_empty: bool,
        contacts: Vec<HostPort>,
    },
    /// A member that was accepted with this directory, and has no data yet. It asks again to learn
    /// the present members.
    Rejoined,
}

/// The answer of a member that has not accepted a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declined {
    pub why: Why,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    NotNow,
    TooOld,
    /// The directory has data that the cluster may lack.
    OnlyCopy,
    /// The cluster has never had the member that asks to be rebuilt.
    NoMember,
    /// The id was removed. This one is free.
    IdSpent(NodeId),
    /// A member at another address has the id.
    IdInUse,
    /// The cluster has this member, which asks to be rebuilt, at another address.
    OtherAddress(NodeId),
    /// This member has the address.
    AddressInUse(NodeId),
    /// A lasting reason, whose remedy is in the text.
    Other,
}

/// A member that has lost its directory asks for the `offered` one.
pub(super) fn request<D: Disk>(
    disk: &D,
    identity: &Identity,
    applicant: &Applicant,
    replaces: Option<NodeId>,
    offered: DirectoryId,
) -> Result<wire::JoinRequest, storage::Error> {
    let offered = match applicant {
        Applicant::Voter | Applicant::Replica => None,
        Applicant::Lost { .. } => Some(offered),
        Applicant::Rejoined => Some(PeerDirectories::open(disk, offered)?.own()),
    };
    let mut request = wire::JoinRequest {
        id: identity.id.get(),
        address: identity.address.to_string(),
        replaces: replaces.map_or(0, NodeId::get),
        directory_id: offered.unwrap_or_default().0,
        ..wire::JoinRequest::default()
    };
    if let Applicant::Lost { is_empty: false, .. } = applicant {
        request.cluster = storage::cluster(disk)?.unwrap_or_default();
        request.met.extend(storage::recorded_directories(disk).into_iter().map(|(id, known)| {
            wire::Directory { id: id.get(), directory_id: known.fingerprint().0 }
        }));
    }
    Ok(request)
}

/// Acts on the `reply` with which the `join_target` has accepted the `request`.
pub(super) fn on_acceptance<D: Disk>(
    disk: &D,
    request: &wire::JoinRequest,
    join_target: &HostPort,
    reply: wire::JoinReply,
) -> Result<Result<Bootstrap, Declined>, storage::Error> {
    let offered = (request.directory_id != 0).then_some(DirectoryId(request.directory_id));
    let mut cluster_id = reply.cluster;
    match new_directory(offered, &reply) {
        Err(text) => return Ok(Err(Declined { why: Why::Other, text: text.to_owned() })),
        Ok(Some(directory)) => {
            storage::begin_again(disk, directory, Rejoined { cluster_id, term: Term(reply.term) })?;
            let term = reply.term;
            info!(by = %join_target, term, "this member begins again with an empty directory");
        }
        // The directory may have been made before the cluster got another id. The members then
        // tell this one that it has to begin again.
        Ok(None) => cluster_id = storage::identity(disk)?.map_or(cluster_id, |own| own.cluster_id),
    }
    let peers =
        reply.members.into_iter().filter_map(|one| Some((NodeId::new(one.id)?, one.address)));
    let peers: Vec<_> = peers.filter(|(id, at)| id.get() != request.id && !at.is_empty()).collect();
    let cluster = format!("{:016x}", reply.cluster);
    info!(by = %join_target, cluster, members = peers.len(), "joined");
    Ok(Ok(Bootstrap::joined(cluster_id, peers)))
}

/// The id with which the directory begins again, or `None` if it stays. Zero stands for a field
/// that the `reply` lacks.
fn new_directory(
    offered: Option<DirectoryId>,
    reply: &wire::JoinReply,
) -> Result<Option<DirectoryId>, &'static str> {
    let accepted = DirectoryId(reply.directory_id);
    match offered {
        None if reply.cluster == 0 => Err("the response has no cluster id"),
        None => Ok(None),
        Some(_) if reply.cluster == 0 || reply.term == 0 || accepted.0 == 0 => {
            Err("its release does not support rejoining after a disk loss")
        }
        // If the cluster has accepted this directory before, its votes count already.
        Some(offered) => Ok((offered != accepted).then_some(accepted)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_emptied_only_for_a_complete_response_that_names_another() {
        for (offered, [cluster, term, directory_id], expected) in [
            (None, [7, 0, 0], Some(None)),
            (None, [7, 3, 6], Some(None)),
            (None, [0, 3, 6], None),
            (Some(5), [7, 3, 5], Some(None)),
            (Some(5), [7, 3, 6], Some(Some(DirectoryId(6)))),
            (Some(5), [0, 3, 6], None),
            (Some(5), [7, 0, 6], None),
            (Some(5), [7, 3, 0], None),
        ] {
            let reply = wire::JoinReply { cluster, term, directory_id, members: Vec::new() };
            assert_eq!(new_directory(offered.map(DirectoryId), &reply).ok(), expected, "{reply:?}");
        }
    }
}
