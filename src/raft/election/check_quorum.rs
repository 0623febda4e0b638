//! CheckQuorum: a leader that does not hear from a quorum for an election timeout steps down
//! (thesis §6.2).
//!
//! Followers refuse candidates while they hear from the leader. So without this rule, a leader
//! whose messages arrive while the replies are lost would commit nothing and prevent the election
//! of another.

use std::cmp::Reverse;

use crate::raft::node::RaftNode;
use crate::raft::notice::Notice;
use crate::raft::quorum;
use crate::raft::replication::progress::Progress;
use crate::raft::types::NodeId;
use crate::testpoints::{Mark, mark};

/// For how many election timeouts a leader that has resigned starts no campaign. Its log is the
/// longest, so it would otherwise win again.
const RESIGNED_TIMEOUTS: u32 = 4;

impl RaftNode {
    /// Makes this leader step down although a quorum answers it, and lets the others elect first.
    /// A transfer cannot do that, because its target must first get the whole log.
    pub(crate) fn resign(&mut self) {
        self.out.note(Notice::Resigned);
        self.become_follower(None);
        if let Some(follower) = self.role.follower_mut() {
            follower.timeout_ticks = RESIGNED_TIMEOUTS * self.config.election_ticks_max;
        }
        self.assert_invariants();
    }

    /// Steps down if no quorum was heard from for an election timeout. Returns whether it did.
    pub(crate) fn step_down_without_quorum(&mut self) -> bool {
        let silent_max = self.election_ticks_max();
        let silence = self.quorum_silence(|progress| progress.ticks_since_contact);
        if silence.is_some_and(|ticks| ticks < silent_max) {
            return false;
        }
        mark(Mark::QuorumLost);
        self.note_quorum_lost(silent_max);
        self.become_follower(None);
        true
    }

    /// Emits a `QuorumLost` notice that lists the voters that have been silent for at least
    /// `ticks`.
    fn note_quorum_lost(&mut self, ticks: u32) {
        let Some(leader) = self.role.leader() else { return };
        let is_silent = |voter: &NodeId| {
            leader.peers.get(voter).is_none_or(|progress| progress.ticks_since_contact >= ticks)
        };
        let silent = self.other_voters().filter(is_silent).collect();
        self.out.note(Notice::QuorumLost { silent, ticks });
    }

    /// Records that `from` has replied, and returns its progress. Returns `None` unless this member
    /// leads and replicates to `from`.
    pub(crate) fn heard_from(&mut self, from: NodeId) -> Option<&mut Progress> {
        let ticks_since_contact = self.role.progress(from)?.ticks_since_contact;
        // If this reply restores contact with a quorum, report the length of the gap to the failure
        // detector. Only an overdue reply can end a gap that matters.
        let overdue = ticks_since_contact > self.config.heartbeat_ticks;
        let before =
            if overdue { self.quorum_silence(|peer| peer.ticks_since_contact) } else { None };
        self.role.progress_mut(from)?.ticks_since_contact = 0;
        if let (Some(before), Some(after)) =
            (before, self.quorum_silence(|peer| peer.ticks_since_contact))
            && after < before
        {
            self.detector.observe(before, &self.config);
        }
        let progress = self.role.progress_mut(from)?;
        progress.missed_ticks = 0;
        Some(progress)
    }

    /// Ticks since a quorum was last heard from. `None` without voters, or on a member that does
    /// not lead.
    pub(crate) fn quorum_contact_ticks(&self) -> Option<u32> {
        self.quorum_silence(|progress| {
            progress.ticks_since_contact.saturating_add(progress.missed_ticks)
        })
    }

    /// On a follower, the ticks since the leader's last message. On a leader, the ticks since its
    /// last contact with a quorum. `None` if no leader is reachable.
    pub(crate) fn leader_contact_ticks(&self) -> Option<u32> {
        match self.role.follower() {
            Some(follower) => follower.reachable_leader().map(|_| follower.elapsed_ticks),
            None => self.quorum_contact_ticks(),
        }
    }

    /// Ticks since a quorum was last heard from, where `silent` gives the ticks of one peer.
    fn quorum_silence(&self, silent: impl Fn(&Progress) -> u32) -> Option<u32> {
        let leader = self.role.leader()?;
        let lately = quorum::reached(self.membership.current(), |voter| {
            Reverse(match leader.peers.get(&voter) {
                Some(progress) => silent(progress),
                None if voter == self.config.id => 0,
                None => u32::MAX,
            })
        });
        lately.map(|Reverse(ticks)| ticks)
    }
}
