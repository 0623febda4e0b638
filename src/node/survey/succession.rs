//! Decides which of two clusters continues after a forced recovery or a restore has split them (ADR
//! 56). If such an operation is repeated by accident, the cluster from the first one wins. No rule
//! stops both sides.

use crate::storage::Force;
use crate::testpoints::mutate;

use super::report::Report;

/// Whether one cluster was forced from the other, or both from the same predecessor.
pub(super) fn are_split_by_force(first: &Report, second: &Report) -> bool {
    first.has_left(second) || second.has_left(first) || fork(first, second).is_some()
}

/// Whether the cluster of `forced` was forced from the cluster of `member`, or from one of its
/// predecessors. A force keeps the founding time, which identifies the history.
///
/// Example: member 1 is forced, and removes the lost members 2 and 3. They still stop if they
/// return, and call member 1.
pub(super) fn is_forced_from_the_history_of(forced: &Report, member: &Report) -> bool {
    (forced.has_left(member) && forced.was_founded_with(member))
        || forced.is_unrecorded_successor_of(member)
        || fork(member, forced).is_some()
}

/// Whether `member` has to stop for the forced cluster of `reporter`.
pub(super) fn yields_to_force(member: &Report, reporter: &Report) -> bool {
    if reporter.has_left(member) {
        return !is_forced_by_removed_member(reporter, member);
    }
    !member.has_left(reporter)
        && (reporter.is_unrecorded_successor_of(member) || yields_to_sibling(member, reporter))
}

/// Whether the `old` cluster has removed the member that created the `forced` cluster. The forced
/// cluster then counts as a copy.
///
/// Example: member 3 is removed, and its old volume is forced into a new cluster. Members 1 and 2
/// continue, and member 3 stops if they have a leader.
pub(super) fn is_forced_by_removed_member(forced: &Report, old: &Report) -> bool {
    mutate!(RemovedCopyObeyed => return false);
    forced.ancestry.force_from(old.cluster_id).is_some_and(|force| old.removed.contains(&force.by))
}

/// Finds the latest common ancestor from which both clusters were forced. Returns each side's
/// record of that forced recovery.
fn fork<'a>(first: &'a Report, second: &'a Report) -> Option<[&'a Force; 2]> {
    let mut forces = first.ancestry.forces.iter().rev();
    let found = forces.find_map(|force| Some([force, second.ancestry.force_from(force.left)?]));
    found.filter(|_| first.cluster_id != second.cluster_id && first.was_founded_with(second))
}

/// Whether `member` has to stop for its sibling `reporter`. The loser stops only if the winner has
/// a leader, except in the third case below.
///
/// - A sole voter loses to several voters, because the operator has built on their cluster.
///   Example: member 1 is forced, and members 4 and 5 join it. If member 2 is forced later, it
///   stops.
/// - Otherwise the later force wins. Example: member 1 is forced and then lost, so member 2 is
///   forced. If member 1 returns, it stops.
/// - But if one member made both forces, the earlier wins. Example: an old volume of member 1
///   starts with the variable still set, and repeats the force. That second cluster stops.
fn yields_to_sibling(member: &Report, reporter: &Report) -> bool {
    let Some([member_force, reporter_force]) = fork(member, reporter) else { return false };
    mutate!(SiblingsBothServe => return false);
    let is_repeat = member_force.by == reporter_force.by;
    let is_later =
        (member_force.at_ms, member.cluster_id) > (reporter_force.at_ms, reporter.cluster_id);
    let [is_alone, reporter_is_alone] = [member, reporter].map(|report| report.voters.len() == 1);
    let yields = if is_alone == reporter_is_alone { is_later == is_repeat } else { is_alone };
    let is_convincing = reporter.has_quorum() || (is_repeat && is_later && reporter.has_history());
    yields && is_convincing
}

/// Whether `member` restored a backup again by accident, because `RAFT_RESTORE` was left set. The
/// cluster of `reporter` must have begun with the same backup.
///
/// Example: members 1 and 2 of a restored cluster lose their volumes while member 3 is down, and
/// restore the old backup again. They stop when member 3 returns with the later writes.
///
/// A deliberate second restore looks the same. So once `member` has a history, it keeps running if
/// it has at least as many writes as `reporter`, or if `reporter` runs without the variable.
pub(super) fn is_repeated_restore(member: &Report, reporter: &Report) -> bool {
    let Some((member_restore, reporter_restore)) =
        member.ancestry.restore.zip(reporter.ancestry.restore)
    else {
        return false;
    };
    let has_less = member.revision.saturating_sub(member_restore.revision)
        < reporter.revision.saturating_sub(reporter_restore.revision);
    let is_left_set =
        reporter.names_backup && member_restore.revision > reporter_restore.revision && has_less;
    member_restore.hash == reporter_restore.hash
        && reporter.has_history()
        && (is_left_set || !member.has_history())
}

/// Whether a majority of the voters in the cluster of `member` have moved to the `restored`
/// cluster. Restoring a minority is often an attempt to repair those voters, and must not stop the
/// rest.
///
/// Example: a restore of member 1 alone does not stop members 2 and 3. A restore of members 1 and 2
/// stops member 3.
pub(super) fn is_majority_restored(member: &Report, restored: &Report) -> bool {
    mutate!(RestoredMinorityStops => return true);
    let has_moved = |id: &&_| **id == restored.id || restored.has_met(**id);
    2 * member.voters.iter().filter(has_moved).count() > member.voters.len()
}
