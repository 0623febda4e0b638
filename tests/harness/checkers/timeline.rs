//! The order of all changes: which operation made each revision, and the state of the store after
//! it.
//!
//! Most of the order follows from the responses, since each change has its own revision. A revision
//! that no response claims was made by an unanswered operation. The log, if given, identifies that
//! operation. Otherwise a search tries each unanswered operation, and rejects those that contradict
//! a response.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_node::kv::{
    AuthRequest, Command, CompactionRequest, Error, KeyValue, Response, ResponseOp, TxnResponse,
};

use super::Verdict;
use super::history::{Answer, History, Operation, Outcome, Request};
use super::model::{self, Model, State};

/// The committed log in order: each command with the store's revision after it. It is complete from
/// the first entry, except for commands that were denied permission.
pub type Log = [(i64, Command)];

/// Maximum number of expected responses that the search computes before it gives up.
const ANSWERS_MAX: usize = 2_000_000;

/// One state that the store went through.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// The state.
    pub state: State,
    /// The operation that led to this state, if it is known.
    pub owner: Option<usize>,
}

/// A change that does not raise the store's revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Unnumbered {
    /// A compaction to this revision.
    Compacted(i64),
    /// The n-th change of users or roles, counted from 1.
    Accounts(usize),
}

impl State {
    fn after(self, change: Unnumbered) -> Self {
        match change {
            Unnumbered::Compacted(compacted) => Self { compacted, ..self },
            Unnumbered::Accounts(accounts) => Self { accounts, ..self },
        }
    }
}

/// All states of the store in order, and the model that holds their data.
pub struct Timeline {
    pub model: Model,
    pub steps: Vec<Step>,
    /// The target revisions of unanswered compactions, which may have happened. Empty if the log is
    /// given.
    pub maybe_compacted: Vec<i64>,
    /// The request that caused each change of users and roles.
    administered: Vec<AuthRequest>,
}

impl Timeline {
    /// The indices in `steps` of the states that have this revision.
    pub fn at(&self, revision: i64) -> std::ops::Range<usize> {
        let from = self.steps.partition_point(|step| step.state.revision < revision);
        let to = self.steps.partition_point(|step| step.state.revision <= revision);
        from..to
    }

    /// Whether `operation`, executed at timeline position `place`, returns `answer`.
    pub fn explains(&self, place: usize, operation: &Operation, answer: &Answer) -> bool {
        let state = self.steps[place].state;
        let hidden = self.maybe_compacted.iter().filter(|target| {
            **target > state.compacted && **target <= state.revision && is_compacted(answer)
        });
        let levels = std::iter::once(state.compacted).chain(hidden.copied());
        levels
            .map(|compacted| self.model.outcome(State { compacted, ..state }, operation).answer)
            .any(|expected| same(&expected, answer))
    }

    /// Whether `operation`, executed at timeline position `place`, returns `answer` and leaves
    /// users and roles unchanged.
    pub fn explains_unchanged(&self, place: usize, operation: &Operation, answer: &Answer) -> bool {
        let may_administer = matches!(operation.request, Request::Write(Command::Auth(_)));
        let administers = || self.model.outcome(self.steps[place].state, operation).administers;
        self.explains(place, operation, answer) && !(may_administer && administers())
    }

    /// Whether `operation`, with its `answer`, can be the auth change that produced the state at
    /// timeline position `place`. Operations with equal requests and responses are interchangeable.
    pub fn administered(&self, place: usize, operation: &Operation, answer: &Answer) -> bool {
        let Request::Write(Command::Auth(asked)) = &operation.request else { return false };
        let Some(before) = place.checked_sub(1) else { return false };
        let accounts = self.steps[place].state.accounts;
        accounts > self.steps[before].state.accounts
            && self.administered[accounts - 1] == *asked
            && self.explains(before, operation, answer)
    }
}

/// Whether `answer` equals `expected`. If `answer` is a refusal without a revision, only the errors
/// are compared.
pub fn same(expected: &Answer, answer: &Answer) -> bool {
    match (expected, answer) {
        (Answer::Refused { error: expected, .. }, Answer::Refused { error, revision: None }) => {
            expected == error
        }
        (expected, answer) => expected == answer,
    }
}

fn is_compacted(answer: &Answer) -> bool {
    matches!(answer, Answer::Refused { error: Error::Compacted, .. })
}

/// Whether an answer claims that the operation changed something.
fn claims_change(answer: &Answer) -> bool {
    fn changed(txn: &TxnResponse) -> bool {
        txn.responses.iter().any(|response| match response {
            ResponseOp::Range(_) => false,
            ResponseOp::Put(_) => true,
            ResponseOp::DeleteRange(response) => response.deleted > 0,
            ResponseOp::Txn(inner) => changed(inner),
        })
    }
    match answer {
        Answer::Written(Response::Put(_)) => true,
        Answer::Written(Response::DeleteRange(response)) => response.deleted > 0,
        Answer::Written(Response::Txn(response)) => changed(response),
        Answer::Written(
            Response::Compact(_)
            | Response::LeaseGrant(_)
            | Response::LeaseRevoke(_)
            | Response::LeaseCheckpoint(_)
            | Response::Alarm(_)
            | Response::HashCheck(_)
            | Response::HashReport(_)
            | Response::Auth(_),
        )
        | Answer::Range(_)
        | Answer::ReadTxn(_)
        | Answer::Refused { .. } => false,
    }
}

/// The timeline of a history, or why there is none.
pub fn build(history: &History, log: Option<&Log>) -> Result<Timeline, Verdict> {
    let mut builder = Builder::new(history, log)?;
    builder.search()?;
    Ok(builder.finish())
}

struct Builder<'a> {
    operations: &'a [Operation],
    /// For each revision from 2 on, the operation whose response says that it created the revision.
    claims: BTreeMap<i64, usize>,
    /// The command that made each revision, according to the log.
    logged: Option<BTreeMap<i64, &'a Command>>,
    /// The writes that got no response, sorted by their start time.
    unknown: Vec<usize>,
    used: Vec<bool>,
    /// The answered operations that changed nothing, keyed by the revision in their response.
    answered: BTreeMap<i64, Vec<usize>>,
    /// Historical reads, by the revision that they asked for.
    past: BTreeMap<i64, Vec<usize>>,
    /// The keys and values in responses, by their `mod_revision`. An omitted value is empty.
    seen: BTreeMap<i64, Vec<(&'a Bytes, &'a Bytes)>>,
    /// Compactions and auth changes, which create no revision. The key is the store's revision when
    /// they were applied. Each comes with the index of its operation, if that is known.
    unnumbered: BTreeMap<i64, Vec<(Unnumbered, Option<usize>)>>,
    maybe_compacted: Vec<i64>,
    first: State,
    last: i64,
    timeline: Timeline,
    /// The operation that made each revision, in the current guess of the search.
    makers: Vec<usize>,
    answers: usize,
    /// The highest revision at which the search failed, and the reason.
    furthest: (i64, String),
}

impl<'a> Builder<'a> {
    fn new(history: &'a History, log: Option<&'a Log>) -> Result<Self, Verdict> {
        let operations = history.operations.as_slice();
        let first = State::first(history.base);
        let timeline = Timeline {
            model: Model::new(history.base),
            steps: Vec::new(),
            maybe_compacted: Vec::new(),
            administered: Vec::new(),
        };
        let mut builder = Self {
            operations,
            claims: BTreeMap::new(),
            logged: None,
            unknown: Vec::new(),
            used: vec![false; operations.len()],
            answered: BTreeMap::new(),
            past: BTreeMap::new(),
            seen: BTreeMap::new(),
            unnumbered: BTreeMap::new(),
            maybe_compacted: Vec::new(),
            first,
            last: first.revision,
            timeline,
            makers: Vec::new(),
            answers: 0,
            furthest: (first.revision, String::new()),
        };
        builder.sort_operations()?;
        if let Some(log) = log {
            builder.read_log(log)?;
            return Ok(builder);
        }
        let administers =
            |operation: &Operation| matches!(operation.request, Request::Write(Command::Auth(_)));
        if operations.iter().any(administers) {
            let why = "without a log it is not known when users and roles changed";
            return Err(Verdict::Undecided(why.to_owned()));
        }
        for compactions in builder.unnumbered.values_mut() {
            compactions.sort_unstable();
        }
        Ok(builder)
    }

    fn sort_operations(&mut self) -> Result<(), Verdict> {
        for (at, operation) in self.operations.iter().enumerate() {
            let answer = match (&operation.outcome, &operation.request) {
                (Outcome::Returned { answer, .. }, _) => answer,
                (Outcome::Unknown, Request::Write(Command::Compact(compact))) => {
                    self.maybe_compacted.push(compact.revision);
                    continue;
                }
                (Outcome::Unknown, Request::Write(_)) => {
                    self.unknown.push(at);
                    continue;
                }
                (Outcome::Unknown | Outcome::NoEffect { .. }, _) => continue,
            };
            // Skip the keys that this operation wrote itself: it may have read intermediate values
            // that are gone when it ends.
            let written_revision = answer.revision().filter(|_| claims_change(answer));
            each_shown(answer, &mut |kv| {
                if written_revision != Some(kv.mod_revision) {
                    self.seen.entry(kv.mod_revision).or_default().push((&kv.key, &kv.value));
                }
            });
            let Some(revision) = answer.revision() else { continue };
            self.last = self.last.max(revision);
            if claims_change(answer) {
                if let Some(other) = self.claims.insert(revision, at) {
                    let both = [&self.operations[other], operation];
                    return violation(format!("two writes claim revision {revision}: {both:#?}"));
                }
                continue;
            }
            if let (
                Answer::Written(Response::Compact(_)),
                Request::Write(Command::Compact(asked)),
            ) = (answer, &operation.request)
            {
                let unnumbered = self.unnumbered.entry(revision).or_default();
                unnumbered.push((Unnumbered::Compacted(asked.revision), Some(at)));
            }
            self.answered.entry(revision).or_default().push(at);
            if let (Answer::Range(_), Request::Range(range, _)) = (answer, &operation.request)
                && (self.first.revision..revision).contains(&range.revision)
            {
                self.past.entry(range.revision).or_default().push(at);
            }
        }
        self.unknown.sort_by_key(|at| self.operations[*at].called);
        Ok(())
    }

    /// Takes the unanswered writes from the log, and checks that the log contains all answered
    /// writes.
    fn read_log(&mut self, log: &'a Log) -> Result<(), Verdict> {
        let mut logged = BTreeMap::new();
        let mut now = self.first;
        self.maybe_compacted.clear();
        for (revision, command) in log {
            if let Command::Compact(CompactionRequest { revision: target }) = command {
                if (now.compacted + 1..=now.revision).contains(target) {
                    now.compacted = *target;
                    let compaction = Unnumbered::Compacted(*target);
                    let all = self.unnumbered.entry(now.revision).or_default();
                    let answered = all.iter().position(|(change, _)| *change == compaction);
                    let owner = answered.and_then(|place| all.remove(place).1);
                    all.push((compaction, owner));
                }
            } else if let Command::Auth(request) = command {
                self.administer(now.revision, request);
            } else if *revision == now.revision + 1 {
                logged.insert(*revision, command);
                now.revision = *revision;
            }
            if *revision != now.revision {
                let what = format!("{command:?} is logged with revision {revision}");
                return violation(format!("the log skips or goes back: at {now:?}, {what}"));
            }
        }
        if let Some((at, operation)) = self.claims.range(now.revision + 1..).next() {
            let operation = &self.operations[*operation];
            return violation(format!("revision {at} is not in the log: {operation:#?}"));
        }
        if self.last > now.revision {
            return violation(format!(
                "revision {} is in a response, but not in the log",
                self.last
            ));
        }
        self.last = now.revision;
        self.logged = Some(logged);
        Ok(())
    }

    /// Applies a logged auth request at `revision`, and records it if it changes users or roles.
    fn administer(&mut self, revision: i64, request: &AuthRequest) {
        let model = &mut self.timeline.model;
        let mut accounts = model.accounts().clone();
        if accounts.change(request).is_err() || accounts == *model.accounts() {
            return;
        }
        let change = Unnumbered::Accounts(model.push_accounts(accounts));
        self.timeline.administered.push(request.clone());
        self.unnumbered.entry(revision).or_default().push((change, None));
    }

    /// Finds the operation that made each revision, such that all responses are explained.
    fn search(&mut self) -> Result<(), Verdict> {
        let revisions = usize::try_from(self.last - self.first.revision);
        let mut next_candidate = vec![0; 1 + revisions.expect("no revision precedes the first")];
        if let Err(what) = self.check_answers(self.first) {
            return violation(what);
        }
        while self.makers.len() < next_candidate.len() - 1 {
            let depth = self.makers.len();
            if self.answers > ANSWERS_MAX {
                let (revision, what) = &self.furthest;
                let why = format!("no order after {ANSWERS_MAX} answers; at {revision}: {what}");
                return Err(Verdict::Undecided(why));
            }
            if let Some(taken) = self.advance(next_candidate[depth]) {
                next_candidate[depth] = taken + 1;
                next_candidate[depth + 1] = 0;
                continue;
            }
            let Some(maker) = self.makers.pop() else {
                let (revision, what) = std::mem::take(&mut self.furthest);
                return violation(format!("nothing explains revision {revision}: {what}"));
            };
            self.used[maker] = false;
            self.timeline.model.keys.pop();
        }
        Ok(())
    }

    /// Guesses which operation created the next revision. Tries the candidates from index `from`
    /// on, and takes the first that is consistent with all responses at that revision. Returns the
    /// index of that candidate.
    fn advance(&mut self, from: usize) -> Option<usize> {
        let revision = self.timeline.model.keys.revision() + 1;
        let before = self.before(revision);
        let candidates = self.candidates(revision);
        if candidates.is_empty() {
            self.stopped(revision, || "no operation can have written it".to_owned());
        }
        for (place, maker) in candidates.iter().copied().enumerate().skip(from) {
            self.answers += 1;
            let outcome = self.timeline.model.outcome(before, &self.operations[maker]);
            if let Some(what) = self.misfit(revision, maker, &outcome) {
                self.stopped(revision, || what);
                continue;
            }
            self.timeline.model.keys.push(outcome.changes);
            if let Err(what) = self.check_answers(State { revision, ..before }) {
                self.stopped(revision, || what);
                self.timeline.model.keys.pop();
                continue;
            }
            self.used[maker] = true;
            self.makers.push(maker);
            return Some(place);
        }
        None
    }

    /// Checks the guess that the operation at index `maker` created `revision`. `outcome` is the
    /// operation's result in the model. Returns a description of the contradiction, or `None` if
    /// the guess fits.
    fn misfit(&self, revision: i64, maker: usize, outcome: &model::Outcome) -> Option<String> {
        let Operation { request, .. } = &self.operations[maker];
        let expected = &outcome.answer;
        if let Some((_, answer)) = self.operations[maker].returned()
            && !same(expected, answer)
        {
            return Some(format!("{request:?} returned {answer:?} instead of {expected:?}"));
        }
        if outcome.changes.is_empty() {
            return Some(format!("{request:?} changes nothing: {expected:?}"));
        }
        let unseen = |(key, value): &&(&Bytes, &Bytes)| {
            let now = outcome.changes.iter().rfind(|(changed, _)| changed == *key);
            let now = now.and_then(|(_, now)| now.as_ref());
            // An empty value in a response matches any stored value, because a response may omit
            // values.
            now.is_none_or(|kv| kv.value != **value && !value.is_empty())
        };
        let (key, value) = self.seen.get(&revision)?.iter().find(unseen)?;
        Some(format!("a response shows {key:?} = {value:?}, which {request:?} did not write"))
    }

    /// The operations that could have made a revision.
    fn candidates(&mut self, revision: i64) -> Vec<usize> {
        let logged = self.logged.as_ref().map(|logged| logged[&revision]);
        let fits = |at: &usize| match &self.operations[*at].request {
            Request::Write(command) => logged.is_none_or(|logged| logged == command),
            Request::Range(..) | Request::ReadTxn(..) => false,
        };
        if let Some(claim) = self.claims.get(&revision).copied() {
            if fits(&claim) {
                return vec![claim];
            }
            let operation = &self.operations[claim];
            let what = format!("{operation:?} claims it, but the log has {logged:?}");
            self.stopped(revision, || what);
            return Vec::new();
        }
        let left = self.unknown.iter().copied().filter(|at| !self.used[*at]);
        left.filter(fits).collect()
    }

    fn stopped(&mut self, revision: i64, what: impl FnOnce() -> String) {
        if revision >= self.furthest.0 && (self.furthest.1.is_empty() || revision > self.furthest.0)
        {
            self.furthest = (revision, what());
        }
    }

    /// The last state before `revision`.
    fn before(&self, revision: i64) -> State {
        let earlier = self.unnumbered.range(..revision).flat_map(|(_, changes)| changes);
        let first = State { revision: revision - 1, ..self.first };
        earlier.fold(first, |state, (change, _)| state.after(*change))
    }

    /// Checks that the model can reproduce every response whose revision is `first.revision`.
    fn check_answers(&mut self, first: State) -> Result<(), String> {
        let revision = first.revision;
        self.check_past(revision)?;
        let mut states = vec![first];
        for (change, _) in self.unnumbered.get(&revision).into_iter().flatten() {
            states.push(states[states.len() - 1].after(*change));
        }
        let maybe = self.maybe_compacted.iter().filter(|target| **target <= revision);
        let hidden: Vec<State> =
            maybe.map(|compacted| State { compacted: *compacted, ..first }).collect();
        for at in self.answered.get(&revision).into_iter().flatten() {
            let operation = &self.operations[*at];
            let (_, answer) = operation.returned().expect("the list has only answered operations");
            let hidden = hidden.iter().filter(|_| is_compacted(answer));
            let mut expected = None;
            let fits = states.iter().chain(hidden).any(|state| {
                self.answers += 1;
                let outcome = self.timeline.model.outcome(*state, operation);
                let fits = same(&outcome.answer, answer) && outcome.changes.is_empty();
                expected.get_or_insert(outcome.answer);
                fits
            });
            if !fits {
                return Err(format!("{operation:#?}\nshould have returned {expected:?}"));
            }
        }
        Ok(())
    }

    /// Checks the historical reads that asked for `revision`. Doing so early lets the search
    /// discard a wrong guess at once. The reads are checked again, in full, at the later revision
    /// at which they were answered.
    fn check_past(&mut self, revision: i64) -> Result<(), String> {
        // Skip the permission check by using the initial auth state, in which authentication is
        // off. A read's permission depends on when it was sent, not on the past revision that it
        // reads.
        let state = State { revision, ..self.first };
        for at in self.past.get(&revision).into_iter().flatten() {
            let operation = &self.operations[*at];
            self.answers += 1;
            let outcome = self.timeline.model.outcome(state, operation);
            if let Some((_, Answer::Range(received))) = operation.returned()
                && let Answer::Range(now) = &outcome.answer
                && (&now.kvs, now.count) != (&received.kvs, received.count)
            {
                return Err(format!("{operation:#?}\nshould have returned {now:?}"));
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Timeline {
        let mut steps = Vec::new();
        let mut state = self.first;
        for revision in self.first.revision..=self.last {
            state.revision = revision;
            let maker = usize::try_from(revision - self.first.revision - 1).ok();
            let owner = maker.map(|place| self.makers[place]);
            steps.push(Step { state, owner });
            for (change, owner) in self.unnumbered.get(&revision).into_iter().flatten() {
                state = state.after(*change);
                steps.push(Step { state, owner: *owner });
            }
        }
        self.timeline.steps = steps;
        self.timeline.maybe_compacted = self.maybe_compacted;
        self.timeline
    }
}

fn violation<T>(what: String) -> Result<T, Verdict> {
    Err(Verdict::violation(what))
}

/// Calls `show` for every key-value pair in `answer`.
fn each_shown<'a>(answer: &'a Answer, show: &mut impl FnMut(&'a KeyValue)) {
    fn of_txn<'a>(txn: &'a TxnResponse, show: &mut impl FnMut(&'a KeyValue)) {
        for response in &txn.responses {
            match response {
                ResponseOp::Range(response) => response.kvs.iter().for_each(&mut *show),
                ResponseOp::Put(response) => response.prev_kv.iter().for_each(&mut *show),
                ResponseOp::DeleteRange(response) => {
                    response.prev_kvs.iter().for_each(&mut *show);
                }
                ResponseOp::Txn(inner) => of_txn(inner, show),
            }
        }
    }
    match answer {
        Answer::Written(Response::Put(response)) => response.prev_kv.iter().for_each(show),
        Answer::Written(Response::DeleteRange(response)) => {
            response.prev_kvs.iter().for_each(show);
        }
        Answer::Written(Response::Txn(response)) | Answer::ReadTxn(response) => {
            of_txn(response, show);
        }
        Answer::Written(
            Response::Compact(_)
            | Response::LeaseGrant(_)
            | Response::LeaseRevoke(_)
            | Response::LeaseCheckpoint(_)
            | Response::Alarm(_)
            | Response::HashCheck(_)
            | Response::HashReport(_)
            | Response::Auth(_),
        )
        | Answer::Refused { .. } => {}
        Answer::Range(response) => response.kvs.iter().for_each(show),
    }
}
