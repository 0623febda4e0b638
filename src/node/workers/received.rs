//! A snapshot that a leader sends: it is written to its file and validated at the same time.
//!
//! An installed snapshot replaces the log and the state, and each start begins with it. So it is
//! installed only after all of its content was decoded. That needs the memory of a second state
//! while it is received, as restoring it does in any case.

use crate::node::replay::Error;
use crate::raft::{EntryId, SnapshotMeta};
use crate::storage::{self, Disk, SnapshotInfo, SnapshotStore, SnapshotWriter};
use crate::testpoints::mutate;

use super::snapshot_stream::Loader;

/// The file, and the state decoded from it so far.
pub struct Receiving<D: Disk> {
    writer: SnapshotWriter<D>,
    loader: Loader,
    last: EntryId,
}

impl<D: Disk> Receiving<D> {
    /// Begins the file of the snapshot `meta`.
    pub fn begin(store: &SnapshotStore<D>, meta: &SnapshotMeta) -> Result<Self, storage::Error> {
        let writer = store.create(meta)?;
        Ok(Self { writer, loader: Loader::default(), last: meta.last })
    }

    /// Writes the next piece.
    ///
    /// # Errors
    ///
    /// If the disk fails, or the content is invalid.
    pub fn write(&mut self, piece: &[u8]) -> Result<(), Error> {
        mutate!(SnapshotUnread => return Ok(self.writer.write(piece)?));
        let id = self.last;
        self.loader.take(piece).map_err(|source| Error::Snapshot { id, source })?;
        Ok(self.writer.write(piece)?)
    }

    /// Makes the file durable, if it is complete. The log writer claims it if the core takes it.
    ///
    /// # Errors
    ///
    /// If the disk fails, or the content is incomplete.
    pub fn finish(self) -> Result<SnapshotInfo, Error> {
        let Self { writer, loader, last: id } = self;
        mutate!(SnapshotUnread => return Ok(writer.finish_received()?));
        let state = loader.finish(id.index.0);
        drop(state.map_err(|source| Error::Snapshot { id, source })?);
        Ok(writer.finish_received()?)
    }
}
