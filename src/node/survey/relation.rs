//! Names what the sender of a report is to this member, by the content of the two reports.
//! [`response`](super::response) says what follows from each relation.

use crate::testpoints::mutate;

use super::meeting::Meeting;
use super::report::Report;
use super::types::Settings;
use super::{compare, succession};

/// What the sender of a report is to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The sender is a peer in this member's history.
    SameHistory,
    /// This member has no client data, and must get them from the sender's cluster.
    OwnCluster,
    /// The sender is a peer, and this member lacks entries that it has acknowledged to the sender.
    Ahead,
    /// The sender's cluster has removed this member.
    FormerCluster,
    /// This member runs on a copy of a directory. The sender is the original, reaches the original,
    /// or serves the cluster that has removed the original.
    Original,
    /// The sender runs on a copy of this member's directory.
    Copy,
    /// The sender leads, and its log contradicts this member's committed entries.
    ContradictingLeader,
    /// This member leads, and its log contradicts the sender's committed entries.
    ContradictedFollower,
    /// The sender has the original history, and this member's history began by accident.
    OlderHistory,
    /// The sender's history began by accident.
    YoungerHistory,
    /// The sender's cluster was forced, and takes the place of this member's cluster.
    Successor,
    /// Most of this cluster's voters were restored into the sender's cluster, which serves.
    Restored,
    /// Like `Restored`, but onto other machines, and this member has had no leader since its start.
    RestoredElsewhere,
    /// A force or a restore has split the two clusters, and the sender's does not prevail.
    CommonPast,
    /// The sender belongs to another cluster, and nothing shows a common past.
    Unrelated,
    /// The reports show none of the above, usually because the sender is still starting.
    Undetermined,
}

/// What earlier surveys have shown about this member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observations {
    /// The sender keeps reaching another process at this member's address.
    pub(super) is_shadowed: bool,
    /// This member has had neither a leader nor an answer from any peer that it knows.
    pub(super) is_stranded: bool,
}

pub(super) fn relation(meeting: &Meeting, settings: &Settings, observed: Observations) -> Relation {
    let Meeting { own, sender, .. } = *meeting;
    if awaits_restore(meeting) {
        return Relation::OwnCluster;
    }
    if observed.is_shadowed {
        return Relation::Original;
    }
    if is_clone(own, sender) {
        // Of two processes with one directory, the process at the member's address continues.
        return match meeting.is_at_listed_address() {
            true if sender.has_left(own) => Relation::Successor,
            true => Relation::Original,
            false => Relation::Copy,
        };
    }
    if meeting.is_disregarded(settings) {
        return without_comparison(own, sender);
    }
    let shown = if sender.cluster_id == own.cluster_id {
        within_one_cluster_id(meeting, settings, observed)
    } else {
        across_cluster_ids(own, sender, settings)
    };
    if meeting.is_compared(settings) {
        shown
    } else if shown == Relation::Restored && meeting.is_at_listed_address() && own.is_starting {
        Relation::RestoredElsewhere
    } else {
        without_comparison(own, sender)
    }
}

fn without_comparison(own: &Report, sender: &Report) -> Relation {
    if sender.is_inquiry() || !own.is_apart_from(sender) {
        Relation::Undetermined
    } else if own.has_common_past_with(sender) {
        Relation::CommonPast
    } else {
        Relation::Unrelated
    }
}

/// Whether the sender is an initial member that waits to restore a backup, while this member of the
/// same cluster family holds no client data.
///
/// Example: members 1 and 2 form an empty cluster between two steps of a restore. When member 3
/// starts with `RAFT_RESTORE`, they are fenced.
fn awaits_restore(meeting: &Meeting) -> bool {
    let Meeting { own, sender, .. } = *meeting;
    let is_restoring = sender.is_inquiry() && sender.names_backup;
    is_restoring && began_empty(own, sender) && meeting.is_at_listed_address() && own.is_unused
}

fn within_one_cluster_id(
    meeting: &Meeting,
    settings: &Settings,
    observed: Observations,
) -> Relation {
    let Meeting { own, sender, .. } = *meeting;
    // A reported removal counts only from a listed peer. A sole initial member lists no peers.
    let is_peer = meeting.is_at_listed_address() || settings.initial.len() == 1;
    let is_own_history = own.is_unused || own.shares_a_directory(sender);
    if sender.removed.contains(&own.id) && is_peer && is_own_history {
        Relation::FormerCluster
    } else if compare::is_superseded(own, sender) {
        Relation::OlderHistory
    } else if compare::is_superseded(sender, own) || sender.superseded_by.is_some() {
        if sender.has_history() { Relation::YoungerHistory } else { Relation::Undetermined }
    } else if own.is_apart_from(sender) {
        Relation::Unrelated
    } else if !own.has_history()
        && sender.has_history()
        && must_ask_again(meeting, settings, observed)
    {
        Relation::OwnCluster
    } else if compare::logs_differ(own, sender) {
        match (sender.leads, own.leads) {
            (true, _) => Relation::ContradictingLeader,
            (false, true) => Relation::ContradictedFollower,
            (false, false) => Relation::Undetermined,
        }
    } else if compare::is_rolled_back(own, sender) {
        Relation::Ahead
    } else {
        Relation::SameHistory
    }
}

/// Whether this empty member has to ask to rejoin in order to get the sender's data.
fn must_ask_again(meeting: &Meeting, settings: &Settings, observed: Observations) -> bool {
    let Meeting { own, sender, .. } = *meeting;
    // If the sole initial member is empty while a peer has data, it has lost its disk.
    if !settings.initial.is_empty() {
        return settings.initial.len() == 1;
    }
    mutate!(StrandedWaits => return false);
    // A joining member does not follow an unknown leader. Example: members 1 to 3 accept member 4.
    // Before member 4 gets any data, they are replaced by members 5 to 7. When member 5 calls,
    // member 4 asks to join again.
    observed.is_stranded && !own.lists(sender.id) && sender.knows(own) && sender.has_leader
}

fn across_cluster_ids(own: &Report, sender: &Report, settings: &Settings) -> Relation {
    if sender.superseded_by.is_some() {
        Relation::YoungerHistory
    } else if succession::yields_to_force(own, sender) {
        Relation::Successor
    } else if succession::is_forced_by_removed_member(own, sender) && sender.has_quorum() {
        Relation::Original
    } else if succession::are_split_by_force(own, sender) {
        Relation::CommonPast
    } else if are_of_one_family(own, sender) {
        within_one_family(own, sender)
    } else if is_expected_by_another_family(own, sender, settings) {
        Relation::OwnCluster
    } else {
        Relation::Unrelated
    }
}

/// The relation of two clusters with the same initial settings, of which at least one was restored.
fn within_one_family(own: &Report, sender: &Report) -> Relation {
    let is_later = own.founded_ms > sender.founded_ms && sender.has_history();
    mutate!(RestoreYields if is_later => return Relation::OlderHistory);
    // Example: members 1 and 2 of a restored cluster lose their volumes while member 3 is down, and
    // form an empty cluster. They stop when member 3 returns.
    let is_accident = began_empty(own, sender) && (own.is_unused || is_later);
    mutate!(AccidentStands if is_accident => return Relation::CommonPast);
    // Example: members 1 and 2 are restored while member 3 is down. Member 3 stops when it returns.
    let is_replaced = !began_empty(sender, own)
        && own.founded_ms < sender.founded_ms
        && succession::is_majority_restored(own, sender);
    // Example: only member 1 starts from a backup, while members 2 and 3 serve. They rebuild it.
    let is_expected = !sender.is_unused && sender.lists(own.id);
    if is_accident || succession::is_repeated_restore(own, sender) {
        Relation::OlderHistory
    } else if succession::is_repeated_restore(sender, own) || !sender.has_quorum() {
        Relation::CommonPast
    } else if own.has_history() && is_replaced {
        Relation::Restored
    } else if !own.has_history() && is_expected {
        Relation::OwnCluster
    } else {
        Relation::CommonPast
    }
}

fn is_clone(own: &Report, sender: &Report) -> bool {
    mutate!(CloneUnnoticed => return false);
    let is_related =
        own.cluster_id == sender.cluster_id || own.has_left(sender) || sender.has_left(own);
    own.id == sender.id && own.directory == sender.directory && is_related
}

/// Whether the cluster of `member` has the family of `other` as its id. Any other cluster of that
/// family began with data that the operator supplied.
fn began_empty(member: &Report, other: &Report) -> bool {
    other.family == Some(member.cluster_id)
}

fn are_of_one_family(own: &Report, sender: &Report) -> bool {
    mutate!(FamilyIgnored => return true);
    began_empty(own, sender)
        || began_empty(sender, own)
        || (own.family.is_some() && own.family == sender.family)
}

/// Whether this member has no client data, and belongs to the sender's cluster although their
/// families do not show it.
fn is_expected_by_another_family(own: &Report, sender: &Report, settings: &Settings) -> bool {
    let is_emptied = sender.may_be_of_any_family() && own.is_initial_member && !own.has_history();
    // Example: kubeadm leaves member 1 with flags that list only itself, also after members 2 and 3
    // have joined. If member 1 loses its volume, those flags form a cluster of one.
    let has_formed_alone =
        settings.is_launched && own.members.len() == 1 && own.began_empty() && own.is_unused;
    // Example: members 1 and 2 are restored with a new member list. Member 3 starts empty with the
    // old list, and finds member 1 serving. It must form no second cluster.
    let is_restored = sender.family.is_some() && !sender.began_empty() && sender.has_quorum();
    let is_left_out_of_restore =
        own.began_empty() && !own.has_history() && is_restored && own.targets.contains(&sender.id);
    is_left_out_of_restore || ((is_emptied || has_formed_alone) && compare::contests(sender, own))
}
