//! When a leader hands over (thesis §3.10): at its stop, when it cannot serve, and on request.
//! `app::stop` waits for the first of these.

use crate::node::client::reply::{Replies, Reply};
use crate::raft::{NodeId, Role};
use crate::testpoints::{Mark, mark};

use super::super::error::RequestError;
use super::super::event::Effect;
use super::Engine;

impl<T: Replies> Engine<T> {
    /// Whether `Event::Stop` was received.
    pub fn stopping(&self) -> bool {
        self.stopping
    }

    /// Whether `Event::Stop` is complete, so that another member may lead.
    pub fn stopped(&self) -> bool {
        self.stopping && self.seen.role != Role::Leader
    }

    pub(super) fn stop(&mut self) {
        self.stopping = true;
        self.transfer_leadership_if_unfit();
    }

    /// A leader that stops, whose disk hangs, or whose state machine has halted, cannot serve
    /// clients. The core refuses the transfer when no other member can lead, so each tick repeats
    /// it.
    pub(super) fn transfer_leadership_if_unfit(&mut self) {
        let unfit = self.disk_stalled() || self.stopping || self.leads_halted();
        if self.seen.role == Role::Leader && unfit {
            if self.disk_stalled() {
                mark(Mark::DiskHungLeading);
            }
            let _ = self.raft.transfer_leadership(None);
        }
    }

    /// The caller waits until another member leads.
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
