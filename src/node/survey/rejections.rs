//! Decides when a member exits because peers of release 0.1.0, which do not support surveys, refuse
//! its connections.
//!
//! A refusal does not say which side is out of date. So a member with data exits only if it cannot
//! form a quorum without the peers that refuse it. A member without data loses nothing, so one
//! refusal is enough.
//!
//! Example: member 1 of three has data. It continues if only member 3 refuses it, and exits if
//! member 2 does too.

use std::collections::BTreeMap;

use crate::raft::peer_claim::PeerRejection;
use crate::raft::{Configuration, NodeId, is_quorum};

/// The peer's refusal that makes this member exit, if any. `is_unused` says that this member has no
/// client data.
pub(super) fn reason_to_end(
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
    use std::collections::BTreeSet;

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
