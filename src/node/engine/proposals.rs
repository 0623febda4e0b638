//! Submission of proposals to the core.
//!
//! A leader accepts [`Config::uncommitted_bytes_max`](raft::Config::uncommitted_bytes_max) of
//! proposals, its own clients' and forwarded ones. Each member submits at most an equal share of
//! that and keeps the rest queued. So normally no proposal is refused, and the clients of one
//! member do not starve those of another.

use bytes::Bytes;

use crate::node::client::reply::{Replies, Reply};
use crate::raft::{Body, Message};
use crate::testpoints::mutate;

use super::super::error::RequestError;
use super::Engine;
use super::pacer::{self, Pace, Turn};
use super::pending::Tick;
use super::pending_proposals::SubmitLimits;

/// The maximum delay before retrying a proposal that a busy leader refused.
const BUSY_TICKS: Tick = 2;

/// While writes are rate-limited, the pause between two writes is at most the request timeout
/// divided by this.
const PAUSE_PART: u32 = 8;

/// While writes are rate-limited, this member's clients submit at most `maximum message size /
/// TURN_PART` bytes at a time.
const TURN_PART: usize = 16;

impl<T: Replies> Engine<T> {
    pub(super) fn propose(&mut self, data: Bytes, reply: T::Proposal) {
        if self.halted_before().is_some() {
            return self.fail([Reply::Proposal(reply)], RequestError::ApplyHalted);
        }
        if self.has_lost_leader() {
            return self.fail([Reply::Proposal(reply)], RequestError::NoLeader);
        }
        let deadline = self.deadline();
        if let Err(reply) = self.pending_proposals.enqueue(data, reply, deadline) {
            self.fail([Reply::Proposal(reply)], RequestError::TooManyRequests);
        }
    }

    /// Passes a message to the core. While writes are paced, forwarded proposals wait.
    pub(super) fn step(&mut self, message: Message) {
        let is_proposal = matches!(message.body, Body::Propose { .. });
        if is_proposal && (!self.pacer.is_empty() || self.pace().is_some()) {
            self.pacer.hold(message);
            self.release_forwarded();
        } else {
            self.raft.step(message);
        }
    }

    /// Passes delayed proposals to the Raft core ahead of schedule if the rate limit was lifted, or
    /// if too many bytes are waiting.
    pub(super) fn release_forwarded(&mut self) {
        if self.pacer.is_empty() {
            return;
        }
        let is_paced = self.pace().is_some();
        while (!is_paced || self.pacer.held_bytes() > self.config.raft.uncommitted_bytes_max)
            && let Some(turn) = self.pacer.pop()
        {
            if let Turn::Forwarded(message) = turn {
                self.step_held(message);
            }
        }
    }

    /// Passes a delayed message to the core, unless this member has since stopped taking part.
    fn step_held(&mut self, message: Message) {
        if self.passes(&message) {
            self.raft.step(message);
        }
    }

    /// Submits queued proposals until this member reaches its limit on proposals in flight, or its
    /// limit on the write rate.
    pub(super) fn submit_proposals(&mut self) {
        let message_bytes = self.config.raft.append_bytes_max;
        let Some(pace) = self.pace() else {
            while self.submit_message(message_bytes) > 0 {}
            return;
        };
        if self.pending_proposals.has_queued() {
            self.pacer.request_own_turn();
        }
        while self.pacer.is_due(self.now, pace)
            && let Some(turn) = self.pacer.pop()
        {
            let bytes = match turn {
                Turn::Own => self.submit_message(message_bytes / TURN_PART),
                Turn::Forwarded(message) => {
                    let bytes = pacer::forwarded_bytes(&message);
                    self.step_held(message);
                    bytes
                }
            };
            self.pacer.charge(bytes, self.now, pace);
        }
    }

    fn pace(&mut self) -> Option<Pace> {
        Some(Pace {
            ticks: self.pace_ticks()?,
            bytes: (self.config.log_cache_limits.lagging_bytes_max / 2).max(1) as u64,
            pause_ticks_max: u64::from(self.config.request_ticks / PAUSE_PART),
        })
    }

    /// Submits the next queued proposals, up to `message_bytes`. Returns the size of their entries.
    fn submit_message(&mut self, message_bytes: usize) -> usize {
        if self.now < self.busy_until || !self.pending_proposals.has_queued() {
            return 0;
        }
        let config = self.raft.membership();
        let members = config.voters.len() + config.outgoing.len() + config.learners.len();
        // Split the leader's limit on uncommitted bytes equally among the members that are not
        // replicas. A replica gets a smaller share.
        let shares = match config.replicas().count() {
            _ if config.is_replica(self.raft.id()) => 2 * members,
            replicas => members - replicas,
        };
        let window_bytes = self.config.raft.uncommitted_bytes_max / shares.max(1);
        // Use the core's term, which the messages will carry. `self.seen.term` may be stale.
        let term = self.raft.term();
        mutate!(SubmitStale => let term = self.seen.term);
        let limits = SubmitLimits { window_bytes, message_bytes };
        let proposals = self.pending_proposals.submit(term, limits);
        let bytes = pacer::entry_bytes(&proposals);
        if bytes > 0 {
            self.raft.propose(proposals);
        }
        bytes
    }

    /// Pauses submissions after a busy leader refused a proposal. Applying an entry ends the pause
    /// early, because the leader then has capacity again.
    pub(super) fn leader_is_busy(&mut self) {
        self.busy_until = self.now + BUSY_TICKS;
    }
}
