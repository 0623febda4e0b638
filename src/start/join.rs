//! Asks a running cluster to accept this node.
//!
//! The response contains the id of the cluster and its members. The node begins with an empty
//! configuration, so it can neither vote nor campaign. The leader connects to it and sends it the
//! log. Once it has data, later starts need no request.
//!
//! A member whose directory is damaged, or fenced for a rebuild, sends the same request with a new
//! directory id (`raft::rejoin`). Its old data are removed only after the cluster has accepted the
//! request. The cluster refuses if the old data belong to another cluster, or if the cluster was
//! formed anew without those data.

use tracing::info;

use crate::net::address::HostPort;
use crate::proto::raft as wire;
use crate::raft::{DirectoryId, NodeId, Term};
use crate::storage::{self, Disk, PeerDirectories, Rejoined};

use super::identity::{Bootstrap, Identity};

/// The kind of join request. A member that rejoins keeps its previous role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applicant {
    Voter,
    Replica,
    /// A member that asks to be rebuilt. `is_empty` means that its directory has no data.
    /// `contacts` are the peer addresses that the directory's fence records.
    Lost {
        is_empty: bool,
        contacts: Vec<HostPort>,
    },
    /// The cluster has already accepted this member and its data directory, but has sent no data
    /// yet. The member repeats its request to learn the current member list.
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
    /// The joining node's data directory may hold the only copy of some data.
    OnlyCopy,
    /// The node asks to be rebuilt, but was never a member of this cluster.
    NoMember,
    /// The requested id was removed and cannot be reused. The value is a free id.
    IdSpent(NodeId),
    /// The requested member id already belongs to a member at another address.
    IdInUse,
    /// The node asks to be rebuilt, but the cluster lists its id at another address.
    OtherAddress(NodeId),
    /// The cluster has called the address that the node claims, and has not reached the node there.
    NotAtAddress,
    /// The cluster admits a new member only after `etcdctl member add`.
    NotAdded,
    /// Like `NotAdded`, but root's password would do too.
    NoRootPassword,
    /// The cluster's only voter could form a new cluster alone.
    FounderFormsAlone,
    /// The member with this id already has the requested address.
    AddressInUse(NodeId),
    /// Any other permanent refusal. The text says what to do.
    Other,
}

/// Builds the join request. `offered` is the new directory id for a member that asks to be rebuilt.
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

/// Handles an accepted join request: empties the directory if `reply` assigns a new directory id,
/// and returns the cluster.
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
            info!(by = %join_target, term, "accepted for a rebuild; this member begins again with \
                                            an empty directory");
        }
        // Keep the cluster id that the directory has recorded. If the cluster has changed its id
        // since, the other members later make this member rebuild its directory.
        Ok(None) => cluster_id = storage::identity(disk)?.map_or(cluster_id, |own| own.cluster_id),
    }
    let peers = reply
        .members
        .into_iter()
        .filter_map(|member| Some((NodeId::new(member.id)?, member.address)));
    let peers: Vec<_> = peers.filter(|(id, at)| id.get() != request.id && !at.is_empty()).collect();
    let cluster = format!("{:016x}", reply.cluster);
    info!(by = %join_target, cluster, members = peers.len(), "joined");
    Ok(Ok(Bootstrap::joined(cluster_id, peers)))
}

/// The new directory id if the directory must be emptied, or `None` if it is kept. A zero in the
/// `reply` means that the field is missing.
fn new_directory(
    offered: Option<DirectoryId>,
    reply: &wire::JoinReply,
) -> Result<Option<DirectoryId>, &'static str> {
    let accepted = DirectoryId(reply.directory_id);
    match offered {
        None if reply.cluster == 0 => Err("the join response has no cluster id"),
        None => Ok(None),
        Some(_) if reply.cluster == 0 || reply.term == 0 || accepted.0 == 0 => {
            Err("the response to a rebuild lacks the cluster id, the term or the directory id")
        }
        // If the reply repeats the offered directory id, the cluster has accepted this directory
        // before. Keep the directory, because it may record votes that the member has cast.
        Some(offered) => Ok((offered != accepted).then_some(accepted)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_emptied_only_when_the_join_reply_assigns_a_new_directory_id() {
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
