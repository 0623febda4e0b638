//! Commitment (§5.3, §5.4.2): when the leader's commit index rises.
//!
//! An entry is committed once a quorum holds it durably, and it is of the leader's own term.
//! Entries of earlier terms are committed with it, and never by counting their copies: another
//! leader could still replace them (figure 8).
//!
//! A new commit index triggers no disk write. It is saved with the next batch.

use crate::raft::node::RaftNode;
use crate::raft::quorum;
use crate::raft::types::{Configuration, Index, NodeId};
use crate::testpoints::{Mark, mark, mutate};

use super::progress::Progress;

impl RaftNode {
    /// Commits the entries that a quorum holds, if the last of them is of this term.
    pub(crate) fn advance_commit(&mut self) {
        let Some(leader) = self.role.leader() else { return };
        let (id, config) = (self.config.id, self.membership.current());
        // The leader's own copy counts only once it is durable. Example: leader 1 commits entry 7
        // with member 2, and crashes before its own write ends. Members 1 and 3 could then elect a
        // leader that lacks the entry.
        let persisted = self.log.persisted();
        mutate!(CountUndurable => let persisted = self.log.last().index);
        let matched = |voter: NodeId| {
            if voter == id {
                return persisted;
            }
            leader.peers.get(&voter).map_or(Index(0), Progress::matched)
        };
        // A leader that is being removed does not count itself. Example: if the new voters are {2,
        // 3}, leader 1 needs acknowledgements from both.
        let held = quorum::reached(config, matched);
        mutate!(RemovedCounted if !config.is_voter(id) => let held = {
            let with_leader = Configuration::of_voters(config.voters.iter().copied().chain([id]));
            quorum::reached(&with_leader, matched)
        });
        let Some(index) = held.filter(|index| *index > self.log.committed()) else {
            return;
        };
        // Count copies only for an entry of this term. Example: in term 4, leader 1 copies its
        // entry 7 of term 2 to member 2, so a majority holds it. But member 3 has an entry 7 of
        // term 3, so it can still win the vote of 2 and overwrite that entry.
        let own_term = self.log.term_at(index) == Some(self.term);
        mutate!(CommitOldTerm => let own_term = true);
        if !own_term {
            mark(Mark::OldTermWithheld);
            return;
        }
        self.log.commit_to(index);
        self.advance_change();
    }
}
