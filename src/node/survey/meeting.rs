//! Decides whether the sender of a report is a witness for this member, so that a member of an
//! unrelated cluster never stops this member.
//!
//! Equal cluster ids are not enough. The id depends only on the token and the ids of the initial
//! members, so many clusters share it, and addresses get mistyped or reused.
//!
//! Example: two clusters have members 1 to 3 and the same token. By a typo, member 1 of one cluster
//! calls member 2 of the other. Their other addresses differ, so neither member stops.

use crate::raft::NodeId;
use crate::storage::{Fence, FenceReason, Reporter};
use crate::testpoints::mutate;

use super::compare;
use super::report::Report;
use super::types::Settings;

/// The two reports of one survey call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meeting<'a> {
    pub(super) own: &'a Report,
    pub(super) sender: &'a Report,
    /// The address at which the sender has answered. `None` if the sender has called this member.
    pub(super) asked: Option<&'a str>,
}

impl<'a> Meeting<'a> {
    fn caller(&self) -> &'a Report {
        if self.asked.is_some() { self.own } else { self.sender }
    }

    fn receiver(&self) -> &'a Report {
        if self.asked.is_some() { self.sender } else { self.own }
    }

    /// Whether the receiver is the member that the caller expects at the called address.
    pub(super) fn is_listed(&self) -> bool {
        self.caller().targets.contains(&self.receiver().id)
    }

    /// The address at which the sender has answered, if this member expects the sender there.
    pub(super) fn listed_address(&self) -> Option<&'a str> {
        self.asked.filter(|_| self.is_listed())
    }

    /// Whether the sender says nothing about this member's cluster or its addresses. That holds for
    /// a process without a cluster, a process with this member's id, and a leftover of an earlier
    /// import.
    ///
    /// A revert to etcd keeps terms and indexes, so a leaderless log that ends within the imported
    /// log has nothing newer. Example: a cluster is reverted to etcd and migrated again. Member 3's
    /// directory from the first migration must not stop member 1.
    pub(super) fn is_disregarded(&self, settings: &Settings) -> bool {
        let Self { own, sender, .. } = *self;
        let is_leftover = settings.imported.is_some_and(|end| sender.last <= end)
            && own.is_apart_from(sender)
            && sender.has_history()
            && !sender.has_quorum();
        sender.is_inquiry() || sender.id == own.id || is_leftover
    }

    /// Whether this member compares its history with the sender's.
    pub(super) fn is_compared(&self, settings: &Settings) -> bool {
        let Self { own, sender, asked } = *self;
        // An empty member that could form a cluster accepts evidence from any address that it
        // surveys. It has no data to lose, and must not form a second cluster.
        let may_form = !settings.initial.is_empty();
        let is_asked = asked.is_some() && !own.has_history() && (self.is_listed() || may_form);
        // A member without client data also accepts evidence from a forced or restored successor
        // cluster that no longer lists it. Example: member 1 forces a new cluster and removes
        // members 2 and 3. If members 2 and 3 return empty, member 1's report keeps them from
        // forming the old cluster again.
        let is_of_family = sender.family == Some(own.cluster_id) && sender.has_history();
        let is_successor =
            sender.has_left(own) || (is_of_family && sender.cluster_id != own.cluster_id);
        let is_succeeded = may_form && own.is_unused && is_successor;
        mutate!(SuccessorUnheard => let is_succeeded = false);
        is_asked || is_succeeded || are_compared(self.caller(), self.receiver())
    }

    /// The fence with which this member stops for `reason`. It names the sender as the witness.
    pub(super) fn fence(&self, reason: FenceReason) -> Fence {
        let Self { own, sender, .. } = *self;
        let contacts = sender.contacts(&own.address);
        let newer = compare::newer(reason, own, sender);
        let reporter = Reporter { id: sender.id, address: sender.address.clone(), newer };
        Fence { reason, contacts, reporter: Some(reporter) }
    }
}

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
