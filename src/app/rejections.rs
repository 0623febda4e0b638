//! Decides when a node ends because its peers reject it.
//!
//! The peer may be the one that is out of date. Suppose that members 1 and 2 were created again
//! while member 3 was down. If member 3 returns with its old disk, it knows both with other data
//! directories. If they ended for that, the cluster would be down. Without TLS, any host at the
//! address of a dead member could end the others in the same way.
//!
//! So a node with data ends only if too many voters reject it: without them, it would be in no
//! quorum. While a cluster has a leader, the members of a quorum accept each other, so none of them
//! ends.
//!
//! A node without data ends as soon as one peer rejects it. Otherwise two members with empty
//! directories could serve as a cluster of their own, although a member that knows of their
//! removal, or has their data, rejects them. That holds until a client writes to such a cluster.

use std::collections::BTreeMap;
use std::future;

use crate::raft::{Configuration, NodeId, is_quorum};
use crate::transport::PeerRejection;

use super::start::Node;

/// The peers that reject this node, and why. A peer that accepts it again is removed.
pub(super) type Rejections = BTreeMap<NodeId, PeerRejection>;

/// Why a node has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rejected {
    pub(super) why: PeerRejection,
    /// Whether its peers rejected it as a node without data. Some may have arrived since then, but
    /// only from members that have it, too.
    pub(super) was_blank: bool,
}

impl Node {
    /// Waits until this node has to end, since it was removed from the cluster, or since its peers
    /// reject it.
    pub(super) async fn rejected(&self) -> Rejected {
        let mut status = self.handle().watch_status();
        tokio::select! {
            Ok(_) = status.wait_for(|status| status.removed) => {
                Rejected { why: PeerRejection::Removed, was_blank: false }
            }
            rejected = self.rejected_by_peers() => rejected,
        }
    }

    async fn rejected_by_peers(&self) -> Rejected {
        let (mut rejections, mut status) = (self.rejected.clone(), self.handle().watch_status());
        loop {
            let (membership, was_blank) = (self.handle().membership(), self.is_blank());
            let why = reason_to_end(&rejections.borrow_and_update(), &membership, was_blank);
            if let Some(why) = why {
                return Rejected { why, was_blank };
            }
            let is_rejected = !rejections.borrow().is_empty();
            let changed = tokio::select! {
                changed = rejections.changed() => changed,
                // It may turn out to be blank when its log is applied.
                changed = status.changed(), if is_rejected => changed,
            };
            if changed.is_err() {
                // The node has ended, so no peer is called any more.
                return future::pending().await;
            }
        }
    }
}

/// The reason for which a node ends, if there is one. `is_blank`: it has no data.
fn reason_to_end(
    rejections: &Rejections,
    membership: &Configuration,
    is_blank: bool,
) -> Option<PeerRejection> {
    let has_quorum = is_quorum(membership, |id| !rejections.contains_key(&id));
    let counts = |why: &PeerRejection| match why {
        // Without data it loses nothing. If it was not removed, it asks the cluster to accept it
        // with another directory.
        PeerRejection::Removed | PeerRejection::OtherDirectory => is_blank || !has_quorum,
        // If the node has data, the peer belongs to another cluster, and the operator has to
        // correct that.
        PeerRejection::ClusterHasData => is_blank,
        // The operator has decided that the cluster ends, and only the member that continues alone
        // can say so.
        PeerRejection::ClusterLeft => true,
    };
    rejections.values().copied().filter(counts).min()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::transport::PeerRejection::{ClusterHasData, ClusterLeft, OtherDirectory, Removed};

    fn ids(raw: &[u64]) -> BTreeSet<NodeId> {
        raw.iter().map(|id| NodeId::new(*id).expect("positive")).collect()
    }

    /// What the members `by` reach with `why`, if `voters` and `outgoing` are the voters.
    fn reason(
        [voters, outgoing]: [&[u64]; 2],
        by: &[u64],
        why: PeerRejection,
        is_blank: bool,
    ) -> Option<PeerRejection> {
        let (voters, outgoing) = (ids(voters), ids(outgoing));
        let membership = Configuration { voters, outgoing, ..Configuration::default() };
        let rejections = ids(by).into_iter().map(|by| (by, why)).collect();
        reason_to_end(&rejections, &membership, is_blank)
    }

    #[test]
    fn a_member_with_data_goes_on_while_the_others_are_a_quorum_with_it() {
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
    fn one_peer_is_enough_if_there_is_no_data_or_no_other_can_know() {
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
