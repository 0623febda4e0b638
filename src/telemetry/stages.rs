//! Measures how long a request spends in each stage, for the log of slow requests and for traces.
//!
//! The layers between the client port and the state machine call [`enter`] when a request reaches
//! its next stage. The measurements are task-local, so no layer has to pass them on, and failed or
//! cancelled requests are measured too. Outside a request's task, [`enter`] has no effect.
//!
//! Every request is measured, so a stage change is kept cheap: one clock reading and no allocation.
//! For a traced request, the order and times of its stages are kept as well ([`Path`]).

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

/// The present stage of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Receiving the request from the client.
    Arrival,
    /// Waiting for write admission.
    Admission,
    /// Waiting for a read index, and for this member to apply up to it.
    ReadIndex,
    /// The request waits for its entry to be replicated, and then in the apply queue.
    Commit,
    /// The state machine is applying the request's batch.
    Apply,
    /// Anything else: hashing a password, reading the store, waiting for response memory, encoding.
    Other,
}

const COUNT: usize = Stage::Other as usize + 1;

/// The maximum number of spans in a [`Path`]. It bounds the memory of a request that keeps
/// retrying. Once the limit is reached, the last span lasts until the request ends.
const SPANS_MAX: usize = 64;

tokio::task_local! {
    static CURRENT: Cell<Stages>;
    /// The stage spans of this task's request. Set only if the request is traced.
    static PATH: RefCell<Path>;
}

/// How long one request has been in each stage so far.
#[derive(Clone, Copy, Debug)]
pub struct Stages {
    stage: Stage,
    since: Instant,
    spent_us: [u32; COUNT],
    received_bytes: u32,
    is_traced: bool,
}

impl Stages {
    /// Starts measuring a request that begins to arrive.
    pub fn begin(at: Instant) -> Self {
        let spent_us = [0; COUNT];
        Self { stage: Stage::Arrival, since: at, spent_us, received_bytes: 0, is_traced: false }
    }

    /// Runs `work`, and records in `self` the time spent in each request stage that it enters.
    pub fn during<R>(&mut self, work: impl FnOnce() -> R) -> R {
        let noted = || (work(), CURRENT.with(Cell::get));
        let (done, stages) = CURRENT.sync_scope(Cell::new(*self), noted);
        *self = stages;
        done
    }

    /// Enters `stage` at the time `at`.
    #[must_use]
    pub(crate) fn entering(mut self, stage: Stage, at: Instant) -> Self {
        let spent = at.saturating_duration_since(self.since).as_micros();
        let total = &mut self.spent_us[self.stage as usize];
        *total = total.saturating_add(u32::try_from(spent).unwrap_or(u32::MAX));
        Self { stage, since: self.since.max(at), ..self }
    }

    /// Like [`Self::entering`], but also records a span if the request is traced. Must be called in
    /// the request's task.
    fn passing(self, stage: Stage, at: Instant) -> Self {
        if self.is_traced {
            update_path(|path| path.enter(stage, at));
        }
        self.entering(stage, at)
    }

    /// The time spent in `stage`, up to the last stage change.
    pub(crate) fn spent(&self, stage: Stage) -> Duration {
        Duration::from_micros(self.spent_us[stage as usize].into())
    }

    /// The bytes of the request body that have been received.
    pub(crate) fn received_bytes(&self) -> u32 {
        self.received_bytes
    }
}

/// The time span that a request spent in one stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StageSpan {
    /// The stage.
    pub(crate) stage: Stage,
    /// When the stage began.
    pub(crate) began: Instant,
    /// When the next stage began, or the request ended.
    pub(crate) ended: Instant,
    /// The index of the log entry whose commit the request waited for.
    pub(crate) entry: Option<u64>,
}

/// The stages of one request, in their order.
#[derive(Debug, Default)]
pub(crate) struct Path(Vec<StageSpan>);

impl Path {
    /// Starts recording the stages of a request that began to arrive at the time `at`.
    pub(crate) fn begin(at: Instant) -> Self {
        let mut path = Self::default();
        path.enter(Stage::Arrival, at);
        path
    }

    /// Runs `work`, and records the request stages that it enters in `self` and in `stages`.
    pub(crate) fn during<R>(&mut self, stages: &mut Stages, work: impl FnOnce() -> R) -> R {
        stages.is_traced = true;
        let noted = || (stages.during(work), PATH.with(RefCell::take));
        let (done, path) = PATH.sync_scope(RefCell::new(std::mem::take(self)), noted);
        *self = path;
        done
    }

    /// Ends the request at the time `at`, and returns its spans.
    pub(crate) fn end(mut self, at: Instant) -> Vec<StageSpan> {
        self.leave(at);
        self.0
    }

    fn enter(&mut self, stage: Stage, at: Instant) {
        if self.0.len() < SPANS_MAX {
            let began = self.leave(at);
            self.0.push(StageSpan { stage, began, ended: began, entry: None });
        }
    }

    /// Ends the last span at the time `at`, or at its start if that is later. Returns the end time.
    fn leave(&mut self, at: Instant) -> Instant {
        let Some(last) = self.0.last_mut() else { return at };
        last.ended = at.max(last.began);
        last.ended
    }
}

/// Records that this task's request enters `stage` now.
pub(crate) fn enter(stage: Stage) {
    change(|stages| stages.passing(stage, Instant::now()));
}

/// Records that this task's request entered `stage` at the time `at`.
pub(crate) fn enter_at(stage: Stage, at: Instant) {
    change(|stages| stages.passing(stage, at));
}

/// Records that this task's request is committed, as the entry at `index`.
pub(crate) fn committed_at(index: u64) {
    change(|stages| {
        if stages.is_traced {
            update_path(|path| {
                if let Some(last) = path.0.last_mut() {
                    last.entry = Some(index);
                }
            });
        }
        stages
    });
}

/// Records that `bytes` more of the body have arrived.
pub(crate) fn received(bytes: usize) {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    change(|stages| Stages {
        received_bytes: stages.received_bytes.saturating_add(bytes),
        ..stages
    });
}

fn change(by: impl FnOnce(Stages) -> Stages) {
    // Ignore the error, which means that this task is not serving a request.
    let _ = CURRENT.try_with(|current| current.set(by(current.get())));
}

#[cold]
fn update_path(by: impl FnOnce(&mut Path)) {
    // This cannot fail: callers have checked `is_traced`, so `PATH` is set.
    let _ = PATH.try_with(|path| by(&mut path.borrow_mut()));
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn elapsed_time_is_added_to_the_stage_that_the_request_is_in() {
        let start = Instant::now();
        let mut stages = Stages::begin(start);
        stages.during(|| {
            received(70);
            enter_at(Stage::Commit, start + 2 * MS);
        });
        stages.during(|| {
            enter_at(Stage::Apply, start + 7 * MS);
            enter_at(Stage::Other, start + 8 * MS);
            received(7);
        });
        let ended = stages.entering(Stage::Other, start + 12 * MS);
        let spent = |stage| ended.spent(stage).as_millis();
        assert_eq!([Stage::Arrival, Stage::Commit, Stage::Apply].map(spent), [2, 5, 1]);
        assert_eq!([Stage::Admission, Stage::ReadIndex, Stage::Other].map(spent), [0, 0, 4]);
        assert_eq!(ended.received_bytes(), 77);
    }

    #[test]
    fn request_stage_that_ends_before_it_began_has_zero_duration() {
        let start = Instant::now();
        let stages = Stages::begin(start + 5 * MS).entering(Stage::Apply, start);
        let ended = stages.entering(Stage::Other, start + 6 * MS);
        assert_eq!((ended.spent(Stage::Arrival), ended.spent(Stage::Apply)), (Duration::ZERO, MS));
    }

    #[test]
    fn traced_request_records_a_span_for_each_stage() {
        let start = Instant::now();
        let (mut stages, mut path) = (Stages::begin(start), Path::begin(start));
        path.during(&mut stages, || enter_at(Stage::Commit, start + 2 * MS));
        path.during(&mut stages, || {
            committed_at(7);
            enter_at(Stage::Apply, start + 5 * MS);
            enter_at(Stage::Other, start + 4 * MS);
        });
        assert_eq!(stages.spent(Stage::Commit), 3 * MS);
        let span = |stage, from: u32, to: u32, entry| {
            let (began, ended) = (start + from * MS, start + to * MS);
            StageSpan { stage, began, ended, entry }
        };
        let expected = [
            span(Stage::Arrival, 0, 2, None),
            span(Stage::Commit, 2, 5, Some(7)),
            span(Stage::Apply, 5, 5, None),
            span(Stage::Other, 5, 9, None),
        ];
        assert_eq!(path.end(start + 9 * MS), expected);
    }

    #[test]
    fn recording_a_request_stage_outside_a_request_task_has_no_effect() {
        enter(Stage::Commit);
        received(1);
        let mut stages = Stages::begin(Instant::now());
        stages.during(|| ());
        assert_eq!((stages.stage, stages.received_bytes()), (Stage::Arrival, 0));
    }
}
