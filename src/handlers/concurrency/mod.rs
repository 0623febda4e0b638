//! The wait queue shared by locks and elections (etcd: `client/v3/concurrency`). Clients create
//! keys under a common prefix, each attached to a lease. The key with the lowest creation revision
//! belongs to the owner.
//!
//! A waiter watches the key that was created just before its own (`queues`), so only one waiter
//! wakes when the owner is gone. It also watches its own key, so it notices at once if its lease
//! ends. The creation revision of its key is a fencing token.
//!
//! A call that is cancelled while it waits has its key deleted (`abandoned`).

mod abandoned;
mod queues;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::kv::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, EventKind, Found, KeySet, KeyValue,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseOp, SortOrder, SortTarget,
    TxnRequest, TxnResponse, prefix_end,
};
use crate::node::RequestError;

use super::watch::{Kinds, WatchRequest, WatchResponse, WatchStream};
use super::{Caller, Consistency, Error, Outcome, Server};

pub(super) use abandoned::Abandoned;
use abandoned::{Claim, Waiting};
use queues::Standing;
pub(super) use queues::{Queue, Queues};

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

/// The first place in a wait queue, which a client has reached ([`Server::acquire`]).
pub(super) struct Acquired {
    pub(super) place: Place,
    pub(super) lease: i64,
    /// The store's revision when the client's key was created or found.
    pub(super) joined_at: i64,
    /// A revision at which the client's key was first.
    pub(super) held_at: i64,
}

/// The result of joining a wait queue.
struct Taken {
    place: Place,
    /// The store's revision when the client's key was created or found.
    revision: i64,
    /// None if the client is known to be first.
    waiting: Option<Waiting>,
}

/// The result of a transaction that puts a client's key on a condition.
struct Written {
    revision: i64,
    /// The key as the transaction has read it, if the condition failed.
    found: Option<KeyValue>,
    is_put: bool,
    /// Set if the key was put, unless it was put into an empty queue.
    waiting: Option<Waiting>,
}

/// The key prefix of a lock or an election: `<name>/`.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key of a waiter: `<name>/<lease>`, with the lease in hexadecimal.
fn place_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Builds the request that reads the oldest key under `prefix`, by creation revision.
fn first_created(prefix: &Bytes) -> RangeRequest {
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

fn deletion(key: &Bytes) -> RequestOp {
    RequestOp::DeleteRange(DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() })
}

/// Builds the transaction that executes `put` if the key of `place` has the creation revision of
/// `place`, and otherwise reads the key.
///
/// A nested transaction tells whether the queue was empty. Its comparison ends at the first key,
/// whereas a read of the owner would visit them all. It needs the permission to read the queue.
fn conditional_put(place: &Place, put: PutRequest) -> TxnRequest {
    let is_empty = Compare { range_end: prefix_end(&place.prefix), ..created_at(&place.prefix, 0) };
    let was_empty = TxnRequest { compare: vec![is_empty], ..TxnRequest::default() };
    TxnRequest {
        compare: vec![created_at(&place.key, place.created)],
        success: vec![RequestOp::Put(put), RequestOp::Txn(was_empty)],
        failure: vec![RequestOp::Range(only(&place.key))],
    }
}

impl Server {
    /// Leaves the wait queue of a lock or an election by deleting the client's key. The key is kept
    /// if another client has created it again.
    pub(super) async fn leave_place(
        &self,
        caller: &Caller,
        place: &Place,
    ) -> Result<Outcome<TxnResponse<Found>>, Error> {
        let txn = TxnRequest {
            compare: vec![created_at(&place.key, place.created)],
            success: vec![deletion(&place.key)],
            failure: Vec::new(),
        };
        self.txn(caller, txn, Consistency::Linearizable).await
    }

    /// Returns the lease for a lock or an election. This is normally `lease`. If `lease` is 0,
    /// grants a new lease, which nobody keeps alive.
    async fn session(&self, caller: &Caller, lease: i64) -> Result<i64, Error> {
        if lease != 0 {
            return Ok(lease);
        }
        let granted = self.lease_grant(caller, crate::kv::LeaseId::NONE, SESSION_TTL_S).await?;
        Ok(granted.response.id.0)
    }

    /// Joins the wait queue `name`, and waits until the client is first. Sets the client's key to
    /// `value`, if one is given. Returns None if the key is deleted meanwhile, for example because
    /// its lease has expired.
    pub(super) async fn acquire(
        &self,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Option<Acquired>, Error> {
        self.abandoned.refuse_when_full()?;
        let lease = self.session(caller, lease).await?;
        let queue = self.queues.open(prefix(name));
        let Taken { place, revision, waiting } =
            Box::pin(self.take_place(caller, &queue, lease, value)).await?;
        let mut held_at = Some(revision);
        if let Some(waiting) = waiting {
            held_at = self.wait_for_place(caller, &queue, &place).await?;
            waiting.keep();
        }
        Ok(held_at.map(|held_at| Acquired { place, lease, joined_at: revision, held_at }))
    }

    /// Creates a key for `lease` in `queue`, or takes over the lease's existing key.
    async fn take_place(
        &self,
        caller: &Caller,
        queue: &Queue,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Taken, Error> {
        let key = place_key(&queue.prefix, lease);
        let place = |created| Place { prefix: queue.prefix.clone(), key: key.clone(), created };
        let put = |ignore_value| {
            let (key, value) = (key.clone(), value.clone().unwrap_or_default());
            PutRequest { key, value, lease, ignore_value, ..PutRequest::default() }
        };
        loop {
            let Written { revision, found, waiting, .. } =
                self.put_place(caller, place(0), put(false)).await?;
            let Some(found) = found else {
                return Ok(Taken { place: place(revision), revision, waiting });
            };
            let place = place(found.create_revision);
            if value.as_ref().is_none_or(|value| *value == found.value)
                && self.standing(caller, queue, &place).await? == Standing::First
                && self.never_waited(caller, &place).await
            {
                return Ok(Taken { place, revision, waiting: None });
            }
            let taken_over = self.put_place(caller, place.clone(), put(value.is_none())).await?;
            if taken_over.is_put {
                return Ok(Taken { place, revision, waiting: taken_over.waiting });
            }
        }
    }

    /// Executes `put` if its key has the creation revision of `place`, where 0 means that the key
    /// does not exist. The write outlives a cancelled call, because only its outcome shows which
    /// revision of the key the call has to withdraw.
    async fn put_place(
        &self,
        caller: &Caller,
        mut place: Place,
        put: PutRequest,
    ) -> Result<Written, Error> {
        // Wait here, where a cancellation still prevents the write.
        self.wait_for_root().await?;
        self.wait_for_start().await?;
        let request_bytes = 2 * (place.prefix.len() + place.key.len() + put.value.len());
        let (server, caller) = (self.clone(), caller.clone());
        let write = Box::pin(async move {
            let response = server.write(&caller, conditional_put(&place, put)).await?.response;
            let TxnResponse { revision, succeeded: is_put, responses } = response;
            let (found, waits) = match &responses[..] {
                [ResponseOp::Range(read)] => (read.kvs.to_list().into_iter().next(), false),
                [_, ResponseOp::Txn(was_empty)] => (None, !was_empty.succeeded),
                other => unreachable!("the responses match the operations: {other:?}"),
            };
            if place.created == 0 {
                place.created = revision;
            }
            let waiting =
                waits.then(|| server.abandoned.waiting(Claim { place, written: revision }));
            Ok(Written { revision, found, is_put, waiting })
        });
        self.abandoned.finish(request_bytes, write).await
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
    /// Returns None if the key is gone.
    async fn wait_for_place(
        &self,
        caller: &Caller,
        queue: &Queue,
        place: &Place,
    ) -> Result<Option<i64>, Error> {
        loop {
            let ahead = match self.standing(caller, queue, place).await? {
                // Confirm with the leader that the key still exists, because this member may lag.
                Standing::First => return self.held_at(caller, place).await,
                Standing::Gone => return Ok(None),
                Standing::Behind(ahead) => ahead,
            };
            let mut watch = self.watch(false)?;
            for key in [&ahead.key, &place.key] {
                self.create_watch(caller, &mut watch, watching(key, 0)).await;
            }
            // Look again: either key may have been deleted before its watch was created.
            if self.standing(caller, queue, place).await? == Standing::Behind(ahead) {
                deleted(&mut watch).await?;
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
    async fn read_key(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<Option<KeyValue>, Error> {
        let outcome = self.range(caller, request, Consistency::Linearizable).await?;
        let RangeResponse { kvs, .. } = outcome.response;
        Ok(kvs.to_list().into_iter().next())
    }
}

fn only(key: &Bytes) -> RangeRequest {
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
