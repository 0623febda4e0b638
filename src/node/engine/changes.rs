//! Changes of the membership that callers wait for.
//!
//! A change is submitted to the leader of a term, and can enter the log in that term only. Once an
//! entry of a later term is applied here, it is known whether it did. If it is neither done nor in
//! progress by then, it never will be, and is submitted again. So a change survives its leader, and
//! is made once.

use crate::raft::{Change, ChangeError, Configuration, Refusal, RequestId, Term};

use super::super::error::RequestError;
use super::pending::{Pending, Tick};

/// Maximum number of waiting changes. More are refused.
const WAITING_MAX: usize = 64;

/// One caller's changes.
#[derive(Debug)]
struct Request {
    changes: Vec<Change>,
    /// The id and the term of its last submission.
    submitted: Option<(RequestId, Term)>,
    /// It is not submitted again before this.
    retry_at: Tick,
    /// The last refusal, if it may be temporary.
    postponed: Option<ChangeError>,
}

impl Request {
    fn is(&self, id: RequestId) -> bool {
        self.submitted.is_some_and(|(submitted, _)| submitted == id)
    }
}

/// The changes that callers wait for.
#[derive(Debug)]
pub struct Changes<T>(Pending<Request, T>);

impl<T> Changes<T> {
    pub fn new() -> Self {
        Self(Pending::default())
    }

    /// How many callers wait.
    pub fn count(&self) -> usize {
        self.0.count()
    }

    /// Adds `changes`, which are made in one step. Returns the reply channel if too many wait
    /// already.
    pub fn add(&mut self, changes: Vec<Change>, reply: T, deadline: Tick) -> Result<(), T> {
        if self.0.count() >= WAITING_MAX {
            return Err(reply);
        }
        let request = Request { changes, submitted: None, retry_at: 0, postponed: None };
        self.0.add(request, reply, deadline);
        Ok(())
    }

    /// The next change to submit to the leader of `term`, each time under a fresh id.
    pub fn next_due(
        &mut self,
        now: Tick,
        term: Term,
        fresh_id: impl FnOnce() -> RequestId,
    ) -> Option<(RequestId, Vec<Change>)> {
        let due = |one: &&mut Request| one.submitted.is_none() && one.retry_at <= now;
        let one = self.0.requests_mut().find(due)?;
        let id = fresh_id();
        one.submitted = Some((id, term));
        Some((id, one.changes.clone()))
    }

    /// The leader refused a change. Returns the outcome, unless it will be submitted again.
    pub fn refused(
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
                let one = self.0.requests_mut().find(|one| one.is(id))?;
                (one.submitted, one.retry_at) = (None, now + 1);
                if let Refusal::Change(why) = why {
                    one.postponed = Some(why);
                }
                return None;
            }
            // A caller that repeats a request gets the first outcome again.
            Refusal::Change(ChangeError::NoChange) => Ok(()),
            Refusal::Change(why) => Err(RequestError::Change(why)),
        };
        self.0.take_first(|one| one.is(id)).map(|reply| (reply, outcome))
    }

    /// A configuration was applied. Returns the reply channel of the request that led to it.
    pub fn applied(&mut self, config: &Configuration) -> Option<T> {
        let id = config.request.filter(|_| !config.is_joint())?;
        self.0.take_first(|one| one.is(id))
    }

    /// An entry of `term` is about to be applied, and `config` is the configuration there: a change
    /// that was submitted in an earlier term and is not in progress never took effect.
    pub fn on_new_term(&mut self, term: Term, config: &Configuration) {
        for one in self.0.requests_mut() {
            if let Some((id, submitted_in)) = one.submitted
                && submitted_in < term
                && config.request != Some(id)
            {
                one.submitted = None;
            }
        }
    }

    /// A snapshot with `config` replaced entries that were not applied here. Returns the requests
    /// whose outcome was among them.
    pub fn take_unknown(&mut self, config: &Configuration) -> Vec<T> {
        let hidden =
            self.0.take(|one| one.submitted.is_some_and(|(id, _)| config.request != Some(id)));
        hidden.into_iter().map(|(_, reply)| reply).collect()
    }

    /// Returns the requests that have expired, with their errors.
    pub fn expired(&mut self, now: Tick) -> Vec<(T, RequestError)> {
        let why = |one: &Request| match (one.submitted, one.postponed) {
            (None, Some(why)) => RequestError::Change(why),
            (Some(_), _) | (None, None) => RequestError::Timeout,
        };
        self.0.expired(now).into_iter().map(|(one, reply)| (reply, why(&one))).collect()
    }
}
