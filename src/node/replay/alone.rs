//! Recovery from the loss of a majority: one member continues alone with its own data.
//!
//! Every entry of its log counts as committed from then on. etcd discards the entries that were not
//! known to be committed, but the lost leader may have acknowledged any of them. Committing an
//! unacknowledged entry is safe, because its client never learned the outcome.
//!
//! The lost members may have acknowledged further revisions, so the revision is bumped. The bump is
//! stored in a snapshot rather than in a command, so that members of every release can load it.

use std::time::Duration;

use crate::raft::{DirectoryId, EntryId, NodeId};
use crate::storage::{self, Disk};

use super::Replayed;

impl<D: Disk> Replayed<D> {
    /// The id of the first entry if this member continues as a cluster of one: the next index, in a
    /// new term.
    pub(crate) fn next_alone(&self) -> EntryId {
        EntryId { index: self.wal.last().index.next(), term: self.wal.hard_state().term.next() }
    }

    /// Makes `id` the only voter, and durably commits all of the log. The caller must replay the
    /// directory again afterwards. If `directory` replaces one that the member lost, the member may
    /// vote from now on, even if its rebuild was not finished. The revision bump grows with the
    /// Unix time `now`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the log has a command of a later release. The next start then
    /// has to repeat the call.
    pub(crate) fn continue_alone(
        &mut self,
        id: NodeId,
        directory: DirectoryId,
        now: Duration,
    ) -> Result<(), storage::Error> {
        let machine = self.take_machine_at_end()?;
        self.config = self.restored.membership().alone(id);
        self.config.directories.insert(id, directory);
        self.restart_with(self.next_alone(), &machine.bumped(now))
    }
}
