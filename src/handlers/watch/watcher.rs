//! The state of a watch (etcd: `watcher`), shared by its stream and the hub. There may be hundreds
//! of thousands of watches, so rarely needed fields are kept elsewhere.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicI64};

use crate::kv::KeySet;

use super::super::WatchOwner;
use super::Kinds;
use super::memory::Held;
use super::queue::Queue;

/// A watch. Ordered by its stream, then by its number.
#[derive(Debug)]
pub(super) struct Watcher {
    /// The number of its stream.
    pub(super) stream: u64,
    /// The watch's unique number within its stream. Unlike `id`, it is never reused.
    pub(super) number: u64,
    pub(super) id: i64,
    pub(super) keys: KeySet,
    pub(super) owner: WatchOwner,
    /// The queue of its stream.
    pub(super) queue: Arc<Queue>,
    pub(super) kinds: Kinds,
    pub(super) prev_kv: bool,
    pub(super) progress_notify: bool,
    pub(super) fragment: bool,
    /// See [`Self::next`].
    pub(super) next: AtomicI64,
    pub(super) _held: Held,
}

impl Watcher {
    /// The first revision that the watch has not received. It is updated only when the watch
    /// becomes synced, falls behind or reads history.
    ///
    /// The hub sets it while the watch is synced, and the stream while it is behind. Ownership
    /// passes between them under a lock, so relaxed memory ordering is enough.
    pub(super) fn next(&self) -> i64 {
        self.next.load(atomic::Ordering::Relaxed)
    }

    pub(super) fn set_next(&self, next: i64) {
        self.next.store(next, atomic::Ordering::Relaxed);
    }
}

impl Ord for Watcher {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.stream, self.number).cmp(&(other.stream, other.number))
    }
}

impl PartialOrd for Watcher {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Watcher {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Watcher {}
