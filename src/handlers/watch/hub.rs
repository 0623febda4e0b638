//! The hub: the task that delivers the store's new events, and the registry of open watch streams.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::sleep_until;

use crate::kv::RevisionReader;
use crate::node::{Handle, RequestError};
use crate::os::sync::MutexExt;
use crate::os::timer::next_multiple;

use super::super::availability::standstill;
use super::super::health::is_leaderless;
use super::super::{ConnectionId, Error};
use super::WatchLimits;
use super::cohort::Cohorts;
use super::memory::WatchMemory;
use super::queue::{Item, Queue};
use super::readers::{HeldReader, HeldReaders};
use super::synced::{ChangeFeed, Stream, Synced};
use super::watcher::Watcher;

/// The maximum number of streams of one member. Each takes some kilobytes, mostly in its HTTP/2
/// connection.
const STREAMS_MAX: usize = 1 << 17;

/// How often the hub checks whether the member is stopping, misses changes, or knows no leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The poll interval while no watch stream is open, in place of [`POLL_INTERVAL`].
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The steps of history that cohorts keep may take `1 / COHORTS_PART` as much as the watch memory.
const COHORTS_PART: usize = 64;

/// Delivers new events to the synced watches of one member. Clones share the state.
#[derive(Clone)]
pub struct Hub {
    shared: Arc<Shared>,
}

struct Shared {
    source: ChangeFeed,
    state: Mutex<State>,
    /// Wakes the event delivery task when a watch becomes synced, or the first stream opens.
    joined: Notify,
    /// The memory of all watches, synced or not.
    memory: WatchMemory,
    cohorts: Cohorts,
}

#[derive(Default)]
struct State {
    synced: Synced,
    streams_opened: u64,
    /// Set at shutdown. The hub then ends all streams at its next poll.
    is_stopping: bool,
    stopped: bool,
}

/// The number of streams, watches and events of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchCounts {
    /// Open streams.
    pub streams: usize,
    /// Watches.
    pub watches: usize,
    /// Watches that are catching up from history.
    pub(crate) behind: usize,
    /// Events that were delivered to watches since the start.
    pub events: u64,
    /// Watches refused for lack of memory since the member started.
    pub refused: u64,
}

impl Hub {
    /// A hub for the member of `handle`.
    pub fn new(handle: Handle, limits: WatchLimits) -> Self {
        let shared = Shared {
            source: ChangeFeed {
                handle,
                limits,
                readers: HeldReaders::default(),
                events: AtomicU64::new(0),
            },
            state: Mutex::default(),
            joined: Notify::new(),
            memory: WatchMemory::new(limits.memory_bytes),
            cohorts: Cohorts::new(limits.memory_bytes / COHORTS_PART),
        };
        Self { shared: Arc::new(shared) }
    }

    /// The current counts.
    pub fn counts(&self) -> WatchCounts {
        let state = self.shared.state.locked();
        let watches = self.shared.memory.watches();
        WatchCounts {
            streams: state.synced.streams.len(),
            watches,
            behind: watches.saturating_sub(state.synced.count),
            events: self.shared.source.events.load(Ordering::Relaxed),
            refused: self.shared.memory.refused(),
        }
    }

    /// The memory of the watches of a connection, and of their unread events.
    pub(crate) fn held_bytes(&self, client: ConnectionId) -> u64 {
        self.shared.memory.held_bytes(client)
    }

    /// Counts delivered events.
    pub(super) fn count_events(&self, events: usize) {
        self.shared.source.events.fetch_add(events as u64, Ordering::Relaxed);
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.shared.source.handle
    }

    pub(super) fn memory(&self) -> &WatchMemory {
        &self.shared.memory
    }

    pub(super) fn cohorts(&self) -> &Cohorts {
        &self.shared.cohorts
    }

    pub(super) fn limits(&self) -> &WatchLimits {
        &self.shared.source.limits
    }

    /// Delivers new events until the member stops.
    pub async fn run(self) {
        let mut revisions = self.handle().revisions();
        let mut next_poll = next_multiple(POLL_INTERVAL);
        let mut leader_seen_at = Instant::now();
        loop {
            let (has_synced_watches, has_streams) = {
                let synced = &self.shared.state.locked().synced;
                (synced.count > 0, !synced.streams.is_empty())
            };
            if has_streams {
                next_poll = next_poll.min(next_multiple(POLL_INTERVAL));
            }
            tokio::select! {
                // While there are no watches, writes do not wake this task.
                changed = revisions.changed(), if has_synced_watches => {
                    if changed.is_err() {
                        return;
                    }
                    self.deliver_new().await;
                }
                () = self.shared.joined.notified() => self.deliver_new().await,
                () = sleep_until(next_poll) => {
                    next_poll = next_multiple(IDLE_POLL_INTERVAL);
                    let poll = || self.poll_member(&mut leader_seen_at);
                    self.handle().store_gate().when_open(poll).await;
                }
            }
        }
    }

    /// Delivers the next batch of new revisions to the synced watches. Returns true if more
    /// revisions may be waiting.
    pub fn step(&self) -> bool {
        self.shared.state.locked().synced.step(&self.shared.source)
    }

    async fn deliver_new(&self) {
        while self.handle().store_gate().when_open(|| self.step()).await {
            tokio::task::yield_now().await;
        }
    }

    /// Lets `reader` pin its history against compaction for a limited time.
    pub(super) fn hold(&self, reader: RevisionReader) -> HeldReader {
        self.shared.source.readers.hold(reader)
    }

    /// Allows compaction of the history held by revision readers that have expired by `now`.
    pub(super) fn release_history(&self, now: Instant) {
        self.shared.source.readers.release(now);
    }

    pub(in super::super) fn end_streams(&self) {
        self.shared.state.locked().is_stopping = true;
    }

    fn poll_member(&self, leader_seen_at: &mut Instant) {
        self.release_history(Instant::now());
        let status = self.handle().status();
        let leaderless = is_leaderless(&status, leader_seen_at);
        let mut state = self.shared.state.locked();
        let ends_all = if state.is_stopping {
            Some(RequestError::Stopped.into())
        } else {
            standstill(&status)
        };
        let end = |stream: &Stream| {
            let lacks_leader = leaderless && stream.requires_leader;
            ends_all.or(lacks_leader.then_some(RequestError::NoLeader.into()))
        };
        let delivered = state.synced.revision();
        state.synced.end_denied(self.handle(), delivered);
        state.stopped = state.is_stopping;
        if ends_all.is_none() && !leaderless {
            // No watch stream has to end, so skip the scan of the streams. There may be very many.
            return;
        }
        state.synced.streams.retain(|_, stream| match end(stream) {
            Some(why) => {
                stream.queue.push(Item::End(why));
                false
            }
            None => true,
        });
    }

    /// Registers a stream, and returns its number.
    pub(super) fn open(&self, queue: &Arc<Queue>, requires_leader: bool) -> Result<u64, Error> {
        let mut state = self.shared.state.locked();
        if state.stopped {
            return Err(Error::Request(RequestError::Stopped));
        }
        if state.synced.streams.len() >= STREAMS_MAX {
            return Err(Error::Request(RequestError::TooManyRequests));
        }
        if state.synced.streams.is_empty() {
            self.shared.joined.notify_one();
        }
        state.streams_opened += 1;
        let number = state.streams_opened;
        let stream = Stream::new(Arc::clone(queue), requires_leader);
        state.synced.streams.insert(number, stream);
        Ok(number)
    }

    /// Removes a stream and its watches.
    pub(super) fn close<'a>(&self, stream: u64, watches: impl Iterator<Item = &'a Arc<Watcher>>) {
        self.shared.state.locked().synced.streams.remove(&stream);
        // Take the lock separately for each watch, since there may be very many watches.
        watches.for_each(|watcher| self.leave(watcher));
    }

    /// Marks a watch as synced once it has read all history. False if the hub has since delivered
    /// events that the watch has not read.
    pub(super) fn join(&self, watcher: &Arc<Watcher>) -> bool {
        let has_joined = self.shared.state.locked().synced.join(watcher, self.handle());
        if has_joined {
            self.shared.joined.notify_one();
        }
        has_joined
    }

    /// Removes a watch, if it is synced.
    pub(super) fn leave(&self, watcher: &Arc<Watcher>) {
        let synced = &mut self.shared.state.locked().synced;
        synced.leave(watcher, synced.revision());
    }

    /// Sends a progress notification for a whole stream. See [`Synced::notify_progress`].
    pub(super) fn notify_progress(&self, stream: u64, watches: usize) {
        self.shared.state.locked().synced.notify_progress(stream, watches, &self.shared.source);
    }

    /// Sends a progress notification to one watch, if it is synced.
    pub(super) fn notify_progress_of(&self, watcher: &Arc<Watcher>) {
        self.shared.state.locked().synced.notify_progress_of(watcher);
    }
}
