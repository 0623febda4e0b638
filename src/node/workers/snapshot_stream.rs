//! The state machine as the content of a snapshot: the chunks of `kv`, each with its length in
//! front (four bytes, little-endian). Storage and transport may split that content anywhere;
//! [`Loader`] joins it again.

use std::sync::RwLock;

use bytes::{Buf, Bytes, BytesMut};

use crate::kv::{self, Machine, SnapshotCursor, SnapshotLoader};
use crate::os::sync::RwLockExt;

/// About how many bytes are read each time the store is locked.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// The longest valid chunk. It is large because one version of a key can be as large as a request.
const CHUNK_BYTES_MAX: usize = 256 << 20;

/// Reads the next chunk of the state as of `cursor`. Later writes do not change it. In the
/// snapshot, the chunk follows its [`head`].
///
/// # Errors
///
/// Fails if a received snapshot has replaced the store.
pub fn next_chunk(
    machine: &RwLock<Machine>,
    cursor: &mut SnapshotCursor,
) -> Result<Option<Bytes>, kv::SnapshotError> {
    let machine = machine.read_locked();
    cursor.next_chunk(machine.store(), CHUNK_BYTES)
}

/// The length prefix of `chunk`.
pub fn head(chunk: &Bytes) -> [u8; 4] {
    u32::try_from(chunk.len()).expect("a chunk is far smaller than 4 GiB").to_le_bytes()
}

/// Decodes the content of a snapshot, which may come in pieces of any size.
#[derive(Default)]
pub struct Loader {
    pending: BytesMut,
    pub(super) chunks: SnapshotLoader,
}

impl Loader {
    /// Decodes the next piece of the content.
    ///
    /// # Errors
    ///
    /// If the content is not a sequence of length-prefixed chunks.
    pub fn take(&mut self, piece: &[u8]) -> Result<(), kv::SnapshotError> {
        self.pending.extend_from_slice(piece);
        while let Some(head) = self.pending.first_chunk::<4>() {
            let length = u32::from_le_bytes(*head) as usize;
            if length > CHUNK_BYTES_MAX {
                return Err(kv::SnapshotError::Invalid("a chunk of the snapshot is too long"));
            }
            if self.pending.len() < 4 + length {
                break;
            }
            self.pending.advance(4);
            let chunk: Bytes = self.pending.split_to(length).freeze();
            self.chunks.chunk(&chunk)?;
        }
        Ok(())
    }

    /// Returns the decoded state machine, as of log index `applied`. Call this after the last
    /// piece.
    pub fn finish(self, applied: u64) -> Result<Machine, kv::SnapshotError> {
        if !self.pending.is_empty() {
            return Err(kv::SnapshotError::Invalid("the snapshot ends in the middle of a chunk"));
        }
        Ok(Machine::restore(self.chunks.finish()?, applied))
    }
}
