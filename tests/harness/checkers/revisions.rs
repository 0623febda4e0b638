//! The checker that trusts revisions: is there one order of all operations that explains every
//! response and agrees with real time (strict serializability of the whole store)?
//!
//! The store itself gives the order: each change has its own revision, and each response contains
//! the revision at which it was made. So only the few changes without a response have to be
//! searched (see `timeline`). Every response is compared in full with the result of an independent
//! model at that position. For real time, an operation must come after every operation that was
//! answered before it began. So each operation, in the order of their calls, takes the first
//! position that explains its response and is not before one already answered. If a valid order
//! exists, this finds it.
//!
//! Serializable reads may be stale, so they have no order among themselves. But each must show a
//! complete state that the store has had. A read of a state before the start of the history cannot
//! be checked.
//!
//! Users and roles are a part of the state. So a refusal needs a position at which its user did not
//! have the permission, and every other response one at which the user had it. Only the log shows
//! when they changed.
//!
//! Without the log, this checker has two limits. It misses a lost write that no client read again.
//! And it lets an unanswered compaction explain any error about compacted revisions, at any time.

use super::Verdict;
use super::history::{Answer, Freshness, History, Operation, Outcome, Request, Time};
use super::timeline::{self, Log, Timeline};

/// Checks whether a history is strictly serializable. If the committed `log` is given, the checker
/// takes the effects of unanswered writes from it instead of searching for them.
pub fn check(history: &History, log: Option<&Log>) -> Verdict {
    let history = &without_earlier(history);
    let timeline = match timeline::build(history, log) {
        Ok(timeline) => timeline,
        Err(verdict) => return verdict,
    };
    let mut sweep = Sweep::new(&history.operations, &timeline);
    for event in events(&history.operations) {
        let result = match event {
            Event::Call(at) => sweep.call(at),
            Event::Return(at) => {
                sweep.returned(at);
                Ok(())
            }
        };
        if let Err(what) = result {
            return Verdict::violation(what);
        }
    }
    Verdict::Linearizable
}

/// Removes the serializable reads that returned a state from before the start of the history.
fn without_earlier(history: &History) -> History {
    let is_earlier = |operation: &Operation| {
        let shown = operation.returned().and_then(|(_, answer)| answer.revision());
        is_serializable(&operation.request) && shown.is_some_and(|shown| shown < history.base)
    };
    let operations = history.operations.iter().filter(|operation| !is_earlier(operation));
    History { base: history.base, operations: operations.cloned().collect() }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Call(usize),
    Return(usize),
}

/// Calls and returns in time order. At equal times calls come first: an operation overlaps another
/// unless it is known to have ended before.
fn events(operations: &[Operation]) -> Vec<Event> {
    let mut events: Vec<(Time, Event)> = Vec::new();
    for (at, operation) in operations.iter().enumerate() {
        match &operation.outcome {
            Outcome::Returned { at: end, .. } => {
                events.push((operation.called, Event::Call(at)));
                events.push((*end, Event::Return(at)));
            }
            Outcome::Unknown => events.push((operation.called, Event::Call(at))),
            Outcome::NoEffect { .. } => {}
        }
    }
    events.sort_unstable();
    events.into_iter().map(|(_, event)| event).collect()
}

/// The checker's state while it walks through all calls and returns in time order.
struct Sweep<'a> {
    operations: &'a [Operation],
    timeline: &'a Timeline,
    /// For each operation, the index of the timeline step that it caused, if any.
    made: Vec<Option<usize>>,
    /// For each operation, the position in the timeline that was assigned to it.
    places: Vec<usize>,
    /// The latest position in the timeline of states that the store is known to have reached.
    floor: usize,
    /// The operation whose response proves that the store has reached `floor`.
    known_by: Option<usize>,
}

impl<'a> Sweep<'a> {
    fn new(operations: &'a [Operation], timeline: &'a Timeline) -> Self {
        let mut made = vec![None; operations.len()];
        for (place, step) in timeline.steps.iter().enumerate() {
            if let Some(owner) = step.owner {
                made[owner] = Some(place);
            }
        }
        let places = vec![0; operations.len()];
        Self { operations, timeline, made, places, floor: 0, known_by: None }
    }

    fn call(&mut self, at: usize) -> Result<(), String> {
        let operation = &self.operations[at];
        self.places[at] = match (self.made[at], operation.returned()) {
            (Some(place), answer) => {
                if place <= self.floor {
                    return Err(self.describe_violation(at, "took effect before it was called"));
                }
                let explained = answer
                    .is_none_or(|(_, answer)| self.timeline.explains(place - 1, operation, answer));
                if !explained {
                    return Err(
                        self.describe_violation(at, "has a response that is wrong at its position")
                    );
                }
                place
            }
            (None, Some((end, answer))) => self.find(at, end, answer)?,
            (None, None) => return Ok(()),
        };
        Ok(())
    }

    fn returned(&mut self, at: usize) {
        let fresh = !is_serializable(&self.operations[at].request);
        if fresh && self.places[at] > self.floor {
            self.floor = self.places[at];
            self.known_by = Some(at);
        }
    }

    /// For an operation that created no revision, finds the first state in the timeline that would
    /// give its response.
    fn find(&self, at: usize, end: Time, answer: &Answer) -> Result<usize, String> {
        let operation = &self.operations[at];
        let all = match answer.revision() {
            Some(revision) => self.timeline.at(revision),
            None => 0..self.timeline.steps.len(),
        };
        let from = if is_serializable(&operation.request) { 0 } else { self.floor };
        for place in all.start.max(from)..all.end {
            let owner = self.timeline.steps[place].owner;
            if owner.is_some_and(|owner| self.operations[owner].called > end) {
                break;
            }
            let explained = self.timeline.explains_unchanged(place, operation, answer)
                || place > self.floor && self.timeline.administered(place, operation, answer);
            if explained {
                return Ok(place);
            }
        }
        Err(self.describe_violation(
            at,
            "shows no state that the store had between its call and its end",
        ))
    }

    fn describe_violation(&self, at: usize, what: &str) -> String {
        let operation = &self.operations[at];
        let known = self.known_by.map(|by| &self.operations[by]);
        let state = self.timeline.steps[self.floor].state;
        format!("{operation:#?}\n{what}. The store had reached {state:?}, as shown by\n{known:#?}")
    }
}

fn is_serializable(request: &Request) -> bool {
    match request {
        Request::Write(_) => false,
        Request::Range(_, freshness) | Request::ReadTxn(_, freshness) => {
            *freshness == Freshness::Serializable
        }
    }
}
