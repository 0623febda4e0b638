//! Breadth-first search over every order of events, which visits each state once.
//!
//! The search stores only the fingerprints of visited states, and the paths to the states of the
//! current level. Because it is breadth-first, the first violation found has a shortest path.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use raft_node::raft::testing::invariants::Violation;
use raft_node::testpoints::{self, Mark, Mutant};

use crate::model::bounds::Rules;
use crate::model::fingerprint::Set;
use crate::model::intern::{Interner, Sharded};
use crate::model::reachability::Goals;
use crate::model::setup;
use crate::model::sync::MutexExt;
use crate::model::system_state::{Action, SystemState};

/// The number of states that a thread takes from the frontier at a time.
const CHUNK: usize = 128;

/// The limits of a search.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub states: usize,
    pub threads: usize,
    pub mutant: Option<Mutant>,
    /// The interval of progress reports.
    pub progress: Option<Duration>,
}

/// The result of a search.
#[derive(Clone, Debug, Default)]
pub struct Found {
    pub states: usize,
    pub transitions: usize,
    /// The length of the longest path explored.
    pub depth: usize,
    /// The whole state space was explored.
    pub exhausted: bool,
    pub seconds: f64,
    pub goals: Goals,
    pub marks: BTreeMap<Mark, u64>,
    pub violation: Option<Counterexample>,
}

/// A path to a state that violates an invariant.
#[derive(Clone, Debug)]
pub struct Counterexample {
    pub violation: Violation,
    pub actions: Vec<Action>,
}

/// The path to a state, linked backwards.
struct Trail {
    action: Action,
    before: Option<Arc<Trail>>,
}

struct FrontierState {
    system: SystemState,
    trail: Option<Arc<Trail>>,
}

/// Explores every state that `rules` allow, until a violation or the state limit.
pub fn run(rules: &Rules, limits: Limits) -> Found {
    let started = Instant::now();
    let interner = Interner::new(rules.clone());
    testpoints::set_mutant(limits.mutant);
    testpoints::take_hits();
    let opened = setup::play(&interner);
    let marks = testpoints::take_hits();
    testpoints::set_mutant(None);
    let mut found = match opened {
        Ok(system) => Search::new(&interner, limits).levels(system, started),
        Err(violation) => {
            let violation = Some(Counterexample { violation, actions: Vec::new() });
            Found { violation, ..Found::default() }
        }
    };
    for (mark, count) in marks {
        *found.marks.entry(mark).or_default() += count;
    }
    found.seconds = started.elapsed().as_secs_f64();
    found
}

struct Search<'a> {
    interner: &'a Interner,
    limits: Limits,
    seen: Sharded<Set>,
    states: AtomicUsize,
    transitions: AtomicUsize,
    stop: AtomicBool,
    violation: Mutex<Option<Counterexample>>,
}

/// One thread's results from expanding one level of the breadth-first search.
#[derive(Default)]
struct Share {
    frontier: Vec<FrontierState>,
    goals: Goals,
    marks: BTreeMap<Mark, u64>,
}

impl<'a> Search<'a> {
    fn new(interner: &'a Interner, limits: Limits) -> Self {
        Self {
            interner,
            limits,
            seen: Sharded::new(),
            states: AtomicUsize::new(0),
            transitions: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            violation: Mutex::new(None),
        }
    }

    fn levels(&self, system: SystemState, started: Instant) -> Found {
        self.is_new(&system);
        let mut frontier = vec![FrontierState { system, trail: None }];
        let mut found = Found::default();
        let mut reported_at = started;
        while !frontier.is_empty() && !self.stop.load(Ordering::Relaxed) {
            found.depth += 1;
            let shares = self.level(frontier);
            frontier = Vec::new();
            for share in shares {
                frontier.extend(share.frontier);
                found.goals.extend(share.goals);
                for (mark, count) in share.marks {
                    *found.marks.entry(mark).or_default() += count;
                }
            }
            if self.limits.progress.is_some_and(|every| reported_at.elapsed() >= every) {
                reported_at = Instant::now();
                let (states, depth) = (self.states.load(Ordering::Relaxed), found.depth);
                eprintln!("  depth {depth}: {states} states, {} in the frontier", frontier.len());
            }
        }
        found.exhausted = frontier.is_empty() && !self.stop.load(Ordering::Relaxed);
        found.states = self.states.load(Ordering::Relaxed);
        found.transitions = self.transitions.load(Ordering::Relaxed);
        let mut violation = self.violation.locked();
        found.violation = violation.take();
        found
    }

    /// Expands all states of one level.
    fn level(&self, frontier: Vec<FrontierState>) -> Vec<Share> {
        let mut frontier = frontier.into_iter();
        let chunks: Vec<Vec<FrontierState>> =
            std::iter::from_fn(|| Some(frontier.by_ref().take(CHUNK).collect::<Vec<_>>()))
                .take_while(|chunk| !chunk.is_empty())
                .collect();
        let threads = self.limits.threads.min(chunks.len());
        let chunks = Mutex::new(chunks);
        let work = || {
            testpoints::set_mutant(self.limits.mutant);
            testpoints::take_hits();
            let mut share = Share::default();
            while let Some(chunk) = { chunks.locked().pop() } {
                for from in chunk {
                    if self.stop.load(Ordering::Relaxed) {
                        break;
                    }
                    self.expand(&from, &mut share);
                }
            }
            share.marks = testpoints::take_hits();
            testpoints::set_mutant(None);
            share
        };
        if threads <= 1 {
            return vec![work()];
        }
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
            workers.into_iter().map(|worker| worker.join().expect("panics are caught")).collect()
        })
    }

    fn expand(&self, from: &FrontierState, share: &mut Share) {
        for action in from.system.actions(&self.interner.rules) {
            let trail = || Some(Arc::new(Trail { action, before: from.trail.clone() }));
            match from.system.after(action, self.interner) {
                Ok(None) => {}
                Ok(Some((system, events))) => {
                    self.transitions.fetch_add(1, Ordering::Relaxed);
                    share.goals.note(&from.system, &system, &events);
                    if self.is_new(&system) {
                        share.frontier.push(FrontierState { system, trail: trail() });
                    }
                }
                Err(violation) => self.violated(violation, trail().as_deref()),
            }
        }
    }

    fn is_new(&self, system: &SystemState) -> bool {
        let print = system.fingerprint(self.interner);
        let new = self.seen.with(print, |seen| seen.insert(print));
        if new && self.states.fetch_add(1, Ordering::Relaxed) + 1 >= self.limits.states {
            self.stop.store(true, Ordering::Relaxed);
        }
        new
    }

    fn violated(&self, violation: Violation, mut trail: Option<&Trail>) {
        let mut actions = Vec::new();
        while let Some(step) = trail {
            actions.push(step.action);
            trail = step.before.as_deref();
        }
        actions.reverse();
        let mut first = self.violation.locked();
        first.get_or_insert(Counterexample { violation, actions });
        self.stop.store(true, Ordering::Relaxed);
    }
}
