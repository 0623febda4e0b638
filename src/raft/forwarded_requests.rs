//! Deduplicates the requests that followers forward to the leader (§8). The requests themselves are
//! handled in `proposal` and `reconfigure`.

use std::collections::BTreeMap;

use crate::testpoints::{Mark, mark, mutate};

use super::types::{NodeId, Proposal, RequestId};

#[cfg(feature = "sim")]
use super::testing::state_encoding::StateEncoder;

/// The forwarded requests that were handled in the present term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ForwardedRequests {
    /// For each origin, the highest sequence number of a proposal that was appended or refused.
    proposals: BTreeMap<NodeId, u64>,
    /// For each origin, the highest sequence number of a membership change that was handled.
    /// Changes are tracked separately because they travel in separate messages.
    changes: BTreeMap<NodeId, u64>,
    /// Whether this record of forwarded requests covers the whole term. False after a restart
    /// within the term.
    complete: bool,
}

impl ForwardedRequests {
    /// An empty record of forwarded requests, for use after a restart. It is marked incomplete,
    /// because this member may have handled such requests in the same term before it restarted.
    ///
    /// Example: leader 1 commits a proposal from member 2, restarts as a follower, and receives a
    /// duplicate. A refusal would wrongly promise member 2 that the proposal had no effect.
    pub(crate) fn after_restart() -> Self {
        let complete = false;
        mutate!(RefusesForgotten => let complete = true);
        Self { proposals: BTreeMap::new(), changes: BTreeMap::new(), complete }
    }

    /// An empty record for a new term. It is marked as covering the whole term, since no request
    /// has been handled in that term yet.
    pub(crate) fn in_new_term() -> Self {
        Self { complete: true, ..Self::after_restart() }
    }

    /// Whether this record covers all forwarded requests of the current term. False after a restart
    /// within the term.
    pub(crate) fn is_complete(&self) -> bool {
        self.complete
    }

    /// Forgets the requests seen from `origin`. Called when that member starts numbering its
    /// requests from the beginning again.
    pub(crate) fn forget(&mut self, origin: NodeId) {
        self.proposals.remove(&origin);
        self.changes.remove(&origin);
    }

    /// Records a forwarded membership change request. Returns true if the request is certainly new,
    /// and false if it might be a duplicate.
    pub(crate) fn is_fresh_change(&mut self, id: RequestId) -> bool {
        let highest = self.changes.entry(id.origin).or_insert(0);
        let fresh = self.complete && id.sequence > *highest;
        *highest = (*highest).max(id.sequence);
        fresh
    }

    /// Removes the proposals that were handled already, and records the rest.
    ///
    /// Example: the network duplicates member 2's put of `x = a`. If leader 1 appended the copy
    /// too, it could overwrite a later put of `x = b`.
    pub(crate) fn fresh_proposals(
        &mut self,
        origin: NodeId,
        mut proposals: Vec<Proposal>,
    ) -> Vec<Proposal> {
        let highest = self.proposals.entry(origin).or_insert(0);
        proposals.retain(|proposal| {
            let is_new = proposal.id.sequence > *highest;
            if !is_new {
                mark(Mark::ProposalRepeated);
            }
            mutate!(ProposalTwice => return true);
            is_new
        });
        if let Some(last) = proposals.last() {
            *highest = last.id.sequence;
        }
        proposals
    }
}

#[cfg(feature = "sim")]
impl ForwardedRequests {
    /// Encodes this state for the model checker, which uses it to recognise visited states.
    pub(crate) fn encode(&self, out: &mut StateEncoder<'_>) {
        let Self { proposals, changes, complete } = self;
        out.by_member(|out, id| {
            out.number(proposals.get(&id).map_or(0, |sequence| sequence + 1));
            out.number(changes.get(&id).map_or(0, |sequence| sequence + 1));
        });
        out.flag(*complete);
    }
}
