//! Receives a snapshot from the leader: writes it to a file and decodes it at the same time.
//!
//! An installed snapshot replaces the log and the state, and each start begins with it. So it is
//! installed only after all of its content was decoded. The decoded state is
//! [staged](super::staging) if there is memory for it.

use crate::node::replay::Error;
use crate::raft::{EntryId, SnapshotMeta};
use crate::storage::{self, Disk, SnapshotInfo, SnapshotStore, SnapshotWriter};
use crate::testpoints::mutate;

use super::snapshot_stream::Loader;
use super::staging::Staging;

/// A snapshot that is being received: its file, and the state decoded so far.
pub struct Receiving<D: Disk> {
    writer: SnapshotWriter<D>,
    loader: Loader,
    last: EntryId,
    /// Where to keep the decoded state. `None` if the content is only validated.
    staging: Option<Staging>,
}

impl<D: Disk> Receiving<D> {
    /// Begins the file of the snapshot `meta`.
    pub fn begin(store: &SnapshotStore<D>, meta: &SnapshotMeta) -> Result<Self, storage::Error> {
        let writer = store.create(meta)?;
        Ok(Self { writer, loader: Loader::default(), last: meta.last, staging: None })
    }

    /// Like [`begin`](Self::begin), but also keeps the decoded snapshot in `staging` if it fits in
    /// memory.
    pub fn begin_staged(
        store: &SnapshotStore<D>,
        meta: &SnapshotMeta,
        staging: &Staging,
    ) -> Result<Self, storage::Error> {
        staging.clear();
        Ok(Self { staging: Some(staging.clone()), ..Self::begin(store, meta)? })
    }

    /// From now on, syncs the file after this many bytes.
    pub(crate) fn set_sync_interval(&mut self, bytes: u64) {
        self.writer.set_sync_interval(bytes);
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
        self.staging.take_if(|staging| !staging.fits(self.loader.chunks.size_bytes()));
        if self.staging.is_none() {
            self.loader.chunks.discard_versions();
        }
        Ok(self.writer.write(piece)?)
    }

    /// Makes the file durable, if it is complete. If the core then accepts the snapshot, the log
    /// writer takes over the file.
    ///
    /// # Errors
    ///
    /// If the disk fails, or the content is incomplete.
    pub fn finish(self) -> Result<SnapshotInfo, Error> {
        let Self { writer, loader, last: id, staging } = self;
        mutate!(SnapshotUnread => return Ok(writer.finish_received()?));
        let state = loader.finish(id.index.0).map_err(|source| Error::Snapshot { id, source })?;
        let info = writer.finish_received()?;
        if let Some(staging) = staging {
            staging.put(id, state);
        }
        Ok(info)
    }
}
