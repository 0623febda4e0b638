//! The queue of responses that wait to be sent on one watch stream.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use tokio::time::Instant;

use crate::os::sync::MutexExt;

use super::super::Error;
use super::memory::{SMALL_BYTES, Share};
use super::readers::HeldReader;
use super::{SharedEvent, WatchLimits, WatchResponse};

/// The granularity of memory reservations.
const RESERVED_STEP_BYTES: usize = 64 << 10;

/// The size of a response without events.
const RESPONSE_BYTES: usize = 64;

/// Consecutive responses of a watch are merged until they reach this size.
const JOINED_BYTES: usize = 32 << 10;

/// An empty queue keeps the capacity for this many items, which is about [`SMALL_BYTES`].
const KEPT_ITEMS: usize = 128;

/// An item for the stream.
#[derive(Debug)]
pub(super) enum Item {
    /// A response to the client.
    Response(WatchResponse),
    /// A watch has fallen behind, and has to read history. `number` identifies the watch even if
    /// its `id` is reused. `reader` is set if the first missed revision is too large for a queue.
    Behind { id: i64, number: u64, reader: Option<HeldReader> },
    /// A watch has ended, since its client may not read its keys any more.
    Denied { id: i64, number: u64, why: Error },
    /// The stream has ended.
    End(Error),
}

/// Why a queue rejects the events of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoRoom {
    /// The queue is full.
    Full,
    /// The events would not fit even in an empty queue.
    Large,
}

/// The queue of one stream. The hub adds items, and the stream takes them.
#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    items: VecDeque<Item>,
    /// The number of queued events. Events shared by several watches count once.
    events: usize,
    /// The size of the queued responses plus `taken_bytes`.
    bytes: usize,
    /// The size of the last dequeued response. The stream holds it until it dequeues the next one.
    taken_bytes: usize,
    /// The bytes that this queue has reserved from its connection's share of the watch memory.
    reserved_bytes: usize,
    /// The connection's share of the watch memory. None until the first watch is created.
    share: Option<Arc<Share>>,
    /// Wakes the stream, if it waits for an item.
    waker: Option<Waker>,
}

impl Queue {
    /// Counts this queue's responses against `share`, the connection's part of the watch memory.
    pub(super) fn charge(&self, share: Arc<Share>) {
        self.state.locked().share = Some(share);
    }

    pub(super) fn push(&self, item: Item) {
        let mut state = self.state.locked();
        if let Item::Response(response) = &item {
            let size = size_beside(response, state.items.back());
            state.count(size);
        }
        state.items.push_back(item);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Queues the events of one revision. A full queue still accepts a response that shares its
    /// events with the last queued response. If the stream is waiting, returns its waker, which the
    /// caller must wake.
    pub(super) fn push_events(
        &self,
        response: WatchResponse,
        limits: &WatchLimits,
    ) -> Result<Option<Waker>, NoRoom> {
        let (events, bytes) = size(&response);
        if events > limits.queue_events || bytes > limits.queue_bytes {
            return Err(NoRoom::Large);
        }
        let mut state = self.state.locked();
        let is_full = state.events >= limits.queue_events || state.bytes >= limits.queue_bytes;
        let is_shared = shares_events(&response, state.items.back());
        let (events, bytes) = size_beside(&response, state.items.back());
        if (is_full && !is_shared) || !state.reserve(bytes) {
            return Err(NoRoom::Full);
        }
        state.count((events, bytes));
        state.items.push_back(Item::Response(response));
        Ok(state.waker.take())
    }

    /// Takes the next item, merging consecutive event responses of the same watch.
    pub(super) fn pop(&self) -> Option<Item> {
        self.state.locked().pop()
    }

    /// Takes the next item if it is a response.
    pub(super) fn pop_response(&self) -> Option<WatchResponse> {
        let mut state = self.state.locked();
        match state.items.front() {
            Some(Item::Response(_)) => match state.pop() {
                Some(Item::Response(response)) => Some(response),
                other => unreachable!("expected a queued response, but got {other:?}"),
            },
            Some(Item::Behind { .. } | Item::Denied { .. } | Item::End(_)) | None => None,
        }
    }

    /// Counts `bytes` as memory in use for a response that was never queued, because the stream
    /// read it directly from history.
    pub(super) fn count_taken(&self, bytes: usize) {
        let mut state = self.state.locked();
        state.settle();
        state.count((0, bytes));
        state.taken_bytes = bytes;
    }

    /// The number of items.
    pub(super) fn len(&self) -> usize {
        self.state.locked().items.len()
    }

    /// Waits until the queue has an item. Only the watch stream that owns the queue may call this.
    pub(super) async fn filled(&self) {
        poll_fn(|cx| self.poll_filled(cx)).await;
    }

    /// Waits until there is an item, or until `deadline`.
    pub(super) async fn filled_by(&self, deadline: Instant) {
        let _ = tokio::time::timeout_at(deadline, self.filled()).await;
    }

    fn poll_filled(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.locked();
        if !state.items.is_empty() {
            return Poll::Ready(());
        }
        let before = state.waker.replace(cx.waker().clone());
        drop(state);
        // Drop the old waker outside the lock, because dropping it may free a whole task.
        drop(before);
        Poll::Pending
    }
}

impl State {
    fn pop(&mut self) -> Option<Item> {
        self.settle();
        let mut item = self.take()?;
        if let Item::Response(response) = &mut item {
            self.join_following(response);
        }
        if self.items.is_empty() && self.items.capacity() > KEPT_ITEMS {
            self.items = VecDeque::new();
        }
        Some(item)
    }

    /// Dequeues the next item without merging it with later ones. A dequeued response still counts
    /// as memory in use until the next call of [`settle`](Self::settle).
    fn take(&mut self) -> Option<Item> {
        let item = self.items.pop_front()?;
        if let Item::Response(response) = &item {
            let (events, bytes) = size_beside(response, self.items.front());
            self.events -= events;
            self.taken_bytes += bytes;
        }
        Some(item)
    }

    /// Merges the following responses into `response`, as long as they are for the same watch. As
    /// with etcd, a slow client thus gets fewer and larger responses.
    fn join_following(&mut self, response: &mut WatchResponse) {
        let WatchResponse::Events { id, revision, term, events, .. } = response else { return };
        let mut joined = Vec::new();
        while self.taken_bytes < JOINED_BYTES
            && let Some(Item::Response(WatchResponse::Events { id: next, .. })) = self.items.front()
            && *next == *id
            && let Some(Item::Response(WatchResponse::Events {
                revision: next_revision,
                term: next_term,
                events: more,
                ..
            })) = self.take()
        {
            if joined.is_empty() {
                joined.extend_from_slice(events);
            }
            joined.extend_from_slice(&more);
            *revision = next_revision;
            *term = next_term;
        }
        if !joined.is_empty() {
            *events = joined.into();
        }
    }

    /// Stops counting the last dequeued response as memory in use. By the time the stream dequeues
    /// another response, it has sent the previous one.
    fn settle(&mut self) {
        self.bytes -= std::mem::take(&mut self.taken_bytes);
        if self.bytes <= SMALL_BYTES {
            self.release();
        }
    }

    /// Adds a response's size to the queue's totals. This happens even if the budget is exhausted,
    /// because the response is already in memory.
    fn count(&mut self, (events, bytes): (usize, usize)) {
        let _ = self.reserve(bytes);
        self.events += events;
        self.bytes += bytes;
    }

    /// Reserves memory for `more` queued bytes. A queue of up to `SMALL_BYTES` needs no
    /// reservation. Returns false if the budget is exhausted.
    fn reserve(&mut self, more: usize) -> bool {
        let bytes = self.bytes + more;
        if bytes <= self.reserved_bytes.max(SMALL_BYTES) {
            return true;
        }
        let Some(share) = &self.share else { return true };
        let missing = bytes.next_multiple_of(RESERVED_STEP_BYTES) - self.reserved_bytes;
        let has_room = share.take_waiting(missing);
        if has_room {
            self.reserved_bytes += missing;
        }
        has_room
    }

    fn release(&mut self) {
        let reserved_bytes = std::mem::take(&mut self.reserved_bytes);
        if let Some(share) = self.share.as_ref().filter(|_| reserved_bytes > 0) {
            share.release_waiting(reserved_bytes);
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.release();
    }
}

/// Whether `response` shares its event list with the `adjacent` item in the queue.
fn shares_events(response: &WatchResponse, adjacent: Option<&Item>) -> bool {
    let WatchResponse::Events { events, .. } = response else { return false };
    let Some(Item::Response(WatchResponse::Events { events: others, .. })) = adjacent else {
        return false;
    };
    Arc::ptr_eq(events, others)
}

/// The number of events and bytes that `response` adds to the queue. Its events are not counted if
/// it shares them with the `adjacent` item.
fn size_beside(response: &WatchResponse, adjacent: Option<&Item>) -> (usize, usize) {
    if shares_events(response, adjacent) { (0, RESPONSE_BYTES) } else { size(response) }
}

/// The number of events in `response`, and its size in memory in bytes.
fn size(response: &WatchResponse) -> (usize, usize) {
    match response {
        WatchResponse::Events { events, .. } => {
            let bytes = |event: &Arc<SharedEvent>| event.size_bytes();
            (events.len(), events.iter().map(bytes).sum())
        }
        WatchResponse::Created { .. }
        | WatchResponse::Rejected { .. }
        | WatchResponse::Denied { .. }
        | WatchResponse::Canceled { .. }
        | WatchResponse::Progress { .. } => (0, RESPONSE_BYTES),
    }
}
