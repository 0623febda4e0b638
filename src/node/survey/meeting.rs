//! The two reports of one survey call, and the two questions that come before their content:
//!
//! 1. Is the sender a *witness*, whose report may change this member? That depends on where the
//!    report came from, because settings get copied and a report can be forged.
//! 2. Do the two belong together, so that their histories can be *compared*? Equal cluster ids are
//!    not enough. Many clusters share an id, and addresses get mistyped or reused.

use crate::raft::NodeId;
use crate::storage::{Fence, FenceReason, Reporter};
use crate::testpoints::mutate;

use super::report::Report;
use super::types::Settings;
use super::{compare, succession};

#[derive(Clone, Copy, Debug)]
pub(super) struct Meeting<'a> {
    pub(super) own: &'a Report,
    pub(super) sender: &'a Report,
    /// The address at which the sender has answered. `None` if the sender has called this member.
    pub(super) asked: Option<&'a str>,
}

impl Meeting<'_> {
    /// Whether the sender's report may change this member. A member with data heeds only the answer
    /// to its own call. A member without data also heeds a caller that has some, because it may not
    /// know that caller's address.
    ///
    /// A known member is heard only at its listed address. Example: a machine of an earlier trial
    /// boots, and calls as member 1. The real member 1 answers at that member's address.
    ///
    /// A forced cluster is heard at the address of any member, and nowhere else. Example: a drill
    /// forces a copy of member 1's volume on another host. Members 2 and 3 continue.
    pub(super) fn is_witness(&self, settings: &Settings) -> bool {
        let Self { own, sender, asked } = *self;
        mutate!(CallerHeeded => return true);
        let is_heard = asked.is_some() || (own.is_unused && sender.has_history());
        let is_forced = own.has_history() && succession::is_forced_from_the_history_of(sender, own);
        mutate!(ForcedCopyObeyed if is_forced => return is_heard);
        let is_in_place = if is_forced {
            !own.targets.is_empty()
        } else {
            self.is_at_listed_address() || !own.has_met(sender.id)
        };
        // An empty member needs its peers' lineage, even if they can only dial. If it could form a
        // cluster, it must not overlook data anywhere.
        let is_needed = !own.has_history() && (own.knows(sender) || !settings.initial.is_empty());
        is_heard && (is_in_place || is_needed)
    }

    /// Whether the sender has answered at the address that this member lists for the sender's id.
    pub(super) fn is_at_listed_address(&self) -> bool {
        self.own.targets.contains(&self.sender.id)
    }

    /// Whether the sender expects this member's id at this member's address.
    pub(super) fn is_listed_by_sender(&self) -> bool {
        let Self { own, sender, asked } = *self;
        if asked.is_some() {
            sender.members.get(&own.id).is_some_and(|at| at.eq_ignore_ascii_case(&own.address))
        } else {
            sender.targets.contains(&own.id)
        }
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

    /// Whether the two belong together: one lists the other, or a force has split them.
    pub(super) fn is_compared(&self, settings: &Settings) -> bool {
        let Self { own, sender, .. } = *self;
        mutate!(UnlistedCompared => return true);
        (self.is_at_listed_address() && is_of_one_deployment(own, sender))
            || (self.is_listed_by_sender() && is_of_one_deployment(sender, own))
            || succession::is_forced_from_the_history_of(sender, own)
            || self.may_forbid_a_new_cluster(settings)
    }

    /// Whether this member has no client data, and the sender may show that it must not begin a
    /// cluster. Weak evidence is enough, because the member has nothing to lose.
    fn may_forbid_a_new_cluster(&self, settings: &Settings) -> bool {
        let Self { own, sender, asked } = *self;
        let may_form = !settings.initial.is_empty();
        let is_asked = self.is_at_listed_address() || (asked.is_some() && may_form);
        // Example: member 1 began alone, and was removed. It returns empty, and knows no peer.
        let is_removed = settings.initial.len() == 1
            && sender.cluster_id == own.cluster_id
            && sender.removed.contains(&own.id);
        // Example: member 1 is forced, and removes members 2 and 3. If they return empty, member
        // 1's report keeps them from forming the old cluster again.
        let is_of_family = sender.family == Some(own.cluster_id) && sender.has_history();
        let is_successor =
            sender.has_left(own) || (is_of_family && sender.cluster_id != own.cluster_id);
        let is_succeeded = may_form && own.is_unused && is_successor;
        mutate!(SuccessorUnheard => let is_succeeded = false);
        (!own.has_history() && (is_asked || is_removed)) || is_succeeded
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

/// Whether `listed` is the member that the member list of `owner` means, and no stranger at that
/// member's address.
///
/// Example: two clusters have members 1 to 3 and the same token. By a typo, member 1 of one cluster
/// calls member 2 of the other. Their other addresses differ, so neither member stops.
fn is_of_one_deployment(owner: &Report, listed: &Report) -> bool {
    // Without a common directory id, the listed member must be an initial member. Only initial
    // members can begin a second history by accident: joined members get existing data.
    let is_initial_member = listed.is_initial_member;
    mutate!(JoinerClaimed => let is_initial_member = true);
    owner.shares_a_directory(listed) || (is_initial_member && !conflict(owner, listed))
}

/// Whether the two member lists conflict, which indicates unrelated clusters. They conflict if they
/// give one member different addresses. But an address in `RAFT_PEERS` may just be stale. So the
/// difference is ignored if one side has never met that member, and the lists agree on some address
/// besides that of the `listed` member.
///
/// Example: member 1 starts empty with an old address for member 3, and member 2 calls it. They
/// agree on member 2's address, so there is no conflict.
fn conflict(owner: &Report, listed: &Report) -> bool {
    mutate!(ConflictIgnored => return false);
    let agree =
        |id: &NodeId| Some(owner.members.get(id)?.eq_ignore_ascii_case(listed.members.get(id)?));
    let ids = || owner.members.keys();
    let agree_on_another = ids().any(|id| *id != listed.id && agree(id) == Some(true));
    mutate!(EmptyInitialMemberClaimed => let agree_on_another = true);
    let have_met = |id| owner.directory_of(id).is_some() && listed.directory_of(id).is_some();
    ids().any(|id| agree(id) == Some(false) && (have_met(*id) || !agree_on_another))
}
