//! Adds replicas and leader priorities to the ordinary runs with faults.
//!
//! A replica is added like any machine, and clients, watchers and the nemesis then treat it like
//! any member. Each voter runs the rules of `node::priority`; its calls to the others take no time,
//! and fail where a link is cut.

use std::time::Duration;

use raft_node::node::Event;
use raft_node::node::priority::{self, Observation, Preference, Priority, Rank, Voter};
use raft_node::raft::{NodeId, Role};

use crate::faults::{Decision, Fault, MembershipRequest, Whom};
use crate::plan::stream;
use crate::rng::Rng;
use crate::simulator::Simulator;
use crate::workloads::clients::What;

/// The initial backoff of a leader with priority 0 after a failed leadership transfer. Two election
/// timeouts are added to it.
const RETRY_US: u64 = 1_000_000;

/// The replicas and priorities of a run.
#[derive(Clone, Debug, Default)]
pub struct Sites {
    /// How many replicas are added.
    pub replicas: usize,
    /// The priorities, assigned to the machines cyclically. Empty if all have the default.
    priorities: Vec<Priority>,
}

impl Sites {
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, stream::SITES);
        let replicas = rng.pick(&[0, 0, 0, 0, 1, 2, 3]);
        let count = if rng.one_in(3) { 5 } else { 0 };
        let priorities = (0..count).map(|_| Priority(rng.pick(&[0, 0, 1, 5, 5, 9]))).collect();
        Self { replicas, priorities }
    }

    /// The requests that add the replicas, early in the run.
    pub fn additions(&self) -> impl Iterator<Item = Decision> {
        (0..self.replicas).map(|first| {
            let (via, wanted) = (Whom::Leader(0), MembershipRequest::AddReplica);
            let fault = Fault::Change { via, wanted, first, second: 0, starts_us: Some(100_000) };
            Decision { at_us: 1_000_000 * (first as u64 + 1), fault }
        })
    }

    fn priority(&self, at: usize) -> Priority {
        self.priorities.get(at % self.priorities.len().max(1)).copied().unwrap_or_default()
    }
}

/// The state of the priority task of one process.
pub struct PriorityState {
    preference: Preference,
    looked_us: u64,
    transfers: u64,
    was_outranked: bool,
    /// When a leader with priority 0 next retries its transfer, and the number of attempts so far.
    retry: (u64, u32),
}

impl Default for PriorityState {
    fn default() -> Self {
        let preference = Preference::new(Duration::ZERO, 0);
        Self { preference, looked_us: 0, transfers: 0, was_outranked: false, retry: (0, 0) }
    }
}

impl Simulator {
    /// Asks the leader `at` for a leadership transfer.
    pub fn transfer(&mut self, at: usize, to: Option<NodeId>, is_outranked: bool) {
        if to != Some(Self::id(at)) {
            let priority_state = &mut self.process(at).priority_state;
            priority_state.transfers += 1;
            priority_state.was_outranked = is_outranked;
        }
        let call_id = self.open(at, What::Transfer);
        self.give(at, Event::Transfer { to, reply: call_id });
    }

    pub fn transfer_failed(&mut self, at: usize) {
        let priority_state = &mut self.process(at).priority_state;
        priority_state.transfers = priority_state.transfers.saturating_sub(1);
    }

    /// Runs one iteration of the priority task of the running member `at`.
    pub fn follow_priority(&mut self, at: usize) {
        let (priority, now_us) = (self.plan.sites.priority(at), self.now_us);
        if priority == Priority::default() {
            return;
        }
        let is_ready = self.voter(at).is_some_and(|voter| voter.is_ready);
        let process = self.process(at);
        let (seen, priority_state) = (process.engine.seen(), &mut process.priority_state);
        let leads = seen.role == Role::Leader;
        if priority.yields_leadership() {
            return self.transfer_leadership(at, leads);
        }
        let is_due = priority_state.preference.observe(Observation {
            elapsed: Duration::from_micros(
                now_us - std::mem::replace(&mut priority_state.looked_us, now_us),
            ),
            term: seen.term,
            leads,
            is_ready,
            transfers: priority_state.transfers,
            was_outranked: priority_state.was_outranked,
        });
        let Some(leader) = seen.leader.filter(|_| is_due) else { return };
        if !priority::may_ask(Self::id(at), priority, leader, &self.poll(at)) {
            return self.process(at).priority_state.preference.defer();
        }
        let leader_priority = self.plan.sites.priority(Self::place(leader));
        assert!(
            leader_priority < priority,
            "member {at} with {priority:?} deposes a leader with {leader_priority:?}"
        );
        self.stats.priority_transfers += 1;
        self.transfer(Self::place(leader), Some(Self::id(at)), true);
    }

    fn transfer_leadership(&mut self, at: usize, leads: bool) {
        let (due_us, tries) = self.process(at).priority_state.retry;
        if !leads {
            self.process(at).priority_state.retry = (0, 0);
        } else if self.now_us >= due_us
            && let Some(to) = priority::successor(&self.poll(at))
        {
            let pause_us = 2 * self.plan.election_us() + (RETRY_US << tries.min(4));
            self.process(at).priority_state.retry = (self.now_us + pause_us, tries + 1);
            self.stats.priority_transfers += 1;
            self.transfer(at, Some(to), false);
        }
    }

    /// The reports of the other voters that `at` can reach.
    fn poll(&self, at: usize) -> Vec<Voter> {
        let process = self.members[at].process.as_ref().expect("the member is running");
        let places = process.engine.raft().membership().voters.iter().map(|id| Self::place(*id));
        let answers = |to: &usize| {
            *to != at
                && self.network.passes(at, *to)
                && self.network.passes(*to, at)
                && !self.network.refuses(at, *to)
        };
        places.filter(answers).filter_map(|to| self.voter(to)).collect()
    }

    /// The readiness and rank that member `at` reports; `None` if it is down or paused.
    fn voter(&self, at: usize) -> Option<Voter> {
        let member = &self.members[at];
        let process = member.process.as_ref().filter(|_| member.paused_until_us.is_none())?;
        let (engine, preference) = (&process.engine, &process.priority_state.preference);
        let is_ready = engine.seen().leader.is_some()
            && engine.caught_up()
            && !(engine.lacks_data() || engine.stopping() || engine.disk_stalled())
            && engine.raft().membership().is_voter(member.id);
        let rank = Rank {
            priority: self.plan.sites.priority(at),
            is_backing_off: preference.is_backing_off(),
            has_yielded: preference.has_yielded(),
        };
        Some(Voter { id: member.id, is_ready, rank })
    }

    /// Checks that a voter with the highest priority leads by `deadline_us`. Voters that are not
    /// ready or are backing off do not count, and a leader that an operator chose may stay. Then
    /// disables the priorities, so that the later checks see a stable leader.
    pub fn priorities_settle(&mut self, deadline_us: u64) {
        while !self.plan.sites.priorities.is_empty() {
            let leader = self.leader().map(|at| (self.plan.sites.priority(at), self.poll(at)));
            let is_settled = leader.as_ref().is_some_and(|(leader_priority, others)| {
                let ranks = || others.iter().filter(|voter| voter.is_ready).map(|voter| voter.rank);
                let is_chosen =
                    ranks().any(|rank| rank.has_yielded) && !leader_priority.yields_leadership();
                is_chosen
                    || ranks().all(|rank| rank.priority <= *leader_priority || rank.is_backing_off)
            });
            if is_settled {
                return self.plan.sites.priorities.clear();
            }
            assert!(self.now_us < deadline_us, "liveness: the leader is outranked: {leader:?}");
            self.run_until(self.now_us + 50_000);
        }
    }

    /// Counts a response to a client, if it came from a replica.
    pub fn count_answer_of_replica(&mut self, at: usize) {
        let is_replica = self.checker.configurations.current().is_replica(Self::id(at));
        self.stats.replica_answers += u64::from(is_replica);
    }
}
