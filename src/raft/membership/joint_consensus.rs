//! Joint consensus: how the voters change (§6, thesis §4.3).
//!
//! If members switched from the old voters to the new ones one after the other, a majority of each
//! could decide independently meanwhile. So a joint configuration comes between the two: while it
//! is in force, every decision needs the majorities of both halves (`quorum`). Once it is
//! committed, no majority of the old voters alone can decide any more, and the leader leaves it by
//! itself.

use std::collections::BTreeSet;

use crate::raft::node::RaftNode;
use crate::raft::types::Configuration;
use crate::testpoints::{Mark, mark, mutate};

impl Configuration {
    /// The first step to `target`: a joint configuration if the voters differ. Removed voters keep
    /// their addresses and directories in it, since their majority is needed.
    pub(super) fn towards(&self, target: Self) -> Self {
        let direct = target.voters == self.voters;
        mutate!(JointSkipped => let direct = true);
        if direct {
            return target;
        }
        let mut joint = Self { outgoing: self.voters.clone(), ..target };
        mutate!(OutgoingUnreached => return joint);
        for (id, address) in &self.addresses {
            if joint.outgoing.contains(id) {
                joint.addresses.entry(*id).or_insert_with(|| address.clone());
            }
        }
        for (id, directory) in &self.directories {
            if joint.outgoing.contains(id) {
                joint.directories.entry(*id).or_insert(*directory);
            }
        }
        joint
    }

    /// The configuration that follows this joint one.
    pub(super) fn leave_joint(&self) -> Self {
        let mut next = Self { outgoing: BTreeSet::new(), ..self.clone() };
        let mut addresses = std::mem::take(&mut next.addresses);
        addresses.retain(|id, _| !next.was_removed(*id));
        let mut directories = std::mem::take(&mut next.directories);
        directories.retain(|id, _| !next.was_removed(*id));
        Self { addresses, directories, ..next }
    }
}

impl RaftNode {
    /// Leaves the committed joint configuration, also if an earlier leader entered it.
    pub(super) fn leave_joint_configuration(&mut self) {
        let inherited = self.log.term_at(self.membership.since()) != Some(self.term);
        if inherited {
            mark(Mark::JointInherited);
        }
        mutate!(JointForgotten if inherited => return);
        let next = self.membership.current().leave_joint();
        self.append_configuration(next);
    }
}
