//! Re-exports the model of the log, and adds helpers for these tests.

use crate::raft::types::{HardState, Index, NodeId, SnapshotMeta, Term};
use crate::storage::{Disk, Error, SnapshotStore, Wal};

pub(super) use crate::storage::testing::model::*;

pub(super) fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: NodeId::new(vote), commit: Index(commit) }
}

/// Takes a local snapshot: writes it, records it in the log, and adopts it.
pub(super) fn take_snapshot<D: Disk>(
    wal: &mut Wal<D>,
    store: &SnapshotStore<D>,
    meta: &SnapshotMeta,
) -> Result<(), Error> {
    let info = write_snapshot(store, meta)?;
    wal.release(meta)?;
    store.adopt(info)
}
