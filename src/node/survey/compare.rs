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

/// Why `member` has to stop, given the report of `reporter`.
pub(super) fn reason_to_stop(member: &Report, reporter: &Report) -> Option<FenceReason> {
    if let Some(origin_ms) = reporter.superseded_by {
        // Members that joined the newer history may know no address of the older one.
        let have_met = member.knows(reporter) && reporter.knows(member);
        let follows = have_met && member.origin_ms > origin_ms && reporter.has_history();
        mutate!(SideNotTold => let follows = false);
        return follows.then_some(FenceReason::Superseded);
    }
    if reporter.has_left(member) {
        (!has_removed(member, reporter)).then_some(FenceReason::ClusterLeft)
    } else if member.has_left(reporter) {
        (has_removed(reporter, member) && reporter.has_quorum()).then_some(FenceReason::Cloned)
    } else if member.cluster_id == reporter.cluster_id {
        is_superseded(member, reporter).then_some(FenceReason::Superseded)
    } else if let Some(yields) = succession::yields_to_sibling(member, reporter) {
        yields.then_some(FenceReason::ClusterLeft)
    } else {
        across_a_restore(member, reporter)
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
fn is_superseded(member: &Report, reporter: &Report) -> bool {
    let (is_contested, contests) = (contests(reporter, member), contests(member, reporter));
    let differ = differ_on_a_third(member, reporter);
    // A history that has never met the member which contests it is the later one, whatever the
    // clocks say. That proves nothing if the other may have joined a later history.
    let (contested, other) = if is_contested { (member, reporter) } else { (reporter, member) };
    if is_contested != contests && (!differ || contested.may_list(other.id)) {
        return is_contested;
    }
    let order = member.origin_ms.cmp(&reporter.origin_ms);
    mutate!(OlderYields => let order = order.reverse());
    (is_contested || contests || differ) && order.is_gt()
}

/// Between two clusters with the same token and initial members. The one whose id differs from the
/// family's began with data that the operator gave it.
fn across_a_restore(member: &Report, reporter: &Report) -> Option<FenceReason> {
    let is_plain = |one: &Report, other: &Report| other.family == Some(one.cluster_id);
    let (member_is_plain, reporter_is_plain) =
        (is_plain(member, reporter), is_plain(reporter, member));
    let is_family = member_is_plain
        || reporter_is_plain
        || (member.family.is_some() && member.family == reporter.family);
    mutate!(FamilyIgnored => let is_family = true);
    if !is_family {
        // Members of earlier releases that joined do not know their family.
        let is_possible =
            reporter.family.is_none() && member.is_initial_member && !member.has_history();
        return ((is_possible && contests(reporter, member))
            || is_left_out_of_restore(member, reporter))
        .then_some(FenceReason::Emptied);
    }
    let is_later = member.origin_ms > reporter.origin_ms;
    mutate!(RestoreYields if is_later && reporter.has_history() => {
        return Some(FenceReason::Superseded);
    });
    if member_is_plain && (member.is_unused || (is_later && reporter.has_history())) {
        mutate!(AccidentStands => return None);
        return Some(FenceReason::Superseded);
    }
    if succession::is_repeated_restore(member, reporter) {
        Some(FenceReason::Superseded)
    } else if !reporter.has_quorum() || succession::is_repeated_restore(reporter, member) {
        None
    } else if member.has_history() {
        let is_restored = !reporter_is_plain && member.origin_ms < reporter.origin_ms;
        (is_restored && succession::is_majority_restored(member, reporter))
            .then_some(FenceReason::Replaced)
    } else {
        // One member that begins with a backup beside its running cluster has lost its disk.
        (!reporter.is_unused && reporter.may_list(member.id)).then_some(FenceReason::Emptied)
    }
}

/// Whether the empty `member` lists an initial member that serves in a restored cluster. A restore
/// onto other machines changes the list of initial members, and so the family.
fn is_left_out_of_restore(member: &Report, reporter: &Report) -> bool {
    let is_empty = member.began_empty() && !member.has_history();
    let is_restored = reporter.family.is_some() && !reporter.began_empty() && reporter.has_quorum();
    is_empty && is_restored && member.targets.contains(&reporter.id)
}

/// Whether `member` has begun a cluster of one in place of the disk that `reporter` knows. Its
/// flags name it alone, as kubeadm leaves them on the first member, so its family shows nothing.
pub(super) fn is_emptied_initial_member(member: &Report, reporter: &Report) -> bool {
    let is_alone = member.members.len() == 1 && member.began_empty();
    is_alone && member.is_unused && contests(reporter, member)
}

/// Whether the history of `reporter` records a different directory for `member`, and no rebuild
/// explains the difference.
fn contests(reporter: &Report, member: &Report) -> bool {
    mutate!(ContestIgnored => return false);
    let has_history = reporter.has_history();
    mutate!(EmptyReporterCounts => let has_history = has_history || !member.has_history());
    if !has_history {
        return false;
    }
    if let Some(known) = reporter.directories.get(&member.id) {
        return *known != member.directory && known.lost() >= member.directory.lost();
    }
    // The witness joined later, and knows only from the log that the member has been running.
    let is_new = !member.has_history() && member.directory.lost() == 0;
    mutate!(StartedForgotten => return false);
    is_new && reporter.started.contains(&member.id)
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
pub(super) fn newer(reason: FenceReason, member: &Report, reporter: &Report) -> Newer {
    let here_if = |is_here| if is_here { Newer::Here } else { Newer::There };
    match reason {
        FenceReason::Superseded if is_outdated(member, reporter) => Newer::There,
        // The logs of two histories cannot be compared, and each may have later writes.
        FenceReason::Superseded | FenceReason::Replaced => Newer::Unknown,
        FenceReason::ClusterLeft => match reporter.ancestry.force_from(member.cluster_id) {
            Some(Force { first, .. }) if *first != EntryId::default() => {
                here_if(member.last.index >= first.index || member.last.term >= first.term)
            }
            Some(_) | None => Newer::Unknown,
        },
        FenceReason::Cloned if member.has_left(reporter) || member.last == reporter.last => {
            Newer::Unknown
        }
        FenceReason::Cloned => here_if(member.last > reporter.last),
        _ => Newer::There,
    }
}

/// Whether `member` has an earlier directory of the history of `reporter`. After all disks were
/// replaced the two share no directory, but a history keeps its founding time.
fn is_outdated(member: &Report, reporter: &Report) -> bool {
    let known = reporter.directories.get(&member.id);
    let was_rebuilt = known.is_some_and(|known| known.lost() > member.directory.lost());
    member.cluster_id == reporter.cluster_id
        && (member.was_founded_with(reporter) || member.shares_a_directory(reporter))
        && was_rebuilt
        && member.last <= reporter.last
}

/// Whether the two have committed entries that no single log contains.
pub(super) fn logs_differ(own: &Report, theirs: &Report) -> bool {
    let probes = own.probe.zip(theirs.probe);
    let differ = probes.is_some_and(|(own, other)| own.id.index == other.id.index && own != other);
    mutate!(ProbeIgnored => let differ = false);
    differ || own.committed.contradicts(theirs.committed)
}

/// Whether `member` lacks a committed entry that it acknowledged to `reporter`. A log never loses
/// such an entry, so the report of `member` must be the later one.
pub(super) fn is_rolled_back(member: &Report, reporter: &Report) -> bool {
    let Some(held) = reporter.acknowledged.get(&member.id) else { return false };
    let lacks = member.last.index < held.index || member.last.term < held.term;
    mutate!(RollbackUnnoticed => return false);
    lacks && reporter.knows(member)
}
