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
    /// The next configuration on the way to `target`: a joint configuration if the voters differ,
    /// otherwise `target` itself.
    ///
    /// Example: in a direct switch from {1, 2, 3} to {3, 4, 5}, members 1 and 2 would be a majority
    /// of the old voters, and 4 and 5 of the new. Each pair could elect a leader.
    pub(super) fn towards(&self, target: Self) -> Self {
        let direct = target.voters == self.voters;
        mutate!(JointSkipped => let direct = true);
        if direct {
            return target;
        }
        let mut joint = Self { outgoing: self.voters.clone(), ..target };
        // Outgoing voters keep their addresses and directories. Example: a change from {1, 2} to
        // {1} commits only if member 2 acknowledges it, so leader 1 must still be able to reach 2.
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
    /// Leaves the committed joint configuration, even if an earlier leader entered it.
    ///
    /// Example: leader 1 replicates a joint configuration and crashes. Unless the new leader 2
    /// completes the change, the cluster stays joint and refuses all further changes.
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
