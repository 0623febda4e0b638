//! Decides what a member does about the sender of a report, from their [`Relation`] and the
//! member's own state. No relation stops both sides.

use crate::raft::NodeId;
use crate::storage::FenceReason::{self, Cloned, ClusterLeft, Emptied, Replaced, Superseded};
use crate::testpoints::mutate;

use super::meeting::Meeting;
use super::relation::Relation;
use super::report::Report;
use super::succession;
use super::types::Finding;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Ignore,
    /// Keep running, and log the finding.
    Log(Finding),
    /// Count the sender as a peer, and compare the two logs.
    Cooperate,
    /// Exit as a removed member.
    Leave,
    /// Fence the directory.
    Stop(FenceReason),
    /// Fence the directory after a wait, unless a peer disproves the reason meanwhile.
    StopUnless(Disproof, FenceReason),
}

/// What shows that the sender's cluster does not replace this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disproof {
    /// The member that has forced the sender's cluster still takes part in this cluster.
    OriginalRuns(NodeId),
    /// A member of this cluster has had a leader since its start.
    ClusterServes,
}

#[allow(clippy::match_same_arms, reason = "a table")]
pub(super) fn response(relation: Relation, meeting: &Meeting) -> Response {
    use Response::{Cooperate, Ignore, Leave, Log, Stop, StopUnless};
    let Meeting { own, sender, .. } = *meeting;
    // A member without client data has nothing to lose, so it is rebuilt instead of exiting.
    let or_emptied = |reason| if own.is_unused { Emptied } else { reason };
    match relation {
        Relation::Starting if awaits_restore(meeting) => Stop(Emptied),
        Relation::Starting | Relation::Unconfirmed => Ignore,

        // Of two processes with one directory, the process at the member's address continues.
        Relation::Clone if meeting.listed_address().is_none() => Log(Finding::Clone),
        Relation::Clone if sender.has_left(own) => Stop(ClusterLeft),
        Relation::Clone => Stop(Cloned),

        Relation::SameHistory => Cooperate,
        Relation::FormerCluster => Leave,
        Relation::OwnCluster => Stop(Emptied),

        Relation::OlderHistory => Stop(or_emptied(Superseded)),
        Relation::YoungerHistory if sender.has_history() => Log(Finding::OtherHistory),
        Relation::YoungerHistory => Ignore,

        Relation::Successor if !is_forced_by_removed_member(sender, own) => {
            match possible_original(own, sender) {
                Some(original) => {
                    StopUnless(Disproof::OriginalRuns(original), or_emptied(ClusterLeft))
                }
                None => Stop(or_emptied(ClusterLeft)),
            }
        }
        Relation::Predecessor
            if is_forced_by_removed_member(own, sender) && sender.has_quorum() =>
        {
            Stop(or_emptied(Cloned))
        }
        Relation::Sibling if succession::yields_to_sibling(own, sender) => {
            Stop(or_emptied(ClusterLeft))
        }
        Relation::Restored if sender.has_quorum() => Stop(or_emptied(Replaced)),
        // Old machines that boot serve nothing. A serving quorum goes on, because a drill that
        // reuses one dead member's address looks the same.
        Relation::RestoredElsewhere if sender.has_quorum() && own.is_starting => {
            StopUnless(Disproof::ClusterServes, or_emptied(Replaced))
        }
        Relation::Successor
        | Relation::Predecessor
        | Relation::Sibling
        | Relation::Restored
        | Relation::RestoredElsewhere
        | Relation::Unrelated => Log(Finding::Stranger),
    }
}

/// Whether the sender is an initial member that waits to restore a backup, while this member of the
/// same cluster family holds no client data.
///
/// Example: members 1 and 2 form an empty cluster between two steps of a restore. When member 3
/// starts with `RAFT_RESTORE`, they are fenced.
fn awaits_restore(meeting: &Meeting) -> bool {
    let Meeting { own, sender, .. } = *meeting;
    let is_listed = meeting.listed_address().is_some();
    sender.names_backup && sender.family == Some(own.cluster_id) && is_listed && own.is_unused
}

/// Whether the `old` cluster has removed the member that created the `forced` cluster. The forced
/// cluster then counts as a copy.
///
/// Example: member 3 is removed, and its old volume is forced into a new cluster. Members 1 and 2
/// continue, and member 3 stops if they have a leader.
fn is_forced_by_removed_member(forced: &Report, old: &Report) -> bool {
    mutate!(RemovedCopyObeyed => return false);
    forced.ancestry.force_from(old.cluster_id).is_some_and(|force| old.removed.contains(&force.by))
}

/// The member that has forced the sender's cluster, if that cluster may come from a mere copy of
/// the member's volume. A cluster that answers at a member's address is no copy.
///
/// Example: a drill forces a new cluster from a copy of member 1 on another host. Members 2 and 3
/// continue if the real member 1 answers.
fn possible_original(own: &Report, sender: &Report) -> Option<NodeId> {
    mutate!(ForcedCopyObeyed => return None);
    let force = sender.ancestry.force_from(own.cluster_id)?;
    (own.has_history() && own.targets.is_empty()).then_some(force.by)
}
