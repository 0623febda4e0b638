//! Which forwarded requests were handled, so that a repeated message has no effect (§8).
//! `proposal` and `reconfigure` say what a leader does with them.

use std::collections::BTreeMap;

use crate::testpoints::{Mark, mark, mutate};

use super::types::{NodeId, Proposal, RequestId};

#[cfg(feature = "sim")]
use super::testing::state_encoding::StateEncoder;

/// The forwarded requests that were handled in the present term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ForwardedRequests {
    /// The highest sequence appended or refused, by origin.
    proposals: BTreeMap<NodeId, u64>,
    /// The same for changes of the membership, which are separate messages.
    changes: BTreeMap<NodeId, u64>,
    /// Whether the record is complete. It is not after a restart within the term.
    complete: bool,
}

impl ForwardedRequests {
    /// The state after a restart. This member may have led the term before, and the record is lost.
    pub fn after_restart() -> Self {
        let complete = false;
        mutate!(RefusesForgotten => let complete = true);
        Self { proposals: BTreeMap::new(), changes: BTreeMap::new(), complete }
    }

    /// The state in a new term.
    pub fn in_new_term() -> Self {
        Self { complete: true, ..Self::after_restart() }
    }

    /// Whether every request that was handled in this term is known.
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Forgets a member whose request numbers restart.
    pub fn forget(&mut self, origin: NodeId) {
        self.proposals.remove(&origin);
        self.changes.remove(&origin);
    }

    /// Whether a change of the membership certainly arrives for the first time. Records it.
    pub fn is_fresh_change(&mut self, id: RequestId) -> bool {
        let highest = self.changes.entry(id.origin).or_insert(0);
        let fresh = self.complete && id.sequence > *highest;
        *highest = (*highest).max(id.sequence);
        fresh
    }

    /// Removes the proposals that were handled already, and records the rest.
    pub fn fresh_proposals(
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
    /// For fingerprints of the model checker.
    pub fn encode(&self, out: &mut StateEncoder<'_>) {
        let Self { proposals, changes, complete } = self;
        out.by_member(|out, id| {
            out.number(proposals.get(&id).map_or(0, |sequence| sequence + 1));
            out.number(changes.get(&id).map_or(0, |sequence| sequence + 1));
        });
        out.flag(*complete);
    }
}
