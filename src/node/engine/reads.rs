//! Obtains read indexes for linearizable reads, for lease requests, and for the catch-up at
//! startup.

use crate::node::client::reply::{Replies, Reply};
use crate::raft::{ReadState, Term};
use crate::testpoints::mutate;

use super::super::error::RequestError;
use super::super::event::{Effect, LeaseRequest};
use super::pending::Tick;
use super::pending_reads::Repeats;
use super::{CatchUp, Engine};

/// A caller that waits for a read index.
#[derive(Debug)]
pub(super) enum ReadWaiter<T: Replies> {
    /// A linearizable read of the store.
    Store(T::Done),
    /// A request that reads or renews leases.
    Leases(Box<PendingLeaseRequest<T>>),
}

/// A request about leases that waits for its read index.
#[derive(Debug)]
pub(super) struct PendingLeaseRequest<T: Replies> {
    pub(super) requests: Vec<LeaseRequest>,
    pub(super) reply: T::LeaseTimes,
    /// When the request arrived.
    pub(super) asked: Tick,
    /// The term in which this member led when the request arrived.
    pub(super) term: Term,
}

impl<T: Replies> ReadWaiter<T> {
    /// Returns the reply channel, in order to fail the request.
    pub(super) fn into_reply(self) -> Reply<T> {
        match self {
            Self::Store(reply) => Reply::Done(reply),
            Self::Leases(pending) => Reply::LeaseTimes(pending.reply),
        }
    }
}

impl<T: Replies> Engine<T> {
    pub(super) fn read(&mut self, reply: T::Done) {
        if self.halted_before().is_some() {
            return self.fail([Reply::Done(reply)], RequestError::ApplyHalted);
        }
        if self.has_lost_leader() {
            return self.fail([Reply::Done(reply)], RequestError::NoLeader);
        }
        self.add_read(ReadWaiter::Store(reply));
    }

    pub(super) fn add_read(&mut self, waiter: ReadWaiter<T>) {
        let deadline = self.deadline();
        if let Err(waiter) = self.reads.add(waiter, deadline) {
            self.fail([waiter.into_reply()], RequestError::TooManyRequests);
        }
    }

    /// Requests a read index for the reads that need one.
    pub(super) fn request_read_index(&mut self) {
        if self.catch_up == CatchUp::Wanted {
            let id = self.pending_proposals.fresh_id();
            let repeats = Repeats::new(self.now, self.reads.patience());
            self.catch_up = CatchUp::Requested(id, self.now, repeats);
            self.raft.read_index(id);
        }
        if self.reads.wants_request(self.now) {
            let id = self.pending_proposals.fresh_id();
            self.reads.requested(id, self.now);
            self.raft.read_index(id);
        }
    }

    /// Retries unanswered requests, which may be lost. Their ids stay the same, so that a late
    /// reply is valid.
    pub(super) fn repeat_read_index(&mut self) {
        for id in self.reads.overdue(self.now) {
            self.raft.read_index(id);
        }
        if let CatchUp::Requested(id, _, repeats) = &mut self.catch_up
            && repeats.due(self.now)
        {
            mutate!(LateAnswerUnheard => {
                self.catch_up = CatchUp::Wanted;
                return;
            });
            self.raft.read_index(*id);
        }
    }

    pub(super) fn read_index_known(&mut self, state: ReadState) {
        let ReadState { id, index } = state;
        if let CatchUp::Requested(requested, sent, _) = self.catch_up
            && requested == id
        {
            self.reads.replied_after(sent, self.now);
            let done = index <= self.applied;
            self.catch_up = if done { CatchUp::Done } else { CatchUp::Until(index) };
            return;
        }
        let ready = self.reads.granted(id, index, self.applied, self.now);
        self.reads_ready(ready);
    }

    /// Releases `waiters`, whose read index is applied.
    pub(super) fn reads_ready(&mut self, waiters: Vec<ReadWaiter<T>>) {
        let mut ready = Vec::with_capacity(waiters.len());
        for waiter in waiters {
            match waiter {
                ReadWaiter::Store(reply) => ready.push(reply),
                ReadWaiter::Leases(pending) => self.leases.confirmed(*pending),
            }
        }
        if !ready.is_empty() {
            self.effects.push(Effect::ReadReady(ready));
        }
    }
}
