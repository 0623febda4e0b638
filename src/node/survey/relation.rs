//! Names what the sender of a report is to this member. [`response`](super::response) says what
//! follows from each relation.

use crate::testpoints::mutate;

use super::meeting::Meeting;
use super::report::Report;
use super::types::Settings;
use super::{compare, succession};

/// What the sender of a report is to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The sender is starting, and belongs to no cluster yet.
    Starting,
    /// The sender runs as this member, on a copy of its directory.
    Clone,
    /// The sender is a peer in this member's history.
    SameHistory,
    /// The sender may share this member's history, but its report does not count.
    Unconfirmed,
    /// The sender's cluster has removed this member.
    FormerCluster,
    /// This member has no client data, and belongs to the sender's cluster of another id.
    OwnCluster,
    /// The sender has the original history, and this member's history began by accident.
    OlderHistory,
    /// The sender's history has this cluster's id, and began by accident.
    YoungerHistory,
    /// The sender's cluster was forced from this member's cluster.
    Successor,
    /// This member's cluster was forced from the sender's cluster.
    Predecessor,
    /// Both clusters were forced from the same predecessor.
    Sibling,
    /// Most of this cluster's voters were restored into the sender's cluster.
    Restored,
    /// Like `Restored`, but onto other machines. The sender still answers at its listed address.
    RestoredElsewhere,
    /// The sender belongs to any other cluster.
    Unrelated,
}

/// The relation that the two reports show, as far as the sender is a witness for this member.
pub(super) fn relation(meeting: &Meeting, settings: &Settings) -> Relation {
    let Meeting { own, sender, .. } = *meeting;
    let shown = if sender.is_inquiry() {
        Relation::Starting
    } else if is_clone(own, sender) {
        Relation::Clone
    } else if sender.cluster_id == own.cluster_id {
        within_one_cluster_id(meeting, settings)
    } else {
        across_cluster_ids(own, sender, settings)
    };
    let counts = match shown {
        Relation::Starting | Relation::Clone => true,
        _ if meeting.is_disregarded(settings) => false,
        // An empty or a restored caller may be a drill with a copy of the members' settings.
        Relation::OlderHistory if !sender.has_history() && meeting.asked.is_none() => false,
        Relation::Restored if meeting.asked.is_none() => false,
        // An empty sole initial member knows no peer, so a call is its only evidence.
        Relation::FormerCluster if !own.has_history() && settings.initial.len() == 1 => true,
        // A force keeps the founding time, which identifies the other side at any address. Example:
        // member 1 is forced, and removes the lost members 2 and 3. They still stop if they return.
        Relation::Successor | Relation::Sibling if own.was_founded_with(sender) => true,
        _ => meeting.is_compared(settings),
    };
    match shown {
        _ if counts => shown,
        Relation::Restored if meeting.listed_address().is_some() && sender.id != own.id => {
            Relation::RestoredElsewhere
        }
        _ => without_evidence(own, sender),
    }
}

fn without_evidence(own: &Report, sender: &Report) -> Relation {
    if own.is_apart_from(sender) { Relation::Unrelated } else { Relation::Unconfirmed }
}

fn within_one_cluster_id(meeting: &Meeting, settings: &Settings) -> Relation {
    let Meeting { own, sender, .. } = *meeting;
    // A reported removal counts only from a listed peer. A sole initial member lists no peers.
    let is_peer = meeting.is_listed() || settings.initial.len() == 1;
    let is_own_history = own.is_unused || own.shares_a_directory(sender);
    if sender.removed.contains(&own.id) && is_peer && is_own_history {
        Relation::FormerCluster
    } else if compare::is_superseded(own, sender) {
        Relation::OlderHistory
    } else if compare::is_superseded(sender, own) {
        Relation::YoungerHistory
    } else if own.is_apart_from(sender) || sender.superseded_by.is_some() {
        without_evidence(own, sender)
    } else {
        Relation::SameHistory
    }
}

fn across_cluster_ids(own: &Report, sender: &Report, settings: &Settings) -> Relation {
    if !own.targets.is_empty() && sender.is_unrecorded_successor_of(own) {
        Relation::Successor
    } else if sender.superseded_by.is_some() {
        Relation::Unrelated
    } else if sender.has_left(own) {
        Relation::Successor
    } else if own.has_left(sender) {
        Relation::Predecessor
    } else if succession::are_siblings(own, sender) {
        Relation::Sibling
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
    mutate!(AccidentStands if is_accident => return Relation::Unrelated);
    // Example: members 1 and 2 are restored while member 3 is down. Member 3 stops when it returns.
    let is_replaced = !began_empty(sender, own)
        && own.founded_ms < sender.founded_ms
        && succession::is_majority_restored(own, sender);
    // Example: only member 1 starts from a backup, while members 2 and 3 serve. They rebuild it.
    let is_expected = sender.has_quorum() && !sender.is_unused && sender.may_list(own.id);
    if is_accident || succession::is_repeated_restore(own, sender) {
        Relation::OlderHistory
    } else if succession::is_repeated_restore(sender, own) {
        Relation::Unrelated
    } else if own.has_history() && is_replaced {
        Relation::Restored
    } else if !own.has_history() && is_expected {
        Relation::OwnCluster
    } else {
        Relation::Unrelated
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
