//! Clients that compete for one lock, or in one election, with the production `Lock` and
//! `Campaign`. They time out and retry at other members with the same lease, while the members'
//! tasks stall. An abandoned call may therefore start, finish and be cleaned up late.
//!
//! No two clients may own the lock at the same time. Leases do not end in these runs.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use libtest_mimic::Failed;
use raft_node::handlers::{Caller, Consistency, Error, Server};
use raft_node::kv::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, Error as Refusal, LeaseId,
    RequestOp, TxnRequest,
};

use crate::faults::{Decision, Fault, Whom};
use crate::hosts;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::simulator::Simulator;

const SEEDS: u64 = 6;
const CLIENTS: usize = 4;
const RUN_US: u64 = 60_000_000;

/// How often the tasks of a member run.
const STEP_US: u64 = 5000;

/// The mean timeout of a client's call.
const TIMEOUT_US: u64 = 300_000;
/// The mean time for which a client holds the lock.
const HOLD_US: u64 = 100_000;
/// The mean duration of a stall of a member's tasks.
const STALL_US: u64 = 300_000;

/// The id of the lock clients' random number stream. It differs from all ids in `plan::stream`.
const STREAM: u64 = 50;

const NAME: &str = "job";

/// A client's next operation, which it retries until a call succeeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Grant,
    Acquire,
    /// Releases the lock, which the client owns until it starts this step. The client's key was
    /// created at or before `revision`.
    Release {
        revision: i64,
    },
}

#[derive(Default)]
struct Client {
    step: Step,
    /// The number of the client's latest call.
    call: u64,
    /// When the client starts its next call.
    due_us: u64,
}

struct Call {
    client: usize,
    number: u64,
    /// When the member notices that the client has cancelled the call.
    cancelled_us: u64,
    work: LocalBoxFuture<'static, Result<Step, Error>>,
}

/// The tasks of one process.
struct Tasks {
    life: u32,
    server: Server,
    calls: Vec<Call>,
    clean_up: LocalBoxFuture<'static, ()>,
    stalled_until_us: u64,
}

struct Contest {
    simulator: Simulator,
    rng: Rng,
    is_election: bool,
    clients: [Client; CLIENTS],
    tasks: BTreeMap<usize, Tasks>,
    owner: Option<usize>,
    acquisitions: u64,
}

/// Executes `step` for the client with this lease, and returns the next step.
async fn call(server: Server, lease: i64, step: Step, is_election: bool) -> Result<Step, Error> {
    let caller = &Caller::default();
    Ok(match step {
        Step::Grant => match server.lease_grant(caller, LeaseId(lease), 1_000_000).await {
            Ok(_) | Err(Error::Kv(Refusal::LeaseExists)) => Step::Acquire,
            Err(error) => return Err(error),
        },
        Step::Acquire if is_election => {
            let won = server.campaign(caller, NAME.into(), lease, "value".into()).await?;
            Step::Release { revision: won.leader.rev }
        }
        Step::Acquire => {
            let locked = server.lock(caller, NAME.as_bytes(), lease).await?;
            Step::Release { revision: locked.response.0 }
        }
        Step::Release { revision } => {
            // Delete conditionally: a delayed `Unlock` would delete the key of the next
            // acquisition.
            let key = bytes::Bytes::from(format!("{NAME}/{lease:x}"));
            let (result, target) = (CompareResult::Less, CompareTarget::Create(revision + 1));
            let compare = Compare { key: key.clone(), range_end: "".into(), result, target };
            let delete = RequestOp::DeleteRange(DeleteRangeRequest { key, ..Default::default() });
            let txn = TxnRequest { compare: vec![compare], success: vec![delete], failure: vec![] };
            server.txn(caller, txn, Consistency::Linearizable).await?;
            Step::Acquire
        }
    })
}

impl Contest {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, STREAM);
        let fault = |number: u64| {
            let (whom, for_us) = (Whom::Leader(rng.below(3) as usize), rng.around(1_000_000));
            let fault = rng.pick(&[
                Fault::Kill { whom, down_us: for_us },
                Fault::Isolate { whom, for_us },
                Fault::Pause { whom, for_us },
            ]);
            Decision { at_us: number * RUN_US / 6, fault }
        };
        let mut plan = Plan { decisions: (1..6).map(fault).collect(), ..hosts::plan(seed) };
        plan.workload.requests_max = 0;
        plan.keeping.keepers = 0;
        plan.watching.watchers = 0;
        Self {
            simulator: Simulator::new(plan, false),
            rng,
            is_election: seed % 2 == 1,
            clients: Default::default(),
            tasks: BTreeMap::new(),
            owner: None,
            acquisitions: 0,
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let runtime = self.simulator.runtime.handle().clone();
        let _context = runtime.enter();
        while self.simulator.now_us < RUN_US {
            self.simulator.run_until(self.simulator.now_us + STEP_US);
            self.follow_processes();
            (0..CLIENTS).for_each(|client| self.begin_call(client));
            for at in self.tasks.keys().copied().collect::<Vec<_>>() {
                for (client, next) in self.run_tasks(at) {
                    self.answer(client, next)?;
                }
            }
        }
        Ok(())
    }

    /// Drops the tasks of processes that have ended, and creates tasks for new processes.
    fn follow_processes(&mut self) {
        self.tasks.retain(|at, tasks| self.simulator.lives(*at, tasks.life));
        for (at, process) in self.simulator.up() {
            let server = &process.service.server;
            self.tasks.entry(at).or_insert_with(|| Tasks {
                life: self.simulator.members[at].life,
                server: server.clone(),
                calls: Vec::new(),
                clean_up: Box::pin(server.clone().delete_abandoned_keys()),
                stalled_until_us: 0,
            });
        }
    }

    fn begin_call(&mut self, client: usize) {
        let (state, now_us) = (&mut self.clients[client], self.simulator.now_us);
        if now_us < state.due_us {
            return;
        }
        let Some(tasks) = self.tasks.get_mut(&(self.rng.below(3) as usize)) else { return };
        self.owner.take_if(|owner| *owner == client);
        state.call += 1;
        state.due_us = now_us + self.rng.around(TIMEOUT_US);
        let cancelled_us = state.due_us + self.rng.around(STALL_US) * self.rng.below(2);
        let lease = i64::try_from(client + 1).expect("there are few clients");
        let work = Box::pin(call(tasks.server.clone(), lease, state.step, self.is_election));
        tasks.calls.push(Call { client, number: state.call, cancelled_us, work });
    }

    /// Runs the tasks of a member. Returns the clients whose latest call has succeeded.
    fn run_tasks(&mut self, at: usize) -> Vec<(usize, Step)> {
        let (tasks, now_us) =
            (self.tasks.get_mut(&at).expect("the member is running"), self.simulator.now_us);
        let mut answers = Vec::new();
        if now_us < tasks.stalled_until_us {
            return answers;
        }
        if self.rng.one_in(150) {
            tasks.stalled_until_us = now_us + self.rng.around(STALL_US);
        }
        while tasks.server.watches().step() {}
        assert!((&mut tasks.clean_up).now_or_never().is_none(), "the clean-up task ended");
        self.simulator.relay_requests(at);
        tasks.calls.retain_mut(|call| {
            let outcome = (&mut call.work).now_or_never();
            self.simulator.relay_requests(at);
            if let Some(Ok(next)) = outcome
                && self.clients[call.client].call == call.number
            {
                answers.push((call.client, next));
            }
            outcome.is_none() && now_us < call.cancelled_us
        });
        answers
    }

    fn answer(&mut self, client: usize, next: Step) -> Result<(), String> {
        let (state, now_us) = (&mut self.clients[client], self.simulator.now_us);
        state.step = next;
        state.due_us = now_us;
        if let Step::Release { .. } = next {
            state.due_us += self.rng.around(HOLD_US);
            self.acquisitions += 1;
            if let Some(other) = self.owner.replace(client) {
                return Err(format!("clients {other} and {client} own the lock at {now_us} us"));
            }
        }
        Ok(())
    }
}

pub fn lock_never_has_two_owners_when_clients_retry_their_calls() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut contest = Contest::new(seed);
        contest.run().map_err(|violation| format!("seed {seed}: {violation}"))?;
        if contest.acquisitions < 50 {
            return Err(format!("seed {seed}: only {} acquisitions", contest.acquisitions).into());
        }
    }
    Ok(())
}
