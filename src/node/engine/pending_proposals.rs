//! The proposals of this member's clients, from arrival to outcome.
//!
//! Each proposal is submitted under a fresh [`RequestId`], which identifies it when it is applied.
//!
//! Proposals survive a failover. Once this member applies an entry of a later term, an unapplied
//! proposal from an earlier term can never commit, so it is safe to submit again. This follows from
//! Leader Completeness (§5.4.3), because a leader accepts forwarded proposals of its own term only.
//!
//! Flow control: at most a window of bytes is submitted and unresolved; the rest stays queued, in
//! order of arrival. The windows of all members together fit into the leader's limit, so clients
//! that write faster than the cluster get backpressure, not errors. A proposal that a leader still
//! refuses had no effect, and is queued again at its old place.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::node::error::RequestError;
use crate::raft::{NodeId, Proposal, RequestId, Term};
use crate::testpoints::{Mark, mark};

use super::pending::Tick;

/// Maximum number of submitted, unresolved proposals, whatever their size.
const SUBMITTED_MAX: usize = 2048;

/// The fixed overhead that is counted for each proposal.
const OVERHEAD_BYTES: usize = 64;

/// One proposal that a caller waits for.
#[derive(Debug)]
struct Waiter<T> {
    reply: T,
    data: Bytes,
    /// The proposal's position in the order of arrival.
    arrival: u64,
    /// When the caller stops waiting.
    gives_up: Tick,
    /// When the submitted proposal expires. This is normally the tick `gives_up`, but is moved
    /// earlier if the leader might have failed.
    deadline: Tick,
}

impl<T> Waiter<T> {
    fn size_bytes(&self) -> usize {
        self.data.len() + OVERHEAD_BYTES
    }
}

/// Limits on submission.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubmitLimits {
    /// Maximum bytes that are submitted and unresolved. One proposal alone may exceed it.
    pub(crate) window_bytes: usize,
    /// Maximum bytes in one message. A single larger proposal is submitted alone.
    pub(crate) message_bytes: usize,
}

/// The pending proposals: queued (not submitted, or known to have no effect) and submitted.
#[derive(Debug)]
pub(crate) struct PendingProposals<T> {
    origin: NodeId,
    next_sequence: u64,
    /// In order of arrival.
    queued: VecDeque<Waiter<T>>,
    submitted: BTreeMap<u64, (Term, Waiter<T>)>,
    submitted_bytes: usize,
    arrivals: u64,
    bytes: usize,
    count_max: usize,
    bytes_max: usize,
}

impl<T> PendingProposals<T> {
    /// An empty table. `first_sequence` exceeds every sequence of this member's earlier runs.
    pub(crate) fn new(
        origin: NodeId,
        first_sequence: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Self {
        Self {
            origin,
            next_sequence: first_sequence,
            queued: VecDeque::new(),
            submitted: BTreeMap::new(),
            submitted_bytes: 0,
            arrivals: 0,
            bytes: 0,
            count_max,
            bytes_max,
        }
    }

    /// A fresh id, for a proposal or a read.
    pub(crate) fn fresh_id(&mut self) -> RequestId {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        RequestId { origin: self.origin, sequence }
    }

    /// The number of pending proposals.
    pub(crate) fn count(&self) -> usize {
        self.queued.len() + self.submitted.len()
    }

    /// Whether any proposal waits to be submitted.
    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Adds a proposal, unless the count or byte limit is reached.
    ///
    /// # Errors
    ///
    /// Returns the reply channel when a bound is reached.
    pub(crate) fn enqueue(&mut self, data: Bytes, reply: T, gives_up: Tick) -> Result<(), T> {
        if self.count() >= self.count_max || self.bytes + data.len() > self.bytes_max {
            return Err(reply);
        }
        self.bytes += data.len();
        let arrival = self.arrivals;
        self.arrivals += 1;
        self.queued.push_back(Waiter { reply, data, arrival, gives_up, deadline: gives_up });
        Ok(())
    }

    /// The next queued proposals, in order of arrival, for one message of `term`. Empty if nothing
    /// is queued or the window is full.
    pub(crate) fn submit(&mut self, term: Term, limits: SubmitLimits) -> Vec<Proposal> {
        let mut proposals = Vec::new();
        let mut message_bytes = 0;
        while let Some(next) = self.queued.front() {
            let size_bytes = next.size_bytes();
            let window_full = self.submitted.len() >= SUBMITTED_MAX
                || self.submitted_bytes + size_bytes > limits.window_bytes;
            if window_full && !self.submitted.is_empty() {
                break;
            }
            message_bytes += size_bytes;
            if message_bytes > limits.message_bytes && !proposals.is_empty() {
                break;
            }
            let Some(mut waiter) = self.queued.pop_front() else { break };
            waiter.deadline = waiter.gives_up;
            let id = self.fresh_id();
            proposals.push(Proposal { id, data: waiter.data.clone() });
            self.submitted_bytes += size_bytes;
            self.submitted.insert(id.sequence, (term, waiter));
        }
        proposals
    }

    /// Removes a submitted proposal.
    fn withdraw(&mut self, sequence: u64) -> Option<Waiter<T>> {
        let (_, waiter) = self.submitted.remove(&sequence)?;
        self.submitted_bytes -= waiter.size_bytes();
        Some(waiter)
    }

    /// Queues a proposal again, at its old position.
    fn requeue(&mut self, waiter: Waiter<T>) {
        let at = self.queued.partition_point(|queued| queued.arrival < waiter.arrival);
        self.queued.insert(at, waiter);
    }

    /// Removes the submitted proposal `id` and returns its reply channel. `None` if no caller on
    /// this member waits for it.
    pub(crate) fn resolve(&mut self, id: RequestId) -> Option<T> {
        if id.origin != self.origin {
            return None;
        }
        let waiter = self.withdraw(id.sequence)?;
        self.bytes -= waiter.data.len();
        Some(waiter.reply)
    }

    /// Requeues the refused proposal `id`, which had no effect. Returns false if `id` is not a
    /// submitted proposal.
    pub(crate) fn refused(&mut self, id: RequestId) -> bool {
        let Some(waiter) = self.withdraw(id.sequence) else { return false };
        self.requeue(waiter);
        true
    }

    /// Requeues the proposals that were submitted before `term`. Called when the first entry of
    /// `term` is applied: an earlier proposal that is not applied by then never will be.
    pub(crate) fn on_new_term(&mut self, term: Term) {
        let lost: Vec<u64> = self
            .submitted
            .iter()
            .filter(|(_, (submitted, _))| *submitted < term)
            .map(|(sequence, _)| *sequence)
            .collect();
        for sequence in lost.into_iter().rev() {
            mark(Mark::ProposalResubmitted);
            if let Some(waiter) = self.withdraw(sequence) {
                self.requeue(waiter);
            }
        }
    }

    /// Removes the proposals that were submitted in `term` or earlier. Called when a snapshot
    /// replaces the entries up to `term`, so that their outcome will never be known here.
    pub(crate) fn take_unknown(&mut self, term: Term) -> Vec<T> {
        let (gone, kept) = std::mem::take(&mut self.submitted)
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|(_, (submitted, _))| *submitted <= term);
        self.submitted = kept;
        gone.into_values()
            .map(|(_, waiter)| {
                mark(Mark::OutcomeSkipped);
                self.bytes -= waiter.data.len();
                self.submitted_bytes -= waiter.size_bytes();
                waiter.reply
            })
            .collect()
    }

    /// Makes all submitted proposals expire by `deadline`. Called when their leader may be lost.
    pub(crate) fn shorten_deadlines(&mut self, deadline: Tick) {
        for (_, waiter) in self.submitted.values_mut() {
            waiter.deadline = waiter.deadline.min(deadline);
        }
    }

    /// Removes and returns all queued proposals, for when there is no leader.
    pub(crate) fn give_up_queued(&mut self) -> Vec<T> {
        let queued = std::mem::take(&mut self.queued);
        self.bytes -= queued.iter().map(|waiter| waiter.data.len()).sum::<usize>();
        queued.into_iter().map(|waiter| waiter.reply).collect()
    }

    /// Removes and returns all proposals, for when this member stops applying entries.
    pub(crate) fn give_up(&mut self) -> Vec<T> {
        let mut all = self.give_up_queued();
        let submitted = std::mem::take(&mut self.submitted);
        all.extend(submitted.into_values().map(|(_, waiter)| waiter.reply));
        self.bytes = 0;
        self.submitted_bytes = 0;
        all
    }

    /// Returns the expired proposals, each with its error. A submitted proposal gets the error
    /// `in_doubt`. A queued proposal is in no log, so it gets the error `without_effect`.
    pub(crate) fn expired(
        &mut self,
        now: Tick,
        in_doubt: RequestError,
        without_effect: RequestError,
    ) -> Vec<(T, RequestError)> {
        let mut out = Vec::new();
        if self.queued.iter().any(|waiter| waiter.gives_up <= now) {
            let (late, kept): (VecDeque<_>, VecDeque<_>) =
                self.queued.drain(..).partition(|waiter| waiter.gives_up <= now);
            self.queued = kept;
            for waiter in late {
                self.bytes -= waiter.data.len();
                out.push((waiter.reply, without_effect));
            }
        }
        let late: Vec<u64> = self
            .submitted
            .iter()
            .filter(|(_, (_, waiter))| waiter.deadline <= now)
            .map(|(sequence, _)| *sequence)
            .collect();
        for sequence in late {
            if let Some(waiter) = self.withdraw(sequence) {
                self.bytes -= waiter.data.len();
                out.push((waiter.reply, in_doubt));
            }
        }
        out
    }
}
