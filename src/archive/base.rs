//! The store as the parts of a base, and as a hash. Both are made from the chunks of a snapshot,
//! while writes continue.

use std::sync::RwLock;

use bytes::{Buf, Bytes};

use crate::kv::{Machine, SnapshotCursor, SnapshotError, SnapshotLoader};
use crate::os::sync::RwLockExt;

use super::error::Error;

/// Bytes read under one hold of the store's lock. Archived hashes depend on it.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads one state of a store.
pub(super) struct Snapshot<'a> {
    machine: &'a RwLock<Machine>,
    cursor: SnapshotCursor,
    size_bytes: u64,
}

impl<'a> Snapshot<'a> {
    /// Pins the present state, and calls `position` before that state can change.
    pub(super) fn take<P>(machine: &'a RwLock<Machine>, position: impl FnOnce() -> P) -> (Self, P) {
        let locked = machine.read_locked();
        let cursor = SnapshotCursor::new(locked.store());
        (Self { machine, cursor, size_bytes: locked.store().size_bytes() }, position())
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        // Segments are uploaded on the same thread.
        tokio::task::yield_now().await;
        let chunk = self.cursor.next_chunk(self.machine.read_locked().store(), CHUNK_BYTES);
        chunk.map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// The next part of about `bytes`, and whether it is the last.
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

    /// Covers keys with their history, leases, alarms, users and roles.
    pub(super) async fn hash(mut self) -> Result<[u8; 4], Error> {
        let mut hash = 0;
        while let Some(chunk) = self.next_chunk().await? {
            hash = crc32c::crc32c_append(hash, &chunk);
        }
        Ok(hash.to_le_bytes())
    }
}

/// Adds a part to `loader`. Returns the memory that the whole store took.
pub(super) fn load_part(
    mut part: Bytes,
    loader: &mut SnapshotLoader,
) -> Result<u64, SnapshotError> {
    let cut = || SnapshotError::Invalid("a part ends within a chunk");
    let size_bytes = part.try_get_u64_le().map_err(|_| cut())?;
    while !part.is_empty() {
        let length = part.try_get_u32_le().ok().map(|length| length as usize);
        let length = length.filter(|length| *length <= part.len()).ok_or_else(cut)?;
        loader.chunk(&part.split_to(length))?;
    }
    Ok(size_bytes)
}
