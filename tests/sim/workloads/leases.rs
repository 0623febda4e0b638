//! Lease clients ("keepers"). Each gets a lease, keeps it alive or lets it expire, and checks the
//! rules below. The leases have no keys, so they do not affect the other clients' histories.
//!
//! - A lease lives for at least its TTL after the last acknowledged grant or keep-alive was sent.
//! - An expiry is committed in the same term in which the leader decided it.
//! - After the faults end, a lease does not outlive the remaining TTL that the log records.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raft_node::kv::{
    Command, Envelope, LeaseGrantRequest, LeaseId, LeaseRevokeRequest, LeaseState, Principal,
};
use raft_node::node::{self, Applied, Event, LeaseTime};
use raft_node::raft::{self, NodeId, Payload, Role, Term};

use crate::faults::Fault;
use crate::member::process::CallId;
use crate::plan::{Plan, stream};
use crate::rng::Rng;
use crate::simulator::{SimEvent, Simulator};
use crate::workloads::clients::What;

/// The parameters of the lease clients of a run.
#[derive(Clone, Copy, Debug)]
pub struct Keeping {
    /// The number of lease clients.
    pub keepers: usize,
    /// The mean pause between two requests of one lease client.
    pub pause_us: u64,
    /// The longest time to live.
    pub ttl_max_s: u64,
    /// The interval of lease checkpoints.
    pub checkpoint_interval_s: u64,
}

impl Keeping {
    /// Draws the parameters from a seed.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, stream::LEASES);
        Self {
            keepers: rng.between(1, 4) as usize,
            pause_us: rng.between(50, 1500) * 1000,
            ttl_max_s: rng.pick(&[3, 8, 20]),
            checkpoint_interval_s: rng.pick(&[1, 3, 300]),
        }
    }
}

/// A client that holds one lease at a time.
#[derive(Clone, Debug, Default)]
pub struct Keeper {
    lease: Option<Lease>,
    waiting: Option<CallId>,
    deadline_us: u64,
    granted: u64,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    id: LeaseId,
    ttl_s: u64,
    /// False if the lease is left to expire.
    kept: bool,
}

/// For each lease, the time until which it must live, and the time at which it expired.
#[derive(Clone, Debug, Default)]
pub struct Promises {
    until_us: BTreeMap<LeaseId, u64>,
    expired_us: BTreeMap<LeaseId, u64>,
}

/// The kind of a lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseAsked {
    /// A lease grant.
    Grant,
    /// A keep-alive.
    KeepAlive,
    /// A keep-alive that `follower` forwarded while it was in `term`.
    Forwarded { follower: NodeId, term: Term },
}

/// A request of a lease client.
#[derive(Clone, Copy, Debug)]
pub struct LeaseRequest {
    keeper: usize,
    id: LeaseId,
    ttl_s: u64,
    asked: LeaseAsked,
    asked_us: u64,
}

impl Simulator {
    /// Schedules the first request of each lease client.
    pub fn begin_keeping(&mut self) {
        for keeper in 0..self.keepers.len() {
            let at_us = self.lease_rng.around(self.plan.keeping.pause_us);
            self.queue.push(at_us, SimEvent::Keep { keeper });
        }
    }

    /// Runs one step of a lease client: it requests a new lease, or keeps its lease alive.
    pub fn keep(&mut self, keeper: usize) {
        if self.healed {
            return;
        }
        let pause_us = self.lease_rng.around(self.plan.keeping.pause_us) + 1;
        self.queue.push(self.now_us + pause_us, SimEvent::Keep { keeper });
        if self.keepers[keeper].waiting.is_some() && self.now_us < self.keepers[keeper].deadline_us
        {
            return;
        }
        let lease = self.keepers[keeper].lease;
        if lease.is_none_or(|lease| self.promises.expired_us.contains_key(&lease.id)) {
            self.ask_for_grant(keeper);
        } else if let Some(lease) = lease.filter(|lease| lease.kept) {
            self.ask_to_keep(keeper, lease);
        }
    }

    fn ask_for_grant(&mut self, keeper: usize) {
        let up: Vec<usize> = self.up().map(|(at, _)| at).collect();
        if up.is_empty() {
            return;
        }
        let at = self.lease_rng.pick(&up);
        self.keepers[keeper].granted += 1;
        let id = (keeper as u64 + 1) * 1_000_000 + self.keepers[keeper].granted;
        let id = LeaseId(id.cast_signed());
        let ttl_s = self.lease_rng.between(1, self.plan.keeping.ttl_max_s);
        let asked = LeaseAsked::Grant;
        self.send_lease_request(
            at,
            LeaseRequest { keeper, id, ttl_s, asked, asked_us: self.now_us },
        );
    }

    /// Sends a keep-alive to a random member in the leader role, which may be a stale leader.
    fn ask_to_keep(&mut self, keeper: usize, lease: Lease) {
        let leads =
            |process: &crate::member::process::Process| process.engine.seen().role == Role::Leader;
        let leaders: Vec<usize> =
            self.up().filter(|(_, process)| leads(process)).map(|(at, _)| at).collect();
        if leaders.is_empty() {
            return;
        }
        let at = self.lease_rng.pick(&leaders);
        let Lease { id, ttl_s, .. } = lease;
        // Any ready member may forward the keep-alive, even if it follows another leader.
        let engines =
            self.up().filter(|(other, _)| *other != at).map(|(_, process)| &process.engine);
        let ready = engines.filter(|engine| engine.caught_up() && !engine.lacks_data());
        let ways: Vec<_> = ready
            .map(|engine| LeaseAsked::Forwarded {
                follower: engine.raft().id(),
                term: engine.seen().term,
            })
            .chain([LeaseAsked::KeepAlive])
            .collect();
        let asked = ways[self.now_us as usize % ways.len()];
        self.send_lease_request(
            at,
            LeaseRequest { keeper, id, ttl_s, asked, asked_us: self.now_us },
        );
        if self.lease_rng.one_in(24) {
            self.keepers[keeper].lease = Some(Lease { kept: false, ..lease });
        }
    }

    fn send_lease_request(&mut self, at: usize, request: LeaseRequest) {
        let call_id = self.open(at, What::Lease(request));
        let keeper = &mut self.keepers[request.keeper];
        keeper.waiting = Some(call_id);
        keeper.deadline_us = self.now_us + 2_000_000;
        let life = self.members[at].life;
        self.queue.push(self.now_us, SimEvent::Request { at, life, call_id });
    }

    /// Converts a lease request into an event for the engine.
    pub fn lease_event(request: LeaseRequest, call_id: CallId) -> Event<CallId> {
        let LeaseRequest { id, ttl_s, asked, .. } = request;
        let requests = vec![node::LeaseRequest { lease: id, keep_alive: true }];
        match asked {
            LeaseAsked::Grant => {
                let ttl_s = ttl_s.cast_signed();
                let command = Command::LeaseGrant(LeaseGrantRequest { id, ttl_s });
                // Propose as a member, to bypass the permission checks.
                let envelope = Envelope { origin: Principal::Member, command };
                Event::Propose { data: envelope.encode(), reply: call_id }
            }
            LeaseAsked::KeepAlive => Event::LeaseTimes { requests, reply: call_id },
            LeaseAsked::Forwarded { follower, term } => {
                Event::ForwardedLeaseTimes { requests, reply: call_id, follower, term }
            }
        }
    }

    /// Handles the response to a lease grant.
    pub fn lease_granted(&mut self, request: LeaseRequest, applied: &Applied) {
        if applied.answer.is_err() {
            return self.end_lease_request(request);
        }
        let kept = !self.lease_rng.one_in(3);
        let LeaseRequest { keeper, id, ttl_s, .. } = request;
        self.keepers[keeper].lease = Some(Lease { id, ttl_s, kept });
        self.stats.leases_granted += 1;
        self.promised(request);
        self.end_lease_request(request);
    }

    /// Handles the response to a keep-alive.
    pub fn lease_kept(&mut self, at: usize, call_id: CallId, times: &[Option<LeaseTime>]) {
        let What::Lease(request) = self.requests[call_id.0].what else {
            unreachable!("only lease clients send keep-alives")
        };
        let [time] = times else { panic!("expected exactly one lease time: {times:?}") };
        if time.is_some() {
            self.stats.leases_kept += 1;
            self.promised(request);
        } else {
            let gone = self.promises.expired_us.contains_key(&request.id);
            assert!(gone, "{request:?} was refused, although the lease has not expired");
        }
        self.end_lease_request(request);
        self.settle(at, call_id);
    }

    /// Ends a lease client's wait for `request`, whatever the outcome.
    pub fn end_lease_request(&mut self, request: LeaseRequest) {
        self.keepers[request.keeper].waiting = None;
    }

    /// Records that the lease must live for its TTL after `request` was sent. To allow for clock
    /// faults, the TTL is scaled to the run's fastest clock, and all clock jumps are subtracted.
    /// Two more ticks are subtracted for rounding.
    fn promised(&mut self, request: LeaseRequest) {
        let lives_us = request.ttl_s * 1_000_000 * 100 / fastest_percent(&self.plan);
        let short_us = (2 + ticks_jumped(&self.plan)) * self.plan.tick_us;
        let until_us = (request.asked_us + lives_us).saturating_sub(short_us);
        let promise = self.promises.until_us.entry(request.id).or_default();
        *promise = until_us.max(*promise);
        self.check_promise(request.id);
    }

    /// Records and checks a lease expiry, if the applied `entry` is one.
    pub fn note_expiry(&mut self, entry: &raft::Entry) {
        let Payload::Command(proposal) = &entry.payload else { return };
        let Ok(Command::LeaseRevoke(request)) = Command::decode(&proposal.data) else { return };
        let LeaseRevokeRequest { id, expired_in } = request;
        assert_eq!(expired_in, Some(entry.id.term.0), "the expiry was decided in another term");
        if let Entry::Vacant(expired_us) = self.promises.expired_us.entry(id) {
            expired_us.insert(self.now_us);
            self.stats.leases_expired += 1;
        }
        self.check_promise(id);
    }

    fn check_promise(&self, id: LeaseId) {
        let Promises { until_us, expired_us } = &self.promises;
        if let (Some(until_us), Some(expired_us)) = (until_us.get(&id), expired_us.get(&id)) {
            assert!(
                expired_us >= until_us,
                "lease {id:?} expired at {expired_us} us, but had to live until {until_us} us"
            );
        }
    }

    /// Checks that the abandoned leases expire in time.
    pub fn leases_run_out(&mut self) {
        // A removed member may still run, with an old store.
        let processes = self.up().map(|(_, process)| process);
        let Some(process) = processes.max_by_key(|process| process.engine.applied()) else {
            return;
        };
        let machine = process.machine.read().expect("the lock is not poisoned");
        let leases: Vec<LeaseState> = machine.store().leases().collect();
        drop(machine);
        let slack_us = 4 * self.plan.election_us() + 2_000_000;
        let mut due: Vec<(u64, LeaseId)> = leases
            .into_iter()
            .map(|lease| {
                let left_s = if lease.remaining_s > 0 { lease.remaining_s } else { lease.ttl_s };
                (self.now_us + left_s.unsigned_abs() * 1_000_000 + slack_us, lease.id)
            })
            .collect();
        due.sort_unstable();
        for (at_us, id) in due {
            self.run_until(at_us);
            let gone = self.promises.expired_us.contains_key(&id);
            assert!(gone, "lease {id:?} outlived its remaining TTL");
        }
    }
}

/// The highest clock rate of a run, in percent.
fn fastest_percent(plan: &Plan) -> u64 {
    let rates = plan.decisions.iter().map(|decision| match decision.fault {
        Fault::ClockRate { percent, .. } => percent,
        _ => 100,
    });
    rates.chain([100]).max().expect("the chain is not empty")
}

/// The sum of all clock jumps of a run, in ticks.
fn ticks_jumped(plan: &Plan) -> u64 {
    let jumps = plan.decisions.iter().map(|decision| match decision.fault {
        Fault::ClockJump { ticks, .. } => ticks,
        _ => 0,
    });
    jumps.sum()
}
