//! Leadership transfers that an operator requested (thesis §3.10). The caller waits until another
//! member leads.

use crate::node::client::reply::{Replies, Reply};
use crate::raft::{NodeId, Role};

use super::super::error::RequestError;
use super::super::event::Effect;
use super::Engine;

impl<T: Replies> Engine<T> {
    pub(super) fn transfer(&mut self, to: Option<NodeId>, reply: T::Done) {
        if self.seen.role != Role::Leader {
            return self.fail([Reply::Done(reply)], RequestError::NotLeader);
        }
        if to == Some(self.config.raft.id) {
            self.effects.push(Effect::TransferDone(reply));
            return;
        }
        match self.raft.transfer_leadership(to) {
            Ok(()) => {
                // The core has aborted the transfer by this deadline.
                let deadline = self.now + 2 * u64::from(self.config.raft.election_ticks_max);
                self.transfers.add((), reply, deadline);
            }
            Err(_) => self.fail([Reply::Done(reply)], RequestError::BadTransferee),
        }
    }
}
