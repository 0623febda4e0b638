//! A member that lost its disk and rejoins under its own id (ADR 21).
//!
//! Its new data directory has another id, which the leader writes into the configuration. That
//! entry is the *rejoin entry*. From then on, messages from the old directory are ignored, and once
//! the entry is committed, the new directory starts.
//!
//! Neither directory acknowledges the rejoin entry before it is committed, so a quorum holds it
//! without this member. If all members use the same configuration, that is enough: no candidate
//! without the entry can win, and no leader of an earlier term has a quorum. But a member that
//! missed a membership change counts quorums by an older configuration. It could reach such a
//! quorum with the help of the rejoined member, which has forgotten its votes and entries. Two
//! rules prevent that:
//!
//! 1. The member grants no vote and does not campaign before its log contains the rejoin entry. A
//!    candidate that missed an earlier change lacks that entry, too.
//! 2. It starts in a term at least as high as that of the rejoin entry. So no leader of an earlier
//!    term can count it for a commit or a read.
//!
//! The leader refuses while it still hears from the old directory, and if the other members do not
//! form a quorum: after the loss of a majority of the disks, only an operator can decide which data
//! counts.

use crate::raft::node::RaftNode;
use crate::raft::types::{Configuration, DirectoryId, NodeId};
use crate::testpoints::{Mark, mark, mutate};

impl RaftNode {
    /// Whether this member may vote and campaign. After a lost disk, it may do so only once its log
    /// contains the configuration that lists its new data directory.
    ///
    /// Example: member 1 was partitioned while the cluster grew to five voters, and still counts by
    /// {1, 2, 3}. If member 3 voted with its empty log, it could elect member 1, which lacks
    /// committed entries.
    pub fn may_vote(&self) -> bool {
        mutate!(RejoinedVotesEarly => return true);
        match self.membership.current().directories.get(&self.config.id) {
            Some(directory) => *directory == self.config.directory_id,
            None => !self.rejoined,
        }
    }

    /// Whether the change from `present` to `target` would replace a data directory that is still
    /// in use. A directory counts as in use if its member replied within the longest election
    /// timeout.
    pub(super) fn hears_replaced(&self, present: &Configuration, target: &Configuration) -> bool {
        let heard = target.replaced_since(present).any(|id| {
            let progress = self.role.progress(id);
            progress.is_none_or(|peer| peer.ticks_since_contact < self.config.election_ticks_max)
        });
        if heard {
            mark(Mark::RejoinRefused);
        }
        heard
    }
}

impl Configuration {
    /// The members whose data directory has changed since the configuration `earlier`.
    pub(super) fn replaced_since(&self, earlier: &Self) -> impl Iterator<Item = NodeId> {
        let known =
            |id: &NodeId, directory: &DirectoryId| earlier.directories.get(id) == Some(directory);
        let replaced = self.directories.iter().filter(move |(id, directory)| !known(id, directory));
        replaced.map(|(id, _)| *id)
    }
}
