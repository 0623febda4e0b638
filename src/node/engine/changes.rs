//! Changes of the membership that callers wait for.
//!
//! A change can enter the log only in the term in which it was submitted. Once this member applies
//! an entry of a later term, any change that is neither done nor in progress is lost, and is
//! submitted again. So a change survives a leader change, and is made only once.

use crate::raft::{Change, ChangeError, Configuration, Refusal, RequestId, Term};

use super::super::error::RequestError;
use super::pending::{Pending, Tick};

/// Maximum number of waiting membership changes. More are refused.
const WAITING_MAX: usize = 64;

/// One caller's changes.
#[derive(Debug)]
struct Request {
    changes: Vec<Change>,
    /// The id and the term of the last submission.
    submitted: Option<(RequestId, Term)>,
    /// The request is not resubmitted before this tick.
    retry_at: Tick,
    /// The leader's last refusal of this membership change, if a retry may succeed.
    postponed: Option<ChangeError>,
}

impl Request {
    fn is(&self, id: RequestId) -> bool {
        self.submitted.is_some_and(|(submitted, _)| submitted == id)
    }
}

/// The membership changes that callers wait for.
#[derive(Debug)]
pub(crate) struct Changes<T>(Pending<Request, T>);

impl<T> Changes<T> {
    pub(crate) fn new() -> Self {
        Self(Pending::default())
    }

    /// How many callers wait.
    pub(crate) fn count(&self) -> usize {
        self.0.count()
    }

    /// Queues a request to make all membership `changes` in one step. If the queue is full, returns
    /// the reply channel as the error.
    pub(crate) fn add(&mut self, changes: Vec<Change>, reply: T, deadline: Tick) -> Result<(), T> {
        if self.0.count() >= WAITING_MAX {
            return Err(reply);
        }
        let request = Request { changes, submitted: None, retry_at: 0, postponed: None };
        self.0.add(request, reply, deadline);
        Ok(())
    }

    /// The next change to submit to the leader of `term`, each time under a fresh id.
    pub(crate) fn next_due(
        &mut self,
        now: Tick,
        term: Term,
        fresh_id: impl FnOnce() -> RequestId,
    ) -> Option<(RequestId, Vec<Change>)> {
        let due = |request: &&mut Request| request.submitted.is_none() && request.retry_at <= now;
        let request = self.0.requests_mut().find(due)?;
        let id = fresh_id();
        request.submitted = Some((id, term));
        Some((id, request.changes.clone()))
    }

    /// Handles the leader's refusal of a change. Returns the outcome, or `None` if the change will
    /// be retried.
    pub(crate) fn refused(
        &mut self,
        id: RequestId,
        why: Refusal,
        now: Tick,
    ) -> Option<(T, Result<(), RequestError>)> {
        let outcome = match why {
            Refusal::NotLeader
            | Refusal::Transferring
            | Refusal::Busy
            | Refusal::Change(ChangeError::InProgress | ChangeError::LeaderNotReady) => {
                let request = self.0.requests_mut().find(|request| request.is(id))?;
                request.submitted = None;
                request.retry_at = now + 1;
                if let Refusal::Change(why) = why {
                    request.postponed = Some(why);
                }
                return None;
            }
            // A change that is already in effect succeeds, so that retries are idempotent.
            Refusal::Change(ChangeError::NoChange) => Ok(()),
            Refusal::Change(why) => Err(RequestError::Change(why)),
        };
        self.0.take_first(|request| request.is(id)).map(|reply| (reply, outcome))
    }

    /// Completes the request that produced the applied `config`, and returns its reply channel.
    pub(crate) fn applied(&mut self, config: &Configuration) -> Option<T> {
        let id = config.request.filter(|_| !config.is_joint())?;
        self.0.take_first(|request| request.is(id))
    }

    /// Marks lost changes for resubmission, before the first entry of `term` is applied. `config`
    /// is the configuration at that entry. A change is lost if it was submitted in an earlier term
    /// and is not in progress.
    pub(crate) fn on_new_term(&mut self, term: Term, config: &Configuration) {
        for request in self.0.requests_mut() {
            if let Some((id, submitted_in)) = request.submitted
                && submitted_in < term
                && config.request != Some(id)
            {
                request.submitted = None;
            }
        }
    }

    /// Removes the requests whose outcome is unknown, because a snapshot with `config` replaced
    /// entries that were not applied here.
    pub(crate) fn take_unknown(&mut self, config: &Configuration) -> Vec<T> {
        let hidden = self
            .0
            .take(|request| request.submitted.is_some_and(|(id, _)| config.request != Some(id)));
        hidden.into_iter().map(|(_, reply)| reply).collect()
    }

    /// Returns the requests that have expired, with their errors.
    pub(crate) fn expired(&mut self, now: Tick) -> Vec<(T, RequestError)> {
        let why = |request: &Request| match (request.submitted, request.postponed) {
            (None, Some(why)) => RequestError::Change(why),
            (Some(_), _) | (None, None) => RequestError::Timeout,
        };
        self.0.expired(now).into_iter().map(|(request, reply)| (reply, why(&request))).collect()
    }
}
