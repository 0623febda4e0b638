//! The errors of the archive, worded for the operator.

use std::fmt;

use bytesize::ByteSize;

use super::format::keys::NO_KEY;
use super::time::{Moment, Utc};

/// Why the archive cannot be read or written. A `String` names the object, unless noted.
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
    /// Anybody who can write to the bucket could have made this object.
    #[error(
        "the object {0} is not encrypted. If it was written before encryption was turned on, add \
         the line `none` to the file in RAFT_ARCHIVE_KEY_FILE"
    )]
    Unencrypted(String),
    /// An unknown format or command.
    #[error("the object {0} was written by a later release: use that release")]
    LaterRelease(String),
    /// The replay and the cluster disagree.
    #[error(
        "the replayed store differs from the cluster's, as the object {0} records it. A member had \
         corrupt data, or a copy of the cluster wrote to the same archive"
    )]
    Mismatch(String),
    /// An entry was committed at some time between these two.
    #[error(
        "the writes between {} and {} have no exact times, because the member that archived them \
         was restarting or catching up. Choose a revision instead",
        Utc(*.0), Utc(*.1)
    )]
    InexactTime(u64, u64),
    /// The target time fits states from the first to the second of these revisions.
    #[error(
        "a member's clock ran backwards around this time, so the state of that moment is not \
         known. Choose a revision instead, probably from {0} to {1}: `raft-node archive log \
         --since {0} --until {1}` lists their changes"
    )]
    ClockRanBackwards(i64, i64),
    /// This member would upload plain text after this history's objects with this key.
    #[error(
        "history {0} is encrypted with the key {1:08x}, so this member uploads no plain text: set \
         RAFT_ARCHIVE_KEY_FILE to a file with that key. To end the encryption, put the line `none` \
         before the key"
    )]
    Encrypted(String, u32),
    /// The newest object has this key id, which this member lacks.
    #[error(
        "the members' keys differ: the leader writes the archive {}. Give all members the same \
         RAFT_ARCHIVE_KEY_FILE",
        encryption(*.0)
    )]
    OtherKey(u32),
    /// Another cluster writes this history now.
    #[error(
        "another cluster writes history {0} to the same archive, so every restore needs \
         `--history`. Give each cluster its own RAFT_ARCHIVE_URL"
    )]
    Shared(String),
    /// The data exceed this many bytes.
    #[error(
        "the data and their history exceed {}, which is all that fits the memory limit. Give the \
         process as much memory as a member of the archived cluster had",
        ByteSize(*.0)
    )]
    TooLarge(u64),
    /// The archive does not cover this target.
    #[error("{0} is outside the archive")]
    Outside(String),
    /// For this reason, the choice among these histories is the operator's.
    #[error("{0}. Choose with `--history NAME`, or with `&history=NAME` in RAFT_RESTORE:{1}")]
    Ambiguous(&'static str, String),
    /// This history cannot be restored at all.
    #[error(
        "the base of history {0} is missing or incomplete. `raft-node archive list` shows what \
         other histories restore"
    )]
    NoBase(String),
    /// No history has a complete base.
    #[error("the archive has no complete base, so nothing can be restored: check its URL")]
    Empty,
}

fn encryption(key_id: u32) -> String {
    match key_id {
        NO_KEY => "without encryption".to_owned(),
        _ => format!("with the key {key_id:08x}, which this member lacks"),
    }
}

impl Error {
    /// Whether one object cannot be used, so that another with the same content may help.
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
            (Some(one), None) | (None, Some(one)) => {
                write!(f, ". The nearest point that can be restored is {one}")
            }
            (None, None) if self.error.is_unreadable_object() => {
                f.write_str(". Without this object, nothing can be restored")
            }
            (None, None) => Ok(()),
        }
    }
}
