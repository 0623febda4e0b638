//! Searches for an order of the calls on one register that agrees with real time and explains each
//! result. This is Wing and Gong's algorithm (J. Parallel Distrib. Comput. 1993) with Lowe's cache
//! (Concurrency Computat. 2017): the set of calls that are placed already, and the value of the
//! register after them, determine everything that can follow. So no such pair is tried twice.
//!
//! Two rules avoid most of the other work. If a call must be placed, fits at this point and changes
//! nothing, it is placed here, because every order that places it later is also valid with it here.
//! And of several unanswered calls with the same effect, the one that began first is placed first,
//! because it may stand wherever the others may. The order in which calls are tried is a heuristic,
//! and each heuristic is bad for some histories. So two are used: by the start of the calls, and
//! answered calls before unanswered ones.
//!
//! The cache contains 128-bit fingerprints of the sets, so its size depends on the number of steps,
//! not on the length of the history. A collision could hide the only valid order, about once in
//! 10^25 histories.

use std::collections::HashSet;

use bytes::Bytes;
use raft_node::kv::CompareResult;

use super::history::Time;

/// A condition on the register's value just before a call takes effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// There is no value.
    Absent,
    /// There is some value.
    Present,
    /// Comparing the register's value with these bytes gives this result. If the register has no
    /// value, every comparison fails.
    Compares(CompareResult, Bytes),
    /// The negation of another expectation.
    Not(Box<Expect>),
}

impl Expect {
    /// Expects the register to hold exactly `value`.
    pub fn is(value: &Bytes) -> Self {
        Self::Compares(CompareResult::Equal, value.clone())
    }

    fn accepts(&self, held: Option<&Bytes>) -> bool {
        match self {
            Self::Absent => held.is_none(),
            Self::Present => held.is_some(),
            Self::Compares(result, given) => held.is_some_and(|held| match result {
                CompareResult::Equal => held == given,
                CompareResult::NotEqual => held != given,
                CompareResult::Greater => held > given,
                CompareResult::Less => held < given,
            }),
            Self::Not(other) => !other.accepts(held),
        }
    }
}

/// What a call does to the register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Leaves the value unchanged.
    Keep,
    /// Sets the value, or deletes it.
    Set(Option<Bytes>),
}

/// One possible execution of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The preconditions, which must all hold.
    pub expects: Vec<Expect>,
    /// The effect if they hold.
    pub effect: Effect,
}

impl Branch {
    fn accepts(&self, held: Option<&Bytes>) -> bool {
        self.expects.iter().all(|expect| expect.accepts(held))
    }
}

/// One operation, reduced to its reads and writes of a single key (the register).
#[derive(Clone, Debug)]
pub struct Call {
    /// When the call began.
    pub called: Time,
    /// When the call returned. If `None`, it may take effect at any time after it began, or never.
    pub returned: Option<Time>,
    /// The call's possible executions. An answered call has exactly one.
    pub branches: Vec<Branch>,
    /// The index of the operation in the history.
    pub operation: usize,
}

/// The result of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A valid order exists.
    Order,
    /// No valid order exists.
    NoOrder,
    /// The search reached its limit of steps.
    GaveUp,
}

/// Removes each unanswered write if no other call can have read its value. A linearization never
/// needs such a write, and the search would try it at very many positions.
pub fn without_unseen(calls: Vec<Call>) -> Vec<Call> {
    let seen = |value: Option<&Bytes>, but: usize| {
        calls.iter().enumerate().filter(|(at, _)| *at != but).any(|(_, call)| {
            let looking = call.branches.iter().filter(|branch| !branch.expects.is_empty());
            looking.into_iter().any(|branch| branch.accepts(value))
        })
    };
    let matters = |at: usize, branch: &Branch| match &branch.effect {
        Effect::Keep => false,
        Effect::Set(value) => seen(value.as_ref(), at),
    };
    let keep_of = |at: usize, call: &Call| -> Vec<Branch> {
        let kept = |branch: &&Branch| call.returned.is_some() || matters(at, branch);
        call.branches.iter().filter(kept).cloned().collect()
    };
    let keep: Vec<Vec<Branch>> =
        calls.iter().enumerate().map(|(at, call)| keep_of(at, call)).collect();
    let kept = calls.into_iter().zip(keep).map(|(call, branches)| Call { branches, ..call });
    kept.filter(|call| !call.branches.is_empty()).collect()
}

/// Shrinks a non-linearizable history to its shortest prefix in time that is still not
/// linearizable.
pub fn shortest_failure(calls: &[Call], steps_max: usize) -> Vec<Call> {
    let mut ends: Vec<Time> = calls.iter().filter_map(|call| call.returned).collect();
    ends.sort_unstable();
    let upto = |end: Time| -> Vec<Call> {
        let begun = calls.iter().filter(|call| call.called <= end).cloned();
        begun
            .map(|call| Call {
                returned: call.returned.filter(|returned| *returned <= end),
                ..call
            })
            .collect()
    };
    let fails = |end: &Time| search(&upto(*end), steps_max) == Found::NoOrder;
    let shortest = ends.partition_point(|end| !fails(end));
    ends.get(shortest).map_or_else(|| calls.to_vec(), |end| upto(*end))
}

/// Searches for an order, in at most `steps_max` steps for each heuristic.
pub fn search(calls: &[Call], steps_max: usize) -> Found {
    match search_from(calls, Turn::All, steps_max) {
        Found::GaveUp => search_from(calls, Turn::Answered, steps_max),
        found @ (Found::Order | Found::NoOrder) => found,
    }
}

fn search_from(calls: &[Call], first_turn: Turn, steps_max: usize) -> Found {
    let mut search = Search::new(calls, first_turn);
    for _ in 0..steps_max {
        if search.unplaced == 0 {
            return Found::Order;
        }
        if !search.step() {
            return Found::NoOrder;
        }
    }
    Found::GaveUp
}

/// The start or the return of a call, with the index of that call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    Call(usize),
    Return(usize),
}

/// A call that the search has added to its candidate order, with the state needed to backtrack.
struct Placed {
    entry: usize,
    branch: usize,
    held: Option<Bytes>,
    /// Whether this call was the only candidate for its position. If so, backtracking tries no
    /// alternative to it.
    forced: bool,
    turn: Turn,
}

/// Which calls are being tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    All,
    Answered,
    Unanswered,
}

impl Turn {
    fn is_of(self, call: &Call) -> bool {
        match self {
            Self::All => true,
            Self::Answered => call.returned.is_some(),
            Self::Unanswered => call.returned.is_none(),
        }
    }
}

struct Search<'a> {
    calls: &'a [Call],
    /// All calls and returns in time order. The remaining ones form a linked list, with one
    /// sentinel entry for both ends.
    entries: Vec<Entry>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// For each call, the index of its return in `entries`.
    returns: Vec<Option<usize>>,
    held: Option<Bytes>,
    placed: Vec<Placed>,
    fingerprint: u128,
    tried: HashSet<(u128, Option<Bytes>)>,
    /// The number of answered calls that the search has yet to add to its order.
    unplaced: usize,
    /// The index of the entry to try next.
    at: usize,
    /// The index of the next possible execution (branch) to try for the call at `at`.
    branch: usize,
    /// Whether the call at index `at` is the only candidate for the next position in the order.
    forced: bool,
    first_turn: Turn,
    turn: Turn,
    /// For each unanswered call, the index of the preceding unanswered call that has the same
    /// effect.
    twin: Vec<Option<usize>>,
    is_placed: Vec<bool>,
}

impl<'a> Search<'a> {
    fn new(calls: &'a [Call], first_turn: Turn) -> Self {
        let mut timed: Vec<(Time, Entry)> = Vec::new();
        for (number, call) in calls.iter().enumerate() {
            timed.push((call.called, Entry::Call(number)));
            timed.extend(call.returned.map(|end| (end, Entry::Return(number))));
        }
        // If a call and a return have the same time, sort the call first, so that the two
        // operations count as concurrent.
        timed.sort_unstable();
        let entries: Vec<Entry> = timed.into_iter().map(|(_, entry)| entry).collect();
        let mut returns = vec![None; calls.len()];
        for (at, entry) in entries.iter().enumerate() {
            if let Entry::Return(number) = entry {
                returns[*number] = Some(at);
            }
        }
        let ends = entries.len();
        let mut search = Self {
            calls,
            next: (1..=ends).chain([0]).collect(),
            previous: std::iter::once(ends).chain(0..ends).collect(),
            unplaced: returns.iter().flatten().count(),
            entries,
            returns,
            held: None,
            placed: Vec::new(),
            fingerprint: 0,
            tried: HashSet::new(),
            at: 0,
            branch: 0,
            forced: false,
            first_turn,
            turn: first_turn,
            twin: twins(calls),
            is_placed: vec![false; calls.len()],
        };
        search.begin();
        search
    }

    fn begin(&mut self) {
        let first = self.next[self.entries.len()];
        let matching_read = self.matching_read(first);
        self.forced = matching_read.is_some();
        self.turn = self.first_turn;
        self.at = matching_read.unwrap_or(first);
        self.branch = 0;
    }

    /// Finds the first answered, read-only call that can come next in the order.
    fn matching_read(&self, first: usize) -> Option<usize> {
        let mut at = first;
        while let Some(Entry::Call(number)) = self.entries.get(at) {
            let call = &self.calls[*number];
            if let ([only], Some(_)) = (call.branches.as_slice(), call.returned)
                && only.effect == Effect::Keep
                && only.accepts(self.held.as_ref())
            {
                return Some(at);
            }
            at = self.next[at];
        }
        None
    }

    /// Takes one search step: appends a call to the candidate order, skips a call, or backtracks.
    /// Returns false when the search is exhausted.
    fn step(&mut self) -> bool {
        match self.entries.get(self.at) {
            Some(Entry::Call(number)) => {
                if self.try_call(*number) {
                    return true;
                }
                if self.forced {
                    return self.backtrack();
                }
                self.at = self.next[self.at];
                self.branch = 0;
                true
            }
            Some(Entry::Return(_)) | None if self.turn == Turn::Answered => {
                self.turn = Turn::Unanswered;
                self.at = self.next[self.entries.len()];
                self.branch = 0;
                true
            }
            // Backtrack: every call that could come before this return has been tried.
            Some(Entry::Return(_)) | None => self.backtrack(),
        }
    }

    fn try_call(&mut self, number: usize) -> bool {
        let call = &self.calls[number];
        if !self.turn.is_of(call) {
            return false;
        }
        if self.twin[number].is_some_and(|twin| !self.is_placed[twin]) {
            return false;
        }
        for (place, branch) in call.branches.iter().enumerate().skip(self.branch) {
            if !branch.accepts(self.held.as_ref()) {
                continue;
            }
            let then = match &branch.effect {
                Effect::Keep => self.held.clone(),
                Effect::Set(value) => value.clone(),
            };
            let fingerprint = self.fingerprint ^ fingerprint_of(number);
            if self.tried.insert((fingerprint, then.clone())) {
                let held = std::mem::replace(&mut self.held, then);
                let (entry, forced, turn) = (self.at, self.forced, self.turn);
                self.placed.push(Placed { entry, branch: place, held, forced, turn });
                self.is_placed[number] = true;
                self.fingerprint = fingerprint;
                self.unplaced -= usize::from(call.returned.is_some());
                self.unlink(self.at);
                if let Some(end) = self.returns[number] {
                    self.unlink(end);
                }
                self.begin();
                return true;
            }
        }
        false
    }

    /// Backtracks to the last call that had an alternative, undoing it and all later ones.
    fn backtrack(&mut self) -> bool {
        while let Some(placed) = self.placed.pop() {
            let forced = placed.forced;
            self.undo(placed);
            if !forced {
                return true;
            }
        }
        false
    }

    fn undo(&mut self, placed: Placed) {
        let Entry::Call(number) = self.entries[placed.entry] else {
            unreachable!("only calls are placed");
        };
        if let Some(end) = self.returns[number] {
            self.relink(end);
        }
        self.relink(placed.entry);
        self.unplaced += usize::from(self.calls[number].returned.is_some());
        self.fingerprint ^= fingerprint_of(number);
        self.is_placed[number] = false;
        self.held = placed.held;
        self.at = placed.entry;
        self.branch = placed.branch + 1;
        self.turn = placed.turn;
        self.forced = false;
    }

    fn unlink(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        self.next[before] = after;
        self.previous[after] = before;
    }

    /// Puts the entry `at` back into the linked list. Entries must be put back in the reverse order
    /// of their removal.
    fn relink(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        self.next[before] = at;
        self.previous[after] = at;
    }
}

/// For each unanswered call, finds the closest preceding unanswered call that has the same effect.
fn twins(calls: &[Call]) -> Vec<Option<usize>> {
    let mut unanswered: Vec<usize> =
        (0..calls.len()).filter(|at| calls[*at].returned.is_none()).collect();
    unanswered.sort_by_key(|at| (calls[*at].called, *at));
    let mut twins = vec![None; calls.len()];
    for (nth, at) in unanswered.iter().enumerate() {
        let same = |other: &&usize| calls[**other].branches == calls[*at].branches;
        twins[*at] = unanswered[..nth].iter().rev().find(same).copied();
    }
    twins
}

/// A distinct fingerprint for each call (`SplitMix64`, twice).
fn fingerprint_of(number: usize) -> u128 {
    let mix = |seed: u64| {
        let mut word = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    };
    let number = number as u64 + 1;
    u128::from(mix(2 * number)) << 64 | u128::from(mix(2 * number + 1))
}
