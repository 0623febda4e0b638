//! The errors of the archive, worded for the operator.

use std::fmt;

use bytesize::ByteSize;

use super::format::keys::NO_KEY;
use super::time::{Moment, Utc};

/// Why the archive cannot be read or written. A `String` field is the object's path, unless the
/// variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A request failed with this text. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A listed object cannot be found.
    #[error("the object {0} is missing")]
    Missing(String),
    /// An object is invalid, for the given reason.
    #[error("the object {0} is damaged: {1}")]
    Damaged(String, &'static str),
    /// No segment holds the entry with this index.
    #[error(
        "the segment with log entry {0} is missing: it was deleted, or never uploaded during an \
         outage"
    )]
    Gap(u64),
    /// The key with this id is not in the key file.
    #[error(
        "the object {0} is encrypted with the key {1:08x}: set RAFT_ARCHIVE_KEY_FILE to a file \
         that contains this key"
    )]
    UnknownKey(String, u32),
    /// The object is unencrypted although encryption is on. It is refused, because anybody who can
    /// write to the bucket could have forged it.
    #[error(
        "the object {0} is not encrypted. If it was written before encryption was turned on, add \
         the line `none` to the file in RAFT_ARCHIVE_KEY_FILE"
    )]
    Unencrypted(String),
    /// The object has a format or a command that this release does not know.
    #[error("the object {0} was written by a later release: use that release")]
    LaterRelease(String),
    /// The replayed state differs from the state that the cluster recorded.
    #[error(
        "the replayed store differs from the cluster's state recorded in the object {0}. A member \
         had corrupt data, or a copy of the cluster wrote to the same archive"
    )]
    Mismatch(String),
    /// The target time is ambiguous, because an entry was committed at an unknown time between
    /// these two timestamps.
    #[error(
        "the writes between {} and {} have no exact times, because the member that archived them \
         was restarting or catching up. Choose a revision instead",
        Utc(*.0), Utc(*.1)
    )]
    InexactTime(u64, u64),
    /// A clock ran backwards, so the target time could mean any revision between these two.
    #[error(
        "a member's clock ran backwards around this time, so the state of that moment is not \
         known. Choose a revision instead, probably from {0} to {1}: `raft-node archive log \
         --since {0} --until {1}` lists their changes"
    )]
    ClockRanBackwards(i64, i64),
    /// The member would upload plain text, because it lacks the key of an encrypted history. The
    /// fields are the history's name and the key id.
    #[error(
        "history {0} is encrypted with the key {1:08x}, which this member lacks, so uploads are \
         suspended: set RAFT_ARCHIVE_KEY_FILE to a file with that key. To end the encryption, put \
         the line `none` before the key"
    )]
    Encrypted(String, u32),
    /// The newest object uses this encryption key id, which is not among this member's keys.
    #[error(
        "the members' encryption keys differ: the leader writes the archive {}. Give all members \
         the same RAFT_ARCHIVE_KEY_FILE",
        encryption(*.0)
    )]
    OtherKey(u32),
    /// Another cluster is writing to the same archive. The field is the name of its history.
    #[error(
        "another cluster writes history {0} to the same archive, so every restore needs \
         `--history`. Give each cluster its own RAFT_ARCHIVE_URL"
    )]
    Shared(String),
    /// The data exceed this many bytes.
    #[error(
        "the archived data and its history exceed {}, the most that the memory limit allows. \
         Give the process as much memory as a member of the archived cluster had",
        ByteSize(*.0)
    )]
    TooLarge(u64),
    /// The archive does not cover this target.
    #[error("{0} is outside the archive")]
    Outside(String),
    /// The operator must choose a history. The fields are the reason and the list of candidates.
    #[error("{0}. Choose with `--history NAME`, or with `&history=NAME` in RAFT_RESTORE:{1}")]
    Ambiguous(&'static str, String),
    /// This history has no complete base snapshot, so it cannot be restored.
    #[error(
        "the base snapshot of history {0} is missing or incomplete. `raft-node archive list` \
         shows what can be restored from the archive's other histories"
    )]
    NoBase(String),
    /// No history has a complete base snapshot.
    #[error("the archive has no complete base snapshot, so nothing can be restored: check its URL")]
    Empty,
}

fn encryption(key_id: u32) -> String {
    match key_id {
        NO_KEY => "without encryption".to_owned(),
        _ => format!("with the key {key_id:08x}, which this member lacks"),
    }
}

impl Error {
    /// Whether the error affects only one object, so that the caller can try another object with
    /// the same content.
    pub(crate) fn is_unreadable_object(&self) -> bool {
        use Error::{Damaged, Missing, Unencrypted, UnknownKey};
        matches!(self, Missing(_) | Damaged(..) | UnknownKey(..) | Unencrypted(_))
    }
}

/// A restore that did not reach its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreFailure {
    /// The cause.
    pub error: Error,
    /// The nearest restorable point before the target.
    pub before: Option<Moment>,
    /// The nearest restorable point after the target.
    pub after: Option<Moment>,
}

impl From<Error> for RestoreFailure {
    fn from(error: Error) -> Self {
        Self { error, before: None, after: None }
    }
}

impl fmt::Display for RestoreFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)?;
        match (self.before, self.after) {
            (Some(before), Some(after)) => {
                write!(f, ". The nearest points that can be restored are {before} and {after}")
            }
            (Some(nearest), None) | (None, Some(nearest)) => {
                write!(f, ". The nearest point that can be restored is {nearest}")
            }
            (None, None) if self.error.is_unreadable_object() => {
                f.write_str(". Without this object, nothing can be restored")
            }
            (None, None) => Ok(()),
        }
    }
}
