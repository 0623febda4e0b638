//! Plays the scripted steps that lead to a search's initial state, which the search itself would
//! take too long to reach. Each step is a legal transition, and the invariants are checked after
//! it.

use std::sync::Arc;

use raft_node::raft::testing::invariants::Checked;

use crate::model::bounds::{SetupStep, id};
use crate::model::intern::Interner;
use crate::model::server::Input;
use crate::model::system_state::{Step, SystemState};

/// A `Talk` step fails after this many messages, to stop an endless exchange.
const MESSAGES_MAX: usize = 200;

/// Plays the setup steps, and returns the initial state of the search.
pub fn play(interner: &Interner) -> Checked<SystemState> {
    let mut step = Step { system: SystemState::new(interner), interner, events: Vec::new() };
    for opening in &interner.rules.opening {
        let done = step.open(*opening)?;
        assert!(done, "the setup step could not be performed: {opening:?}");
    }
    Ok(step.system)
}

impl Step<'_> {
    fn open(&mut self, opening: SetupStep) -> Checked<bool> {
        match opening {
            SetupStep::Elect(at, with) => {
                let with = with.iter().map(|voter| 1 << (voter - 1)).sum();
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
            SetupStep::Talk(member, other) => self.talk(member, other),
            SetupStep::Deliver(from, to) => self.deliver_one(from, to),
            SetupStep::Lose => {
                self.system.net.clear();
                Ok(true)
            }
        }
    }

    /// Exchanges messages between two members; false if there were none.
    fn talk(&mut self, member: u64, other: u64) -> Checked<bool> {
        for count in 0..MESSAGES_MAX {
            for at in [member, other] {
                let sent = self.flush(at as usize - 1)?;
                self.system.net.extend(sent);
            }
            if !(self.deliver_one(member, other)? || self.deliver_one(other, member)?) {
                return Ok(count > 0);
            }
        }
        Ok(false)
    }

    /// Delivers the oldest message from `from` to `to`.
    fn deliver_one(&mut self, from: u64, to: u64) -> Checked<bool> {
        let is_on_link = |packet: &Arc<crate::model::intern::Packet>| {
            packet.message.from.get() == from && packet.message.to.get() == to
        };
        let Some(at) = self.system.net.iter().position(is_on_link) else { return Ok(false) };
        let packet = self.system.net.remove(at);
        self.deliver(&packet)?;
        Ok(true)
    }
}
