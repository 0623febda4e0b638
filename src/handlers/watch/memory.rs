//! The memory of all watches of a member, and how connections share it.
//!
//! There are two [`FairBudget`]s: one for the watches themselves, whose keys may be as long as a
//! request, and one for the events that wait for slow clients.
//!
//! A connection that has used up its share gets no further watches. Its existing watches still
//! receive all events: they read them from history in small steps, instead of from memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::handlers::ConnectionId;
use crate::handlers::per_connection::PerConnection;
use crate::kv::KeySet;
use crate::net::budget::{self, FairBudget};

/// Connections may use at most this much memory for queued events on a first-come, first-served
/// basis. Beyond that, each connection is limited to its share of an additional reserve.
const WAITING_COMMON_BYTES: usize = 128 << 20;

/// The memory reserved for each watch, not counting its keys. Half covers the watch and its map
/// entries. The other half covers items that may be queued for the watch.
const WATCH_BYTES: usize = 512;

/// The memory charged for a watch that the member has ended. Its id stays in use until the client
/// cancels the watch.
const ENDED_BYTES: u32 = 64;

/// Queued events up to this total size need no memory reservation, because the stream itself takes
/// about as much memory.
pub(super) const SMALL_BYTES: usize = 8 << 10;

/// The memory of all watches of a member. Clones share the budgets.
#[derive(Clone, Debug)]
pub(super) struct WatchMemory(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    watches: FairBudget,
    waiting: FairBudget,
    /// The number of watches.
    count: AtomicUsize,
    connections: PerConnection<Share>,
}

/// One connection's share of the two memory budgets: for watches, and for queued events.
#[derive(Debug)]
pub(super) struct Share {
    memory: WatchMemory,
    watches: budget::Share,
    waiting: budget::Share,
}

/// The memory reservation of a watch, or of an ended watch's id. Released when dropped.
#[derive(Debug)]
pub(super) struct Held {
    share: Arc<Share>,
    bytes: u32,
    /// True for a live watch, false for the id of an ended watch.
    is_watch: bool,
}

impl WatchMemory {
    /// Creates the two memory budgets. Each has a common pool, and a reserve that connections share
    /// equally. For watches, the pool is `watches_bytes`, and the reserve a third of that. For
    /// queued events, the pool is at most a sixth of `watches_bytes`.
    pub(super) fn new(watches_bytes: usize) -> Self {
        let waiting_bytes = (watches_bytes / 6).min(WAITING_COMMON_BYTES);
        Self(Arc::new(Shared {
            watches: FairBudget::new(watches_bytes, watches_bytes / 3),
            waiting: FairBudget::new(waiting_bytes, waiting_bytes / 2),
            count: AtomicUsize::new(0),
            connections: PerConnection::new(),
        }))
    }

    /// Returns the part of the watch memory that belongs to the connection `client`. If `client` is
    /// `None`, creates a share that nobody else uses.
    pub(super) fn share(&self, client: Option<ConnectionId>) -> Arc<Share> {
        let (watches, waiting) = Default::default();
        self.0.connections.get_or(client, || Share { memory: self.clone(), watches, waiting })
    }

    pub(super) fn held_bytes(&self, client: ConnectionId) -> u64 {
        let share = self.0.connections.get(client);
        share.map_or(0, |share| share.watches.bytes() + share.waiting.bytes())
    }

    /// The number of watches.
    pub(super) fn watches(&self) -> usize {
        self.0.count.load(Ordering::Relaxed)
    }

    /// How many watches were refused since the start.
    pub(super) fn refused(&self) -> u64 {
        self.0.watches.refused().get()
    }
}

impl Share {
    /// Reserves memory for a watch of `keys`. None if the connection has used up its share.
    pub(super) fn hold(self: &Arc<Self>, keys: &KeySet) -> Option<Held> {
        let shared = &self.memory.0;
        let bytes = WATCH_BYTES + keys.size_bytes();
        shared.watches.take(&self.watches, bytes).ok()?;
        shared.count.fetch_add(1, Ordering::Relaxed);
        let bytes = u32::try_from(bytes).expect("keys are shorter than any request");
        Some(Held { share: Arc::clone(self), bytes, is_watch: true })
    }

    /// Reserves memory to remember the id of a watch that the server ends. The budget is not
    /// checked, because the ending watch frees a larger reservation.
    pub(super) fn hold_id(self: &Arc<Self>) -> Held {
        self.memory.0.watches.take_unchecked(&self.watches, ENDED_BYTES as usize);
        Held { share: Arc::clone(self), bytes: ENDED_BYTES, is_watch: false }
    }

    /// How many more bytes may be queued for a client of this connection: `bytes`, or a small
    /// amount if the connection has used up its share.
    pub(super) fn limit(&self, bytes: usize) -> usize {
        let has_room = self.memory.0.waiting.has_room(&self.waiting, bytes);
        if has_room { bytes } else { bytes.min(SMALL_BYTES) }
    }

    /// Reserves `bytes` of memory for events that are queued for a client. Returns false, and
    /// reserves nothing, if the budget is exhausted.
    pub(super) fn take_waiting(&self, bytes: usize) -> bool {
        self.memory.0.waiting.take(&self.waiting, bytes).is_ok()
    }

    /// Releases bytes for which [`take_waiting`](Self::take_waiting) returned true.
    pub(super) fn release_waiting(&self, bytes: usize) {
        self.memory.0.waiting.release(&self.waiting, bytes);
    }

    /// Counts `frame` against the connection's memory budget until it is sent and freed.
    pub(super) fn counted(self: &Arc<Self>, mut frame: Vec<u8>) -> Bytes {
        // Only the length is counted, so give up a capacity that far exceeds it.
        if frame.capacity() > 2 * frame.len() + SMALL_BYTES {
            frame.shrink_to_fit();
        }
        if frame.len() <= SMALL_BYTES || !self.take_waiting(frame.len()) {
            return frame.into();
        }
        Bytes::from_owner(Counted { frame, share: Arc::clone(self) })
    }
}

/// An outgoing frame that releases its reserved memory when dropped.
struct Counted {
    frame: Vec<u8>,
    share: Arc<Share>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.share.release_waiting(self.frame.len());
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let Share { memory, watches, .. } = &*self.share;
        memory.0.watches.release(watches, self.bytes as usize);
        if self.is_watch {
            memory.0.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::WatchLimits;
    use super::*;

    fn memory() -> WatchMemory {
        WatchMemory::new(WatchLimits::default().memory_bytes)
    }

    fn keys(key_bytes: usize) -> KeySet {
        KeySet::new(vec![b'k'; key_bytes].into(), Bytes::new()).expect("a valid key")
    }

    #[test]
    fn watch_key_counts_against_watch_memory_until_the_watch_ends() {
        let memory = memory();
        let (share, long) = (memory.share(None), keys(1 << 20));
        let mut all: Vec<Held> = std::iter::from_fn(|| share.hold(&long)).take(1000).collect();
        assert_eq!((all.len(), memory.watches()), (767, 767));
        drop(all.pop());
        let ended = share.hold_id();
        assert_eq!(memory.watches(), 766);
        all.extend(share.hold(&long));
        assert_eq!(memory.watches(), 767, "the id of an ended watch takes little memory");
        drop((all, ended));
        let left = memory.0.watches.used_bytes();
        assert_eq!((memory.watches(), left), (0, 0));
    }

    #[test]
    fn smaller_watch_memory_budget_admits_fewer_watches() {
        let memory = WatchMemory::new(64 << 20);
        let (share, long) = (memory.share(None), keys(1 << 20));
        let all: Vec<Held> = std::iter::from_fn(|| share.hold(&long)).take(1000).collect();
        assert_eq!((all.len(), memory.refused()), (63, 1));
    }

    #[test]
    fn one_connection_cannot_use_up_the_watch_memory_of_other_connections() {
        let memory = memory();
        let greedy = memory.share(Some(ConnectionId(1)));
        let long = keys(1 << 20);
        let all: Vec<Held> = std::iter::from_fn(|| greedy.hold(&long)).take(1000).collect();
        let other = memory.share(Some(ConnectionId(2)));
        let others: Vec<_> = (0..2000).map_while(|_| other.hold(&keys(10))).collect();
        assert_eq!(others.len(), 2000);
        assert!(greedy.hold(&keys(10)).is_none(), "the connection has used up its share");
        assert!(Arc::ptr_eq(&greedy, &memory.share(Some(ConnectionId(1)))));
        drop((all, others, greedy, other));
        assert_eq!(memory.0.watches.used_bytes(), 0);
    }

    #[test]
    fn short_frame_keeps_no_large_buffer() {
        let mut frame = Vec::with_capacity(1 << 20);
        frame.push(7);
        assert!(Vec::from(memory().share(None).counted(frame)).capacity() < SMALL_BYTES);
    }

    #[test]
    fn large_frame_counts_against_watch_memory_until_it_is_freed() {
        let memory = memory();
        let share = memory.share(None);
        let waiting = || memory.0.waiting.used_bytes();
        let small = share.counted(vec![7; SMALL_BYTES]);
        assert_eq!(waiting(), 0, "a small frame is not charged");
        let large = share.counted(vec![7; SMALL_BYTES + 1]);
        assert_eq!((waiting(), large.len()), (SMALL_BYTES + 1, SMALL_BYTES + 1));
        assert!(share.take_waiting(WAITING_COMMON_BYTES - waiting()));
        assert_eq!(share.limit(1 << 20), SMALL_BYTES, "the connection has used up its share");
        assert_eq!(memory.share(None).limit(1 << 20), 1 << 20, "other connections are unaffected");
        drop((small, large));
        share.release_waiting(waiting());
        assert_eq!((waiting(), share.limit(1 << 20)), (0, 1 << 20));
    }
}
