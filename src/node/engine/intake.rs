//! Validation of proposals that other members forward.
//!
//! Every member applies every entry of the log, and does so again after a restart. So the leader
//! validates forwarded commands like those of its own clients.

use bytes::Bytes;

use crate::kv::{Command, Envelope, TXN_OPS_CEILING};
use crate::raft::{Body, Message};
use crate::testpoints::mutate;

/// Removes invalid proposals from `message`; a correct member never sends any. Returns `None` if no
/// proposal is left.
pub fn admitted(mut message: Message) -> Option<Message> {
    mutate!(PoisonProposed => return Some(message));
    if let Body::Propose { proposals } = &mut message.body {
        proposals.retain(|proposal| is_sound(&proposal.data));
        if proposals.is_empty() {
            return None;
        }
    }
    Some(message)
}

/// Whether `data` is a command that a client may propose.
fn is_sound(data: &Bytes) -> bool {
    match Envelope::decode(data).map(|envelope| envelope.command) {
        Ok(Command::Put(request)) => request.validate().is_ok(),
        Ok(Command::DeleteRange(request)) => request.validate().is_ok(),
        Ok(Command::Txn(request)) => request.validate_within(TXN_OPS_CEILING).is_ok(),
        Ok(Command::LeaseGrant(request)) => request.validate().is_ok(),
        Ok(
            Command::Compact(_)
            | Command::Alarm(_)
            | Command::HashCheck(_)
            | Command::HashReport(_)
            | Command::Auth(_),
        ) => true,
        Ok(Command::LeaseRevoke(request)) => request.expired_in.is_none(),
        // Only the leader proposes checkpoints, so they are never forwarded.
        Ok(Command::LeaseCheckpoint(_)) | Err(_) => false,
    }
}
