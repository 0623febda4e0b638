//! Deletes the keys of calls that were cancelled while they waited for a lock or an election.
//!
//! Such a key is deleted at some later time. By then its client may have retried at another member,
//! with the same lease and so the same key, and may own the lock. Two rules protect that key.
//! First, a retry writes the key again, and a deletion applies only if no call has written it
//! since. Second, a cancelled retry never deletes the key of an owner.
//!
//! A deletion is never dropped, because a dead waiter's key would hold the lock until its lease
//! ends. New calls are refused instead while the backlog is large. So the backlog exceeds its limit
//! only by what the calls in progress already hold.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tracing::debug;

use crate::handlers::{Caller, Error, Server};
use crate::kv::{Compare, CompareResult, CompareTarget, RequestOp, TxnRequest, prefix_end};
use crate::node::RequestError;
use crate::os::sync::MutexExt;

use super::{Place, created_at, deletion};

/// The backlog at which new calls are refused. It holds the keys of about 60,000 calls.
pub(super) const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// The memory of a claim in the backlog, without its key and its prefix.
const CLAIM_BYTES: usize = 256;

/// Maximum number of concurrent deletions. Thousands of calls may be cancelled at once, and the
/// next owner has to wait until the keys ahead of it are deleted.
const DELETIONS_MAX: usize = 64;

/// The pause before a failed deletion is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A client's place in a wait queue, and the revision at which one call wrote the place's key.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) place: Place,
    /// The revision at which the call wrote the key.
    pub(super) written: i64,
}

impl Claim {
    /// Builds the transaction that deletes the key of a cancelled call. It keeps the key in two
    /// cases: another call has written the key since; or the cancelled call was a retry, and the
    /// key is now first in the wait queue.
    fn withdrawal(&self) -> TxnRequest {
        let Self { place: Place { prefix, key, created }, written } = self;
        let mut success = vec![deletion(key)];
        if written != created {
            let is_first = Compare {
                range_end: prefix_end(prefix),
                result: CompareResult::Greater,
                ..created_at(prefix, created - 1)
            };
            let unless_first =
                TxnRequest { compare: vec![is_first], success: Vec::new(), failure: success };
            success = vec![RequestOp::Txn(unless_first)];
        }
        let unchanged = Compare { target: CompareTarget::Mod(*written), ..created_at(key, 0) };
        TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }
    }

    fn size_bytes(&self) -> usize {
        CLAIM_BYTES + self.place.prefix.len() + self.place.key.len()
    }
}

/// What a cancelled call leaves to be done.
enum Remains {
    /// A key to delete.
    Key(Claim),
    /// A write in flight. Its outcome shows whether there is a key to delete.
    Write { rest: BoxFuture<'static, ()>, bytes: usize },
}

/// The backlog of cancelled calls. Clones share it.
#[derive(Clone)]
pub(in super::super) struct Abandoned(Arc<Backlog>);

struct Backlog {
    sender: mpsc::UnboundedSender<Remains>,
    /// The task takes the receiver, so that the backlog is freed when the task ends.
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Remains>>>,
    bytes: AtomicUsize,
}

impl Default for Abandoned {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let receiver = Mutex::new(Some(receiver));
        Self(Arc::new(Backlog { sender, receiver, bytes: AtomicUsize::new(0) }))
    }
}

impl Abandoned {
    /// Rejects a new call while the backlog is at its limit.
    pub(super) fn refuse_when_full(&self) -> Result<(), Error> {
        if self.0.bytes.load(Ordering::Relaxed) >= BACKLOG_BYTES_MAX {
            return Err(RequestError::TooManyRequests.into());
        }
        Ok(())
    }

    fn add(&self, remains: Remains) {
        let bytes = match &remains {
            Remains::Key(claim) => claim.size_bytes(),
            Remains::Write { bytes, .. } => *bytes,
        };
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        // Sending fails only after the member has stopped.
        drop(self.0.sender.send(remains));
    }

    /// Returns a guard for a waiting call.
    pub(super) fn waiting(&self, claim: Claim) -> Waiting {
        Waiting { claim: Some(claim), abandoned: self.clone() }
    }

    /// Runs `write`, whose request has `request_bytes`. If the call is cancelled, the write goes on
    /// in the background, and its result is dropped there, with any [`Waiting`] in it.
    pub(super) async fn finish<T: Send + 'static>(
        &self,
        request_bytes: usize,
        write: BoxFuture<'static, T>,
    ) -> T {
        let bytes = request_bytes + size_of_val(&*write);
        let mut in_flight = InFlight { write: Some(write), bytes, abandoned: self };
        let result = in_flight.write.as_mut().expect("it was just set").await;
        in_flight.write = None;
        result
    }
}

/// A guard that hands an unfinished write to the backlog when dropped.
struct InFlight<'a, T: 'static> {
    write: Option<BoxFuture<'static, T>>,
    bytes: usize,
    abandoned: &'a Abandoned,
}

impl<T: 'static> Drop for InFlight<'_, T> {
    fn drop(&mut self) {
        if let Some(write) = self.write.take() {
            self.abandoned.add(Remains::Write { rest: write.map(drop).boxed(), bytes: self.bytes });
        }
    }
}

/// A guard that queues a waiter's key for deletion when dropped, unless [`Self::keep`] is called.
pub(super) struct Waiting {
    claim: Option<Claim>,
    abandoned: Abandoned,
}

impl Waiting {
    /// Disarms the guard, so that dropping it does not delete the client's key. Call this when the
    /// client has won the lock or election, or when the key is gone.
    pub(super) fn keep(mut self) {
        self.claim = None;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take() {
            self.abandoned.add(Remains::Key(claim));
        }
    }
}

impl Server {
    /// Deletes the keys of clients that disconnected while they waited for a lock or an election.
    /// Never returns. Panics if it is called twice for one member.
    pub async fn delete_abandoned_keys(self) {
        let backlog = &self.abandoned.0;
        let mut arrivals = backlog.receiver.locked().take().expect("a member runs this task once");
        let mut claims = VecDeque::new();
        // Writes in flight have no limit here: they hold admission that the deletions may need.
        let (mut writes, mut deletions) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            while deletions.len() < DELETIONS_MAX
                && let Some(claim) = claims.pop_front()
            {
                deletions.push(self.withdraw(claim));
            }
            if claims.is_empty() {
                claims.shrink_to_fit();
            }
            let freed_bytes = tokio::select! {
                // Poll in a fixed order, because the simulator needs deterministic runs.
                biased;
                Some(bytes) = writes.next() => bytes,
                Some(bytes) = deletions.next() => bytes,
                Some(remains) = arrivals.recv() => {
                    match remains {
                        Remains::Key(claim) => claims.push_back(claim),
                        Remains::Write { rest, bytes } => writes.push(rest.map(move |()| bytes)),
                    }
                    continue;
                }
            };
            backlog.bytes.fetch_sub(freed_bytes, Ordering::Relaxed);
        }
    }

    /// Proposes the withdrawal of `claim` until it is applied, and returns the claim's size. A
    /// repetition is harmless, because the withdrawal names the revision that it may delete.
    async fn withdraw(&self, claim: Claim) -> usize {
        while let Err(error) = self.write(&Caller::member(), claim.withdrawal()).await {
            debug!(?error, "could not delete the key of a cancelled lock or election call");
            if matches!(error, Error::Request(RequestError::TooLarge | RequestError::Stopped)) {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        claim.size_bytes()
    }
}
