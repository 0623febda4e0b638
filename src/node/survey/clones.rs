//! Of two processes with one directory, the one at the member's address is the member.
//!
//! A clone that does not reach that address learns from a peer that another process keeps answering
//! there. It counts those answers, and needs no clock.

use std::collections::BTreeMap;

use crate::raft::NodeId;
use crate::testpoints::mutate;

use super::report::{Answers, Report};

#[derive(Debug, Default)]
pub(super) struct Clones {
    /// The process that answers at the address of each peer.
    answers: BTreeMap<NodeId, Answers>,
    /// For each peer process, the first sign that it reaches another process of this directory.
    rivals: BTreeMap<NodeId, (u64, Answers)>,
}

impl Clones {
    pub(super) fn answers(&self) -> &BTreeMap<NodeId, Answers> {
        &self.answers
    }

    /// A peer has answered at its address. Returns whether that proves this process to be a clone.
    pub(super) fn on_answer(&mut self, own: &Report, theirs: &Report) -> bool {
        let is_same_cluster = own.cluster_id == theirs.cluster_id;
        if is_same_cluster && own.knows(theirs) {
            let earlier = self.answers.get(&theirs.id).filter(|one| one.process == theirs.process);
            let count = earlier.map_or(0, |earlier| earlier.count) + 1;
            self.answers.insert(theirs.id, Answers { process: theirs.process, count });
        }
        let has_left = own.has_left(theirs);
        mutate!(ForcedCopyGoesOn => let has_left = false);
        let rival = theirs.answers.get(&own.id).filter(|one| one.process != own.process);
        let Some(rival) = rival.filter(|_| (is_same_cluster || has_left) && theirs.knows(own))
        else {
            return false;
        };
        match self.rivals.get(&theirs.id) {
            // Only the second answer since then is certainly to a survey sent while this process
            // ran. The first may come from this member's previous process.
            Some((peer, first)) if (*peer, first.process) == (theirs.process, rival.process) => {
                mutate!(RivalIgnored => return false);
                rival.count.saturating_sub(first.count) >= 2
            }
            Some(_) | None => {
                self.rivals.insert(theirs.id, (theirs.process, *rival));
                false
            }
        }
    }
}
