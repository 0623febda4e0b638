//! The table of what a member does about each [`Relation`]. Every stop that the survey decides is
//! a row of this table, and no relation stops both sides.

use crate::storage::FenceReason::{
    self, Cloned, ClusterLeft, Contradicted, Emptied, Replaced, RolledBack, Superseded,
};

use super::relation::Relation;
use super::types::Finding;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Ignore,
    /// Keep running, and log the finding.
    Log(Finding),
    /// Count the sender as a peer.
    Cooperate,
    /// Exit as a removed member.
    Leave,
    /// Fence the directory.
    Stop(FenceReason),
    /// Cooperate, and fence the directory once the peers can rebuild it.
    StopForRebuild(FenceReason),
    /// Fence the directory after a wait, unless a member of this cluster has had a leader since its
    /// start.
    StopUnlessServing(FenceReason),
}

/// The response to a witness. `is_unused` says that this member has no client data.
pub(super) fn to_witness(relation: Relation, is_unused: bool) -> Response {
    use Response::{Cooperate, Ignore, Leave, Log, Stop, StopForRebuild, StopUnlessServing};
    // A member without client data has nothing to lose, so it is rebuilt instead of exiting.
    let or_emptied = |reason| if is_unused { Emptied } else { reason };
    match relation {
        Relation::SameHistory => Cooperate,

        Relation::OwnCluster => Stop(Emptied),
        Relation::Ahead => StopForRebuild(RolledBack),
        Relation::FormerCluster => Leave,
        Relation::Original => Stop(Cloned),
        Relation::ContradictingLeader => Stop(Contradicted),
        Relation::OlderHistory => Stop(or_emptied(Superseded)),
        Relation::Successor => Stop(or_emptied(ClusterLeft)),
        Relation::Restored => Stop(or_emptied(Replaced)),
        // Old machines that boot serve nothing. A serving quorum goes on, because a drill that
        // reuses one dead member's address looks the same.
        Relation::RestoredElsewhere => StopUnlessServing(or_emptied(Replaced)),

        Relation::Copy => Log(Finding::Clone),
        Relation::ContradictedFollower => Log(Finding::Contradicts),
        Relation::YoungerHistory => Log(Finding::OtherHistory),
        Relation::CommonPast | Relation::Unrelated => Log(Finding::Stranger),
        Relation::Undetermined => Ignore,
    }
}

/// What this member logs about a sender that is no witness. Such a sender changes nothing.
pub(super) fn to_hearsay(relation: Relation) -> Option<Finding> {
    let is_unused = false;
    match to_witness(relation, is_unused) {
        Response::Ignore | Response::Cooperate | Response::StopForRebuild(_) => None,
        Response::Log(finding) => Some(finding),
        Response::Leave | Response::Stop(_) | Response::StopUnlessServing(_) => {
            Some(Finding::Unconfirmed)
        }
    }
}
