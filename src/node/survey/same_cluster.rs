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
    let is_initial_member = receiver.is_initial_member;
    mutate!(JoinerClaimed => let is_initial_member = true);
    is_listed
        && (caller.shares_a_directory(receiver)
            || (is_initial_member && !conflict(caller, receiver)))
}

/// Whether the two have a member of the same id at different addresses. A single address in
/// `RAFT_PEERS` may be out of date, so that counts only if both have met their member, or if they
/// agree on no address but the receiver's.
fn conflict(caller: &Report, receiver: &Report) -> bool {
    mutate!(ConflictIgnored => return false);
    let agree = |id: &NodeId| {
        let (one, other) = (caller.members.get(id)?, receiver.members.get(id)?);
        Some(one.eq_ignore_ascii_case(other))
    };
    let ids = || caller.members.keys();
    let agree_on_another = ids().any(|id| *id != receiver.id && agree(id) == Some(true));
    mutate!(EmptyInitialMemberClaimed => let agree_on_another = true);
    let have_met = |id| caller.directory_of(id).is_some() && receiver.directory_of(id).is_some();
    ids().any(|id| agree(id) == Some(false) && (have_met(*id) || !agree_on_another))
}

/// Whether the two belong to different clusters or histories, whatever follows from that.
pub(super) fn are_apart(one: &Report, other: &Report) -> bool {
    let have_histories = one.has_history() && other.has_history();
    one.cluster_id != other.cluster_id || (have_histories && !one.shares_a_directory(other))
}
