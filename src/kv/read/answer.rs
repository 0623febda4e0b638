//! The answer to a command: its outcome, and the keys that it read or deleted. The keys are
//! collected afterwards, and only on the member whose client waits for them.
//!
//! A command thus locks the store only while it makes its changes, and a long answer is read in
//! steps like any other read. Later commands cannot change the answer, because it reads at a fixed
//! [`Revision`] and pins the history that it still needs.
//!
//! [`Revision`]: crate::kv::store::revision::Revision

use crate::kv::command::Command;
use crate::kv::store::Store;
use crate::kv::store::pins::Pin;
use crate::kv::store::revision::Revision;
use crate::kv::txn::{self, Plan, Step};
use crate::kv::types::{DeleteRangeRequest, RequestOp, Response, ResponseOp};

use super::found::Found;
use super::outline::{Notes, Outline};
use super::range::RangeScan;

/// The maximum number of response keys that are read while a command is applied. A response with
/// more keys is completed later, in steps.
pub(crate) const AT_ONCE_KEYS: usize = 128;

/// The answer to an applied command.
#[derive(Debug)]
pub enum Answer {
    /// The complete answer.
    Ready(Response<Found>),
    /// An answer whose keys have yet to be collected.
    Pending(Box<AnswerScan>),
}

impl Answer {
    /// Builds a command's response from the data recorded while it was applied. Reads up to
    /// `keys_max` keys now, and returns `Pending` if more remain.
    pub(crate) fn begin(outline: Outline, notes: Notes, store: &Store, keys_max: usize) -> Self {
        let mut ranges = Ranges::unpinned(notes.scans);
        if !ranges.step(store, keys_max) {
            ranges.pin(store);
            return Self::Pending(Box::new(AnswerScan { outline, ranges }));
        }
        Self::Ready(respond(outline, ranges))
    }

    /// Reads the whole answer in one step. `store` is the one to which the command was applied.
    pub fn read(self, store: &Store) -> Result<Response, AnswerLost> {
        match self {
            Self::Ready(response) => Ok(response.listed()),
            Self::Pending(mut scan) => {
                let done = scan.step(store, usize::MAX)?;
                assert!(done, "an unlimited step finishes the scan");
                Ok(scan.collect().listed())
            }
        }
    }
}

/// The command was applied, but the keys of its response can no longer be read: a snapshot has
/// replaced the store, or the history that held those keys was freed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response was lost when a snapshot replaced the store")]
pub struct AnswerLost;

/// A response to an applied command whose keys still have to be read from the store, in steps.
#[derive(Debug)]
pub struct AnswerScan {
    outline: Outline,
    ranges: Ranges,
}

impl AnswerScan {
    /// Reads up to `keys_max` more keys. True if none are left.
    pub fn step(&mut self, store: &Store, keys_max: usize) -> Result<bool, AnswerLost> {
        if !self.ranges.are_of(store) {
            return Err(AnswerLost);
        }
        Ok(self.ranges.step(store, keys_max))
    }

    /// The size in memory of the keys that were read so far.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.ranges.held_bytes()
    }

    /// Begins to estimate the memory that the complete response will need.
    pub(crate) fn estimate(&self) -> Estimate {
        self.ranges.estimate()
    }

    /// Whether [`Self::collect`] is slow because it has to sort.
    pub(crate) fn is_long_to_sort(&self) -> bool {
        self.ranges.are_long_to_sort()
    }

    /// The answer, once [`Self::step`] has returned true.
    pub fn collect(self) -> Response<Found> {
        respond(self.outline, self.ranges)
    }
}

/// Measures the size of the response to a read, or to a command as if it were applied now. It runs
/// the same scans but keeps no keys.
#[derive(Debug)]
pub(crate) struct Estimate {
    ranges: Ranges,
}

impl Estimate {
    /// Whether the response size of `command` must be estimated, because one of its operations may
    /// return more than one key.
    pub(crate) fn is_due(command: &Command) -> bool {
        match command {
            Command::Put(_)
            | Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::HashCheck(_)
            | Command::HashReport(_)
            | Command::Auth(_) => false,
            Command::DeleteRange(request) => lists_range(request),
            Command::Txn(request) => reads_ranges(&request.success, &request.failure),
        }
    }

    /// Begins to estimate the memory of the response to `command`. Returns `None` if the command
    /// reads no key range, or would be rejected.
    pub(crate) fn new(command: &Command, store: &Store) -> Option<Self> {
        let mut notes = Notes::default();
        match command {
            Command::Put(_)
            | Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::HashCheck(_)
            | Command::HashReport(_)
            | Command::Auth(_) => return None,
            Command::DeleteRange(request) => note_deletion(request, store, &mut notes),
            Command::Txn(request) => {
                note_ranges(&txn::plan(store, request).ok()?, store, &mut notes);
            }
        }
        (!notes.scans.is_empty()).then(|| Ranges::new(notes.scans, store).estimate())
    }

    /// Begins to measure the results of `scans`. `pin` holds the history that they read.
    fn of(pin: Option<Pin>, scans: &[RangeScan]) -> Self {
        let scans = scans.iter().map(RangeScan::measuring).collect();
        Self { ranges: Ranges { pin, scans, done: 0, done_bytes: 0 } }
    }

    /// Looks at up to `keys_max` more keys. True if none are left, or if the store was replaced.
    pub(crate) fn step(&mut self, store: &Store, keys_max: usize) -> bool {
        !self.ranges.are_of(store) || self.ranges.step(store, keys_max)
    }

    /// The size in memory of the keys that were found so far.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.ranges.held_bytes()
    }

    /// The peak memory of the response while it is collected, before it is sorted and truncated.
    pub(crate) fn peak_bytes(&self) -> u64 {
        self.ranges.scans.iter().map(RangeScan::peak_bytes).sum()
    }
}

impl RangeScan {
    /// Begins to estimate the memory that the result of this range scan will need.
    pub(crate) fn estimate(&self) -> Estimate {
        Estimate::of(self.pin.clone(), std::slice::from_ref(self))
    }
}

/// Whether any of these operations, at any depth, may find more than one key.
fn reads_ranges(success: &[RequestOp], failure: &[RequestOp]) -> bool {
    success.iter().chain(failure).any(|op| match op {
        RequestOp::Put(_) => false,
        RequestOp::Range(request) => !request.range_end.is_empty() && !request.count_only,
        RequestOp::DeleteRange(request) => lists_range(request),
        RequestOp::Txn(inner) => reads_ranges(&inner.success, &inner.failure),
    })
}

fn lists_range(request: &DeleteRangeRequest) -> bool {
    request.prev_kv && !request.range_end.is_empty()
}

fn note_ranges(plan: &Plan<'_>, store: &Store, notes: &mut Notes) {
    for step in &plan.steps {
        match step {
            Step::Inner(inner) => note_ranges(inner, store, notes),
            Step::Op(RequestOp::Range(request)) => {
                notes.scans.extend(RangeScan::unpinned(request.clone(), store));
            }
            Step::Op(RequestOp::DeleteRange(request)) => note_deletion(request, store, notes),
            Step::Op(RequestOp::Put(_) | RequestOp::Txn(_)) => {}
        }
    }
}

fn note_deletion(request: &DeleteRangeRequest, store: &Store, notes: &mut Notes) {
    if lists_range(request) {
        notes.deletion(request, store, Revision::end_of(store.revision));
    }
}

/// Range scans that run one after the other, and share one pin on the history that they read.
#[derive(Debug)]
pub(crate) struct Ranges {
    pin: Option<Pin>,
    scans: Vec<RangeScan>,
    done: usize,
    /// The size in memory of the finished scans.
    done_bytes: u64,
}

impl Ranges {
    pub(crate) fn new(scans: Vec<RangeScan>, store: &Store) -> Self {
        let mut ranges = Self::unpinned(scans);
        ranges.pin(store);
        ranges
    }

    /// Groups `scans` without pinning their history against compaction. The caller must finish or
    /// pin them before the store changes.
    fn unpinned(scans: Vec<RangeScan>) -> Self {
        Self { pin: None, scans, done: 0, done_bytes: 0 }
    }

    pub(crate) fn estimate(&self) -> Estimate {
        Estimate::of(self.pin.clone(), &self.scans)
    }

    fn pin(&mut self, store: &Store) {
        let floor = self.scans.iter().map(RangeScan::floor).min();
        self.pin = floor.map(|floor| store.pins.pin(floor));
    }

    /// Whether the scans can continue in `store`. True if all have finished, or if their history is
    /// still pinned in that store.
    pub(super) fn are_of(&self, store: &Store) -> bool {
        self.done == self.scans.len() || self.pin.as_ref().is_some_and(|pin| pin.is_of(&store.pins))
    }

    pub(crate) fn step(&mut self, store: &Store, keys_max: usize) -> bool {
        let mut left = keys_max.max(1);
        while let Some(scan) = self.scans.get_mut(self.done) {
            if !scan.step_within(store, &mut left) {
                return false;
            }
            self.done_bytes += scan.held_bytes();
            self.done += 1;
        }
        true
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        let current = self.scans.get(self.done);
        self.done_bytes + current.map_or(0, RangeScan::held_bytes)
    }

    pub(super) fn are_long_to_sort(&self) -> bool {
        self.scans.iter().any(RangeScan::is_long_to_sort)
    }

    /// Returns the finished scans in order, and stops protecting their history from compaction.
    pub(crate) fn finish(self) -> impl Iterator<Item = RangeScan> {
        assert!(self.done == self.scans.len(), "`finish` was called before the last step");
        self.scans.into_iter()
    }
}

fn respond(outline: Outline, ranges: Ranges) -> Response<Found> {
    match outline.fill(&mut ranges.finish()) {
        ResponseOp::Put(put) => Response::Put(put),
        ResponseOp::DeleteRange(deletion) => Response::DeleteRange(deletion),
        ResponseOp::Txn(txn) => Response::Txn(txn),
        ResponseOp::Range(_) => unreachable!("a range read is applied only inside a transaction"),
    }
}
