//! Decisions stand, accidents yield: which of two members stops, if they have two histories.
//!
//! A history has one directory for each member and generation: the generation rises when the
//! cluster rebuilds the member. So two directories of one generation prove two histories.
//! [`reason_to_stop`] is antisymmetric: it never stops both sides.

use crate::raft::{DirectoryId, EntryId, NodeId};
use crate::storage::{FenceReason, Force, Newer};
use crate::testpoints::mutate;

use super::report::Report;
use super::succession;

/// Why `member` has to stop, given the report of `witness`.
pub(super) fn reason_to_stop(member: &Report, witness: &Report) -> Option<FenceReason> {
    if let Some(founded_ms) = witness.superseded_by {
        // Members that joined the newer history may know no address of the older one.
        let have_met = member.knows(witness) && witness.knows(member);
        let follows = have_met && member.founded_ms > founded_ms && witness.has_history();
        mutate!(SideNotTold => let follows = false);
        return follows.then_some(FenceReason::Superseded);
    }
    if witness.has_left(member) {
        (!has_removed(member, witness)).then_some(FenceReason::ClusterLeft)
    } else if member.has_left(witness) {
        (has_removed(witness, member) && witness.has_quorum()).then_some(FenceReason::Cloned)
    } else if member.cluster_id == witness.cluster_id {
        is_superseded(member, witness).then_some(FenceReason::Superseded)
    } else if let Some(yields) = succession::yields_to_sibling(member, witness) {
        yields.then_some(FenceReason::ClusterLeft)
    } else {
        across_a_restore(member, witness)
    }
}

/// A removed member decides nothing for its cluster, so a cluster forced from it is a copy.
fn has_removed(member: &Report, forced: &Report) -> bool {
    mutate!(RemovedCopyObeyed => return false);
    forced
        .ancestry
        .force_from(member.cluster_id)
        .is_some_and(|one| member.removed.contains(&one.by))
}

/// Between two histories with the same cluster id, the later one is an accident.
fn is_superseded(member: &Report, witness: &Report) -> bool {
    let (is_contested, contests) = (contests(witness, member), contests(member, witness));
    let differ = differ_on_a_third(member, witness);
    // A history that has never met the member which contests it is the later one, whatever the
    // clocks say. That proves nothing if the other may have joined a later history.
    let (contested, other) = if is_contested { (member, witness) } else { (witness, member) };
    if is_contested != contests && (!differ || contested.may_list(other.id)) {
        return is_contested;
    }
    let order = member.founded_ms.cmp(&witness.founded_ms);
    mutate!(OlderYields => let order = order.reverse());
    (is_contested || contests || differ) && order.is_gt()
}

/// Between two clusters with the same token and initial members. The one whose id differs from the
/// family's began with data that the operator gave it.
fn across_a_restore(member: &Report, witness: &Report) -> Option<FenceReason> {
    let is_plain = |one: &Report, other: &Report| other.family == Some(one.cluster_id);
    let (member_is_plain, witness_is_plain) =
        (is_plain(member, witness), is_plain(witness, member));
    let is_family = member_is_plain
        || witness_is_plain
        || (member.family.is_some() && member.family == witness.family);
    mutate!(FamilyIgnored => let is_family = true);
    if !is_family {
        // Members of earlier releases that joined do not know their family.
        let is_possible = witness.family.is_none() && member.is_founder && !member.has_history();
        return ((is_possible && contests(witness, member))
            || is_left_out_of_restore(member, witness))
        .then_some(FenceReason::Emptied);
    }
    let is_later = member.founded_ms > witness.founded_ms;
    mutate!(RestoreYields if is_later && witness.has_history() => {
        return Some(FenceReason::Superseded);
    });
    if member_is_plain && (member.is_unused || (is_later && witness.has_history())) {
        mutate!(AccidentStands => return None);
        return Some(FenceReason::Superseded);
    }
    if succession::is_repeated_restore(member, witness) {
        Some(FenceReason::Superseded)
    } else if !witness.has_quorum() || succession::is_repeated_restore(witness, member) {
        None
    } else if member.has_history() {
        let is_restored = !witness_is_plain && member.founded_ms < witness.founded_ms;
        (is_restored && succession::is_majority_restored(member, witness))
            .then_some(FenceReason::Replaced)
    } else {
        // One member that begins with a backup beside its running cluster has lost its disk.
        (!witness.is_unused && witness.may_list(member.id)).then_some(FenceReason::Emptied)
    }
}

/// Whether the empty `member` lists an initial member that serves in a restored cluster. A restore
/// onto other machines changes the list of initial members, and so the family.
fn is_left_out_of_restore(member: &Report, witness: &Report) -> bool {
    let is_empty = member.began_empty() && !member.has_history();
    let is_restored = witness.family.is_some() && !witness.began_empty() && witness.has_quorum();
    is_empty && is_restored && member.targets.contains(&witness.id)
}

/// Whether `member` has begun a cluster of one in place of the disk that `witness` knows. Its
/// flags name it alone, as kubeadm leaves them on the first member, so its family shows nothing.
pub(super) fn is_emptied_founder(member: &Report, witness: &Report) -> bool {
    let is_alone = member.members.len() == 1 && member.began_empty();
    is_alone && member.is_unused && contests(witness, member)
}

/// Whether the history of `witness` records a different directory for `member`, and no rebuild
/// explains the difference.
fn contests(witness: &Report, member: &Report) -> bool {
    mutate!(ContestIgnored => return false);
    let has_history = witness.has_history();
    mutate!(EmptyWitnessCounts => let has_history = has_history || !member.has_history());
    if !has_history {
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

/// Whether two members with no directory in common know a third one by different directories.
fn differ_on_a_third(one: &Report, other: &Report) -> bool {
    let differs = |(id, ours): (&NodeId, &DirectoryId)| {
        other.directories.get(id).is_some_and(|known| known.lost() == ours.lost())
    };
    let have_histories = one.has_history() && other.has_history();
    have_histories && !one.shares_a_directory(other) && one.directories.iter().any(differs)
}

/// Which side has the newer data, when `member` stops for `reason`.
pub(super) fn newer(reason: FenceReason, member: &Report, witness: &Report) -> Newer {
    let here_if = |is_here| if is_here { Newer::Here } else { Newer::There };
    match reason {
        FenceReason::Superseded if is_outdated(member, witness) => Newer::There,
        // The logs of two histories cannot be compared, and each may have later writes.
        FenceReason::Superseded | FenceReason::Replaced => Newer::Unknown,
        FenceReason::ClusterLeft => match witness.ancestry.force_from(member.cluster_id) {
            Some(Force { first, .. }) if *first != EntryId::default() => {
                here_if(member.last.index >= first.index || member.last.term >= first.term)
            }
            Some(_) | None => Newer::Unknown,
        },
        FenceReason::Cloned if member.has_left(witness) || member.last == witness.last => {
            Newer::Unknown
        }
        FenceReason::Cloned => here_if(member.last > witness.last),
        _ => Newer::There,
    }
}

/// Whether `member` has an earlier directory of the history of `witness`. After all disks were
/// replaced the two share no directory, but a history keeps its founding time.
fn is_outdated(member: &Report, witness: &Report) -> bool {
    let known = witness.directories.get(&member.id);
    let was_rebuilt = known.is_some_and(|known| known.lost() > member.directory.lost());
    member.cluster_id == witness.cluster_id
        && (member.was_founded_with(witness) || member.shares_a_directory(witness))
        && was_rebuilt
        && member.last <= witness.last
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
