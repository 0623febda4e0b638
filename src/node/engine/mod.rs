//! A member as one synchronous state machine: events in, effects out.
//!
//! It contains the consensus core, and adds what the core does not do: it tracks requests until
//! they have their outcome, and decides when a snapshot is due, when the disk hangs, and when to
//! transfer leadership. It does no I/O, reads no clock and draws no random number, so a simulator
//! can run whole members.
//!
//! Pass any number of events to [`Engine::handle`], then call [`Engine::flush`] once: requests
//! that arrived together are proposed, written and sent together.

use std::collections::BTreeMap;

use crate::raft::{
    self, Entry, Index, LogCacheLimits, NodeId, Notice, Payload, Persist, PersistSeq, RaftNode,
    Ready, Refusal, RequestId, Restored, SoftState, Term,
};
use crate::testpoints::mutate;

use super::client::reply::{Replies, Reply};
use super::error::RequestError;
use super::event::{Effect, Event};

mod changes;
mod deadlines;
mod halt;
mod idle;
mod in_flight;
pub mod intake;
mod laggards;
mod leadership_transfer;
mod leases;
pub(crate) mod lessor;
mod membership;
mod pacer;
mod participation;
pub(crate) mod pending;
pub(crate) mod pending_proposals;
pub(crate) mod pending_reads;
mod proposals;
mod reads;
mod rebuild;
mod snapshots;
mod stalls;

use in_flight::{AfterSync, InFlightBatches};
use laggards::Laggard;
use leases::LeaseWork;
use membership::MembershipWork;
use pacer::Pacer;
use participation::Gate;
use reads::ReadWaiter;
pub(crate) use snapshots::DueSnapshot;
use snapshots::SnapshotWork;
use stalls::Stalls;

use lessor::LessorConfig;
use pending::{Pending, Tick};
use pending_proposals::PendingProposals;
use pending_reads::{Reads, Repeats};

/// The minimum gap between overlapping read index requests is `heartbeat interval / this`: 10 ms by
/// default. On a local network the reply arrives much sooner.
const READ_SPACING_PART: u32 = 5;

/// The settings of an engine.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The settings of the core.
    pub raft: raft::Config,
    /// The first request sequence number. It must exceed all those of this member's earlier runs.
    pub first_sequence: u64,
    /// The timeout of a request.
    pub request_ticks: u32,
    /// How long a request may wait for a leader to be elected.
    pub queue_ticks: u32,
    /// The disk counts as stalled if a small batch is not durable after this many ticks.
    pub disk_stall_ticks: u32,
    /// Maximum number of waiting proposals. More are refused.
    pub proposals_max: usize,
    /// Maximum bytes of waiting proposals. More are refused.
    pub proposal_bytes_max: usize,
    /// Maximum number of waiting reads. More are refused.
    pub reads_max: usize,
    /// Limits on the log kept in memory for lagging followers. Those further behind get a snapshot.
    /// The log kept is also limited to the data size or `snapshot_log_bytes_min`, whichever is
    /// larger, because beyond that a snapshot is cheaper to send.
    pub log_cache_limits: LogCacheLimits,
    /// A snapshot is due when the log is larger than both this minimum and the data. So the cost of
    /// snapshots stays proportional to the bytes written.
    pub snapshot_log_bytes_min: u64,
    /// How leases expire.
    pub lessor: LessorConfig,
}

/// Whether this member has applied everything that was committed when it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CatchUp {
    /// A read index must be requested, to learn the commit index.
    Wanted,
    /// A read index was requested. Holds the request's id, the tick of its first attempt, and its
    /// retry schedule.
    Requested(RequestId, Tick, Repeats),
    /// The read index is known, but not applied yet.
    Until(Index),
    /// The read index is applied.
    Done,
}

/// One member, without its sockets and its disk.
#[derive(Debug)]
pub struct Engine<T: Replies> {
    config: EngineConfig,
    raft: RaftNode,
    now: Tick,
    seen: SoftState,
    /// When the last leader was lost.
    leaderless_since: Tick,
    /// Refused requests are not retried before this tick, unless the leader changes.
    retry_at: Tick,
    /// After a busy leader has refused a proposal, submissions pause until this tick, or until this
    /// member applies an entry.
    busy_until: Tick,
    pending_proposals: PendingProposals<T::Proposal>,
    reads: Reads<ReadWaiter<T>>,
    leases: LeaseWork<T>,
    catch_up: CatchUp,
    applied: Index,
    /// The term of the last entry that was passed to the state machine.
    applying_term: Term,
    in_flight: InFlightBatches,
    stalls: Stalls,
    transfers: Pending<(), T::Done>,
    snapshots: SnapshotWork,
    laggards: BTreeMap<NodeId, Laggard>,
    /// The replicas that wait for a snapshot, in order of arrival.
    snapshot_turns: Vec<NodeId>,
    pacer: Pacer,
    membership: MembershipWork<T::Done>,
    /// Whether this member is still rebuilding its lost data. See the `rebuild` module.
    rebuilding: bool,
    gate: Gate,
    stopping: bool,
    effects: Vec<Effect<T>>,
}

impl<T: Replies> Engine<T> {
    /// Creates the engine from the state restored from disk. `log_bytes` is the size of the log
    /// since the snapshot at `latest_snapshot`.
    pub fn new(
        config: EngineConfig,
        restored: Restored,
        latest_snapshot: Index,
        log_bytes: u64,
    ) -> Self {
        let applied = restored.applied;
        let rebuilding = restored.rejoined_in.is_some();
        let pending_proposals = PendingProposals::new(
            config.raft.id,
            config.first_sequence,
            config.proposals_max,
            config.proposal_bytes_max,
        );
        let timeout_min = Tick::from(config.raft.election_ticks_min);
        let spacing = Tick::from(config.raft.heartbeat_ticks.div_ceil(READ_SPACING_PART));
        let reads = Reads::new(config.reads_max, timeout_min, spacing);
        let raft = RaftNode::new(config.raft.clone(), restored);
        let status = raft.status();
        let mut engine = Self {
            seen: SoftState { term: status.term, role: status.role, leader: status.leader },
            now: 0,
            leaderless_since: 0,
            retry_at: 0,
            busy_until: 0,
            pending_proposals,
            reads,
            leases: LeaseWork::new(config.lessor),
            catch_up: CatchUp::Wanted,
            applied,
            applying_term: Term::default(),
            in_flight: InFlightBatches::default(),
            stalls: Stalls::default(),
            transfers: Pending::default(),
            snapshots: SnapshotWork {
                log_bytes,
                latest: latest_snapshot,
                ..SnapshotWork::default()
            },
            laggards: BTreeMap::new(),
            snapshot_turns: Vec::new(),
            pacer: Pacer::default(),
            membership: MembershipWork::new(),
            raft,
            rebuilding,
            gate: Gate::open(status.last),
            stopping: false,
            effects: Vec::new(),
            config,
        };
        engine.update_rebuilding(applied);
        engine.update_peers();
        engine
    }

    /// Read-only access to the consensus core.
    pub fn raft(&self) -> &RaftNode {
        &self.raft
    }

    /// This member's role, term and leader, as the engine last reported them.
    pub fn seen(&self) -> SoftState {
        self.seen
    }

    /// The last entry known to be applied.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Whether everything that was committed when this member started is applied.
    pub fn caught_up(&self) -> bool {
        self.catch_up == CatchUp::Done
    }

    /// The entry before which the state machine has halted.
    pub fn halted_before(&self) -> Option<Index> {
        self.raft.halted_before()
    }

    /// The shortest and the longest election timeout in force.
    pub(crate) fn election_ticks(&self) -> (u32, u32) {
        (self.raft.election_ticks_min(), self.raft.election_ticks_max())
    }

    /// The number of proposals that wait for their outcome.
    pub fn proposals_pending(&self) -> usize {
        self.pending_proposals.count()
    }

    /// Handles an event. Its effects come with the next [`flush`](Self::flush).
    pub fn handle(&mut self, event: Event<T>) {
        let Some(event) = self.refuse_while_rebuilding(event) else { return };
        match event {
            Event::Tick => self.tick(false),
            Event::LateTick => self.tick(true),
            Event::Message(message) if !self.passes(&message) => {
                self.snapshots.note_received(&message);
            }
            Event::Message(message) => {
                if let Some(message) = intake::admitted(message) {
                    self.snapshots.note_received(&message);
                    self.note_leader_log(&message);
                    self.step(message);
                }
            }
            Event::PeerReached { peer, address } => self.raft.peer_reached(peer, Some(address)),
            Event::PeerLost(peer) => self.peer_lost(peer),
            Event::Propose { data, reply } => self.propose(data, reply),
            Event::ProposeAll(commands) => {
                for (data, reply) in commands {
                    self.handle(Event::Propose { data, reply });
                }
            }
            Event::Read { reply } => self.read(reply),
            Event::Persisted { seq } => self.persisted(seq),
            Event::Applied { index, data_bytes, leases } => {
                self.leases.changed(leases);
                self.on_applied(index, data_bytes);
            }
            Event::LeaseTimes { requests, reply } => self.lease_times(requests, reply, None),
            Event::ForwardedLeaseTimes { requests, reply, follower, term } => {
                let read_index = self.raft.read_index_confirmed_by(follower, term);
                self.lease_times(requests, reply, read_index);
            }
            Event::ApplyHalted { before } => self.apply_halted(before),
            Event::Shrunk { data_bytes } => self.set_data_bytes(data_bytes),
            Event::DiskSpaceShort(short) => self.snapshots.disk_space_short = short,
            Event::SnapshotSaved { meta } => self.snapshot_saved(&meta),
            Event::SaveSnapshot => self.save_snapshot(),
            Event::SnapshotUnreadable { upto } => self.snapshot_unreadable(upto),
            Event::SnapshotFailed => self.snapshot_failed(),
            Event::SnapshotSent { to, upto, ok } => self.snapshot_sent(to, upto, ok),
            Event::Delivered => self.stalls.delivered(),
            Event::Transfer { to, reply } => self.transfer(to, reply),
            Event::Change { changes, reply } => self.change(changes, reply),
            Event::Stop => self.stop(),
            Event::Participate { extent, floor, newcomers } => {
                self.raft.confirm_members(newcomers);
                self.participate(extent, floor);
            }
            Event::View { probe, reply } => reply.0(self.view(probe)),
        }
    }

    /// The effects of all events since the last call, in the order of execution.
    pub fn flush(&mut self) -> Vec<Effect<T>> {
        self.settle_leases();
        self.submit();
        while self.drain() {
            self.settle_leases();
            self.submit();
        }
        self.remove_ignored_snapshots();
        std::mem::take(&mut self.effects)
    }

    fn tick(&mut self, late: bool) {
        self.now += 1;
        // Time spent waiting for the survey does not count as leaderless, so early requests wait
        // for the first election instead of failing.
        if self.is_waiting() {
            self.leaderless_since = self.now;
        }
        if late {
            self.raft.tick_late();
        } else {
            if self.takes_part() && !self.would_elect_itself_below_floor() {
                self.raft.tick();
            }
            self.in_flight.tick();
        }
        // Count late ticks too, as the deadlines of requests do.
        self.tick_stalls();
        // Deadlines are coarse: checking all requests every few ticks is enough.
        if self.now.is_multiple_of(8) {
            self.expire();
            self.tick_laggards();
            self.tick_snapshots();
        }
        if self.has_lost_leader() {
            let proposals = self.pending_proposals.give_up_queued().into_iter();
            let reads = self.reads.give_up_queued().into_iter().map(ReadWaiter::into_reply);
            self.fail(proposals.map(Reply::Proposal).chain(reads), RequestError::NoLeader);
        }
        self.repeat_read_index();
        self.tick_leases();
        self.tick_membership();
        self.transfer_leadership_if_unfit();
    }

    /// Whether this member has known no leader for longer than an election takes.
    pub(crate) fn has_lost_leader(&self) -> bool {
        if self.seen.leader.is_some() {
            return false;
        }
        // If the election timeout has grown beyond its configured value, extend the wait for a
        // leader by twice that growth.
        let longer =
            u64::from(self.raft.election_ticks_max() - self.config.raft.election_ticks_max);
        self.now - self.leaderless_since >= u64::from(self.config.queue_ticks) + 2 * longer
    }

    fn peer_lost(&mut self, peer: NodeId) {
        if self.seen.leader == Some(peer) {
            // Requests that were forwarded to the old leader may be lost, and so may its replies.
            self.pending_proposals
                .shorten_deadlines(self.now + 2 * u64::from(self.config.queue_ticks));
            self.reads.requeue();
        }
        self.keep_acknowledged(peer);
        self.raft.peer_lost(peer);
    }

    /// Submits waiting requests to the core, if there is a leader.
    fn submit(&mut self) {
        self.release_forwarded();
        if self.seen.leader.is_none() || self.now < self.retry_at || self.holds_requests() {
            return;
        }
        self.submit_proposals();
        self.submit_changes();
        self.request_read_index();
    }

    /// Turns one `Ready` into effects. False once there is nothing left.
    fn drain(&mut self) -> bool {
        let ready = self.raft.ready();
        if ready.is_empty() {
            return false;
        }
        let Ready {
            mut messages,
            persist,
            committed,
            reads,
            refused,
            snapshots_wanted,
            soft_state,
            configuration,
            notices,
        } = ready;
        for notice in &notices {
            if let Notice::Contradicted { leader, .. } = notice {
                self.stop_contradicted(*leader);
            }
        }
        self.effects.extend(notices.into_iter().map(Effect::Notice));
        if configuration.is_some() {
            self.configuration_changed();
        }
        if let Some(soft_state) = soft_state {
            self.soft_state(soft_state);
        }
        messages.retain(|message| self.passes(message) && !self.withholds(message));
        self.effects.extend(messages.into_iter().map(Effect::Send));
        if let Some(persist) = persist {
            self.persist(persist);
        }
        if !committed.is_empty() {
            self.apply(committed);
        }
        for state in reads {
            self.read_index_known(state);
        }
        for (id, why) in refused {
            self.refused(id, why);
        }
        for peer in snapshots_wanted {
            self.snapshot_wanted(peer);
        }
        true
    }

    fn soft_state(&mut self, soft_state: SoftState) {
        let before = std::mem::replace(&mut self.seen, soft_state);
        self.effects.push(Effect::SoftState(soft_state));
        self.leases_follow(soft_state);
        if before.leader == soft_state.leader && before.term == soft_state.term {
            return;
        }
        self.retry_at = 0;
        self.laggards.clear();
        self.stalls.leader_changed();
        self.observe_lag();
        mutate!(ResubmitEarly => self.pending_proposals.on_new_term(soft_state.term));
        self.pending_proposals.shorten_deadlines(self.now + 2 * u64::from(self.config.queue_ticks));
        self.reads.requeue();
        if matches!(self.catch_up, CatchUp::Requested(..)) {
            self.catch_up = CatchUp::Wanted;
        }
        match soft_state.leader {
            None if before.leader.is_some() => self.leaderless_since = self.now,
            Some(leader) if leader != self.config.raft.id => {
                for ((), reply) in self.transfers.take(|()| true) {
                    self.effects.push(Effect::TransferDone(reply));
                }
            }
            None | Some(_) => {}
        }
    }

    fn persist(&mut self, mut persist: Persist) {
        let bytes: u64 = persist.entries.iter().map(|entry| entry.size_bytes() as u64).sum();
        self.snapshots.log_bytes += bytes;
        if let Some(meta) = &persist.snapshot {
            self.snapshots.log_bytes = 0;
            self.snapshots.taken(meta.last);
        }
        mutate!(SendBeforeSync
            => self.effects.extend(persist.messages_after.drain(..).map(Effect::Send)));
        let messages = std::mem::take(&mut persist.messages_after);
        let after = AfterSync { restore: persist.snapshot.clone(), messages };
        self.in_flight.push(persist.seq, bytes, after);
        self.effects.push(Effect::Persist(persist));
    }

    fn persisted(&mut self, seq: PersistSeq) {
        self.raft.persisted(seq);
        while let Some(AfterSync { restore, messages }) = self.in_flight.take_durable(seq) {
            self.effects.extend(messages.into_iter().map(Effect::Send));
            if let Some(meta) = restore {
                self.snapshots.latest = meta.last.index;
                // The entries that the snapshot covers are never applied here, so fail the
                // proposals that may be among them: their outcome is unknown.
                let unknown = self.pending_proposals.take_unknown(meta.last.term);
                let why = RequestError::LeaderChanged;
                mutate!(SkippedDenied => let why = RequestError::NoLeader);
                self.fail(unknown.into_iter().map(Reply::Proposal), why);
                self.applying_term = self.applying_term.max(meta.last.term);
                self.membership_skipped_to(&meta);
                self.effects.push(Effect::Restore(meta));
            }
        }
    }

    fn apply(&mut self, committed: Vec<Entry>) {
        let mut batch = Vec::with_capacity(committed.len());
        for entry in committed {
            if entry.id.term > self.applying_term {
                self.applying_term = entry.id.term;
                self.pending_proposals.on_new_term(entry.id.term);
                // Use the configuration at this entry. The latest one may come from a later entry.
                let config = self.raft.membership_at(entry.id.index);
                self.membership.changes.on_new_term(entry.id.term, config);
            }
            if let Payload::Config(config) = &entry.payload {
                let done = self.membership.changes.applied(config);
                self.effects.extend(done.map(Effect::ChangeDone));
            }
            self.leases.committed(&entry);
            let reply = match &entry.payload {
                Payload::Command(proposal) => self.pending_proposals.resolve(proposal.id),
                Payload::Noop | Payload::Config(_) => None,
            };
            batch.push((entry, reply));
        }
        self.effects.push(Effect::Apply(batch));
    }

    fn on_applied(&mut self, index: Index, data_bytes: u64) {
        assert!(index >= self.applied, "the applied index never goes back");
        self.applied = index;
        self.busy_until = 0;
        self.raft.applied(index);
        self.update_rebuilding(index);
        let ready = self.reads.applied(index);
        self.reads_ready(ready);
        if let CatchUp::Until(until) = self.catch_up
            && until <= index
        {
            self.catch_up = CatchUp::Done;
        }
        self.set_data_bytes(data_bytes);
    }

    fn refused(&mut self, id: RequestId, why: Refusal) {
        if let CatchUp::Requested(requested, _, _) = self.catch_up
            && requested == id
        {
            self.catch_up = CatchUp::Wanted;
            self.retry_at = self.now + 1;
            return;
        }
        if self.lease_proposal_refused(id) {
            return;
        }
        if let Some((reply, outcome)) = self.membership.changes.refused(id, why, self.now) {
            self.effects.push(match outcome {
                Ok(()) => Effect::ChangeDone(reply),
                Err(why) => Effect::Fail(Reply::Done(reply), why),
            });
            return;
        }
        match why {
            // `changes.refused` above has handled refused membership changes.
            Refusal::Change(_) => {}
            // The request had no effect, and a leader may accept it soon.
            Refusal::NotLeader | Refusal::Transferring => {
                self.retry_at = self.now + 1;
                if !self.pending_proposals.refused(id) {
                    self.reads.refused(id);
                }
            }
            // A proposal that a busy leader refused had no effect, and is retried. The leader has
            // capacity again once an entry is applied.
            Refusal::Busy if self.pending_proposals.refused(id) => self.leader_is_busy(),
            Refusal::Busy => {
                let reads = self.reads.dismiss(id).into_iter().map(ReadWaiter::into_reply);
                self.fail(reads, RequestError::TooManyRequests);
            }
        }
    }
}
