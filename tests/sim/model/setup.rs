//! The steps to the initial state of a search, if a search would take too long to reach it. Each
//! step is a possible one, and the invariants are checked after each.

use std::sync::Arc;

use raft_node::raft::testing::invariants::Checked;

use crate::model::bounds::{SetupStep, id};
use crate::model::intern::Interner;
use crate::model::server::Input;
use crate::model::system_state::{Step, SystemState};

/// An exchange with more messages than this is taken to be endless.
const MESSAGES_MAX: usize = 200;

/// The state at the start of the search.
pub fn play(interner: &Interner) -> Checked<SystemState> {
    let mut step = Step { system: SystemState::new(interner), interner, events: Vec::new() };
    for opening in &interner.rules.opening {
        let done = step.open(*opening)?;
        assert!(done, "the opening goes as written: {opening:?}");
    }
    Ok(step.system)
}

impl Step<'_> {
    fn open(&mut self, opening: SetupStep) -> Checked<bool> {
        match opening {
            SetupStep::Elect(at, with) => {
                let with = with.iter().map(|one| 1 << (one - 1)).sum();
                self.elect(at as usize - 1, with, false)
            }
            SetupStep::Propose(at) => self.feed_and_send(at as u8 - 1, &Input::Propose),
            SetupStep::Compact(at) => self.feed_and_send(at as u8 - 1, &Input::Compact),
            SetupStep::Tick(at) => self.feed_and_send(at as u8 - 1, &Input::Tick),
            SetupStep::LinkLost(at, peer) => {
                self.feed_and_send(at as u8 - 1, &Input::LinkLost(id(peer)))
            }
            SetupStep::Transfer(at, to) => {
                self.feed_and_send(at as u8 - 1, &Input::Transfer(id(to)))
            }
            SetupStep::Change(at, change) => {
                self.feed_and_send(at as u8 - 1, &Input::Change(change))
            }
            SetupStep::LoseDisk(at) => self.feed_and_send(at as u8 - 1, &Input::LoseDisk),
            SetupStep::Talk(one, other) => self.talk(one, other),
            SetupStep::Deliver(from, to) => self.deliver_one(from, to),
            SetupStep::Lose => {
                self.system.net.clear();
                Ok(true)
            }
        }
    }

    /// Exchanges messages between two members; false if there were none.
    fn talk(&mut self, one: u64, other: u64) -> Checked<bool> {
        for count in 0..MESSAGES_MAX {
            for at in [one, other] {
                let said = self.flush(at as usize - 1)?;
                self.system.net.extend(said);
            }
            if !(self.deliver_one(one, other)? || self.deliver_one(other, one)?) {
                return Ok(count > 0);
            }
        }
        Ok(false)
    }

    /// Delivers the oldest message from `from` to `to`.
    fn deliver_one(&mut self, from: u64, to: u64) -> Checked<bool> {
        let is_it = |packet: &Arc<crate::model::intern::Packet>| {
            packet.message.from.get() == from && packet.message.to.get() == to
        };
        let Some(at) = self.system.net.iter().position(is_it) else { return Ok(false) };
        let packet = self.system.net.remove(at);
        self.deliver(&packet)?;
        Ok(true)
    }
}
