//! Why a snapshot of the store cannot be made or read.

use crate::kv::command::codec::DecodeError;

/// Why a snapshot cannot be made or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// Another snapshot replaced the store while this one was made.
    #[error("the store was replaced while its snapshot was made")]
    Replaced,
    /// A chunk cannot be decoded.
    #[error("snapshot chunk: {0}")]
    Decode(#[from] DecodeError),
    /// The chunks do not form a valid store.
    #[error("snapshot: {0}")]
    Invalid(&'static str),
    /// The content does not match the count and hash in the final chunk: data was lost or changed.
    #[error("snapshot has {versions} versions with hash {hash:#010x}, which differs from its tail")]
    Mismatch {
        /// The number of versions.
        versions: u64,
        /// The hash of the content.
        hash: u32,
    },
    /// The member ran short of memory and freed the compacted history that this export had pinned.
    #[error(
        "the snapshot kept more compacted versions than this member has memory for: try again with \
         a faster reader, or when fewer keys are overwritten"
    )]
    HistoryFreed,
}

impl SnapshotError {
    /// Whether a later release may have written the snapshot.
    pub const fn is_of_later_release(&self) -> bool {
        matches!(self, Self::Decode(DecodeError::Version(_) | DecodeError::Kind { .. }))
    }
}
