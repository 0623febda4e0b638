//! Fails requests while the state machine is halted at an entry that this version does not
//! understand. Consensus continues: see `raft::halt`.

use crate::node::client::reply::{Replies, Reply};
use crate::raft::Index;
use crate::testpoints::mutate;

use super::super::error::RequestError;
use super::Engine;
use super::reads::ReadWaiter;

impl<T: Replies> Engine<T> {
    /// Handles a halt at the entry `before`. Fails all pending proposals and reads, because no
    /// further entry will be applied for now.
    pub(super) fn apply_halted(&mut self, before: Index) {
        self.raft.apply_halted(before);
        if self.halted_before().is_none() {
            // There is no halt after all: a snapshot has meanwhile replaced the unknown entry.
            return;
        }
        let proposals = self.pending_proposals.give_up().into_iter().map(Reply::Proposal);
        let reads = self.reads.give_up().into_iter().map(ReadWaiter::into_reply);
        self.fail(proposals.chain(reads), RequestError::ApplyHalted);
    }

    /// Whether this member should give up leadership because its state machine has halted.
    pub(super) fn leads_halted(&self) -> bool {
        mutate!(HaltedLeads => return false);
        self.halted_before().is_some()
    }
}
