//! Finds the first key of a wait queue, and the key ahead of a waiter, without reading the queue.
//!
//! The calls at this member that use one queue share a [`CreationOrder`], which exists as long as
//! one of them does. It is derived from the store, so it also has the keys of other members' calls
//! and of clients' own writes. Where it cannot be used, a sorted range gives the same answer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::handlers::{Caller, Consistency, Error, Outcome, STEP_KEYS, Server};
use crate::kv::{
    Access, CatchUp, CreatedKey, CreationOrder, Found, KeyValue, RangeRequest, RangeResponse,
    SortOrder, Store,
};
use crate::os::sync::MutexExt;

use super::{Place, first_created, only};

/// The memory of all orders together. It holds about 80,000 keys.
const ORDERS_BYTES_MAX: usize = 16 << 20;

/// A call gives up on an order after this many steps, because frequent compactions can restart a
/// scan for ever.
const STEPS_MAX: usize = 1024;

/// The wait queues that calls at this member use. Clones share them.
#[derive(Clone, Debug)]
pub(in super::super) struct Queues(Arc<Mutex<Registry>>);

#[derive(Debug)]
struct Registry {
    by_prefix: BTreeMap<Bytes, Shared>,
    /// The memory that the orders have not used.
    free_bytes: usize,
}

#[derive(Debug)]
struct Shared {
    calls: usize,
    /// None once the order has not fitted into memory.
    order: Option<CreationOrder>,
}

impl Shared {
    fn size_bytes(&self) -> usize {
        self.order.as_ref().map_or(0, CreationOrder::size_bytes)
    }
}

impl Default for Queues {
    fn default() -> Self {
        Self::of_bytes(ORDERS_BYTES_MAX)
    }
}

impl Queues {
    pub(super) fn of_bytes(free_bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(Registry { by_prefix: BTreeMap::new(), free_bytes })))
    }

    /// Begins a call's use of the queue under `prefix`. Reads nothing yet.
    pub(in super::super) fn open(&self, prefix: Bytes) -> Queue {
        let unused = || Shared { calls: 0, order: Some(CreationOrder::new(prefix.clone())) };
        self.0.locked().by_prefix.entry(prefix.clone()).or_insert_with(unused).calls += 1;
        Queue { queues: self.clone(), prefix }
    }

    #[cfg(test)]
    pub(super) fn free_bytes(&self) -> usize {
        self.0.locked().free_bytes
    }
}

/// One call's use of a wait queue.
#[derive(Debug)]
pub(in super::super) struct Queue {
    queues: Queues,
    /// The prefix of all keys in the queue: `<name>/`.
    pub(in super::super) prefix: Bytes,
}

impl Queue {
    /// Advances the order by one step, and calls `look` if that brings it up to date.
    fn step<R>(
        &self,
        store: &Store,
        look: impl FnOnce(&CreationOrder, &Store) -> R,
    ) -> Result<R, CatchUp> {
        let Registry { by_prefix, free_bytes } = &mut *self.queues.0.locked();
        let shared = by_prefix.get_mut(&self.prefix).expect("an open queue is registered");
        let bytes_max = *free_bytes + shared.size_bytes();
        let order = shared.order.as_mut().ok_or(CatchUp::TooLarge)?;
        let seen = match order.step(store, STEP_KEYS, bytes_max) {
            CatchUp::Done => Ok(look(order, store)),
            CatchUp::Behind => Err(CatchUp::Behind),
            CatchUp::TooLarge => {
                shared.order = None;
                Err(CatchUp::TooLarge)
            }
        };
        *free_bytes = bytes_max - shared.size_bytes();
        seen
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let Registry { by_prefix, free_bytes } = &mut *self.queues.0.locked();
        let shared = by_prefix.get_mut(&self.prefix).expect("an open queue is registered");
        shared.calls -= 1;
        if shared.calls == 0 {
            *free_bytes += shared.size_bytes();
            by_prefix.remove(&self.prefix);
        }
    }
}

/// Where a key is in its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    First,
    /// This other key is ahead.
    Behind(CreatedKey),
    /// The key was deleted, and perhaps created again.
    Gone,
}

impl Server {
    /// Calls `look` with the queue's order at the store's current revision. None if the order
    /// cannot be used.
    async fn with_order<R>(
        &self,
        queue: &Queue,
        look: impl Fn(&CreationOrder, &Store) -> R,
    ) -> Option<R> {
        for _ in 0..STEPS_MAX {
            match self.handle.read_store(|store| queue.step(store, &look)).await {
                Ok(seen) => return Some(seen),
                Err(CatchUp::Behind) => tokio::task::yield_now().await,
                Err(_) => break,
            }
        }
        None
    }

    /// Where `place` is in `queue`. This member must have applied the creation of its key.
    ///
    /// The answer may be stale, but `First` and `Gone` are final: no key can be created ahead of an
    /// existing one. A first key may have been deleted since.
    pub(super) async fn standing(
        &self,
        caller: &Caller,
        queue: &Queue,
        place: &Place,
    ) -> Result<Standing, Error> {
        let own = CreatedKey { created: place.created, key: place.key.clone() };
        let look = |order: &CreationOrder, _: &Store| {
            if order.contains(&own) {
                order.before(&own).cloned().map_or(Standing::First, Standing::Behind)
            } else {
                Standing::Gone
            }
        };
        match self.with_order(queue, look).await {
            Some(standing) => Ok(standing),
            None => Box::pin(self.standing_by_range(caller, place)).await,
        }
    }

    /// Like [`Self::standing`], but reads the whole queue.
    async fn standing_by_range(&self, caller: &Caller, place: &Place) -> Result<Standing, Error> {
        let first = first_created(&place.prefix);
        let mut ahead = None;
        // No key is older than revision 1, and a `max_create_revision` of 0 would mean no limit.
        if place.created > 1 {
            let (sort_order, max_create_revision) = (SortOrder::Descend, place.created - 1);
            let older = RangeRequest { sort_order, max_create_revision, ..first.clone() };
            ahead = self.read_key(caller, older).await?;
        }
        if ahead.is_none() {
            // A client's transaction may have created several keys at one revision.
            ahead = self.read_key(caller, first).await?.filter(|first| first.key != place.key);
        }
        if self.held_at(caller, place).await?.is_none() {
            return Ok(Standing::Gone);
        }
        let behind = |kv: KeyValue| {
            Standing::Behind(CreatedKey { created: kv.create_revision, key: kv.key })
        };
        Ok(ahead.map_or(Standing::First, behind))
    }

    /// Reads the oldest key of `queue`, as a linearizable range over the whole queue does.
    pub(in super::super) async fn first_in(
        &self,
        caller: &Caller,
        queue: &Queue,
    ) -> Result<Outcome<RangeResponse<Found>>, Error> {
        let request = first_created(&queue.prefix);
        self.admit()?;
        self.wait_for(Consistency::Linearizable).await?;
        let permit = self.authorize(caller, Access::Range(&request)).await?;
        let look = |order: &CreationOrder, store: &Store| {
            // The prefix is no key of an empty queue, so reading it finds nothing.
            store.find(&only(order.first().map_or(&queue.prefix, |first| &first.key)))
        };
        let Some(response) = self.with_order(queue, look).await.transpose()? else {
            return self.range(caller, request, Consistency::Linearizable).await;
        };
        let held_bytes = response.kvs.held_bytes();
        let reservation = self.reader(caller).reserve_unless_small(held_bytes).await?;
        self.ensure_still_permitted(permit)?;
        Ok(Outcome { response, term: self.handle.status().term, reservation })
    }
}
