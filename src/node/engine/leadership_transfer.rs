//! Leadership transfer (thesis §3.10). A leader transfers leadership when it stops, when it cannot
//! serve, and on request. `app::stop` waits for the transfer at shutdown.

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

    /// Whether this member has received `Event::Stop` and does not lead any more.
    pub fn stopped(&self) -> bool {
        self.stopping && self.seen.role != Role::Leader
    }

    pub(super) fn stop(&mut self) {
        self.stopping = true;
        self.transfer_leadership_if_unfit();
    }

    /// Transfers leadership if this leader cannot serve clients: it is stopping, its disk stalls,
    /// or its state machine has halted. Each tick retries, because the core refuses the transfer
    /// while no other member can lead.
    pub(super) fn transfer_leadership_if_unfit(&mut self) {
        let unfit = self.disk_stalled() || self.stopping || self.leads_halted();
        if self.seen.role == Role::Leader && unfit {
            if self.disk_stalled() {
                mark(Mark::DiskHungLeading);
            }
            let _ = self.raft.transfer_leadership(None);
        }
    }

    /// Starts a requested leadership transfer. `reply` is answered once another member leads.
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
                // By this deadline, the core will have aborted an unfinished transfer.
                let deadline = self.now + 2 * u64::from(self.config.raft.election_ticks_max);
                self.transfers.add((), reply, deadline);
            }
            Err(_) => self.fail([Reply::Done(reply)], RequestError::BadTransferee),
        }
    }
}
