//! Decides whether two processes belong to the same cluster, so that a member of an unrelated
//! cluster never stops this member.
//!
//! Equal cluster ids are not enough. The id depends only on the token and the ids of the initial
//! members, so many clusters share it, and addresses get mistyped or reused.
//!
//! Example: two clusters have members 1 to 3 and the same token. By a typo, member 1 of one cluster
//! calls member 2 of the other. Their other addresses differ, so neither member stops.

use crate::raft::NodeId;
use crate::testpoints::mutate;

use super::report::Report;

/// Whether the histories of `caller` and `receiver` may be compared. The receiver must be the
/// member that the caller expects at the called address. All members of a cluster are still
/// compared, because each surveys all of its peers.
pub(super) fn are_compared(caller: &Report, receiver: &Report) -> bool {
    let is_listed = caller.targets.contains(&receiver.id);
    mutate!(UnlistedCompared => let is_listed = true);
    // If the reports have no directory id in common, the receiver must be an initial member. Only
    // initial members can begin a second history by accident: joined members get existing data.
    let is_initial_member = receiver.is_initial_member;
    mutate!(JoinerClaimed => let is_initial_member = true);
    is_listed
        && (caller.shares_a_directory(receiver)
            || (is_initial_member && !conflict(caller, receiver)))
}

/// Whether the two member lists conflict, which indicates unrelated clusters. They conflict if they
/// give one member different addresses. But an address in `RAFT_PEERS` may just be stale. So the
/// difference is ignored if one side has never met that member, and the lists agree on some address
/// besides the receiver's.
///
/// Example: member 1 starts empty with an old address for member 3, and member 2 calls it. They
/// agree on member 2's address, so there is no conflict.
fn conflict(caller: &Report, receiver: &Report) -> bool {
    mutate!(ConflictIgnored => return false);
    let agree = |id: &NodeId| {
        let at_caller = caller.members.get(id)?;
        let at_receiver = receiver.members.get(id)?;
        Some(at_caller.eq_ignore_ascii_case(at_receiver))
    };
    let ids = || caller.members.keys();
    let agree_on_another = ids().any(|id| *id != receiver.id && agree(id) == Some(true));
    mutate!(EmptyInitialMemberClaimed => let agree_on_another = true);
    let have_met = |id| caller.directory_of(id).is_some() && receiver.directory_of(id).is_some();
    ids().any(|id| agree(id) == Some(false) && (have_met(*id) || !agree_on_another))
}

/// Whether the two members belong to different clusters or histories. This alone is no reason to
/// stop either member.
pub(super) fn are_apart(first: &Report, second: &Report) -> bool {
    let have_histories = first.has_history() && second.has_history();
    first.cluster_id != second.cluster_id || (have_histories && !first.shares_a_directory(second))
}
