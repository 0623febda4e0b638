//! The pending linearizable reads of this member's clients.
//!
//! All reads that have arrived since the last request for a read index (thesis §6.4) share the
//! next one, so the cluster pays one round of heartbeats for all of them. A read has no effect, so
//! a request that was refused is made again, under a new id.
//!
//! A request without a reply is retried under the *same* id, with exponential backoff: the request
//! or its reply may be lost, or the network may be slow. A reply to any attempt is valid for all
//! reads of that request and of earlier requests, because they arrived before the first attempt. So
//! reads succeed even if a round trip takes longer than the retry timeout.

use std::collections::BTreeMap;

use crate::raft::{Index, RequestId};
use crate::testpoints::{Mark, mark, mutate};

use super::pending::{Pending, Tick};

/// Maximum number of read index requests in flight. On a fast network only one is in flight, since
/// a second would halve the batch size and double the cost. On a slow network, requests overlap, so
/// that a new read need not wait for the reply to the previous request.
const REQUESTS_MAX: usize = 32;
/// The retry timeout, as a multiple of the usual reply time.
const RETRY_REPLY_TIMES: Tick = 2;
/// The retry timeout doubles with each retry, up to this multiple of its initial value.
const RETRY_GROWTH_MAX: Tick = 8;

/// The progress of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The read waits for the next read index request.
    Queued,
    /// The read waits for the reply to this request.
    Requested(RequestId),
    /// The read may proceed once this index is applied.
    Until(Index),
}

/// A request for a read index that has no reply.
#[derive(Debug)]
struct Request {
    sent: Tick,
    repeats: Repeats,
}

/// The retry schedule of a request without a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repeats {
    due: Tick,
    wait: Tick,
    wait_max: Tick,
}

impl Repeats {
    /// The schedule for a request sent at `now`. The first retry is due after `wait`.
    pub(crate) fn new(now: Tick, wait: Tick) -> Self {
        Self { due: now + wait, wait, wait_max: wait * RETRY_GROWTH_MAX }
    }

    /// Whether a retry is due now. If so, schedules the next retry with a longer backoff.
    pub(crate) fn due(&mut self, now: Tick) -> bool {
        if now < self.due {
            return false;
        }
        self.wait = (self.wait * 2).min(self.wait_max);
        self.due = now + self.wait;
        true
    }
}

/// All reads that callers wait for.
#[derive(Debug)]
pub(crate) struct Reads<T> {
    pending: Pending<Stage, T>,
    requests: BTreeMap<RequestId, Request>,
    count_max: usize,
    requests_max: usize,
    /// The minimum retry timeout.
    timeout_min: Tick,
    /// The minimum gap between two read index requests while the first is unanswered.
    spacing: Tick,
    /// When the latest read index request was sent.
    latest: Tick,
    /// The estimated reply time: a maximum that decays slowly.
    reply_ticks: Tick,
}

impl<T> Reads<T> {
    /// An empty table for at most `count_max` reads. A request is not retried within `timeout_min`,
    /// and overlapping requests are at least `spacing` apart.
    pub(crate) fn new(count_max: usize, timeout_min: Tick, spacing: Tick) -> Self {
        Self {
            pending: Pending::default(),
            requests: BTreeMap::new(),
            count_max,
            requests_max: (count_max / 4).clamp(1, REQUESTS_MAX),
            timeout_min,
            spacing,
            latest: 0,
            reply_ticks: 0,
        }
    }

    /// The number of waiting reads plus the number of read index requests in flight.
    pub(crate) fn count(&self) -> usize {
        self.pending.count() + self.requests.len()
    }

    /// The callers that wait.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = &T> {
        self.pending.replies()
    }

    /// Adds a read, unless too many wait already.
    ///
    /// # Errors
    ///
    /// Returns the reply channel when the bound is reached.
    pub(crate) fn add(&mut self, reply: T, deadline: Tick) -> Result<(), T> {
        if self.pending.count() >= self.count_max {
            return Err(reply);
        }
        self.pending.add(Stage::Queued, reply, deadline);
        Ok(())
    }

    /// Whether a read index should be requested now.
    pub(crate) fn wants_request(&self, now: Tick) -> bool {
        let may = self.requests.is_empty()
            || (self.requests.len() < self.requests_max && now >= self.latest + self.spacing);
        may && self.pending.requests().any(|stage| *stage == Stage::Queued)
    }

    /// The retry timeout.
    pub(crate) fn patience(&self) -> Tick {
        self.timeout_min.max(RETRY_REPLY_TIMES * self.reply_ticks)
    }

    /// Updates the estimated reply time with a reply to a request that was first sent at `sent`.
    pub(crate) fn replied_after(&mut self, sent: Tick, now: Tick) {
        let took = now - sent;
        self.reply_ticks = took.max(self.reply_ticks - self.reply_ticks.div_ceil(8));
    }

    /// Marks all queued reads as requested under `id`.
    pub(crate) fn requested(&mut self, id: RequestId, now: Tick) {
        self.move_all(|stage| stage == Stage::Queued, Stage::Requested(id));
        self.latest = now;
        let repeats = Repeats::new(now, self.patience());
        self.requests.insert(id, Request { sent: now, repeats });
    }

    /// Assigns the read index `index` to the reads of request `id` and of all earlier requests.
    /// Returns these reads if `index` is already applied. Otherwise they keep waiting for it.
    pub(crate) fn granted(
        &mut self,
        id: RequestId,
        index: Index,
        applied: Index,
        now: Tick,
    ) -> Vec<T> {
        let Some(request) = self.requests.remove(&id) else { return Vec::new() };
        self.replied_after(request.sent, now);
        // Drop the earlier requests too: their reads arrived before request `id` was sent, so this
        // reply serves them.
        self.requests.retain(|other, _| *other > id);
        let is_served =
            |stage: Stage| matches!(stage, Stage::Requested(requested) if requested <= id);
        let is_applied = index <= applied;
        mutate!(ReadUnapplied => let is_applied = true);
        if is_applied {
            return self.take(is_served);
        }
        self.move_all(is_served, Stage::Until(index));
        Vec::new()
    }

    /// Records that every entry up to `index` is applied. Returns the reads that can now proceed.
    pub(crate) fn applied(&mut self, index: Index) -> Vec<T> {
        self.take(|stage| matches!(stage, Stage::Until(until) if until <= index))
    }

    /// Returns the reads that have their read index and, by `may_proceed`, need not wait until it
    /// is applied.
    pub(crate) fn release_early(&mut self, may_proceed: impl Fn(&T, Index) -> bool) -> Vec<T> {
        self.pending.take_replies(
            |stage, waiter| matches!(stage, Stage::Until(index) if may_proceed(waiter, *index)),
        )
    }

    /// Requeues the reads of the refused request `id`.
    pub(crate) fn refused(&mut self, id: RequestId) {
        self.requests.remove(&id);
        self.move_all(|stage| stage == Stage::Requested(id), Stage::Queued);
    }

    /// Removes and returns the reads of the refused request `id`, which will not be retried.
    pub(crate) fn dismiss(&mut self, id: RequestId) -> Vec<T> {
        self.requests.remove(&id);
        self.take(|stage| stage == Stage::Requested(id))
    }

    /// Requeues the reads of all requests in flight. Called when the leader is lost.
    pub(crate) fn requeue(&mut self) {
        self.requests.clear();
        self.move_all(|stage| matches!(stage, Stage::Requested(_)), Stage::Queued);
    }

    /// Returns the requests to retry now. Drops the requests for which no caller waits any more.
    pub(crate) fn overdue(&mut self, now: Tick) -> Vec<RequestId> {
        let pending = &self.pending;
        let is_awaited = |id| pending.requests().any(|stage| *stage == Stage::Requested(id));
        self.requests.retain(|id, _| is_awaited(*id));
        let due =
            |(id, request): (&RequestId, &mut Request)| request.repeats.due(now).then_some(*id);
        let overdue: Vec<RequestId> = self.requests.iter_mut().filter_map(due).collect();
        mutate!(LateAnswerUnheard => {
            for id in overdue {
                self.refused(id);
            }
            return Vec::new();
        });
        if !overdue.is_empty() {
            mark(Mark::ReadsAskedAgain);
        }
        overdue
    }

    /// Removes and returns the reads that have not requested a read index yet. Called when there is
    /// no leader.
    pub(crate) fn give_up_queued(&mut self) -> Vec<T> {
        self.take(|stage| stage == Stage::Queued)
    }

    /// Removes and returns all reads, for when this member stops applying entries.
    pub(crate) fn give_up(&mut self) -> Vec<T> {
        self.requests.clear();
        self.take(|_| true)
    }

    /// Returns the reads that have expired.
    pub(crate) fn expired(&mut self, now: Tick) -> Vec<T> {
        self.pending.expired(now).into_iter().map(|(_, reply)| reply).collect()
    }

    fn take(&mut self, done: impl Fn(Stage) -> bool) -> Vec<T> {
        self.pending.take_replies(|stage, _| done(*stage))
    }

    fn move_all(&mut self, from: impl Fn(Stage) -> bool, to: Stage) {
        self.pending.requests_mut().filter(|stage| from(**stage)).for_each(|stage| *stage = to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::NodeId;

    fn id(sequence: u64) -> RequestId {
        RequestId { origin: NodeId::new(1).unwrap(), sequence }
    }

    #[test]
    fn late_read_index_reply_still_serves_the_waiting_read() {
        let mut reads = Reads::new(100, 15, 5);
        reads.add('a', 1000).unwrap();
        reads.requested(id(1), 0);
        let repeated: Vec<Tick> = (1..=60).filter(|now| reads.overdue(*now) == [id(1)]).collect();
        assert_eq!(repeated, [15, 45], "retries keep the id, and back off");
        assert_eq!(reads.granted(id(1), Index(1), Index(1), 60), ['a']);
        assert_eq!(
            reads.granted(id(1), Index(1), Index(1), 61),
            [],
            "a duplicate reply has no effect"
        );
        assert_eq!(reads.patience(), 120);
    }

    #[test]
    fn later_read_index_reply_also_serves_earlier_reads() {
        let mut reads = Reads::new(100, 15, 5);
        reads.add('a', 1000).unwrap();
        reads.requested(id(1), 10);
        reads.add('b', 1000).unwrap();
        assert!(!reads.wants_request(14));
        assert!(reads.wants_request(15));
        reads.requested(id(2), 15);
        reads.add('c', 1000).unwrap();
        reads.requested(id(3), 20);
        assert_eq!(
            reads.granted(id(2), Index(1), Index(1), 40),
            ['a', 'b'],
            "both reads arrived before request 2"
        );
        assert_eq!(reads.granted(id(1), Index(1), Index(1), 41), [], "'a' is already served");
        assert_eq!(reads.granted(id(3), Index(1), Index(1), 42), ['c']);
    }
}
