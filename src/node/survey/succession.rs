//! A decision fires once: which of two clusters goes on, if a force or a restore has parted them
//! (ADR 56). Each rule is antisymmetric: it never stops both sides.

use crate::storage::Force;
use crate::testpoints::mutate;

use super::report::Report;

/// Whether a force has parted the two clusters. The founding time shows a common past even after
/// each side has removed the members of the other.
pub(super) fn are_parted_by_force(one: &Report, other: &Report) -> bool {
    let is_recorded = one.has_left(other) || other.has_left(one) || fork(one, other).is_some();
    one.was_founded_with(other) && is_recorded
}

/// Whether the cluster of `reporter` was forced from that of `member`, and has no record of it.
/// Release 0.4.0 loses the record when it rebuilds the forced member.
pub(super) fn is_unrecorded_successor(member: &Report, reporter: &Report) -> bool {
    mutate!(ForceNotReplicated => return false);
    reporter.cluster_id != member.cluster_id
        && reporter.family == Some(member.cluster_id)
        && reporter.was_founded_with(member)
        && reporter.has_history()
        && reporter.ancestry.forces.is_empty()
}

/// The two forces by which both clusters have left their latest common predecessor.
fn fork<'a>(one: &'a Report, other: &'a Report) -> Option<[&'a Force; 2]> {
    let mut forces = one.ancestry.forces.iter().rev();
    let found = forces.find_map(|own| Some([own, other.ancestry.force_from(own.left)?]));
    found.filter(|_| one.cluster_id != other.cluster_id && one.was_founded_with(other))
}

/// Whether `member` yields, if both clusters were forced from one predecessor.
///
/// A sole voter yields to several voters, because the operator has built on their cluster.
/// Otherwise the later decision stands, unless one member has made both: then an old volume has
/// repeated the force.
pub(super) fn yields_to_sibling(member: &Report, reporter: &Report) -> Option<bool> {
    let [own, theirs] = fork(member, reporter)?;
    mutate!(SiblingsBothServe => return Some(false));
    let is_repeat = own.by == theirs.by;
    let is_later = (own.at_ms, member.cluster_id) > (theirs.at_ms, reporter.cluster_id);
    let [is_alone, reporter_is_alone] = [member, reporter].map(|one| one.voters.len() == 1);
    let yields = if is_alone == reporter_is_alone { is_later == is_repeat } else { is_alone };
    let is_convincing = reporter.has_quorum() || (is_repeat && is_later && reporter.has_history());
    Some(yields && is_convincing)
}

/// Whether a `RAFT_RESTORE` that was left set has restored `member` once more, from the backup with
/// which the cluster of `reporter` began. A deliberate second restore looks the same, so the restore
/// stands once it has taken as many writes as the first, or if the witness runs without the
/// variable.
pub(super) fn is_repeated_restore(member: &Report, reporter: &Report) -> bool {
    let Some((own, theirs)) = member.ancestry.restore.zip(reporter.ancestry.restore) else {
        return false;
    };
    let has_less = member.revision.saturating_sub(own.revision)
        < reporter.revision.saturating_sub(theirs.revision);
    let is_left_set = reporter.names_backup && own.revision > theirs.revision && has_less;
    own.hash == theirs.hash && reporter.has_history() && (is_left_set || !member.has_history())
}

/// Whether most voters of `member` have run in the `restored` cluster. A restore of fewer voters is
/// often an attempt to repair them, and must not stop the others.
pub(super) fn is_majority_restored(member: &Report, restored: &Report) -> bool {
    mutate!(RestoredMinorityStops => return true);
    let has_moved = |id: &&_| **id == restored.id || restored.has_met(**id);
    2 * member.voters.iter().filter(has_moved).count() > member.voters.len()
}
