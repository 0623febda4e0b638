//! A test member that drives the Raft core with a simulated disk and state machine.
//!
//! Disk writes become durable in order, when the test completes them. A crash keeps only the
//! durable writes. The state machine is the sequence of applied entries.

use std::collections::VecDeque;

use super::super::{
    Config, Configuration, DirectoryId, Entry, EntryId, Index, Persist, RaftNode, Restored,
    SnapshotMeta, Term,
};
use super::durable::Durable;

/// One member.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) config: Config,
    /// The running node, or `None` while the member is down.
    pub(crate) node: Option<RaftNode>,
    pub(crate) durable: Durable,
    /// The term in which the member rejoined, if it lost a disk.
    pub(crate) rejoined_in: Option<Term>,
    /// Batches in flight to the disk.
    pub(crate) writes: VecDeque<Persist>,
    /// The committed entries that the state machine has yet to apply.
    pub(crate) applying: VecDeque<Entry>,
    /// The last index of a snapshot that is about to replace the state machine.
    pub(crate) restoring: Option<Index>,
}

impl Member {
    pub(crate) fn new(config: Config, durable: Durable) -> Self {
        let mut member = Self {
            config,
            node: None,
            durable,
            rejoined_in: None,
            writes: VecDeque::new(),
            applying: VecDeque::new(),
            restoring: None,
        };
        member.start();
        member
    }

    /// Starts from what the disk holds.
    pub(crate) fn start(&mut self) {
        let restored = Restored { rejoined_in: self.rejoined_in, ..self.durable.restored() };
        self.node = Some(RaftNode::new(self.config.clone(), restored));
    }

    /// Crashes the member and replaces its disk with an empty one, whose id is `directory`.
    pub(crate) fn lose_disk(&mut self, directory: DirectoryId) {
        self.crash(0);
        self.durable = Durable::new(Configuration::default());
        self.config.directory_id = directory;
    }

    /// Crashes the member. Only the first `done` pending writes reach the disk, each atomically.
    pub(crate) fn crash(&mut self, done: usize) {
        self.node = None;
        self.applying.clear();
        self.restoring = None;
        for _ in 0..done {
            let Some(batch) = self.writes.pop_front() else { break };
            self.durable.write(&batch);
        }
        self.writes.clear();
    }

    /// The next entries to apply. Empty while the state machine has halted.
    pub(crate) fn take_applying(&mut self) -> Vec<Entry> {
        match &self.node {
            Some(node) if node.halted_before().is_some() => Vec::new(),
            Some(_) | None => std::mem::take(&mut self.applying).into(),
        }
    }

    /// Makes the oldest write in flight durable and returns it, without telling the node.
    pub(crate) fn finish_write(&mut self) -> Option<Persist> {
        let batch = self.writes.pop_front()?;
        self.durable.write(&batch);
        Some(batch)
    }

    /// Snapshots the applied state, which allows the log to be compacted.
    pub(crate) fn save_snapshot(&mut self) -> Option<SnapshotMeta> {
        let node = self.node.as_ref()?;
        let applied = node.status().applied;
        if applied <= self.durable.base.last.index {
            return None;
        }
        let last = EntryId { term: node.term_at(applied)?, index: applied };
        let meta = SnapshotMeta { last, config: node.membership_at(applied).clone() };
        self.durable.save_snapshot(meta.clone());
        Some(meta)
    }
}
