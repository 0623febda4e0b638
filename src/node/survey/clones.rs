//! Detects clones. If two processes run on copies of one data directory, the process at the
//! member's address continues, and the other stops.
//!
//! Example: a copy of member 1's volume is started on another host, and cannot reach member 1's
//! address. Member 2 reports that another process keeps answering there, so the copy stops. The
//! copy compares member 2's counts of those answers, and so needs no clock.

use std::collections::BTreeMap;

use crate::raft::{Index, NodeId};
use crate::testpoints::mutate;

use super::report::{Answers, Report};

#[derive(Debug, Default)]
pub(super) struct Clones {
    /// The process that answers at the address of each peer.
    answers: BTreeMap<NodeId, Answers>,
    /// The peers that reach another process, a possible clone, at this member's address. Each value
    /// holds the peer's process id, and the first count that the peer reported of that other
    /// process's answers.
    rivals: BTreeMap<NodeId, (u64, Answers)>,
}

impl Clones {
    pub(super) fn answers(&self) -> &BTreeMap<NodeId, Answers> {
        &self.answers
    }

    /// Records a peer's answer from its listed address. Returns whether the answer proves that this
    /// process is a clone. `config_index` is that of this member's
    /// [`LogView`](super::LogView::config_index).
    pub(super) fn on_answer(&mut self, own: &Report, sender: &Report, config_index: Index) -> bool {
        let is_same_cluster = own.cluster_id == sender.cluster_id;
        if is_same_cluster && own.knows(sender) {
            let earlier =
                self.answers.get(&sender.id).filter(|answers| answers.process == sender.process);
            let count = earlier.map_or(0, |earlier| earlier.count) + 1;
            self.answers.insert(sender.id, Answers { process: sender.process, count });
        }
        if is_same_cluster && has_missed_move(sender, own, config_index) {
            return false;
        }
        let has_left = own.has_left(sender);
        mutate!(ForcedCopyGoesOn => let has_left = false);
        let rival = sender.answers.get(&own.id).filter(|answers| answers.process != own.process);
        let Some(rival) = rival.filter(|_| (is_same_cluster || has_left) && sender.knows(own))
        else {
            return false;
        };
        match self.rivals.get(&sender.id) {
            // Report a clone only after the peer has had two more answers from the other process. A
            // single answer could be a late one from this member's previous run, but two prove that
            // both processes run at once.
            Some((peer, first)) if (*peer, first.process) == (sender.process, rival.process) => {
                mutate!(RivalIgnored => return false);
                rival.count.saturating_sub(first.count) >= 2
            }
            Some(_) | None => {
                self.rivals.insert(sender.id, (sender.process, *rival));
                false
            }
        }
    }
}

/// Whether `peer` lists `member` at another address, and lacks the member's configuration. The
/// process that such a peer reaches may be the member's old machine.
///
/// Example: member 1 moves while member 3 is down. Then member 3 and the old machine boot.
fn has_missed_move(peer: &Report, member: &Report, config_index: Index) -> bool {
    mutate!(OutdatedPeerHeeded => return false);
    peer.members.get(&member.id) != member.members.get(&member.id)
        && peer.committed.index < config_index
}
