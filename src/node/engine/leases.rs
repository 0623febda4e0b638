//! Leases: proposals of the lessor, and requests for the remaining time of leases.
//!
//! A request for lease times waits for a read index, like a read of the store. If the term is
//! unchanged once that index is applied, no other leader had been elected when the request arrived.
//! Any later leader extends every lease by an election timeout. So a reply is valid if it is given
//! within an election timeout of the request. After that the request fails, and its sender retries.
//! If a follower's request itself confirms the leader, the same argument holds from the time at
//! which the follower sent it. A request waits at most a tick for unapplied entries that leave its
//! leases unchanged.
//!
//! The lessor's expiries and checkpoints are proposed to the core directly, before the proposals of
//! clients. They are never forwarded, because another leader has its own lease deadlines.

use std::collections::BTreeMap;

use crate::kv::{
    Command, LeaseChange, LeaseCheckpointRequest, LeaseId, LeaseRevokeRequest, LeaseState,
};
use crate::node::client::reply::{Replies, Reply};
use crate::raft::{Entry, Index, Payload, Proposal, RequestId, Role, SoftState};
use crate::testpoints::{Mark, mark, mutate};

use super::super::error::RequestError;
use super::super::event::{Effect, LeaseRequest};
use super::Engine;
use super::lessor::unapplied::UnappliedChanges;
use super::lessor::{Due, LeaseTime, Lessor, LessorConfig, Renewal};
use super::pending::{Pending, Tick};
use super::reads::{PendingLeaseRequest, ReadWaiter};

/// Maximum number of checkpoints per command.
const CHECKPOINTS_MAX: usize = 256;

/// A lease request whose reply is delayed until the pending checkpoint resets or revocations of its
/// leases are applied.
#[derive(Debug)]
pub(super) struct AwaitingCheckpoint {
    answers: Vec<Option<LeaseTime>>,
    /// The leases whose result is not known yet, each with its position in `answers`.
    open: Vec<(usize, LeaseId)>,
}

/// A lease expiry or checkpoint that was proposed, but is not committed yet.
#[derive(Debug)]
enum Proposed {
    Expiry(LeaseId),
    Checkpoints(Vec<LeaseId>),
}

/// Whether a new leader has started to count down lease TTLs. It must first apply all entries of
/// earlier terms, because such an entry might restore a renewed lease's full TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clock {
    /// No entry of the leader's term is committed yet.
    Uncommitted,
    /// Leases start to count down once this index is applied. It is the first index of the leader's
    /// term.
    Until(Index),
    /// The clock runs.
    Running,
}

/// The lessor, and the requests that wait for it.
#[derive(Debug)]
pub(super) struct LeaseWork<T: Replies> {
    lessor: Lessor,
    /// While this member leads: the state of the lease clock, which starts once all entries of
    /// earlier leaders are applied.
    clock: Clock,
    proposed: BTreeMap<RequestId, Proposed>,
    /// The changes of leases since the last flush.
    changes: Vec<LeaseChange>,
    /// The requests whose read index was applied since the last flush.
    confirmed: Vec<PendingLeaseRequest<T>>,
    unapplied: UnappliedChanges,
    pub(super) awaiting_checkpoint: Pending<AwaitingCheckpoint, T::LeaseTimes>,
}

impl<T: Replies> LeaseWork<T> {
    pub(super) fn new(config: LessorConfig) -> Self {
        let lessor = Lessor::new(config, []);
        Self {
            lessor,
            clock: Clock::Uncommitted,
            proposed: BTreeMap::new(),
            changes: Vec::new(),
            confirmed: Vec::new(),
            unapplied: UnappliedChanges::default(),
            awaiting_checkpoint: Pending::default(),
        }
    }

    /// The number of ticks until the next lease expiry or checkpoint may be due.
    pub(super) fn idle_ticks(&self, now: Tick) -> u32 {
        match self.clock {
            Clock::Running => self.lessor.idle_ticks(now),
            Clock::Uncommitted | Clock::Until(_) => u32::MAX,
        }
    }

    /// Queues the state machine's lease changes for the next flush.
    pub(super) fn changed(&mut self, changes: Vec<LeaseChange>) {
        self.changes.extend(changes);
    }

    /// Records a request whose read index is applied, which confirms that this member led after the
    /// request arrived.
    pub(super) fn confirmed(&mut self, pending: PendingLeaseRequest<T>) {
        self.confirmed.push(pending);
    }

    /// Records that `entry` is committed, before it is applied.
    pub(super) fn committed(&mut self, entry: &Entry) {
        if self.clock == Clock::Uncommitted && self.lessor.term() == Some(entry.id.term) {
            self.clock = Clock::Until(entry.id.index);
        }
        if let Payload::Command(proposal) = &entry.payload {
            // Stop tracking the proposal: once committed, it cannot be refused.
            self.proposed.remove(&proposal.id);
        }
    }
}

impl<T: Replies> Engine<T> {
    /// Sets the leases that the state machine holds at the start.
    #[must_use]
    pub fn with_leases(mut self, leases: Vec<LeaseState>) -> Self {
        self.lease_changed(LeaseChange::Replaced(leases));
        self
    }

    /// The number of lease renewals so far.
    pub(crate) fn leases_renewed(&self) -> u64 {
        self.leases.lessor.renewed()
    }

    /// Handles a request for the remaining time of leases. `read_index` is set if no heartbeat
    /// round is needed, because a follower's request already proves that this member leads.
    pub(super) fn lease_times(
        &mut self,
        requests: Vec<LeaseRequest>,
        reply: T::LeaseTimes,
        read_index: Option<Index>,
    ) {
        if self.halted_before().is_some() {
            return self.fail([Reply::LeaseTimes(reply)], RequestError::ApplyHalted);
        }
        let Some(term) = self.leases.lessor.term() else {
            return self.fail([Reply::LeaseTimes(reply)], RequestError::NotLeader);
        };
        let pending = Box::new(PendingLeaseRequest { requests, reply, asked: self.now, term });
        mutate!(KeepAliveUnconfirmed => return self.leases.confirmed(*pending));
        if read_index.is_some_and(|index| index <= self.applied) {
            mark(Mark::KeepAliveConfirmedByRequest);
            return self.leases.confirmed(*pending);
        }
        self.add_read(ReadWaiter::Leases(pending));
    }

    /// Handles the lease changes and requests since the last flush.
    ///
    /// This work is deferred to the flush so that it follows any overdue ticks. After a process
    /// pause, a lease that was renewed before those ticks would expire too early.
    pub(super) fn settle_leases(&mut self) {
        for change in std::mem::take(&mut self.leases.changes) {
            self.lease_changed(change);
        }
        self.begin_counting();
        for pending in std::mem::take(&mut self.leases.confirmed) {
            self.answer_lease_times(pending);
        }
    }

    /// Starts the lease clock once all entries of earlier terms are applied.
    fn begin_counting(&mut self) {
        let LeaseWork { lessor, clock, .. } = &mut self.leases;
        let Clock::Until(index) = *clock else { return };
        let Some(term) = lessor.term().filter(|_| self.applied >= index) else { return };
        *clock = Clock::Running;
        lessor.begin(term, self.now);
    }

    fn answer_lease_times(&mut self, pending: PendingLeaseRequest<T>) {
        let PendingLeaseRequest { requests, reply, asked, term } = pending;
        let late = self.now - asked > Tick::from(self.config.lessor.extension_ticks);
        if self.leases.lessor.term() != Some(term) || late {
            return self.fail([Reply::LeaseTimes(reply)], RequestError::LeaderChanged);
        }
        let (mut answers, mut open) = (Vec::with_capacity(requests.len()), Vec::new());
        for LeaseRequest { lease, keep_alive } in requests {
            let lessor = &mut self.leases.lessor;
            let answer = if keep_alive {
                match lessor.renew(lease, self.now) {
                    Renewal::Done(time) => Some(time),
                    Renewal::Missing => None,
                    Renewal::Waits => {
                        open.push((answers.len(), lease));
                        None
                    }
                }
            } else {
                lessor.time(lease, self.now)
            };
            answers.push(answer);
        }
        if open.is_empty() {
            self.effects.push(Effect::LeaseTimes(reply, answers));
            return;
        }
        let deadline = self.deadline();
        self.leases.awaiting_checkpoint.add(AwaitingCheckpoint { answers, open }, reply, deadline);
        self.decide_leases();
    }

    /// Passes a lease change to the lessor, and answers the requests that waited for it.
    fn lease_changed(&mut self, change: LeaseChange) {
        let now = self.now;
        let LeaseWork { lessor, awaiting_checkpoint, .. } = &mut self.leases;
        lessor.applied(change, now);
        for request in awaiting_checkpoint.requests_mut() {
            let answers = &mut request.answers;
            request.open.retain(|(at, lease)| match lessor.settled(*lease, now) {
                Renewal::Done(time) => {
                    answers[*at] = Some(time);
                    false
                }
                Renewal::Missing => false,
                Renewal::Waits => true,
            });
        }
        for (settled, reply) in awaiting_checkpoint.take(|request| request.open.is_empty()) {
            self.effects.push(Effect::LeaseTimes(reply, settled.answers));
        }
    }

    /// Starts or stops the lessor after a change of term, role or leader.
    pub(super) fn leases_follow(&mut self, now: SoftState) {
        let leads = (now.role == Role::Leader).then_some(now.term);
        if self.leases.lessor.term() == leads {
            return;
        }
        self.leases.proposed.clear();
        self.leases.unapplied = UnappliedChanges::default();
        self.leases.clock = Clock::Uncommitted;
        let waiting = self.leases.awaiting_checkpoint.take(|_| true).into_iter();
        let waiting = waiting.map(|(_, reply)| Reply::LeaseTimes(reply));
        self.fail(waiting, RequestError::LeaderChanged);
        match leads {
            Some(term) => self.leases.lessor.begin(term, self.now),
            None => self.leases.lessor.end(),
        }
    }

    pub(super) fn tick_leases(&mut self) {
        if self.leases.lessor.term().is_some() {
            self.bypass_unapplied_entries();
            self.decide_leases();
        }
    }

    /// Releases the lease requests that wait only for entries that leave their leases unchanged.
    /// Clients give a lease up if no answer comes within its TTL, and a slow disk or a queue of
    /// costly writes can keep the applier behind for longer than that.
    fn bypass_unapplied_entries(&mut self) {
        let is_awaited = self.reads.waiters().any(|waiter| matches!(waiter, ReadWaiter::Leases(_)));
        if !is_awaited || self.leases.clock != Clock::Running {
            return;
        }
        let unapplied = &mut self.leases.unapplied;
        unapplied.update(&self.raft, self.applied);
        let released = self.reads.release_early(|waiter, index| match waiter {
            ReadWaiter::Store(_) => false,
            ReadWaiter::Leases(pending) => {
                pending.requests.iter().all(|request| unapplied.spare(request.lease, index))
            }
        });
        self.reads_ready(released);
    }

    /// Proposes due expiries and checkpoints, if the core still leads in the lessor's term.
    fn decide_leases(&mut self) {
        let Some(term) = self.leases.lessor.term() else { return };
        if self.leases.clock != Clock::Running {
            return;
        }
        if self.raft.role() != Role::Leader || self.raft.term() != term {
            return;
        }
        if self.leases.lessor.idle_ticks(self.now) == 0 {
            self.postpone_awaited_leases();
        }
        let Due { expired, checkpoints } = self.leases.lessor.due(self.now);
        let mut proposals = Vec::new();
        for id in expired {
            let request = LeaseRevokeRequest { id, expired_in: Some(term.0) };
            let what = Proposed::Expiry(id);
            proposals.push(self.lease_proposal(&Command::LeaseRevoke(request), what));
        }
        for chunk in checkpoints.chunks(CHECKPOINTS_MAX) {
            let request = LeaseCheckpointRequest { term: term.0, leases: chunk.to_vec() };
            let what =
                Proposed::Checkpoints(chunk.iter().map(|checkpoint| checkpoint.id).collect());
            proposals.push(self.lease_proposal(&Command::LeaseCheckpoint(request), what));
        }
        if !proposals.is_empty() {
            self.raft.propose_as_leader(proposals);
        }
    }

    /// Postpones the expiry of the leases whose keep-alives wait here.
    ///
    /// Example: a keep-alive shares its batch with one for a lease whose grant the leader cannot
    /// apply, because its disk hangs. The followers would still commit the expiry.
    fn postpone_awaited_leases(&mut self) {
        for waiter in self.reads.waiters() {
            let ReadWaiter::Leases(pending) = waiter else { continue };
            for request in pending.requests.iter().filter(|request| request.keep_alive) {
                self.leases.lessor.postpone(request.lease, self.now);
            }
        }
    }

    fn lease_proposal(&mut self, command: &Command, what: Proposed) -> Proposal {
        let id = self.pending_proposals.fresh_id();
        self.leases.proposed.insert(id, what);
        Proposal { id, data: command.encode() }
    }

    /// Handles the core's refusal of proposal `id`. Returns false if it is not the lessor's.
    pub(super) fn lease_proposal_refused(&mut self, id: RequestId) -> bool {
        let Some(what) = self.leases.proposed.remove(&id) else { return false };
        let (lessor, now) = (&mut self.leases.lessor, self.now);
        match what {
            Proposed::Expiry(lease) => lessor.expiry_refused(lease, now),
            Proposed::Checkpoints(leases) => {
                for lease in leases {
                    lessor.checkpoint_refused(lease, now);
                }
            }
        }
        true
    }
}
