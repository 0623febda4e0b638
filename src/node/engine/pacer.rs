//! The queue in which writes wait while a leader paces them (see `laggards`).
//!
//! Forwarded proposals wait here too. If they were refused instead, the follower would have to keep
//! resending them, and the leader's own clients would always come first. To the core, the wait
//! looks like network delay.

use std::collections::VecDeque;

use crate::raft::{Body, Message, Proposal};

/// The size of an entry without its command.
const OVERHEAD_BYTES: usize = 64;

/// One item in the pacing queue: the source of the next proposals for the Raft core.
#[derive(Debug)]
pub(super) enum Turn {
    /// The proposals of this member's clients.
    Own,
    /// The proposals that another member forwarded in this message.
    Forwarded(Message),
}

/// A rate: `bytes` in `ticks`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) bytes: u64,
    pub(super) ticks: u64,
    /// The longest pause after one batch of rate-limited proposals, however large the batch is.
    pub(super) pause_ticks_max: u64,
}

/// Rate-limits proposals while a follower catches up. Proposals wait in order of arrival.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    turns: VecDeque<Turn>,
    has_own_turn: bool,
    held_bytes: usize,
    /// The earliest time at which the next proposals may proceed. It is stored as the tick number
    /// multiplied by [`Pace::bytes`].
    due: u128,
}

impl Pacer {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// The size of the forwarded proposals that wait.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(super) fn hold(&mut self, message: Message) {
        self.held_bytes += forwarded_bytes(&message);
        self.turns.push_back(Turn::Forwarded(message));
    }

    /// Reserves a place in the queue for the proposals of this member's clients, unless they
    /// already have one.
    pub(super) fn request_own_turn(&mut self) {
        if !std::mem::replace(&mut self.has_own_turn, true) {
            self.turns.push_back(Turn::Own);
        }
    }

    pub(super) fn is_due(&self, now: u64, pace: Pace) -> bool {
        self.due < u128::from(now + 1) * u128::from(pace.bytes)
    }

    pub(super) fn pop(&mut self) -> Option<Turn> {
        let turn = self.turns.pop_front()?;
        match &turn {
            Turn::Own => self.has_own_turn = false,
            Turn::Forwarded(message) => self.held_bytes -= forwarded_bytes(message),
        }
        Some(turn)
    }

    /// Records that `bytes` were proposed. The next proposals then wait for as long as these bytes
    /// take at the rate `pace`.
    pub(super) fn charge(&mut self, bytes: usize, now: u64, pace: Pace) {
        let at = |tick: u64| u128::from(tick) * u128::from(pace.bytes);
        let due = self.due.max(at(now)) + bytes as u128 * u128::from(pace.ticks);
        self.due = due.min(at(now + pace.pause_ticks_max));
    }
}

/// The total size of the log entries that `proposals` will become.
pub(super) fn entry_bytes(proposals: &[Proposal]) -> usize {
    proposals.iter().map(|proposal| proposal.data.len() + OVERHEAD_BYTES).sum()
}

/// The size of the entries that `message` proposes.
pub(super) fn forwarded_bytes(message: &Message) -> usize {
    if let Body::Propose { proposals } = &message.body { entry_bytes(proposals) } else { 0 }
}
