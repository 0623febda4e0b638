//! Recovery from the loss of a majority: one member continues alone with its own data.
//!
//! Every entry of its log counts as committed from then on. etcd discards the entries that were not
//! known to be committed, but any of them may have been acknowledged: the leader that knew is lost.
//! One that was not acknowledged is a request whose client never learned the outcome.
//!
//! The lost members may have acknowledged further revisions, so the revision is bumped. No command
//! does that: the new cluster begins with a snapshot, which members of every release can load.

use std::time::Duration;

use crate::node::workers::committed::{command_of, position_of};
use crate::raft::{DirectoryId, EntryId, NodeId};
use crate::storage::{self, Disk};

use super::Replayed;

impl<D: Disk> Replayed<D> {
    /// The entry with which this member would continue alone: after its last index, in a new term.
    pub fn next_alone(&self) -> EntryId {
        EntryId { index: self.wal.last().index.next(), term: self.wal.hard_state().term.next() }
    }

    /// Makes `id` the only voter, and commits all of the log. Durable when this returns. The
    /// directory is to be replayed again afterwards. If it is the member's second `directory`, it
    /// may vote from here on, whether the leader had rebuilt it or not.
    ///
    /// # Errors
    ///
    /// Those of the disk, and a command of a later release. The next start has to repeat the call.
    pub fn continue_alone(
        &mut self,
        id: NodeId,
        directory: DirectoryId,
    ) -> Result<(), storage::Error> {
        self.continue_alone_at(id, directory, Duration::ZERO)
    }

    /// Like [`continue_alone`](Self::continue_alone). The bump grows with the Unix time `now`.
    pub(crate) fn continue_alone_at(
        &mut self,
        id: NodeId,
        directory: DirectoryId,
        now: Duration,
    ) -> Result<(), storage::Error> {
        let mut machine = std::mem::take(&mut self.machine);
        for entry in self.restored.entries.iter().filter(|one| one.id.index > self.applied.index) {
            if let Some(command) = command_of(entry).map_err(|_| self.wal.of_later_release())? {
                // A refusal is an outcome like any other.
                let _ = machine.apply(position_of(entry.id), command);
            }
        }
        self.config = self.restored.membership().alone(id);
        self.config.directories.insert(id, directory);
        self.restart_with(self.next_alone(), &machine.bumped(now))
    }
}
