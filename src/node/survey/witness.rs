//! Strangers stop nobody: decides whether two processes that met are members of one cluster.
//!
//! The cluster id does not show that. It depends only on the token and the ids of the initial
//! members, so many clusters have the same, and addresses are mistyped and reused.

use crate::raft::NodeId;
use crate::testpoints::mutate;

use super::report::Report;

/// Whether the two sides of a survey may be compared. Each member surveys all of its peers, so it
/// is enough to compare in the surveys that a member sends to the address that it has for a peer.
pub(super) fn are_compared(caller: &Report, receiver: &Report) -> bool {
    let is_listed = caller.targets.contains(&receiver.id);
    mutate!(UnlistedCompared => let is_listed = true);
    // Only a founder can begin a second history by accident. A member that joined got its data
    // from the cluster that accepted it.
    let is_founder = receiver.is_founder;
    mutate!(JoinerClaimed => let is_founder = true);
    is_listed
        && (caller.shares_a_directory(receiver) || (is_founder && !conflict(caller, receiver)))
}

/// Whether each has met a member of the same id at another address.
fn conflict(one: &Report, other: &Report) -> bool {
    mutate!(ConflictIgnored => return false);
    let differs = |(id, address): (&NodeId, &String)| {
        let have_met = one.directory_of(*id).is_some() && other.directory_of(*id).is_some();
        have_met && other.members.get(id).is_some_and(|its| !its.eq_ignore_ascii_case(address))
    };
    one.members.iter().any(differs)
}

/// Whether the two belong to different clusters or histories, whatever follows from that.
pub(super) fn are_apart(one: &Report, other: &Report) -> bool {
    let have_histories = one.has_history() && other.has_history();
    one.cluster_id != other.cluster_id || (have_histories && !one.shares_a_directory(other))
}
