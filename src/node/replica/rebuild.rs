//! A member that lost its disk takes no requests before it has applied the entry that names its new
//! data directory (ADR 21).
//!
//! It numbers its requests from the beginning again. Up to that entry, the log may bring requests
//! of the old directory under the same numbers, which would be taken for the outcome of its own.

use crate::node::client::reply::{Replies, Reply};
use crate::raft::Index;
use crate::testpoints::mutate;

use super::super::error::RequestError;
use super::super::event::Event;
use super::Replica;

impl<T: Replies> Replica<T> {
    /// Whether this member lost its disk and does not have yet what it held.
    pub fn is_rebuilding(&self) -> bool {
        self.rebuilding
    }

    /// Whether no request of a client may get a number yet.
    pub(super) fn holds_requests(&self) -> bool {
        mutate!(OldRequestsClaimed => return self.is_fenced());
        self.rebuilding || self.is_fenced()
    }

    /// Refuses the requests of clients for as long as that lasts. Passes everything else on.
    pub(super) fn refuse_while_rebuilding(&mut self, event: Event<T>) -> Option<Event<T>> {
        if !self.holds_requests() {
            return Some(event);
        }
        let reply = match event {
            Event::Propose { reply, .. } => Reply::Proposal(reply),
            Event::Read { reply } | Event::Change { reply, .. } => Reply::Done(reply),
            Event::LeaseTimes { reply, .. } => Reply::LeaseTimes(reply),
            other => return Some(other),
        };
        self.fail([reply], RequestError::NoLeader);
        None
    }

    /// Everything up to `applied` is applied.
    pub(super) fn update_rebuilding(&mut self, applied: Index) {
        let raft = &self.config.raft;
        let named = self.raft.membership_at(applied).directories.get(&raft.id);
        self.rebuilding &= named != Some(&raft.directory_id);
    }
}
