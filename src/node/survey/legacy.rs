//! Everything that the survey assumes about peers of earlier releases.
//!
//! | release | lacks | assumed by |
//! |---|---|---|
//! | 0.1.0 | the survey and the founding time | [`Unsurveyed`], `was_founded_with` |
//! | before 0.2.0 | the member list, the leader, a joined member's family | the `may_` methods |
//! | before 0.5.0 | the ancestry | [`forces`], `is_unrecorded_successor_of` |

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::peer_claim::PeerRejection;
use crate::raft::{Configuration, EntryId, NodeId, is_quorum};
use crate::storage::{Ancestry, Force};
use crate::testpoints::mutate;

use super::report::{LogView, Report};

/// Whether the sender of a report without details is an initial member. In those releases, only
/// initial members report a `family`.
pub(crate) fn is_initial_member(family: Option<u64>) -> bool {
    family.is_some()
}

/// The forces in a report without an ancestry. In those releases, the `sender` itself has forced
/// each cluster that it has `left`.
pub(crate) fn forces(sender: NodeId, left: &[u64], first: EntryId) -> Vec<Force> {
    let latest = &left[left.len().saturating_sub(Ancestry::FORCES_MAX)..];
    latest.iter().map(|&left| Force { left, by: sender, first, at_ms: 0 }).collect()
}

/// Whether a request of `sender` may show `force` to a release without an ancestry. Such a release
/// takes the caller for the forced member, and stops unless it still reaches that member's
/// original.
pub(crate) fn is_shown_in_request(force: &Force, sender: NodeId) -> bool {
    force.by == sender
}

impl Report {
    /// Whether the two histories have the same founding time, which survives every force and
    /// rebuild. Cluster ids would not do, because unrelated clusters share them. A history without
    /// a founding time needs a shared directory instead.
    pub(super) fn was_founded_with(&self, other: &Self) -> bool {
        self.founded_ms == other.founded_ms
            && (self.founded_ms != 0 || self.shares_a_directory(other))
    }

    /// Whether the sender lists the member `id`, or reports no member list.
    pub(super) fn may_list(&self, id: NodeId) -> bool {
        self.members.is_empty() || self.members.contains_key(&id)
    }

    /// The addresses of the sender's members, or the addresses that it surveys if it lists none.
    pub(super) fn member_addresses(&self) -> impl Iterator<Item = &String> {
        self.members.values().chain(self.addresses.iter().filter(|_| self.members.is_empty()))
    }

    /// Whether the sender has a leader, or does not report it.
    pub(super) fn may_have_leader(&self) -> bool {
        self.has_leader != Some(false)
    }

    /// Whether the sender may be of any family, because it joined without learning its own.
    pub(super) fn may_be_of_any_family(&self) -> bool {
        self.family.is_none()
    }

    /// Whether the sender campaigns if it has the newest log, although it is no voter. The releases
    /// that do so also report their leader.
    pub(super) fn may_campaign_as_learner(&self) -> bool {
        self.has_leader.is_some()
    }

    /// Whether the sender's cluster was forced from the cluster of `member`, although the report
    /// does not say so. Release 0.4.0 loses that information when it rebuilds the forced member.
    ///
    /// Example: member 1 is forced, and later rebuilt under 0.4.0. Old member 2 returns, and finds
    /// its own founding time under another cluster id. Only a force explains that.
    pub(super) fn is_unrecorded_successor_of(&self, member: &Self) -> bool {
        mutate!(ForceNotReplicated => return false);
        self.cluster_id != member.cluster_id
            && self.family == Some(member.cluster_id)
            && self.was_founded_with(member)
            && self.has_history()
            && self.ancestry.forces.is_empty()
    }
}

/// The peers that answer no survey. They count as running members with data, and only their
/// refusals of a connection can stop this member.
#[derive(Debug, Default)]
pub(super) struct Unsurveyed {
    pub(super) addresses: BTreeSet<String>,
    /// The peers of any release that refuse this member's connections.
    pub(super) rejections: BTreeMap<NodeId, PeerRejection>,
}

impl Unsurveyed {
    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    pub(super) fn contains(&self, log: &LogView, id: NodeId) -> bool {
        log.peers.get(&id).is_some_and(|address| self.addresses.contains(address))
    }

    /// The refusal that makes this member exit, if any. `is_unused` says that this member has no
    /// client data.
    pub(super) fn refusal(
        &self,
        log: &LogView,
        is_unused: bool,
    ) -> Option<(PeerRejection, NodeId)> {
        let mut counted = self.rejections.clone();
        counted.retain(|by, _| self.contains(log, *by));
        mutate!(RefusalsObeyed => let counted = self.rejections.clone());
        reason_to_end(&counted, &log.config, is_unused)
    }
}

/// A refusal does not say which side is out of date. So a member with data exits only if it cannot
/// form a quorum without the peers that refuse it. A member without data loses nothing, so one
/// refusal is enough.
///
/// Example: member 1 of three has data. It continues if only member 3 refuses it, and exits if
/// member 2 does too.
fn reason_to_end(
    rejections: &BTreeMap<NodeId, PeerRejection>,
    membership: &Configuration,
    is_unused: bool,
) -> Option<(PeerRejection, NodeId)> {
    let has_quorum = is_quorum(membership, |id| !rejections.contains_key(&id));
    let counts = |(why, _): &(PeerRejection, NodeId)| match why {
        PeerRejection::Removed | PeerRejection::OtherDirectory => is_unused || !has_quorum,
        // This refusal stops only an empty member. For a member with data, it means that the peer
        // belongs to another cluster.
        PeerRejection::ClusterHasData => is_unused,
        // A peer has forced a new cluster. One refusal is enough, because only that peer knows.
        PeerRejection::ClusterLeft => true,
    };
    rejections.iter().map(|(by, why)| (*why, *by)).filter(counts).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::peer_claim::PeerRejection::{
        ClusterHasData, ClusterLeft, OtherDirectory, Removed,
    };

    fn ids(raw: &[u64]) -> BTreeSet<NodeId> {
        raw.iter().map(|id| NodeId::new(*id).expect("positive")).collect()
    }

    /// Why the member exits, if at all, when the peers in `by` reject it for the reason `why`.
    /// `voters` and `outgoing` form its configuration.
    fn reason(
        [voters, outgoing]: [&[u64]; 2],
        by: &[u64],
        why: PeerRejection,
        is_blank: bool,
    ) -> Option<PeerRejection> {
        let (voters, outgoing) = (ids(voters), ids(outgoing));
        let membership = Configuration { voters, outgoing, ..Configuration::default() };
        let rejections = ids(by).into_iter().map(|by| (by, why)).collect();
        reason_to_end(&rejections, &membership, is_blank).map(|(why, _)| why)
    }

    #[test]
    fn member_with_data_keeps_running_while_a_quorum_accepts_it() {
        type Row<'a> = ([&'a [u64]; 2], &'a [u64], bool);
        let table: [Row<'_>; 8] = [
            ([&[1, 2, 3], &[]], &[3], false),
            ([&[1, 2, 3], &[]], &[2, 3], true),
            ([&[1, 2, 3, 4, 5], &[]], &[4, 5], false),
            ([&[1, 2], &[]], &[2], true),
            // A learner does not count.
            ([&[1, 2, 3], &[]], &[3, 4], false),
            ([&[1, 2, 3], &[1, 4, 5]], &[3, 4], false),
            ([&[1, 2, 3], &[1, 4, 5]], &[4, 5], true),
            // Nothing is known of the cluster yet.
            ([&[], &[]], &[2], true),
        ];
        for (voters, by, ends) in table {
            for why in [Removed, OtherDirectory] {
                let expected = ends.then_some(why);
                assert_eq!(reason(voters, by, why, false), expected, "{voters:?} {by:?}");
            }
        }
    }

    #[test]
    fn member_without_data_exits_when_a_single_peer_rejects_it() {
        let voters: [&[u64]; 2] = [&[1, 2, 3], &[]];
        let table = [
            (OtherDirectory, true, true),
            (ClusterHasData, true, true),
            (ClusterHasData, false, false),
            (Removed, true, true),
            (ClusterLeft, false, true),
        ];
        for (why, is_blank, ends) in table {
            assert_eq!(reason(voters, &[3], why, is_blank), ends.then_some(why), "{why:?}");
        }
    }
}
