//! The synced watches, and the delivery of new revisions to them.
//!
//! One lock protects [`Synced`], including the revision up to which events were delivered. So a
//! response that reports a revision is always queued after all events up to that revision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use crate::kv::{self, ChangeReader, Event, KeySetIndex, Store};
use crate::node::Handle;
use crate::raft::Term;
use crate::testpoints::mutate;

use super::batch::{Batch, Match};
use super::queue::{Item, NoRoom, Queue};
use super::readers::{HeldReader, HeldReaders};
use super::watcher::Watcher;
use super::{NO_WATCH, SharedEvent, WatchLimits, WatchResponse};

/// The maximum number of revisions, and the approximate number of events, read per acquisition of
/// the store's lock.
const STEP_REVISIONS: usize = 64;
const STEP_EVENTS: usize = 512;

/// Event delivery yields to other tasks after about this many matches. A match is a pair of an
/// event and a watch on that event's key.
const STEP_MATCHES: usize = 4096;

/// Watch streams are woken once this many responses are queued. Queueing them takes tens of
/// microseconds.
const WAKE_RESPONSES: usize = 256;

/// The source of watch events: the local member, with the limits and counters for delivery.
pub(super) struct ChangeFeed {
    pub(super) handle: Handle,
    pub(super) limits: WatchLimits,
    /// The readers for revisions that have too many events for a watch stream's queue.
    pub(super) readers: HeldReaders,
    /// The number of events that were delivered since the start.
    pub(super) events: AtomicU64,
}

/// The synced watches, and all streams.
#[derive(Default)]
pub(super) struct Synced {
    /// The synced watches, indexed by their keys.
    index: KeySetIndex<Arc<Watcher>>,
    /// The number of synced watches.
    pub(super) count: usize,
    /// The number of synced watches that request `prev_kv`.
    prev_kv: usize,
    /// The reader of the store's changes. It pins history, so it exists only while there are synced
    /// watches.
    changes: Option<ChangeReader>,
    /// The auth revision at which all synced watches were last checked. None if authentication was
    /// off.
    auth_revision: Option<u64>,
    /// The open streams, by their numbers.
    pub(super) streams: BTreeMap<u64, Stream>,
}

/// A stream of watches.
pub(super) struct Stream {
    pub(super) queue: Arc<Queue>,
    pub(super) requires_leader: bool,
    /// The number of synced watches.
    synced: usize,
    /// The synced watches that start at a future revision, as (start revision, watch number). An
    /// entry is removed lazily once its revision has been reached.
    later: BTreeSet<(i64, u64)>,
}

impl Stream {
    /// A stream without watches.
    pub(super) fn new(queue: Arc<Queue>, requires_leader: bool) -> Self {
        Self { queue, requires_leader, synced: 0, later: BTreeSet::new() }
    }
}

/// A new revision with the events that synced watches want.
struct NewRevision {
    revision: i64,
    events: Vec<Event>,
    /// The watches that match more events of this revision than fit in a queue.
    overrun: Vec<Arc<Watcher>>,
}

/// The state shared by all revisions that are delivered together.
struct Delivery<'a> {
    source: &'a ChangeFeed,
    term: Term,
    /// A reader positioned before the revisions being delivered. It protects them from compaction.
    begin: &'a ChangeReader,
    /// The waiting streams that have received responses since the last wake-up.
    wakers: Vec<Waker>,
    /// The number of responses queued since the watch streams were last woken.
    responses: usize,
}

impl Delivery<'_> {
    /// Records that a response was queued. Wake-ups are batched, because waking a stream at once
    /// would often cost a system call per response.
    fn note(&mut self, waker: Option<Waker>) {
        self.wakers.extend(waker);
        self.responses += 1;
        if self.responses >= WAKE_RESPONSES {
            self.wake();
        }
    }

    fn wake(&mut self) {
        self.responses = 0;
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

/// Checks that the client of a watch may read its keys now.
fn check(handle: &Handle, watcher: &Watcher) -> Result<(), kv::Error> {
    handle.with_store(|store| watcher.owner.check(store, &watcher.keys))
}

/// Ends a watch whose client may not read its keys.
fn deny(watcher: &Watcher, why: kv::Error) {
    let Watcher { id, number, .. } = *watcher;
    watcher.queue.push(Item::Denied { id, number, why: why.into() });
}

impl Synced {
    /// Adds a watch that has caught up to the synced watches. Returns false if newer events were
    /// delivered in the meantime; the watch must then read more history.
    pub(super) fn join(&mut self, watcher: &Arc<Watcher>, handle: &Handle) -> bool {
        let from = watcher.next();
        if self.changes.as_ref().is_some_and(|changes| changes.revision() >= from) {
            return false;
        }
        // Check the permission again. It may have been revoked since the watch last read history,
        // and the hub rechecks synced watches only after the next auth change.
        if handle.auth().revision().is_some()
            && let Err(why) = check(handle, watcher)
        {
            deny(watcher, why);
            return true;
        }
        if self.changes.is_none() {
            // Start reading at the watch's revision. Starting at the store's revision would skip
            // the writes in between, and the watch would have to read history again.
            self.changes = handle.with_store(|store| ChangeReader::begin_at(store, from));
        }
        let has_begun = self.changes.is_some();
        if has_begun {
            self.add(watcher);
        }
        has_begun
    }

    fn add(&mut self, watcher: &Arc<Watcher>) {
        let delivered = self.revision();
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.synced += 1;
            if watcher.next() > delivered + 1 {
                stream.later.insert((watcher.next(), watcher.number));
            }
        }
        self.index.insert(&watcher.keys, Arc::clone(watcher));
        self.count += 1;
        self.prev_kv += usize::from(watcher.prev_kv);
    }

    /// The revision up to which the store's changes have been read for delivery to watches.
    pub(super) fn revision(&self) -> i64 {
        self.changes.as_ref().map_or(0, ChangeReader::revision)
    }

    /// Removes a watch that has received all events up to revision `delivered`. Returns false if
    /// the watch was not synced.
    pub(super) fn leave(&mut self, watcher: &Arc<Watcher>, delivered: i64) -> bool {
        let was_synced = self.index.remove(&watcher.keys, watcher);
        if was_synced {
            self.count -= 1;
            self.prev_kv -= usize::from(watcher.prev_kv);
            if let Some(stream) = self.streams.get_mut(&watcher.stream) {
                stream.synced -= 1;
                stream.later.remove(&(watcher.next(), watcher.number));
            }
            watcher.set_next(watcher.next().max(delivered + 1));
        }
        if self.count == 0 {
            self.changes = None;
        }
        was_synced
    }

    /// Sends a progress notification for a whole stream, if all of its `watches` are synced and
    /// none starts at a future revision. The cost does not depend on the number of watches.
    pub(super) fn notify_progress(&mut self, stream: u64, watches: usize, source: &ChangeFeed) {
        mutate!(ProgressEarly => {
            let revision = source.handle.with_store(Store::revision);
            return self.queue_progress(stream, watches, revision);
        });
        // Deliver only one batch of the pending revisions, so that a long backlog cannot block
        // other tasks.
        self.step(source);
        if let Some(delivered) = self.changes.as_ref().map(ChangeReader::revision) {
            self.queue_progress(stream, watches, delivered);
        }
    }

    fn queue_progress(&mut self, stream: u64, watches: usize, delivered: i64) {
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        while stream.later.first().is_some_and(|(from, _)| *from <= delivered + 1) {
            stream.later.pop_first();
        }
        if stream.synced == watches && stream.later.is_empty() {
            let progress = WatchResponse::Progress { id: NO_WATCH, revision: delivered };
            stream.queue.push(Item::Response(progress));
        }
    }

    /// Sends a watch a progress notification, if it is synced.
    pub(super) fn notify_progress_of(&self, watcher: &Arc<Watcher>) {
        let Some(revision) = self.changes.as_ref().map(ChangeReader::revision) else { return };
        if watcher.next() <= revision + 1 && self.index.contains(&watcher.keys, watcher) {
            let progress = WatchResponse::Progress { id: watcher.id, revision };
            watcher.queue.push(Item::Response(progress));
        }
    }

    /// Delivers the next batch of new revisions to the synced watches. Returns true if more
    /// revisions may be waiting.
    pub(super) fn step(&mut self, source: &ChangeFeed) -> bool {
        let Some(changes) = &mut self.changes else { return false };
        let (index, events_max) = (&self.index, source.limits.queue_events);
        let prev_kv = self.prev_kv > 0;
        let (mut read, mut events, mut matches) = (Vec::new(), 0, 0);
        // Keep a copy of the reader, which pins the events against compaction until they are
        // delivered.
        let begin = changes.clone();
        let outcome = source.handle.with_store(|store| {
            while read.len() < STEP_REVISIONS && events < STEP_EVENTS && matches < STEP_MATCHES {
                let mut is_wanted = |key: &[u8]| {
                    let watches = index.count(key);
                    matches += watches;
                    watches > 0
                };
                let (overrun, next) = if changes.next_changes(store) > events_max {
                    // In a large revision, read only the events that fit in a watch's queue. One
                    // command may delete millions of keys.
                    let (overrun, wanted) = index.divide(&changes.next_keys(store), events_max);
                    let is_wanted = |key: &[u8]| wanted.contains(key) && is_wanted(key);
                    (overrun, changes.next(store, prev_kv, is_wanted))
                } else {
                    (Vec::new(), changes.next(store, prev_kv, is_wanted))
                };
                let Some((revision, found)) = next? else { return Ok(false) };
                events += found.len();
                read.push(NewRevision { revision, events: found, overrun });
            }
            Ok(true)
        });
        // Check permissions between reading and delivering. Any revocation that precedes these
        // revisions has been applied by now.
        self.end_denied(&source.handle, begin.revision());
        if !read.is_empty() {
            let term = source.handle.status().term;
            let mut delivery =
                Delivery { source, term, begin: &begin, wakers: Vec::new(), responses: 0 };
            let sent: u64 = read.into_iter().map(|new| self.send(new, &mut delivery)).sum();
            delivery.wake();
            source.events.fetch_add(sent, Ordering::Relaxed);
        }
        outcome.unwrap_or_else(|_: kv::Compacted| {
            self.lose_history(begin.revision());
            true
        })
    }

    /// Ends the watches whose clients may not read their keys any more. They have received all
    /// events up to revision `delivered`.
    pub(super) fn end_denied(&mut self, handle: &Handle, delivered: i64) {
        let auth_revision = handle.auth().revision();
        if std::mem::replace(&mut self.auth_revision, auth_revision) == auth_revision {
            return;
        }
        // Lock the store separately for each check, since there may be very many watches.
        let mut denied = Vec::new();
        self.index.visit_all(|watcher| {
            denied.extend(check(handle, watcher).err().map(|why| (Arc::clone(watcher), why)));
        });
        for (watcher, why) in denied {
            // Call `leave` first: it sets the watch's revision, which the stream reads as soon as
            // it sees the denial.
            self.leave(&watcher, delivered);
            deny(&watcher, why);
        }
    }

    /// Delivers the events of a revision. Returns their number, summed over all receiving watches.
    fn send(&mut self, new: NewRevision, delivery: &mut Delivery<'_>) -> u64 {
        let NewRevision { revision, events, overrun } = new;
        for watcher in overrun {
            self.leave_to_history(&watcher, revision, delivery);
        }
        let events: Vec<_> = events.into_iter().map(SharedEvent::new).collect();
        let (sent, refused) = self.distribute(revision, &events, delivery);
        mutate!(FullQueueSkips => return sent);
        for (watcher, why) in refused {
            match why {
                NoRoom::Full => self.fall_behind(&watcher, revision, None),
                NoRoom::Large => self.leave_to_history(&watcher, revision, delivery),
            }
        }
        sent
    }

    /// Adds the events of a revision to the queues of the watches that want them. Returns the
    /// number of events, and the watches whose queues cannot hold them.
    fn distribute(
        &self,
        revision: i64,
        events: &[Arc<SharedEvent>],
        delivery: &mut Delivery<'_>,
    ) -> (u64, Vec<(Arc<Watcher>, NoRoom)>) {
        let mut wanted: Vec<Match<'_>> = Vec::new();
        for (place, event) in events.iter().enumerate() {
            self.index.visit(&event.kv.key, |watcher| wanted.push((watcher, place)));
        }
        // Sort by watch, then by the position of the event.
        wanted.sort_unstable();
        let (mut sent, mut refused) = (0, Vec::new());
        let mut latest: Option<Batch<'_>> = None;
        for group in wanted.chunk_by(|left, right| left.0 == right.0) {
            let watcher = group[0].0;
            let is_early = revision < watcher.next();
            mutate!(FutureWatchTold => let is_early = false);
            if is_early {
                continue;
            }
            // Reuse the previous watch's batch if possible: most watches receive the same events.
            let batch = latest
                .take()
                .filter(|batch| batch.suits(group, watcher.kinds))
                .unwrap_or_else(|| Batch::new(events, group, watcher.kinds));
            let events = Arc::clone(&batch.events);
            latest = Some(batch);
            if events.is_empty() {
                continue;
            }
            let count = events.len() as u64;
            let Watcher { id, prev_kv, fragment, .. } = **watcher;
            let (term, more) = (delivery.term, false);
            let response =
                WatchResponse::Events { id, revision, term, events, prev_kv, fragment, more };
            match watcher.queue.push_events(response, &delivery.source.limits) {
                Ok(waker) => {
                    sent += count;
                    delivery.note(waker);
                }
                Err(why) => refused.push((Arc::clone(watcher), why)),
            }
        }
        (sent, refused)
    }

    /// Makes a synced watch catch up from history, because `revision` has too many events for its
    /// queue. That revision stays protected from compaction for the watch.
    fn leave_to_history(&mut self, watcher: &Arc<Watcher>, revision: i64, delivery: &Delivery<'_>) {
        if watcher.next() > revision || !self.index.contains(&watcher.keys, watcher) {
            return;
        }
        let (keys, prev_kv) = (watcher.keys.clone(), watcher.prev_kv);
        let read = |store: &Store| delivery.begin.begin_revision(store, keys, revision, prev_kv);
        let reader = delivery.source.handle.with_store(read).ok();
        let reader = reader.map(|reader| delivery.source.readers.hold(reader));
        self.fall_behind(watcher, revision, reader);
    }

    /// Makes a synced watch catch up from history, starting at revision `next`. If `reader` is
    /// given, the watch reads revision `next` from that reader.
    fn fall_behind(&mut self, watcher: &Arc<Watcher>, next: i64, reader: Option<HeldReader>) {
        if self.leave(watcher, next - 1) {
            let Watcher { id, number, .. } = **watcher;
            watcher.queue.push(Item::Behind { id, number, reader });
        }
    }

    /// Makes synced watches catch up from history after the store was replaced. This is needed if
    /// the new store lacks some revisions after `delivered`.
    fn lose_history(&mut self, delivered: i64) {
        let now = self.revision();
        let mut missed = Vec::new();
        self.index.visit_all(|watcher| {
            if watcher.next() <= now {
                missed.push(Arc::clone(watcher));
            }
        });
        for watcher in missed {
            self.fall_behind(&watcher, delivered + 1, None);
        }
    }
}
