//! The wait queue shared by locks and elections (etcd: `client/v3/concurrency`). Clients create
//! keys under a common prefix, each attached to a lease. The key with the lowest creation revision
//! belongs to the owner.
//!
//! A waiter watches the key that was created just before its own, so only one waiter wakes when the
//! owner is gone. It also watches its own key, so it notices at once if its lease ends. The
//! creation revision of its key is a fencing token.
//!
//! A call that is cancelled while it waits has its key deleted at some later time. By then its
//! client may have retried at another member, with the same lease and so the same key, and may own
//! the lock. Two rules protect that key. First, a retry writes the key again, and a deletion
//! applies only if no call has written it since. Second, a cancelled retry never deletes the key of
//! an owner.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tracing::debug;

use crate::kv::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, EventKind, Found, KeySet, KeyValue,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseOp, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};
use crate::node::RequestError;
use crate::os::sync::MutexExt;

use super::watch::{Kinds, WatchRequest, WatchResponse, WatchStream};
use super::{Caller, Consistency, Error, Outcome, Server};

/// The maximum number of keys of cancelled calls that are queued for deletion.
const ABANDONED_MAX: usize = 4096;

/// Maximum number of concurrent deletions of abandoned keys. Thousands of calls may be cancelled at
/// once, and the next owner has to wait until the keys ahead of it are deleted.
const DELETIONS_MAX: usize = 64;

/// The TTL in seconds of the lease that a client gets if it supplies none. etcd uses the same TTL.
pub(crate) const SESSION_TTL_S: i64 = 60;

/// A client's place in the wait queue of a lock or an election.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The prefix of all keys in the queue: `<name>/`.
    pub(super) prefix: Bytes,
    /// The client's key in the wait queue: `<name>/<lease>`.
    pub(super) key: Bytes,
    /// The creation revision of the key.
    pub(super) created: i64,
}

/// A client's place in a wait queue, and the revision at which one call wrote the place's key.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) place: Place,
    /// The revision at which the call wrote the key.
    pub(super) written: i64,
}

impl Claim {
    /// Builds the transaction that deletes the key of a cancelled lock or election call. It keeps
    /// the key in two cases: another call has written the key since; or the cancelled call was a
    /// retry, and the key is now first in the wait queue.
    fn withdrawal(&self) -> TxnRequest {
        let Self { place: Place { prefix, key, created }, written } = self;
        let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
        let mut success = vec![RequestOp::DeleteRange(delete)];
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
}

/// The result of joining the wait queue of a lock or an election ([`Server::take_place`]).
pub(super) struct Taken {
    pub(super) place: Place,
    /// The store's revision when the client's key in the wait queue was created or found.
    pub(super) revision: i64,
    /// A guard that queues the client's key for deletion if the call is cancelled. None if the
    /// client already holds the lock or leads the election.
    pub(super) waiting: Option<Waiting>,
}

/// The end of the range of all keys that begin with `prefix`.
pub(super) fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end.into();
        }
    }
    // The range has no end.
    Bytes::from_static(b"\0")
}

/// The key prefix of a lock or an election: `<name>/`.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key of a waiter: `<name>/<lease>`, with the lease in hexadecimal.
pub(super) fn place_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Builds the request that reads the oldest key under `prefix`, by creation revision.
pub(super) fn first_created(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    }
}

pub(super) fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        key: key.clone(),
        range_end: Bytes::new(),
        result: CompareResult::Equal,
        target: CompareTarget::Create(revision),
    }
}

/// The key that operation number `at` of a transaction has read, if any.
fn found_in(response: &TxnResponse<Found>, at: usize) -> Option<KeyValue> {
    match response.responses.get(at) {
        Some(ResponseOp::Range(range)) => range.kvs.to_list().into_iter().next(),
        Some(ResponseOp::Put(_) | ResponseOp::DeleteRange(_) | ResponseOp::Txn(_)) | None => None,
    }
}

/// The deletion queue for the keys of clients that disconnected while they waited.
#[derive(Clone, Debug, Default)]
pub(super) struct Abandoned(Arc<Abandonments>);

#[derive(Debug, Default)]
struct Abandonments {
    places: Mutex<VecDeque<Claim>>,
    added: Notify,
}

impl Abandoned {
    /// Queues a key for deletion. If the queue is full, the key stays until its lease expires.
    fn add(&self, claim: Claim) {
        let mut places = self.0.places.locked();
        if places.len() < ABANDONED_MAX {
            places.push_back(claim);
            self.0.added.notify_one();
        }
    }

    pub(super) fn take(&self) -> Option<Claim> {
        self.0.places.locked().pop_front()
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
            self.abandoned.add(claim);
        }
    }
}

impl Server {
    /// Deletes the keys of clients that disconnected while they waited for a lock or an election.
    /// Never returns.
    pub async fn delete_abandoned_keys(self) {
        let mut deletions = FuturesUnordered::new();
        loop {
            while deletions.len() < DELETIONS_MAX
                && let Some(claim) = self.abandoned.take()
            {
                deletions.push(self.give_up(claim));
            }
            tokio::select! {
                // Poll in a fixed order, because the simulator needs deterministic runs.
                biased;
                () = self.abandoned.0.added.notified(), if deletions.len() < DELETIONS_MAX => {}
                Some(()) = deletions.next() => {}
            }
        }
    }

    async fn give_up(&self, claim: Claim) {
        if let Err(error) = self.write(&Caller::member(), claim.withdrawal()).await {
            debug!(
                ?error,
                "could not delete the key of a cancelled lock or election call; it stays until \
                 its lease expires"
            );
        }
    }

    /// Returns a guard for a waiting call. If the call is cancelled, the guard queues the key of
    /// `claim` for deletion.
    pub(super) fn waiting(&self, claim: Claim) -> Waiting {
        Waiting { claim: Some(claim), abandoned: self.abandoned.clone() }
    }

    /// Leaves the wait queue of a lock or an election by deleting the client's key. The key is kept
    /// if another client has created it again.
    pub(super) async fn leave_place(
        &self,
        caller: &Caller,
        place: &Place,
    ) -> Result<Outcome<TxnResponse<Found>>, Error> {
        let delete = DeleteRangeRequest { key: place.key.clone(), ..DeleteRangeRequest::default() };
        let txn = TxnRequest {
            compare: vec![created_at(&place.key, place.created)],
            success: vec![RequestOp::DeleteRange(delete)],
            failure: Vec::new(),
        };
        self.txn(caller, txn, Consistency::Linearizable).await
    }

    /// Returns the lease for a lock or an election. This is normally `lease`. If `lease` is 0,
    /// grants a new lease, which nobody keeps alive.
    pub(super) async fn session(&self, caller: &Caller, lease: i64) -> Result<i64, Error> {
        if lease != 0 {
            return Ok(lease);
        }
        let granted = self.lease_grant(caller, crate::kv::LeaseId::NONE, SESSION_TTL_S).await?;
        Ok(granted.response.id.0)
    }

    /// Joins the queue under `prefix`: creates a key for `lease`, or takes over the lease's
    /// existing key. Sets the key to `value`, if one is given.
    pub(super) async fn take_place(
        &self,
        caller: &Caller,
        prefix: Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Taken, Error> {
        let key = place_key(&prefix, lease);
        let put = |ignore_value| {
            let (key, value) = (key.clone(), value.clone().unwrap_or_default());
            RequestOp::Put(PutRequest { key, value, lease, ignore_value, ..PutRequest::default() })
        };
        let owner = || RequestOp::Range(first_created(&prefix));
        let is_owner = |response: &TxnResponse<Found>| {
            found_in(response, 1).is_none_or(|owner| owner.key == key)
        };
        loop {
            let create = TxnRequest {
                compare: vec![created_at(&key, 0)],
                success: vec![put(false), owner()],
                failure: vec![RequestOp::Range(only(&key)), owner()],
            };
            let mut response = self.write(caller, create).await?.response;
            let (revision, before) = (response.revision, found_in(&response, 0));
            let created = before.as_ref().map_or(revision, |before| before.create_revision);
            let place = Place { prefix: prefix.clone(), key: key.clone(), created };
            if let Some(before) = before {
                let keeps_value = value.as_ref().is_none_or(|value| *value == before.value);
                if keeps_value && is_owner(&response) && self.never_waited(caller, &place).await {
                    return Ok(Taken { place, revision, waiting: None });
                }
                let take_over = TxnRequest {
                    compare: vec![created_at(&key, created)],
                    success: vec![put(value.is_none()), owner()],
                    failure: Vec::new(),
                };
                response = self.write(caller, take_over).await?.response;
                if !response.succeeded {
                    continue;
                }
            }
            let claim = Claim { place: place.clone(), written: response.revision };
            let waiting = (!is_owner(&response)).then(|| self.waiting(claim));
            return Ok(Taken { place, revision, waiting });
        }
    }

    /// Whether the client's key is known to have been first in the wait queue ever since it was
    /// created. Cancelled calls never delete such a key, so a retry need not protect it by writing
    /// it again. Skipping that write keeps the store's revision the same as in etcd.
    async fn never_waited(&self, caller: &Caller, place: &Place) -> bool {
        let at_creation = RangeRequest { revision: place.created, ..first_created(&place.prefix) };
        let first = self.read_key(caller, at_creation).await;
        matches!(first, Ok(Some(first)) if first.key == place.key)
    }

    /// Waits until `place` is first in the queue, and returns the revision at which that was seen.
    /// Returns None if the key is gone, for example because its lease has expired.
    pub(super) async fn wait_for_place(
        &self,
        caller: &Caller,
        place: &Place,
    ) -> Result<Option<i64>, Error> {
        loop {
            let request = RangeRequest {
                limit: 1,
                sort_order: SortOrder::Descend,
                max_create_revision: place.created - 1,
                ..first_created(&place.prefix)
            };
            // Skip the read for creation revision 1: no key can be older, and a
            // `max_create_revision` of 0 would mean no limit.
            let before =
                if place.created > 1 { self.read_key(caller, request).await? } else { None };
            let Some(before) = before else {
                return self.held_at(caller, place).await;
            };
            let mut watch = self.watch(false)?;
            for key in [&before.key, &place.key] {
                self.create_watch(caller, &mut watch, watching(key, 0)).await;
            }
            // Read both keys again: either may have been deleted before its watch was created.
            let gone = self.read_key(caller, only(&before.key)).await?;
            let gone = gone.is_none_or(|kv| kv.create_revision != before.create_revision);
            if !gone && self.held_at(caller, place).await?.is_some() {
                deleted(&mut watch).await?;
            }
            if self.held_at(caller, place).await?.is_none() {
                return Ok(None);
            }
        }
    }

    /// Returns the store's revision, or None if the key of `place` was deleted or recreated.
    async fn held_at(&self, caller: &Caller, place: &Place) -> Result<Option<i64>, Error> {
        let outcome = self.range(caller, only(&place.key), Consistency::Linearizable).await?;
        let RangeResponse { revision, kvs, .. } = outcome.response;
        let is_held = kvs.to_list().iter().any(|kv| kv.create_revision == place.created);
        Ok(is_held.then_some(revision))
    }

    /// Reads one key.
    pub(super) async fn read_key(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<Option<KeyValue>, Error> {
        let outcome = self.range(caller, request, Consistency::Linearizable).await?;
        let RangeResponse { kvs, .. } = outcome.response;
        Ok(kvs.to_list().into_iter().next())
    }
}

pub(super) fn only(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..RangeRequest::default() }
}

/// A request to watch the non-empty `key` from `start_revision`, where 0 means the next revision.
pub(super) fn watching(key: &Bytes, start_revision: i64) -> WatchRequest {
    WatchRequest {
        keys: KeySet::new(key.clone(), Bytes::new()),
        start_revision,
        id: None,
        prev_kv: false,
        kinds: Kinds { put: true, delete: true },
        progress_notify: false,
        fragment: false,
    }
}

/// Waits for a deletion, or for the end of the watch.
async fn deleted(watch: &mut WatchStream) -> Result<(), Error> {
    loop {
        match watch.next().await? {
            WatchResponse::Created { .. } | WatchResponse::Progress { .. } => {}
            WatchResponse::Rejected { .. } => return Err(RequestError::TooManyRequests.into()),
            WatchResponse::Denied { why, .. } => return Err(why),
            WatchResponse::Canceled { .. } => return Ok(()),
            WatchResponse::Events { events, .. } => {
                if events.iter().any(|event| event.kind == EventKind::Delete) {
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_of_a_lock_waiter_contains_its_lease_id_as_in_etcd() {
        let prefix = prefix(b"n");
        assert_eq!(place_key(&prefix, 0x4d), "n/4d");
        assert_eq!(place_key(&prefix, -5), "n/-5");
        assert_eq!(place_key(&prefix, i64::MIN), "n/-8000000000000000");
    }

    #[test]
    fn prefix_end_sorts_after_all_keys_with_the_prefix() {
        assert_eq!(prefix_end(b"a/"), "a0");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
    }
}
