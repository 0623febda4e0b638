//! Finds the leases that committed entries will change once the leader applies them.
//!
//! A committed entry may wait long for the leader's own disk, or behind costly writes. The lessor's
//! view of every other lease is already current, so a keep-alive of such a lease need not wait.

use std::collections::BTreeMap;

use crate::kv::{Command, Envelope, LeaseId};
use crate::raft::{Index, Payload, RaftNode};

#[derive(Debug, Default)]
pub(in super::super) struct UnappliedChanges {
    /// The entries up to this index were examined.
    examined: Index,
    /// For each lease, the last examined entry that changes it.
    last_changes: BTreeMap<LeaseId, Index>,
}

impl UnappliedChanges {
    /// Forgets the entries up to `applied`, and examines the committed entries after it. Stops
    /// before an entry that this release does not understand.
    pub(in super::super) fn update(&mut self, raft: &RaftNode, applied: Index) {
        self.last_changes.retain(|_, index| *index > applied);
        self.examined = self.examined.max(applied);
        while self.examined < raft.committed() {
            let index = self.examined.next();
            let entry = raft.entry_at(index);
            let Some(leases) = entry.and_then(|entry| changed_by(&entry.payload)) else { return };
            self.last_changes.extend(leases.into_iter().map(|lease| (lease, index)));
            self.examined = index;
        }
    }

    /// Whether it is known that no unapplied entry up to `index` changes `lease`.
    pub(in super::super) fn spare(&self, lease: LeaseId, index: Index) -> bool {
        index <= self.examined && !self.last_changes.contains_key(&lease)
    }
}

fn changed_by(payload: &Payload) -> Option<Vec<LeaseId>> {
    let Payload::Command(proposal) = payload else { return Some(Vec::new()) };
    Some(match Envelope::decode(&proposal.data).ok()?.command {
        Command::LeaseGrant(request) => vec![request.id],
        Command::LeaseRevoke(request) => vec![request.id],
        Command::LeaseCheckpoint(request) => request.leases.iter().map(|lease| lease.id).collect(),
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact(_)
        | Command::Alarm(_)
        | Command::HashCheck(_)
        | Command::HashReport(_)
        | Command::Auth(_) => Vec::new(),
    })
}
