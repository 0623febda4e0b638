//! A member that lost its disk takes no requests before it has applied the entry that names its new
//! data directory (ADR 21).
//!
//! The member's request numbers restart with the new directory. Before that entry, the log may
//! contain its old requests with the same numbers, which it would mistake for new ones.

use crate::node::client::reply::{Replies, Reply};
use crate::raft::Index;
use crate::testpoints::mutate;

use super::super::error::RequestError;
use super::super::event::Event;
use super::Engine;

impl<T: Replies> Engine<T> {
    /// Whether clients' requests must be refused: the member is rebuilding, is fenced, or only
    /// replicates.
    pub(super) fn holds_requests(&self) -> bool {
        mutate!(OldRequestsClaimed => return self.is_fenced());
        self.rebuilding || self.is_fenced() || self.only_replicates()
    }

    /// Refuses clients' requests while the member is rebuilt. Returns all other events.
    pub(super) fn refuse_while_rebuilding(&mut self, event: Event<T>) -> Option<Event<T>> {
        if !self.holds_requests() {
            return Some(event);
        }
        let reply = match event {
            Event::Propose { reply, .. } => Reply::Proposal(reply),
            Event::Read { reply } | Event::Change { reply, .. } => Reply::Done(reply),
            Event::LeaseTimes { reply, .. } | Event::ForwardedLeaseTimes { reply, .. } => {
                Reply::LeaseTimes(reply)
            }
            other => return Some(other),
        };
        self.fail([reply], RequestError::NoLeader);
        None
    }

    /// Ends the rebuild once the configuration at `applied` names this member's data directory.
    pub(super) fn update_rebuilding(&mut self, applied: Index) {
        let raft = &self.config.raft;
        let named = self.raft.membership_at(applied).directories.get(&raft.id);
        self.rebuilding &= named != Some(&raft.directory_id);
    }
}
