//! The phases of one run. First faults are injected, and then all are healed. After that the
//! cluster must serve and converge, every request must have a response, and the checkers must
//! accept the clients' history.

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

/// A generous allowance for the disk and queueing delays of a request in a healthy cluster.
const SERVICE_US: u64 = 5_000_000;

/// The result of one seed.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The counts of events.
    pub stats: Stats,
    /// A hash of the trace. Two runs of the same seed must have the same hash.
    pub trace_hash: u64,
    /// How often each coverage mark was hit.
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
            run_phases(simulator);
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
        // Catch panics here too, because dropping the simulator of a failed run may panic.
        let _ = quietly(AssertUnwindSafe(move || drop(simulator)));
        report
    }
}

fn run_phases(simulator: &mut Simulator) {
    simulator.run_until(simulator.plan.faulty_us);
    simulator.print_trace(|| "== everything heals".to_owned());
    simulator.heal();
    let election_us = simulator.plan.election_us();
    let timeout_us = 60 * election_us + 30_000_000;
    simulator.disks_are_rebuilt(simulator.now_us + timeout_us);
    simulator.check_all_serve(timeout_us);
    simulator.priorities_settle(simulator.now_us + timeout_us);
    simulator.check_convergence(simulator.now_us + timeout_us);
    simulator.watches_catch_up(simulator.now_us + timeout_us);
    simulator.leases_run_out();
    simulator.check_leader_refusing_connections();
    simulator.check_all_answered();
    simulator.check_histories();
}

impl Simulator {
    /// Checks that every member with a usable disk answers a write and a read.
    ///
    /// The check fails after `timeout_us` without progress. Progress extends the deadline, because
    /// a new member catches up slowly with an in-flight window of one entry. The retries themselves
    /// advance the log, so the total time is limited too.
    ///
    /// Failed requests are retried with backoff. Otherwise, with a tiny log cache, the retries
    /// would advance the log faster than snapshots can bring lagging members up to date.
    fn check_all_serve(&mut self, timeout_us: u64) {
        let final_deadline_us = self.now_us + 20 * timeout_us;
        let mut deadline_us = self.now_us + timeout_us;
        let mut behind = self.furthest_behind();
        let mut wanted: Vec<(usize, bool, Option<CallId>)> =
            self.sound().into_iter().flat_map(|at| [(at, false, None), (at, true, None)]).collect();
        let (mut again_us, mut wait_us) = (self.now_us, 200_000);
        let mut unheard_since_us = BTreeMap::new();
        while !wanted.is_empty() {
            let before = std::mem::replace(&mut behind, self.furthest_behind());
            if behind > before {
                deadline_us = final_deadline_us.min(self.now_us + timeout_us);
            }
            assert!(
                self.now_us < deadline_us,
                "liveness: {} requests to healed members are unanswered: {wanted:?}; {}",
                wanted.len(),
                self.describe_members()
            );
            let again = self.now_us >= again_us;
            if again {
                wait_us = (wait_us * 3 / 2).min(timeout_us / 3);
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
    fn check_convergence(&mut self, deadline_us: u64) {
        loop {
            let sound = self.sound();
            let members = || self.up().filter(|(at, _)| sound.contains(at)).map(|(_, p)| p);
            let applied: Vec<Index> = members().map(Process::applied).collect();
            let last: Vec<Index> = members().map(|p| p.engine.raft().last_index()).collect();
            let leaders: Vec<_> = members().map(|p| p.engine.raft().leader()).collect();
            let is_member = |id: NodeId| sound.contains(&Self::place(id));
            let led =
                leaders.iter().all(|leader| leader.is_some_and(is_member) && *leader == leaders[0]);
            let current = self.checker.configurations.current();
            let ready = members().all(|p| p.engine.caught_up());
            let agreed = members().all(|p| p.engine.raft().membership() == &**current);
            let stay = sound.is_disjoint(&self.stopping);
            let settled = stay && applied.len() == sound.len() && self.is_final(current);
            let all = led && ready && agreed && settled;
            if all && applied.iter().chain(&last).all(|index| *index == applied[0]) {
                break;
            }
            assert!(
                self.now_us < deadline_us,
                "the members do not converge: {}",
                self.describe_members()
            );
            self.run_until(self.now_us + 50_000);
        }
        self.changes_hold();
        for at in self.sound() {
            let process = self.members[at].process.as_ref().expect("the member is running");
            let machine = process.machine.read().expect("the lock is not poisoned");
            self.checker.state(at, process.applied(), &machine);
        }
    }

    /// Checks that all members keep serving while the leader refuses inbound connections. Either
    /// the followers use the connections that the leader dialled, or another member soon leads.
    fn check_leader_refusing_connections(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.print_trace(|| format!("== nobody can dial {leader}"));
        self.refuse(leader);
        let round_trip_us = 2 * (self.plan.links.latency_us + self.plan.links.jitter_us);
        let limit_us = 2 * self.plan.election_us() + 20 * round_trip_us + SERVICE_US;
        for at in self.sound() {
            // The members are asked in turn, so one's time must not count against the next.
            let deadline_us = self.now_us + limit_us;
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
                "liveness: member {at} does not serve while the leader refuses connections; {}",
                self.describe_members()
            );
        }
    }

    /// Checks that every request that a live member accepted was answered by its deadline.
    fn check_all_answered(&mut self) {
        // Check only the requests made so far: a removed member that lost its disk keeps sending
        // rejoin requests.
        let asked = CallId(self.requests.len());
        self.run_until(self.now_us + 8_000_000);
        for (at, process) in self.up() {
            let owed: Vec<_> = process.open.range(..asked).collect();
            assert!(owed.is_empty(), "member {at} never answered {owed:?}");
            assert_eq!(process.engine.proposals_pending(), 0, "member {at} leaks proposals");
        }
    }

    /// The lowest applied index of the current members. Removed members are ignored, because they
    /// make no progress and may never learn of their removal.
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
        self.print_trace(|| format!("the log is known: {}", log.is_some()));
        for operation in &self.history.operations {
            let Request::Write(command) = &operation.request else { continue };
            let there =
                log.iter().flat_map(|log| &log.commands).any(|(_, logged)| logged == command);
            if there && matches!(operation.outcome, Outcome::NoEffect { .. }) {
                self.print_trace(|| format!("refused, but found in the log: {operation:?}"));
            }
        }
        if let Some(log) = &log {
            self.check_watches(log);
        }
        // In a run with auth, skip this check if the log could not be decoded, because the
        // permissions are derived from the log.
        if log.is_some() || self.plan.administering.is_none() {
            let commands = log.as_ref().map(|log| &log.commands[..]);
            revisions::check(&self.history, commands).expect_linearizable();
        }
        // The register checker's search may give up if many writes have an unknown outcome. Only
        // count such cases, since the revision checker has already accepted the history.
        match register::check(&self.history) {
            Verdict::Undecided(_) => self.stats.searches_undecided += 1,
            verdict @ (Verdict::Linearizable | Verdict::Violation(_)) => {
                verdict.expect_linearizable();
            }
        }
    }

    /// Describes the state of every running member, for a failure message.
    fn describe_members(&self) -> String {
        let describe = |(at, process): (usize, &Process)| {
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
        let lines: Vec<String> = self.up().map(describe).collect();
        format!("{}; under {:?}", lines.join("; "), self.checker.configurations.current())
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
            let Some(messages) = quiet else { return false };
            messages.push(info.to_string());
            true
        });
        if !caught {
            loud(info);
        }
    }));
}

/// Runs `work`, and returns the message of a panic as an error instead of printing it.
fn quietly(work: impl FnOnce() + panic::UnwindSafe) -> Result<(), String> {
    QUIET.set(Some(Vec::new()));
    let outcome = panic::catch_unwind(work);
    let messages = QUIET.take().unwrap_or_default();
    outcome.map_err(|_| messages.first().cloned().unwrap_or_else(|| "a panic".to_owned()))
}
