//! A snapshot that a leader sends: it is read from the store while writes continue.
//!
//! The leader writes no file for it, so the first piece leaves at once. As for every long read, the
//! history that the snapshot needs stays in memory until the transfer ends.

use std::sync::{Arc, RwLock};

use bytes::{Bytes, BytesMut};

use crate::kv::{Machine, SnapshotCursor, SnapshotError};
use crate::os::sync::RwLockExt;
use crate::raft::SnapshotMeta;
use crate::storage::Disk;

use super::applier::Applier;
use super::snapshot_stream::{self, CHUNK_BYTES};
use super::snapshotter::Job;

/// A snapshot that is being sent.
pub struct Sending {
    machine: Arc<RwLock<Machine>>,
    cursor: SnapshotCursor,
    /// Bytes that were read from the store, but not yet returned by `next_piece`.
    pending: BytesMut,
}

impl Sending {
    /// Begins a snapshot of everything that `applier` has applied.
    pub fn begin<D: Disk>(applier: &Applier<D>) -> (SnapshotMeta, Self) {
        let Job { meta, cursor } = applier.snapshot();
        (meta, Self { machine: Arc::clone(&applier.machine), cursor, pending: BytesMut::new() })
    }

    /// The next piece of the snapshot, of at most `bytes_max`. `None` after the last piece.
    ///
    /// # Errors
    ///
    /// If a snapshot from a later leader has replaced the store.
    pub fn next_piece(&mut self, bytes_max: usize) -> Result<Option<Bytes>, SnapshotError> {
        let chunk_bytes = bytes_max.min(CHUNK_BYTES);
        if self.pending.len() < bytes_max {
            self.pending.reserve(bytes_max + chunk_bytes);
        }
        while self.pending.len() < bytes_max {
            let chunk = self.cursor.next_chunk(self.machine.read_locked().store(), chunk_bytes)?;
            let Some(chunk) = chunk else { break };
            self.pending.extend_from_slice(&snapshot_stream::head(&chunk));
            self.pending.extend_from_slice(&chunk);
        }
        let piece = self.pending.split_to(bytes_max.min(self.pending.len()));
        Ok((!piece.is_empty()).then(|| piece.freeze()))
    }
}
