//! The memory of all watches of a member, and how connections share it.
//!
//! There are two pools: one for the watches themselves, which exist as long as their clients like,
//! and whose keys may be as long as a request; and one for what waits for clients that do not read.
//! Each pool has two parts. Any connection may use the common part. When that is used up, each
//! connection may use an equal share of the other part, so there is always room for a new
//! connection. A share does not shrink when more connections come.
//!
//! A connection that has used up its share gets no further watches. Its existing watches still
//! receive all events: they read them from history in small steps, instead of from memory.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;

use crate::kv::KeySet;
use crate::sync::MutexExt;

use super::super::ConnectionId;

/// The most for the common part of the pool for what waits for clients. The other is half as large.
const WAITING_COMMON_BYTES: usize = 128 << 20;

/// The memory of a watch without its keys. Half of it is the watch and its places in the maps of
/// its stream and of the hub; the rest is for what may wait in the queue for it.
const WATCH_BYTES: usize = 512;

/// The memory of the id of a watch that the member has ended. The id stays in use until the client
/// cancels the watch.
const ENDED_BYTES: u32 = 64;

/// What waits for one client is not counted up to this size. It is about what its stream takes.
pub(super) const SMALL_BYTES: usize = 8 << 10;

/// The memory of all watches of a member. Clones are the same memory.
#[derive(Clone, Debug)]
pub(super) struct WatchMemory(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    watches: Pool,
    waiting: Pool,
    /// The number of watches.
    count: AtomicUsize,
    /// How many watches were refused.
    refused: AtomicU64,
    connections: Mutex<BTreeMap<ConnectionId, Weak<Share>>>,
}

#[derive(Debug)]
struct Pool {
    common_bytes: usize,
    shared_bytes: usize,
    /// What all connections have.
    bytes: AtomicUsize,
    /// The number of connections that have any.
    connections: AtomicUsize,
}

/// What the watches of one connection have of each pool.
#[derive(Debug)]
pub(super) struct Share {
    memory: WatchMemory,
    client: Option<ConnectionId>,
    watches_bytes: AtomicUsize,
    waiting_bytes: AtomicUsize,
}

/// The reserved memory of one watch, or of the id of one that has ended. Released when dropped.
#[derive(Debug)]
pub(super) struct Held {
    share: Arc<Share>,
    bytes: u32,
    /// Whether it counts as a watch.
    is_watch: bool,
}

impl Pool {
    fn new(common_bytes: usize, shared_bytes: usize) -> Self {
        let (bytes, connections) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Self { common_bytes, shared_bytes, bytes, connections }
    }

    /// Whether the connection that has `own` may take `more` bytes.
    fn has_room(&self, own: &AtomicUsize, more: usize) -> bool {
        if self.bytes.load(Ordering::Relaxed) + more <= self.common_bytes {
            return true;
        }
        let equal_share = self.shared_bytes / self.connections.load(Ordering::Relaxed).max(1);
        own.load(Ordering::Relaxed) + more <= equal_share
    }

    /// Takes `bytes` for the connection that has `own`. False if there is no room for them.
    fn take(&self, own: &AtomicUsize, bytes: usize) -> bool {
        // Several threads that look at the same time may exceed the pool by what they take.
        if !self.has_room(own, bytes) {
            return false;
        }
        self.add(own, bytes);
        true
    }

    /// Adds `bytes` to what the connection that has `own` has.
    fn add(&self, own: &AtomicUsize, bytes: usize) {
        // Exactly one call finds that the connection has nothing yet.
        if own.fetch_add(bytes, Ordering::Relaxed) == 0 {
            self.connections.fetch_add(1, Ordering::Relaxed);
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&self, own: &AtomicUsize, bytes: usize) {
        if own.fetch_sub(bytes, Ordering::Relaxed) == bytes {
            self.connections.fetch_sub(1, Ordering::Relaxed);
        }
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl WatchMemory {
    /// The common part for watches has `watches_bytes`, and the part with equal shares a third of
    /// that. What waits for clients gets a sixth.
    pub(super) fn new(watches_bytes: usize) -> Self {
        let waiting_bytes = (watches_bytes / 6).min(WAITING_COMMON_BYTES);
        Self(Arc::new(Shared {
            watches: Pool::new(watches_bytes, watches_bytes / 3),
            waiting: Pool::new(waiting_bytes, waiting_bytes / 2),
            count: AtomicUsize::new(0),
            refused: AtomicU64::new(0),
            connections: Mutex::default(),
        }))
    }

    /// The share of the connection `client`. Without a connection, it is a share of its own.
    pub(super) fn share(&self, client: Option<ConnectionId>) -> Arc<Share> {
        let new = || {
            let (watches_bytes, waiting_bytes) = (AtomicUsize::new(0), AtomicUsize::new(0));
            Arc::new(Share { memory: self.clone(), client, watches_bytes, waiting_bytes })
        };
        let Some(client) = client else { return new() };
        let mut connections = self.connections();
        if let Some(known) = connections.get(&client).and_then(Weak::upgrade) {
            return known;
        }
        let share = new();
        connections.insert(client, Arc::downgrade(&share));
        share
    }

    /// The number of watches.
    pub(super) fn watches(&self) -> usize {
        self.0.count.load(Ordering::Relaxed)
    }

    /// How many watches were refused since the start.
    pub(super) fn refused(&self) -> u64 {
        self.0.refused.load(Ordering::Relaxed)
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<ConnectionId, Weak<Share>>> {
        self.0.connections.locked()
    }
}

impl Share {
    /// Reserves memory for a watch of `keys`. None if the connection has used up its share.
    pub(super) fn hold(self: &Arc<Self>, keys: &KeySet) -> Option<Held> {
        let shared = &self.memory.0;
        let bytes = WATCH_BYTES + keys.size_bytes();
        if !shared.watches.take(&self.watches_bytes, bytes) {
            shared.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        shared.count.fetch_add(1, Ordering::Relaxed);
        let bytes = u32::try_from(bytes).expect("keys are shorter than any request");
        Some(Held { share: Arc::clone(self), bytes, is_watch: true })
    }

    /// Reserves memory for the id of a watch that the member ends. The watch took more, so there is
    /// room.
    pub(super) fn hold_id(self: &Arc<Self>) -> Held {
        self.memory.0.watches.add(&self.watches_bytes, ENDED_BYTES as usize);
        Held { share: Arc::clone(self), bytes: ENDED_BYTES, is_watch: false }
    }

    /// How much more may wait for a client of this connection: `bytes`, or little if the connection
    /// has used up its share.
    pub(super) fn limit(&self, bytes: usize) -> usize {
        let has_room = self.memory.0.waiting.has_room(&self.waiting_bytes, bytes);
        if has_room { bytes } else { bytes.min(SMALL_BYTES) }
    }

    /// Counts `bytes` that wait for a client. False if there is no room, so they are not counted.
    pub(super) fn take_waiting(&self, bytes: usize) -> bool {
        self.memory.0.waiting.take(&self.waiting_bytes, bytes)
    }

    /// Ends the count of bytes for which [`take_waiting`](Self::take_waiting) returned true.
    pub(super) fn release_waiting(&self, bytes: usize) {
        self.memory.0.waiting.release(&self.waiting_bytes, bytes);
    }

    /// Counts `frame` until it is written to the client's socket and freed.
    pub(super) fn counted(self: &Arc<Self>, frame: Vec<u8>) -> Bytes {
        if frame.len() <= SMALL_BYTES || !self.take_waiting(frame.len()) {
            return frame.into();
        }
        Bytes::from_owner(Counted { frame, share: Arc::clone(self) })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let Some(client) = self.client else { return };
        let mut connections = self.memory.connections();
        // There may be a new one for the same connection.
        if connections.get(&client).is_some_and(|share| share.strong_count() == 0) {
            connections.remove(&client);
        }
    }
}

/// Bytes on their way to a client.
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
        let Share { memory, watches_bytes, .. } = &*self.share;
        memory.0.watches.release(watches_bytes, self.bytes as usize);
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
        KeySet::new(vec![b'k'; key_bytes].into(), Bytes::new()).expect("it is one key")
    }

    #[test]
    fn long_keys_count_and_what_has_ended_makes_room() {
        let memory = memory();
        let (share, long) = (memory.share(None), keys(1 << 20));
        let mut all: Vec<Held> = std::iter::from_fn(|| share.hold(&long)).take(1000).collect();
        assert_eq!((all.len(), memory.watches()), (767, 767));
        drop(all.pop());
        let ended = share.hold_id();
        assert_eq!(memory.watches(), 766);
        all.extend(share.hold(&long));
        assert_eq!(memory.watches(), 767, "an id takes little");
        drop((all, ended));
        let left = memory.0.watches.bytes.load(Ordering::Relaxed);
        assert_eq!((memory.watches(), left), (0, 0));
    }

    #[test]
    fn less_memory_is_for_fewer_watches() {
        let memory = WatchMemory::new(64 << 20);
        let (share, long) = (memory.share(None), keys(1 << 20));
        let all: Vec<Held> = std::iter::from_fn(|| share.hold(&long)).take(1000).collect();
        assert_eq!((all.len(), memory.refused()), (63, 1));
    }

    #[test]
    fn a_connection_that_takes_all_it_can_leaves_room_for_others() {
        let memory = memory();
        let greedy = memory.share(Some(ConnectionId(1)));
        let long = keys(1 << 20);
        let all: Vec<Held> = std::iter::from_fn(|| greedy.hold(&long)).take(1000).collect();
        let other = memory.share(Some(ConnectionId(2)));
        let others: Vec<_> = (0..2000).map_while(|_| other.hold(&keys(10))).collect();
        assert_eq!(others.len(), 2000);
        assert!(greedy.hold(&keys(10)).is_none(), "it has its share");
        assert!(Arc::ptr_eq(&greedy, &memory.share(Some(ConnectionId(1)))));
        drop((all, others, greedy, other));
        assert!(memory.connections().is_empty(), "closed connections are forgotten");
    }

    #[test]
    fn a_frame_counts_until_it_is_freed() {
        let memory = memory();
        let share = memory.share(None);
        let waiting = || memory.0.waiting.bytes.load(Ordering::Relaxed);
        let small = share.counted(vec![7; SMALL_BYTES]);
        assert_eq!(waiting(), 0, "a small one costs no count");
        let large = share.counted(vec![7; SMALL_BYTES + 1]);
        assert_eq!((waiting(), large.len()), (SMALL_BYTES + 1, SMALL_BYTES + 1));
        assert!(share.take_waiting(WAITING_COMMON_BYTES - waiting()));
        assert_eq!(share.limit(1 << 20), SMALL_BYTES, "the connection has its share");
        assert_eq!(memory.share(None).limit(1 << 20), 1 << 20, "another has its own");
        drop((small, large));
        share.release_waiting(waiting());
        assert_eq!((waiting(), share.limit(1 << 20)), (0, 1 << 20));
    }
}
