//! Compares the directories and the logs of two members.
//!
//! A history has one directory for each member and generation: the generation rises when the
//! cluster rebuilds the member. So two directories of one generation prove two histories.

use crate::raft::{DirectoryId, EntryId, NodeId};
use crate::storage::{FenceReason, Force, Newer};
use crate::testpoints::mutate;

use super::report::Report;

/// Whether `member` has the later of two histories with the same cluster id. The later history
/// formed by accident, and stops even if it has the majority.
///
/// Example: members 1 and 2 lose their volumes while member 3 is down, and form an empty cluster.
/// When member 3 returns with the data, members 1 and 2 stop.
pub(super) fn is_superseded(member: &Report, reporter: &Report) -> bool {
    if let Some(founded_ms) = reporter.superseded_by {
        // The reporter's history was superseded, so the members that share it stop too. Example:
        // member 3 has the original data, and is down. Members 1 and 2 form a new cluster by
        // accident, and member 4 joins it. Member 3 returns and stops member 1. Member 1's report
        // then stops member 4, even if member 4 cannot reach member 3.
        mutate!(SideNotTold => return false);
        let have_met = member.knows(reporter) && reporter.knows(member);
        return have_met && member.founded_ms > founded_ms && reporter.has_history();
    }
    let is_contested = contests(reporter, member);
    let contests = contests(member, reporter);
    let differ = differ_on_a_third(member, reporter);
    // If A expects another directory for B but not vice versa, then A has the older history,
    // whatever the clocks say. But if A may have joined a later history, compare the founding times
    // instead. Example: member 4 joins a cluster that formed by accident, and records member 1's
    // new directory. That record must not stop member 1 when it returns with its old volume.
    let (contested, other) = if is_contested { (member, reporter) } else { (reporter, member) };
    if is_contested != contests && (!differ || contested.lists(other.id)) {
        return is_contested;
    }
    let order = member.founded_ms.cmp(&reporter.founded_ms);
    mutate!(OlderYields => let order = order.reverse());
    (is_contested || contests || differ) && order.is_gt()
}

/// Whether `reporter` has data and expects `member` to use a different data directory. A directory
/// that changed through a regular rebuild does not count.
pub(super) fn contests(reporter: &Report, member: &Report) -> bool {
    mutate!(ContestIgnored => return false);
    let has_history = reporter.has_history();
    mutate!(EmptyReporterCounts => let has_history = has_history || !member.has_history());
    if !has_history {
        return false;
    }
    if let Some(known) = reporter.directories.get(&member.id) {
        return *known != member.directory && known.lost() >= member.directory.lost();
    }
    // The reporter knows no directory id for the member. But if its log shows that the member has
    // run before, an empty member must have lost its directory. Example: member 4 joins while
    // member 1 is down, and member 1 returns empty.
    let is_new = !member.has_history() && member.directory.lost() == 0;
    mutate!(StartedForgotten => return false);
    is_new && reporter.started.contains(&member.id)
}

/// Whether two members disagree about a third member's directory, although no rebuild explains the
/// difference. This counts only if they agree on no directory at all.
///
/// Example: members 2 and 3 have never met. Member 3 knows member 1's original volume, and member 2
/// knows an empty replacement that was never rebuilt. So they have different histories.
fn differ_on_a_third(first: &Report, second: &Report) -> bool {
    let differs = |(id, ours): (&NodeId, &DirectoryId)| {
        second.directories.get(id).is_some_and(|known| known.lost() == ours.lost())
    };
    let have_histories = first.has_history() && second.has_history();
    have_histories && !first.shares_a_directory(second) && first.directories.iter().any(differs)
}

/// Which side has the newer data, when `member` stops for `reason`.
pub(super) fn newer(reason: FenceReason, member: &Report, reporter: &Report) -> Newer {
    let here_if = |is_here| if is_here { Newer::Here } else { Newer::There };
    match reason {
        FenceReason::Superseded if is_outdated(member, reporter) => Newer::There,
        // Neither side is known to be newer: logs of different histories cannot be compared, and
        // both might have later writes.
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

/// Whether `member` runs on an old directory of the history of `reporter`, from before a rebuild.
/// The founding time identifies the history even after all disks were replaced.
///
/// Example: member 1 is rebuilt on a new volume, and later starts on its old volume again.
fn is_outdated(member: &Report, reporter: &Report) -> bool {
    let known = reporter.directories.get(&member.id);
    let was_rebuilt = known.is_some_and(|known| known.lost() > member.directory.lost());
    member.cluster_id == reporter.cluster_id
        && (member.was_founded_with(reporter) || member.shares_a_directory(reporter))
        && was_rebuilt
        && member.last <= reporter.last
}

/// Whether the committed entries of the two members conflict.
pub(super) fn logs_differ(own: &Report, sender: &Report) -> bool {
    let probes = own.probe.zip(sender.probe);
    let differ = probes.is_some_and(|(own, other)| own.id.index == other.id.index && own != other);
    mutate!(ProbeIgnored => let differ = false);
    differ || own.committed.contradicts(sender.committed)
}

/// Whether `member` lacks a committed entry that it acknowledged to `reporter`. The report of
/// `member` must be taken after that of `reporter`, or it may simply predate the entry.
///
/// Example: member 2 acknowledges entry 100 to member 1, and then restarts from a volume snapshot
/// that ends at entry 80.
pub(super) fn is_rolled_back(member: &Report, reporter: &Report) -> bool {
    let Some(held) = reporter.acknowledged.get(&member.id) else { return false };
    let lacks = member.last.index < held.index || member.last.term < held.term;
    mutate!(RollbackUnnoticed => return false);
    lacks && reporter.knows(member)
}
