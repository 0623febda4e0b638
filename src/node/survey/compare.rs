//! Compares the histories of two members by their reports.
//!
//! A history has one directory for each member and generation: the generation rises when the
//! cluster rebuilds the member. So two directories of one generation prove two histories.
//! [`relation`] is antisymmetric: if one side may go on, the other yields.

use std::cmp::Ordering;

use crate::raft::{DirectoryId, NodeId};
use crate::storage::FenceReason;
use crate::testpoints::mutate;

use super::report::Report;

/// The relation between this member's history and another member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The report allows no conclusion.
    Unrelated,
    /// There is no evidence of two histories.
    Same,
    /// The other member has to stop.
    TheyYield,
    /// This member has to stop and yield to the history that began at `origin_ms`.
    Yield { reason: FenceReason, origin_ms: u64 },
    /// This member was removed, and holds no client data.
    Removed,
}

pub(super) fn relation(own: &Report, theirs: &Report) -> Relation {
    let superseded = |origin_ms| Relation::Yield { reason: FenceReason::Superseded, origin_ms };
    if !are_related(own, theirs) {
        return Relation::Unrelated;
    }
    // Members that joined the newer history may know no address of the older one.
    if let Some(origin_ms) = theirs.superseded_by {
        let have_met = own.knows(theirs) && theirs.knows(own);
        let follows = have_met && own.origin_ms > origin_ms && theirs.has_history();
        mutate!(SideNotTold => let follows = false);
        return match (follows, contests(own, theirs)) {
            (true, _) => superseded(origin_ms),
            (false, true) => Relation::TheyYield,
            (false, false) => Relation::Unrelated,
        };
    }
    if theirs.left.contains(&own.cluster_id) {
        return Relation::Yield { reason: FenceReason::ClusterLeft, origin_ms: theirs.origin_ms };
    }
    if own.left.contains(&theirs.cluster_id) {
        return Relation::TheyYield;
    }
    let by_age = || {
        let order = own.origin_ms.cmp(&theirs.origin_ms);
        mutate!(OlderYields => let order = order.reverse());
        match order {
            Ordering::Greater => superseded(theirs.origin_ms),
            Ordering::Less => Relation::TheyYield,
            Ordering::Equal => Relation::Unrelated,
        }
    };
    match (contests(theirs, own), contests(own, theirs)) {
        (true, true) => by_age(),
        (false, true) => Relation::TheyYield,
        _ if own.is_unused && theirs.removed.contains(&own.id) => Relation::Removed,
        (true, false) => superseded(theirs.origin_ms),
        (false, false) if differ_on_a_third(own, theirs) => by_age(),
        (false, false) => Relation::Same,
    }
}

/// Whether both are meant to be in the same cluster. A different cluster token gives a different
/// family, and a host that has only inherited a member's IP address has a different name.
fn are_related(own: &Report, theirs: &Report) -> bool {
    let is_family = match (own.family, theirs.family) {
        (Some(own), Some(theirs)) => own == theirs,
        (None, _) | (_, None) => true,
    };
    let is_addressed =
        theirs.addresses.contains(&own.address) || own.addresses.contains(&theirs.address);
    let is_cluster = own.cluster_id == theirs.cluster_id;
    (is_cluster && own.knows(theirs)) || ((is_cluster || is_family) && is_addressed)
}

/// Whether the history of `witness` records a different directory for `member`, and no rebuild
/// explains the difference.
fn contests(witness: &Report, member: &Report) -> bool {
    mutate!(ContestIgnored => return false);
    if member.has_history() && !witness.has_history() {
        return false;
    }
    if let Some(known) = witness.directories.get(&member.id) {
        return *known != member.directory && known.lost() >= member.directory.lost();
    }
    // The witness joined later, and knows only from the log that the member has been running.
    let is_new = !member.has_history() && member.directory.lost() == 0;
    mutate!(StartedForgotten => return false);
    is_new && witness.started.contains(&member.id)
}

/// Whether two members that have not met know a third one by different directories.
fn differ_on_a_third(own: &Report, theirs: &Report) -> bool {
    let differs = |(id, ours): (&NodeId, &DirectoryId)| {
        let known = theirs.directories.get(id);
        known.is_some_and(|known| known != ours && known.lost() == ours.lost())
    };
    let have_met = own.knows(theirs) && theirs.knows(own);
    let have_histories = own.has_history() && theirs.has_history();
    !have_met && have_histories && own.directories.iter().any(differs)
}

/// Whether the two have committed entries that no single log contains.
pub(super) fn logs_differ(own: &Report, theirs: &Report) -> bool {
    let probes = own.probe.zip(theirs.probe);
    let differ = probes.is_some_and(|(own, other)| own.id.index == other.id.index && own != other);
    mutate!(ProbeIgnored => let differ = false);
    differ || own.committed.contradicts(theirs.committed)
}

/// Whether `member` lacks a committed entry that it acknowledged to `witness`. A log never loses
/// such an entry, so the report of `member` must be the later one.
pub(super) fn is_rolled_back(member: &Report, witness: &Report) -> bool {
    let Some(held) = witness.acknowledged.get(&member.id) else { return false };
    let lacks = member.last.index < held.index || member.last.term < held.term;
    mutate!(RollbackUnnoticed => return false);
    lacks && witness.knows(member)
}
