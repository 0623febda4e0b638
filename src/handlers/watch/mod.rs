//! Watches: every change of a key from a revision on, once and in order (etcd: `Watch`).
//!
//! ```text
//!   applier ── revision ──▶ Hub ── events, matched by index ──▶ Queue ──▶ WatchStream
//!                            ▲                                    │            │
//!                            └─── joins, once it has read all ────┴─ if full ──┘
//! ```
//!
//! A watch is *synced* or *behind*. The [`Hub`] reads each new revision once and delivers its
//! events to the matching synced watches. A watch is behind if it starts at an earlier revision, or
//! if the queue of its stream was full. Its stream then reads history from the store, as fast as
//! the client reads, until the watch has caught up. So a client that does not read costs only a
//! bounded queue, and delays no other client.
//!
//! If the history that a watch needs is compacted, the watch is cancelled with the compaction
//! revision. History is read more slowly while clients write (`pace`). A watch whose keys rarely
//! change skips the revisions that do not touch them (`search`). Watches that catch up on the same
//! events share their reads (`cohort`).
//!
//! A revision with more events than fit in a queue is always read from history, in parts. So no
//! response is in memory as a whole, however much one command deletes. All queues together have a
//! limit, of which each connection has a share (`memory`).
//!
//! Clients resume a watch after the revision in the header of its last response. The watch must
//! therefore have received all events up to that revision, and the revision never decreases. This
//! holds per watch, since the watches of a stream are at different revisions. The only exception is
//! [`WatchResponse::Created`].
//!
//! A watch needs the permission to read its keys, when it is created and as long as it exists. If
//! the permission is revoked, the watch ends before it receives any later event. etcd checks only
//! at the creation.
//!
//! The hub pins the history that it has not read yet, so a synced watch misses no event because of
//! a compaction. A snapshot may replace the store: see [`ChangeReader`](crate::kv::ChangeReader).

mod batch;
mod behind;
mod cohort;
mod event;
mod hub;
mod memory;
mod pace;
mod parts;
mod queue;
mod readers;
mod search;
mod stream;
mod synced;
#[cfg(test)]
mod tests;
mod watcher;

use std::sync::Arc;
use std::time::Duration;

use crate::kv::{EventKind, KeySet};
use crate::raft::Term;

use super::{Caller, Error, Server, WatchOwner};

pub use event::SharedEvent;
pub use hub::Hub;
pub(crate) use hub::WatchCounts;
pub use stream::WatchStream;

/// The id in a response that does not belong to a single watch.
pub const NO_WATCH: i64 = -1;

/// Limits on stream queues, on history reads, and on the memory of all watches.
#[derive(Clone, Copy, Debug)]
pub struct WatchLimits {
    /// The number of events at which a stream's queue is full. A revision with more events is not
    /// queued, but read from history in parts.
    pub queue_events: usize,
    /// The number of bytes at which a stream's queue is full. A larger revision is not queued, but
    /// read from history in parts.
    pub queue_bytes: usize,
    /// The maximum number of changes read per acquisition of the store's lock.
    pub step_changes: usize,
    /// A response read from history takes no more events once it has this many bytes.
    pub step_bytes: usize,
    /// The length of the pauses in reading history while clients write (`pace`).
    pub pause: Duration,
    /// The watch memory that connections may use first come, first served. Once it is used up, each
    /// connection is limited to a fair share of an additional reserve.
    pub memory_bytes: usize,
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self {
            queue_events: 1024,
            queue_bytes: 1 << 20,
            step_changes: 1024,
            step_bytes: 256 << 10,
            pause: Duration::from_millis(2),
            // Enough for 1.5 million watches with short keys.
            memory_bytes: 768 << 20,
        }
    }
}

/// A request to create a watch.
#[derive(Clone, Debug)]
pub struct WatchRequest {
    /// The watched keys. None if the requested range is empty.
    pub keys: Option<KeySet>,
    /// The first revision to watch. 0 means the store's next revision.
    pub start_revision: i64,
    /// The id of the watch. None means the next free id.
    pub id: Option<i64>,
    /// Whether events include the previous state of the key.
    pub prev_kv: bool,
    /// The kinds of events that the watch receives.
    pub kinds: Kinds,
    /// Whether the watch receives progress notifications while there are no events.
    pub progress_notify: bool,
    /// Whether a large response may be sent in fragments.
    pub fragment: bool,
}

/// The kinds of events that a watch receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kinds {
    /// Whether the watch receives puts.
    pub put: bool,
    /// Whether the watch receives deletions.
    pub delete: bool,
}

impl Kinds {
    fn contain(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => self.put,
            EventKind::Delete => self.delete,
        }
    }
}

impl Server {
    /// Creates a watch in `stream`, if `caller` may read the watched keys. The outcome is queued as
    /// a response of `stream`.
    pub async fn create_watch(
        &self,
        caller: &Caller,
        stream: &mut WatchStream,
        request: WatchRequest,
    ) {
        let owner = match &request.keys {
            Some(keys) => self.watch_owner(caller, keys).await,
            None => Ok(WatchOwner::default()),
        };
        match owner {
            Ok(owner) => {
                let create = || stream.create_for(caller.connection, owner, &request);
                self.handle.store_gate().when_open(create).await;
            }
            Err(why) => stream.deny(&request, why),
        }
    }
}

/// A response to the client of a stream.
#[derive(Clone, Debug)]
pub enum WatchResponse {
    /// A watch was created.
    Created {
        /// The id of the watch.
        id: i64,
        /// The revision of the store, as in etcd. A client has caught up once it has the events up
        /// to this revision.
        revision: i64,
    },
    /// A watch was not created, because the request was invalid or watch memory is exhausted.
    Rejected {
        /// The header revision: the watch's start revision minus one, but at most the store's
        /// revision.
        revision: i64,
        /// The reason.
        reason: &'static str,
    },
    /// The client may not read the keys of a watch, so the watch was not created or has ended.
    Denied {
        /// The id of the watch that has ended. None if it was not created.
        id: Option<i64>,
        /// The revision up to which the watch has received all events.
        revision: i64,
        /// The reason.
        why: Error,
    },
    /// A watch has ended.
    Canceled {
        /// The id of the watch.
        id: i64,
        /// The revision up to which the watch has received all events.
        revision: i64,
        /// If a compaction ended the watch, this is the oldest revision that can still be read.
        compact_revision: i64,
    },
    /// Events of a watch.
    Events {
        /// The id of the watch.
        id: i64,
        /// The revision up to which the watch has received all events, including these. All parts
        /// of a response carry the same revision, because etcd's Go client keeps the first header.
        revision: i64,
        /// The term in which the events were read.
        term: Term,
        /// The events in order. Watches that receive the same events share the list.
        events: Arc<[Arc<SharedEvent>]>,
        /// Whether the events include the previous state of the key.
        prev_kv: bool,
        /// Whether the response may be sent in fragments.
        fragment: bool,
        /// Whether the last revision continues in the next response. The final part of a revision
        /// may have no events.
        more: bool,
    },
    /// All events up to a revision were delivered.
    Progress {
        /// The id of the watch, or [`NO_WATCH`] for all watches of the stream.
        id: i64,
        /// The revision.
        revision: i64,
    },
}
