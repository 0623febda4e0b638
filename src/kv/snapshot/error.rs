//! Why a snapshot of the store cannot be made or read.

use crate::kv::command::codec::DecodeError;

/// Why a snapshot cannot be made or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The store was replaced by a received snapshot while it was being exported.
    #[error("the snapshot export failed because the store was replaced by a received snapshot")]
    Replaced,
    /// A chunk cannot be decoded.
    #[error("cannot decode a snapshot chunk: {0}")]
    Decode(#[from] DecodeError),
    /// The chunks do not form a valid store.
    #[error("snapshot: {0}")]
    Invalid(&'static str),
    /// The content does not match the count and hash in the final chunk: data was lost or changed.
    #[error(
        "the snapshot is damaged: its content ({versions} versions, hash {hash:#010x}) does not \
         match the count and hash in its final chunk"
    )]
    Mismatch {
        /// The number of versions.
        versions: u64,
        /// The hash of the content.
        hash: u32,
    },
    /// The member ran short of memory and freed the compacted history that this export had pinned.
    #[error(
        "the snapshot was aborted to free the memory of the compacted history that it needed: \
         try again with a faster reader, or when fewer keys are overwritten"
    )]
    HistoryFreed,
}

impl SnapshotError {
    /// Whether a later release may have written the snapshot.
    pub(crate) const fn is_of_later_release(&self) -> bool {
        matches!(self, Self::Decode(DecodeError::Version(_) | DecodeError::Kind { .. }))
    }
}
