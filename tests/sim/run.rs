//! The course of one run: first faults; then all of them are healed; then the cluster must work and
//! agree, every request must have its reply, and the checkers must accept the clients' history.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};

use harness::checkers::{Outcome, Request, Verdict, register, revisions};
use raft_node::raft::{Index, NodeId};
use raft_node::testpoints::{self, Mark, Mutant};

use crate::member::process::{CallId, Process};
use crate::plan::{Cut, Length, Plan};
use crate::runner::stats::Stats;
use crate::simulator::Simulator;
use crate::workloads::clients::What;

/// More than enough for the disks and the queues of a run in which nothing is wrong.
const SERVICE_US: u64 = 5_000_000;

/// The result of one seed.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The counts of events.
    pub stats: Stats,
    /// The same in two runs of one seed.
    pub trace_hash: u64,
    /// Rare paths that were taken.
    pub hits: BTreeMap<Mark, u64>,
    /// The violation, and where it was detected.
    pub violation: Option<String>,
}

/// What to run.
#[derive(Clone, Debug)]
pub struct Run {
    /// The seed.
    pub seed: u64,
    /// The length of the run.
    pub length: Length,
    /// The part of the plan to run.
    pub cut: Cut,
    /// The enabled mutant.
    pub mutant: Option<Mutant>,
    /// Whether to print a trace.
    pub verbose: bool,
}

impl Run {
    /// The whole run of `seed`.
    pub fn of(seed: u64, length: Length) -> Self {
        Self { seed, length, cut: Cut::default(), mutant: None, verbose: false }
    }

    /// Executes the run. A violation panics; the panic is caught and put into the report.
    pub fn report(&self) -> Report {
        let mut report = Report::default();
        testpoints::take_hits();
        testpoints::set_mutant(self.mutant);
        let plan = Plan::draw(self.seed, self.length, &self.cut);
        let mut simulator = None;
        let outcome = quietly(AssertUnwindSafe(|| {
            let simulator = simulator.insert(Simulator::new(plan, self.verbose));
            live(simulator);
        }));
        testpoints::set_mutant(None);
        report.hits = testpoints::take_hits();
        report.violation = outcome.err();
        if let Some(simulator) = &mut simulator {
            report.trace_hash = simulator.trace_hash();
            simulator.stats.seeds = 1;
            simulator.stats.simulated_ms = simulator.now_us / 1000;
            simulator.stats.elections = simulator.checker.elections;
            simulator.stats.commits = simulator.checker.committed().0;
            simulator.stats.states_compared = simulator.checker.states_compared;
            simulator.stats.changing_seeds = u64::from(simulator.plan.changing());
            simulator.stats.rebuilt_seeds = u64::from(simulator.stats.rebuilt > 0);
            simulator.stats.configurations = simulator.checker.configurations.committed;
            simulator.stats.configurations_joint = simulator.checker.configurations.committed_joint;
            report.stats = simulator.stats.clone();
        }
        // Even dropping the state of a failed run may panic.
        let _ = quietly(AssertUnwindSafe(move || drop(simulator)));
        report
    }
}

fn live(simulator: &mut Simulator) {
    simulator.run_until(simulator.plan.faulty_us);
    simulator.tell(|| "== everything heals".to_owned());
    simulator.heal();
    let election_us = simulator.plan.election_us();
    let patience_us = 60 * election_us + 30_000_000;
    simulator.disks_are_rebuilt(simulator.now_us + patience_us);
    simulator.work_again(patience_us);
    simulator.priorities_settle(simulator.now_us + patience_us);
    simulator.agree(simulator.now_us + patience_us);
    simulator.watches_catch_up(simulator.now_us + patience_us);
    simulator.leases_run_out();
    simulator.leader_not_dialled();
    simulator.owe_nothing();
    simulator.check_histories();
}

impl Simulator {
    /// Checks that every member that can run answers a write and a read. It fails after
    /// `patience_us` without progress: with windows of one entry, a machine that starts only now is
    /// slow. Unanswered requests are retried with backoff: with a log cache of a few entries, the
    /// retries of lagging members would outrun the snapshots that they need. The retries themselves
    /// advance the log, so a run in which one is never answered must also end.
    fn work_again(&mut self, patience_us: u64) {
        let hopeless_us = self.now_us + 20 * patience_us;
        let (mut deadline_us, mut behind) = (self.now_us + patience_us, self.furthest_behind());
        let mut wanted: Vec<(usize, bool, Option<CallId>)> =
            self.sound().into_iter().flat_map(|at| [(at, false, None), (at, true, None)]).collect();
        let (mut again_us, mut wait_us) = (self.now_us, 200_000);
        let mut unheard_since_us = BTreeMap::new();
        while !wanted.is_empty() {
            let before = std::mem::replace(&mut behind, self.furthest_behind());
            if behind > before {
                deadline_us = hopeless_us.min(self.now_us + patience_us);
            }
            assert!(
                self.now_us < deadline_us,
                "liveness: {} requests to healed members are unanswered: {wanted:?}; {}",
                wanted.len(),
                self.standing()
            );
            let again = self.now_us >= again_us;
            if again {
                wait_us = (wait_us * 3 / 2).min(patience_us / 3);
                again_us = self.now_us + wait_us;
            }
            for (at, reads, call_id) in wanted.iter_mut().filter(|_| again) {
                let (at, reads) = (*at, *reads);
                if call_id.is_none() && self.members[at].process.is_some() {
                    *call_id = Some(self.audit(at, reads));
                }
            }
            self.run_until(self.now_us + 50_000);
            self.name_members(&mut unheard_since_us);
            let sound = self.sound();
            wanted.retain(|(at, _, _)| sound.contains(at));
            wanted.retain_mut(|(_, _, call_id)| {
                let Some(CallId(asked)) = *call_id else { return true };
                match self.requests[asked].what {
                    What::Audit { done: Some(true), .. } => false,
                    What::Audit { done: Some(false), .. } => {
                        *call_id = None;
                        true
                    }
                    _ => true,
                }
            });
        }
    }

    /// Checks that all members converge to the same state before `deadline_us`.
    fn agree(&mut self, deadline_us: u64) {
        loop {
            let sound = self.sound();
            let members = || self.up().filter(|(at, _)| sound.contains(at)).map(|(_, p)| p);
            let applied: Vec<Index> = members().map(Process::applied).collect();
            let last: Vec<Index> = members().map(|p| p.engine.raft().last_index()).collect();
            let leaders: Vec<_> = members().map(|p| p.engine.raft().leader()).collect();
            let is_member = |id: NodeId| sound.contains(&Self::place(id));
            let led = leaders.iter().all(|one| one.is_some_and(is_member) && *one == leaders[0]);
            let standing = self.checker.configurations.standing();
            let ready = members().all(|p| p.engine.caught_up());
            let agreed = members().all(|p| p.engine.raft().membership() == &**standing);
            let stay = sound.is_disjoint(&self.stopping);
            let settled = stay && applied.len() == sound.len() && self.is_final(standing);
            let all = led && ready && agreed && settled;
            if all && applied.iter().chain(&last).all(|index| *index == applied[0]) {
                break;
            }
            assert!(self.now_us < deadline_us, "convergence: {}", self.standing());
            self.run_until(self.now_us + 50_000);
        }
        self.changes_hold();
        for at in self.sound() {
            let process = self.members[at].process.as_ref().expect("it is up");
            let machine = process.machine.read().expect("nobody panics with the lock held");
            self.checker.state(at, process.applied(), &machine);
        }
    }

    /// Nobody can dial the leader, which dials everybody: the followers serve all the same, or
    /// another member leads soon.
    fn leader_not_dialled(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.tell(|| format!("== nobody can dial {leader}"));
        self.refuse(leader);
        let round_trip_us = 2 * (self.plan.links.latency_us + self.plan.links.jitter_us);
        let limit_us = 2 * self.plan.election_us() + 20 * round_trip_us + SERVICE_US;
        let deadline_us = self.now_us + limit_us;
        for at in self.sound() {
            for reads in [false, true] {
                self.serves(at, reads, deadline_us);
            }
        }
        self.accept(leader);
    }

    /// Checks that a member answers a request in time, retrying while it is busy.
    fn serves(&mut self, at: usize, reads: bool, deadline_us: u64) {
        let mut call_id = None;
        loop {
            let CallId(asked) = *call_id.get_or_insert_with(|| self.audit(at, reads));
            self.run_until(self.now_us + 10_000);
            match self.requests[asked].what {
                What::Audit { done: Some(true), .. } => return,
                What::Audit { done: Some(false), .. } => call_id = None,
                _ => {}
            }
            assert!(
                self.now_us < deadline_us,
                "liveness: member {at} does not serve, and nobody can dial the leader; {}",
                self.standing()
            );
        }
    }

    /// Checks that every request that a live member accepted was answered by its deadline.
    fn owe_nothing(&mut self) {
        // A member that was removed without its disk goes on asking to be taken back.
        let asked = CallId(self.requests.len());
        self.run_until(self.now_us + 8_000_000);
        for (at, process) in self.up() {
            let owed: Vec<_> = process.open.range(..asked).collect();
            assert!(owed.is_empty(), "member {at} still owes {owed:?}");
            assert_eq!(process.engine.proposals_pending(), 0, "member {at} keeps proposals");
        }
    }

    /// The progress of the member that lags most. Removed members that never learn of their removal
    /// make no progress, and are ignored.
    fn furthest_behind(&self) -> u64 {
        let sound = self.sound();
        let counts = self.up().filter(|(at, _)| sound.contains(at));
        let applied = counts.map(|(_, process)| process.applied().0);
        applied.min().unwrap_or_default()
    }

    /// Checks that the clients' history is linearizable.
    pub fn check_histories(&mut self) {
        self.stats.operations_checked = self.history.operations.len() as u64;
        let log = self.checker.log();
        self.tell(|| format!("the log is known: {}", log.is_some()));
        for operation in &self.history.operations {
            let Request::Write(command) = &operation.request else { continue };
            let there =
                log.iter().flat_map(|log| &log.commands).any(|(_, logged)| logged == command);
            if there && matches!(operation.outcome, Outcome::NoEffect { .. }) {
                self.tell(|| format!("denied, and in the log: {operation:?}"));
            }
        }
        if let Some(log) = &log {
            self.check_watches(log);
        }
        // Permissions can be checked only with the log.
        if log.is_some() || self.plan.administering.is_none() {
            let commands = log.as_ref().map(|log| &log.commands[..]);
            revisions::check(&self.history, commands).expect_linearizable();
        }
        // Many writes with unknown outcome may exhaust the search. The checker by revisions has
        // already accepted the history; such cases are counted.
        match register::check(&self.history) {
            Verdict::Undecided(_) => self.stats.searches_undecided += 1,
            verdict @ (Verdict::Linearizable | Verdict::Violation(_)) => {
                verdict.expect_linearizable();
            }
        }
    }

    /// The state of every member, for a report.
    fn standing(&self) -> String {
        let one = |(at, process): (usize, &Process)| {
            let raft = process.engine.raft();
            format!(
                "{at}: {:?} in {} of {:?}, log {} to {}, committed {}, applied {}",
                raft.role(),
                raft.term(),
                raft.leader().map(NodeId::get),
                raft.first_index(),
                raft.last_index(),
                raft.committed(),
                process.applied(),
            )
        };
        let lines: Vec<String> = self.up().map(one).collect();
        format!("{}; under {:?}", lines.join("; "), self.checker.configurations.standing())
    }
}

thread_local! {
    static QUIET: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Suppresses the panic messages of simulation threads: there may be hundreds.
pub fn silence_panics() {
    let loud = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let caught = QUIET.with_borrow_mut(|quiet| {
            let Some(told) = quiet else { return false };
            told.push(info.to_string());
            true
        });
        if !caught {
            loud(info);
        }
    }));
}

/// Runs `work`; a panic becomes its message.
fn quietly(work: impl FnOnce() + panic::UnwindSafe) -> Result<(), String> {
    QUIET.set(Some(Vec::new()));
    let outcome = panic::catch_unwind(work);
    let told = QUIET.take().unwrap_or_default();
    outcome.map_err(|_| told.first().cloned().unwrap_or_else(|| "a panic".to_owned()))
}
