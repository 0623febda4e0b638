//! Converts committed entries to commands for the state machine.
//!
//! The applier and the replay at startup both use this. So both stop before the same command if
//! this version does not understand it.

use bytes::Bytes;

use crate::archive::feed::Point;
use crate::kv::{DecodeError, Envelope, LogPosition};
use crate::raft::{Entry, EntryId, Payload};
use crate::testpoints::mutate;

/// The command in `entry`, if it holds one.
///
/// # Errors
///
/// When this version does not understand the command. The entry must not be applied then.
pub(crate) fn command_of(entry: &Entry) -> Result<Option<Envelope>, DecodeError> {
    let Payload::Command(proposal) = &entry.payload else { return Ok(None) };
    let command = Envelope::decode(&proposal.data);
    mutate!(UnknownSkipped => return Ok(command.ok()));
    command.map(Some)
}

/// Converts an entry id to the state machine's `LogPosition`.
pub(crate) fn position_of(id: EntryId) -> LogPosition {
    LogPosition { term: id.term.0, index: id.index.0 }
}

/// Builds the archive's `Point` for the entry `id`. `revision` is the revision after that entry.
pub(crate) fn point_of(id: EntryId, revision: i64) -> Point {
    Point { index: id.index.0, term: id.term.0, revision }
}

/// The bytes of the command in `entry`; empty if it holds none.
pub(crate) fn encoded_command(entry: &Entry) -> Bytes {
    match &entry.payload {
        Payload::Command(proposal) => proposal.data.clone(),
        Payload::Noop | Payload::Config(_) => Bytes::new(),
    }
}
