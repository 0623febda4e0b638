//! The space that is reserved (charged) for this member's commands in flight.
//!
//! A charge lasts until the store's size includes the command, or the command can no longer be
//! committed. So it outlasts a cancellation or a timeout, after which the command may still commit.

use std::collections::VecDeque;
use std::sync::Mutex;

use tokio::sync::Notify;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::node::client::reply::Applied;
use crate::node::error::RequestError;
use crate::os::sync::MutexExt;
use crate::testpoints::mutate;

use super::rules::{Charge, Decision, Level};

type Outcome = Result<Applied, RequestError>;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    state: Mutex<State>,
    /// Wakes the first command that waits for space, when a reservation is released.
    pub(super) released: Notify,
}

#[derive(Debug, Default)]
struct State {
    in_flight_bytes: u64,
    /// The part of `in_flight_bytes` for commands that failed with an unknown outcome. It stays
    /// reserved until this member has caught up.
    doubtful_bytes: u64,
    /// Commands that their callers have cancelled, oldest first. The limit on commands in flight
    /// still counts them, and so bounds this queue.
    abandoned: VecDeque<(oneshot::Receiver<Outcome>, u64)>,
    /// The number of commands that wait for space. New commands queue behind them.
    waiting: usize,
}

impl State {
    fn settle(&mut self, bytes: u64, outcome: Option<&Outcome>) {
        let is_doubtful = matches!(outcome, Some(Err(error)) if !error.is_definite());
        mutate!(TimedOutWriteUncharged => let is_doubtful = false);
        if is_doubtful {
            self.doubtful_bytes += bytes;
        } else {
            self.in_flight_bytes -= bytes;
        }
    }

    fn sweep(&mut self) {
        while let Some((outcome, bytes)) = self.abandoned.front_mut() {
            let (outcome, bytes) = (outcome.try_recv(), *bytes);
            if matches!(outcome, Err(TryRecvError::Empty)) {
                return;
            }
            self.abandoned.pop_front();
            self.settle(bytes, outcome.as_ref().ok());
        }
    }
}

impl Ledger {
    /// Reserves space for a command if it fits the quota. The space usage (`level`) is read under
    /// the ledger's lock. So a command that is being applied might be counted twice, but is never
    /// missed.
    pub(super) fn charge(
        &self,
        charge: Charge,
        has_queued: bool,
        level: impl FnOnce() -> Level,
    ) -> Result<Charged<'_>, Decision> {
        let mut state = self.state.locked();
        state.sweep();
        match level().decide(charge, state.in_flight_bytes) {
            Decision::Propose if state.waiting > 0 && !has_queued => Err(Decision::Wait),
            Decision::Propose => {
                state.in_flight_bytes += charge.worst_bytes;
                Ok(Charged { ledger: self, bytes: charge.worst_bytes, outcome: None })
            }
            other => Err(other),
        }
    }

    pub(super) fn free_of_charge(&self) -> Charged<'_> {
        Charged { ledger: self, bytes: 0, outcome: None }
    }

    /// Counts a command as waiting until the returned guard is dropped.
    pub(super) fn queue(&self) -> Queued<'_> {
        self.state.locked().waiting += 1;
        Queued(self)
    }

    pub(super) fn doubtful_bytes(&self) -> u64 {
        self.state.locked().doubtful_bytes
    }

    /// Releases `bytes` reserved for commands of unknown outcome, after the member has caught up.
    pub(super) fn resolve(&self, bytes: u64) {
        let mut state = self.state.locked();
        state.doubtful_bytes -= bytes;
        state.in_flight_bytes -= bytes;
    }

    /// Settles the space reservations of commands that finished after their callers cancelled. This
    /// also drops the commands' results, which might keep compacted history in memory.
    pub(super) fn sweep(&self) {
        self.state.locked().sweep();
    }
}

pub(super) struct Queued<'a>(&'a Ledger);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.state.locked().waiting -= 1;
    }
}

/// A guard for the quota space that is reserved for one command. Dropping the guard without calling
/// [`until`](Self::until) releases the space.
#[derive(Debug)]
pub(crate) struct Charged<'a> {
    ledger: &'a Ledger,
    bytes: u64,
    outcome: Option<oneshot::Receiver<Outcome>>,
}

impl Charged<'_> {
    /// Waits for the `outcome` of the proposed command. If this future is cancelled, the space
    /// stays reserved until the outcome arrives.
    pub(crate) async fn until(mut self, outcome: oneshot::Receiver<Outcome>) -> Outcome {
        let outcome = self.outcome.insert(outcome).await.unwrap_or(Err(RequestError::Stopped));
        self.outcome = None;
        self.settle(Some(&outcome));
        outcome
    }

    fn settle(&mut self, outcome: Option<&Outcome>) {
        let bytes @ 1.. = std::mem::take(&mut self.bytes) else { return };
        let mut state = self.ledger.state.locked();
        mutate!(CancelledWriteUncharged => self.outcome = None);
        match self.outcome.take() {
            Some(pending) => state.abandoned.push_back((pending, bytes)),
            None => state.settle(bytes, outcome),
        }
        if state.waiting > 0 {
            self.ledger.released.notify_one();
        }
    }
}

impl Drop for Charged<'_> {
    fn drop(&mut self) {
        self.settle(None);
    }
}
