//! Recovery from the loss of a majority: one member continues alone with its own data.
//!
//! Every entry of its log counts as committed from then on. etcd discards the entries that were not
//! known to be committed, but any of them may have been acknowledged: the leader that knew is lost.
//! One that was not acknowledged is a request whose client never learned the outcome.

use crate::raft::{DirectoryId, Entry, EntryId, HardState, NodeId, Payload};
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
    /// Those of the disk. The next start has to repeat the call.
    pub fn continue_alone(
        &mut self,
        id: NodeId,
        directory: DirectoryId,
    ) -> Result<(), storage::Error> {
        let first = self.next_alone();
        let mut config = self.restored.membership().alone(id);
        config.directories.insert(id, directory);
        let payload = Payload::Config(Box::new(config));
        let hard_state = HardState { term: first.term, vote: None, commit: first.index };
        self.wal.append(hard_state, None, &[Entry { id: first, payload }])?;
        self.wal.sync()
    }
}
