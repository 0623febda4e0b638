//! Encodes the store as the parts of a base snapshot, or hashes it. Both read the store in chunks
//! while writes continue.

use std::sync::RwLock;

use bytes::{Buf, Bytes};

use crate::kv::{Machine, SnapshotCursor, SnapshotError, SnapshotLoader};
use crate::os::sync::RwLockExt;

use super::error::Error;

/// How many bytes are read each time the store is locked. Do not change this: archived hashes
/// depend on it.
const CHUNK_BYTES: usize = 64 << 10;

/// A consistent view of a store, which is read in chunks.
pub(super) struct Snapshot<'a> {
    machine: &'a RwLock<Machine>,
    cursor: SnapshotCursor,
    size_bytes: u64,
}

impl<'a> Snapshot<'a> {
    /// Pins the store's current state. Calls `position` under the same lock, so that its result
    /// matches that state.
    pub(super) fn take<P>(machine: &'a RwLock<Machine>, position: impl FnOnce() -> P) -> (Self, P) {
        let locked = machine.read_locked();
        let cursor = SnapshotCursor::new(locked.store());
        (Self { machine, cursor, size_bytes: locked.store().size_bytes() }, position())
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        // Yield between chunks, because the segment uploads run on the same thread.
        tokio::task::yield_now().await;
        let chunk = self.cursor.next_chunk(self.machine.read_locked().store(), CHUNK_BYTES);
        chunk.map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Reads the next part, about `bytes` long. Also returns whether it is the last part.
    pub(super) async fn next_part(&mut self, bytes: usize) -> Result<(Vec<u8>, bool), Error> {
        let mut part = Vec::with_capacity(bytes + 2 * CHUNK_BYTES);
        part.extend(self.size_bytes.to_le_bytes());
        while let Some(chunk) = self.next_chunk().await? {
            part.extend((chunk.len() as u32).to_le_bytes());
            part.extend_from_slice(&chunk);
            if part.len() >= bytes {
                return Ok((part, false));
            }
        }
        Ok((part, true))
    }

    /// Hashes the keys with their history, and the leases, alarms, users and roles.
    pub(super) async fn hash(mut self) -> Result<[u8; 4], Error> {
        let mut hash = 0;
        while let Some(chunk) = self.next_chunk().await? {
            hash = crc32c::crc32c_append(hash, &chunk);
        }
        Ok(hash.to_le_bytes())
    }
}

/// Adds a part of a base snapshot to `loader`. Returns the in-memory size of the whole store, which
/// every part records.
pub(super) fn load_part(
    mut part: Bytes,
    loader: &mut SnapshotLoader,
) -> Result<u64, SnapshotError> {
    let cut = || SnapshotError::Invalid("a part of the base snapshot is truncated");
    let size_bytes = part.try_get_u64_le().map_err(|_| cut())?;
    while !part.is_empty() {
        let length = part.try_get_u32_le().ok().map(|length| length as usize);
        let length = length.filter(|length| *length <= part.len()).ok_or_else(cut)?;
        loader.chunk(&part.split_to(length))?;
    }
    Ok(size_bytes)
}
