//! Submission of proposals to the core.
//!
//! A leader accepts [`Config::uncommitted_bytes_max`](raft::Config::uncommitted_bytes_max) of
//! proposals, its own clients' and forwarded ones. Each member submits at most an equal share of
//! that and keeps the rest queued. So normally no proposal is refused, and the clients of one
//! member do not starve those of another.

use bytes::Bytes;

use crate::node::client::reply::{Replies, Reply};
use crate::testpoints::mutate;

use super::super::error::RequestError;
use super::Replica;
use super::pending::Tick;
use super::pending_proposals::SubmitLimits;

/// The maximum delay before retrying a proposal that a busy leader refused.
const BUSY_TICKS: Tick = 2;

impl<T: Replies> Replica<T> {
    pub(super) fn propose(&mut self, data: Bytes, reply: T::Proposal) {
        if self.halted_before().is_some() {
            return self.fail([Reply::Proposal(reply)], RequestError::ApplyHalted);
        }
        if self.seen.leader.is_none() && self.leaderless_too_long() {
            return self.fail([Reply::Proposal(reply)], RequestError::NoLeader);
        }
        let deadline = self.deadline();
        if let Err(reply) = self.pending_proposals.enqueue(data, reply, deadline) {
            self.fail([Reply::Proposal(reply)], RequestError::TooManyRequests);
        }
    }

    /// Submits as many of the queued proposals as this member's share allows.
    pub(super) fn submit_proposals(&mut self) {
        if self.now < self.busy_until || !self.pending_proposals.has_queued() {
            return;
        }
        let config = self.raft.membership();
        let members = config.voters.len() + config.outgoing.len() + config.learners.len();
        let raft = &self.config.raft;
        let limits = SubmitLimits {
            window_bytes: raft.uncommitted_bytes_max / members.max(1),
            message_bytes: raft.append_bytes_max,
        };
        // The messages carry the core's term. That of `seen` may be older.
        let term = self.raft.term();
        mutate!(SubmitStale => let term = self.seen.term);
        while self.pending_proposals.has_queued() {
            let proposals = self.pending_proposals.submit(term, limits);
            if proposals.is_empty() {
                return;
            }
            self.raft.propose(proposals);
        }
    }

    /// The leader refused a proposal as busy. It has capacity again once an entry is applied.
    pub(super) fn leader_is_busy(&mut self) {
        self.busy_until = self.now + BUSY_TICKS;
    }
}
