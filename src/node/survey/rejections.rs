//! Decides when a member exits because peers refuse its connections. This covers peers that answer
//! no survey, and members that were removed while they were down.
//!
//! A refusal does not say which side is out of date. So a member with data exits only if it cannot
//! form a quorum without the peers that refuse it. A member without data loses nothing, so one
//! refusal is enough.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::raft::peer_claim::PeerRejection;
use crate::raft::{Configuration, NodeId, is_quorum};

use super::SURVEY_INTERVAL_MS;

/// How long a member with data must be refused before that counts, so that a survey can overrule
/// the refusal.
const SURVEY_PRECEDENCE_MS: u64 = 4 * SURVEY_INTERVAL_MS;

/// The peers that refuse this member.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    /// The reason and the time span of each peer's refusal.
    current: BTreeMap<NodeId, (PeerRejection, Range<u64>)>,
    /// Peers whose history has to yield to this member's.
    overruled: BTreeSet<NodeId>,
}

impl Rejections {
    /// `by` refuses this member, or with `None` accepts it. Returns whether that is a change.
    pub(super) fn set(&mut self, by: NodeId, why: Option<PeerRejection>, now_ms: u64) -> bool {
        let known = self.current.remove(&by);
        let is_change = known.as_ref().map(|(known, _)| *known) != why;
        let since_ms = known.filter(|_| !is_change).map_or(now_ms, |(_, during)| during.start);
        if let Some(why) = why {
            self.current.insert(by, (why, since_ms..now_ms));
        } else {
            self.overruled.remove(&by);
        }
        is_change
    }

    /// The refusals of `peer` do not count until it accepts this member.
    pub(super) fn overrule(&mut self, peer: NodeId) {
        self.overruled.insert(peer);
    }

    /// The reason why the member must exit, if any. `is_unused`: it has no data.
    pub(super) fn reason_to_end(
        &self,
        membership: &Configuration,
        is_unused: bool,
    ) -> Option<PeerRejection> {
        let rejection = |id: NodeId| {
            let (why, during) = self.current.get(&id)?.clone();
            let is_brief = during.end - during.start < SURVEY_PRECEDENCE_MS;
            let waits = why == PeerRejection::OtherDirectory && !is_unused && is_brief;
            (!waits && !self.overruled.contains(&id)).then_some(why)
        };
        let has_quorum = is_quorum(membership, |id| rejection(id).is_none());
        let counts = |why: &PeerRejection| match why {
            PeerRejection::Removed | PeerRejection::OtherDirectory => is_unused || !has_quorum,
            // If the member has data, the peer belongs to another cluster.
            PeerRejection::ClusterHasData => is_unused,
            // The operator has decided that the cluster ends, and only one member can say so.
            PeerRejection::ClusterLeft => true,
        };
        self.current.keys().copied().filter_map(rejection).filter(counts).min()
    }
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

    /// The reason to exit if the members `by` refuse with `why`, given the current `voters` and the
    /// `outgoing` ones.
    fn reason(
        [voters, outgoing]: [&[u64]; 2],
        by: &[u64],
        why: PeerRejection,
        is_blank: bool,
    ) -> Option<PeerRejection> {
        let (voters, outgoing) = (ids(voters), ids(outgoing));
        let membership = Configuration { voters, outgoing, ..Configuration::default() };
        let mut rejections = Rejections::default();
        for by in ids(by) {
            rejections.set(by, Some(why), 0);
            rejections.set(by, Some(why), SURVEY_PRECEDENCE_MS);
        }
        rejections.reason_to_end(&membership, is_blank)
    }

    #[test]
    fn member_with_data_continues_while_a_quorum_accepts_it() {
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
    fn one_rejection_stops_an_empty_member_or_an_abandoned_cluster() {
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
