//! One client's stream of watches. Watches that are behind catch up from history here. They go as
//! fast as their client reads, but are throttled while the store receives writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::kv::{Compacted, Event, KeySet, RevisionReader, Store};
use crate::testpoints::mutate;

use super::super::{ConnectionId, Error, WatchOwner};
use super::behind::{Behind, Read, Unreadable};
use super::cohort::{Step, StepLimits};
use super::hub::Hub;
use super::memory::{Held, Share};
use super::pace::HistoryPauses;
use super::parts::Parts;
use super::queue::{Item, Queue};
use super::readers::HeldReader;
use super::watcher::Watcher;
use super::{WatchLimits, WatchRequest, WatchResponse};

/// The number of pending responses at which the stream accepts no more requests.
const QUEUE_MAX: usize = 4096;
/// The lower limit that replaces [`QUEUE_MAX`] once a connection has used up its watch memory.
const QUEUE_SMALL_MAX: usize = 64;

/// The maximum number of shared steps that a stream takes in a row. Each takes about a microsecond.
const SHARED_STEPS_MAX: usize = 64;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const TOO_MANY: &str = "etcdserver: too many requests";

/// The watches of one stream.
pub struct WatchStream {
    hub: Hub,
    number: u64,
    queue: Arc<Queue>,
    /// The watches, by their ids.
    watches: BTreeMap<i64, Arc<Watcher>>,
    /// The ids of watches that the member has ended. As in etcd, such an id stays in use until the
    /// client cancels the watch, and the cancellation gets a response.
    ended: BTreeMap<i64, Ended>,
    /// The watches that are behind, by their ids. They read history round robin.
    behind: BTreeMap<i64, Behind>,
    /// The id of the watch that most recently read history. The round robin continues after it.
    last_turn: i64,
    pauses: HistoryPauses,
    /// The oversized revision that is being delivered in parts. Its watch is not in `behind`.
    parts: Option<Parts>,
    /// The connection's share of the watch memory. None until the first watch is created.
    share: Option<Arc<Share>>,
    watches_made: u64,
    next_id: i64,
    /// The schedule of progress notifications. None until a watch asks for them.
    progress: Option<Progress>,
    progress_interval: Duration,
    /// Whether the next response comes from history instead of the queue.
    history_next: bool,
}

/// A watch that the server has ended, and that its client has not cancelled yet.
struct Ended {
    /// The header revision of the watch's last response.
    revision: i64,
    _held: Held,
}

/// The schedule of periodic progress notifications.
struct Progress {
    times: Interval,
    /// The ids of the watches that have received events in the current interval. They need no
    /// progress notification.
    active: BTreeSet<i64>,
}

impl WatchStream {
    /// Opens a stream without watches. Watches with `progress_notify` receive a progress
    /// notification every `progress_interval`.
    ///
    /// # Errors
    ///
    /// [`Error::Request`] if the member is stopping or has too many streams.
    pub fn open(
        hub: Hub,
        requires_leader: bool,
        progress_interval: Duration,
    ) -> Result<Self, Error> {
        let queue = Arc::new(Queue::default());
        let number = hub.open(&queue, requires_leader)?;
        Ok(Self {
            hub,
            number,
            queue,
            watches: BTreeMap::new(),
            ended: BTreeMap::new(),
            behind: BTreeMap::new(),
            last_turn: 0,
            pauses: HistoryPauses::default(),
            parts: None,
            share: None,
            watches_made: 0,
            next_id: 0,
            progress: None,
            progress_interval,
            history_next: false,
        })
    }

    /// Whether the stream accepts another request. False while too many responses are unread.
    pub(crate) fn takes_requests(&self) -> bool {
        let bytes = QUEUE_MAX * size_of::<Item>();
        let has_room = self.bytes_max(bytes) == bytes;
        self.queue.len() < if has_room { QUEUE_MAX } else { QUEUE_SMALL_MAX }
    }

    /// How many more bytes may be queued for the client: `bytes`, or a small amount if its
    /// connection has used up its share of the memory.
    pub(crate) fn bytes_max(&self, bytes: usize) -> usize {
        self.share.as_ref().map_or(bytes, |share| share.limit(bytes))
    }

    /// Counts `frame` against the connection's memory budget until it is written to the socket.
    pub(crate) fn counted(&self, frame: Vec<u8>) -> Bytes {
        match &self.share {
            Some(share) => share.counted(frame),
            None => frame.into(),
        }
    }

    /// Creates a watch that belongs to no user. The watch ends when authentication is turned on.
    pub fn create(&mut self, request: &WatchRequest) {
        self.create_for(None, WatchOwner::default(), request);
    }

    /// Responds that a watch is not permitted.
    pub(super) fn deny(&mut self, request: &WatchRequest, why: Error) {
        let revision = revision_before(request.start_revision, self.revision());
        self.respond(WatchResponse::Denied { id: None, revision, why });
    }

    /// Creates a watch, and queues the outcome as a response. `client` is the connection whose
    /// memory budget pays for the stream's watches. Only its value for the first watch is used.
    pub(super) fn create_for(
        &mut self,
        client: Option<ConnectionId>,
        owner: WatchOwner,
        request: &WatchRequest,
    ) {
        let revision = self.revision();
        let reason = match request {
            WatchRequest { keys: None, .. } => EMPTY_RANGE,
            WatchRequest { start_revision: ..0, .. } => COMPACTED,
            WatchRequest { id: Some(id), .. } if self.is_taken(*id) => DUPLICATE_ID,
            WatchRequest { keys: Some(keys), .. } => match self.share(client).hold(keys) {
                Some(held) => return self.make(keys.clone(), request, owner, held, revision),
                None => TOO_MANY,
            },
        };
        let revision = revision_before(request.start_revision, revision);
        self.respond(WatchResponse::Rejected { revision, reason });
    }

    fn share(&mut self, client: Option<ConnectionId>) -> &Arc<Share> {
        self.share.get_or_insert_with(|| {
            let share = self.hub.memory().share(client);
            self.queue.charge(Arc::clone(&share));
            share
        })
    }

    fn is_taken(&self, id: i64) -> bool {
        self.watches.contains_key(&id) || self.ended.contains_key(&id)
    }

    fn make(
        &mut self,
        keys: KeySet,
        request: &WatchRequest,
        owner: WatchOwner,
        held: Held,
        revision: i64,
    ) {
        let id = request.id.unwrap_or_else(|| {
            while self.is_taken(self.next_id) {
                self.next_id += 1;
            }
            self.next_id += 1;
            self.next_id - 1
        });
        let next = match request.start_revision {
            0 => revision + 1,
            start => start,
        };
        if request.progress_notify && self.progress.is_none() {
            let begin = Instant::now() + self.progress_interval;
            let mut times = tokio::time::interval_at(begin, self.progress_interval);
            times.set_missed_tick_behavior(MissedTickBehavior::Delay);
            self.progress = Some(Progress { times, active: BTreeSet::new() });
        }
        self.watches_made += 1;
        let number = self.watches_made;
        let WatchRequest { kinds, prev_kv, progress_notify, fragment, .. } = *request;
        let watcher = Arc::new(Watcher {
            stream: self.number,
            number,
            id,
            keys,
            owner,
            queue: Arc::clone(&self.queue),
            kinds,
            prev_kv,
            progress_notify,
            fragment,
            next: AtomicI64::new(next),
            _held: held,
        });
        self.watches.insert(id, Arc::clone(&watcher));
        self.respond(WatchResponse::Created { id, revision });
        if next <= revision || !self.hub.join(&watcher) {
            // Queue the catch-up behind the `Created` response, so that the client gets `Created`
            // before any events.
            self.queue.push(Item::Behind { id, number, reader: None });
        }
    }

    /// Ends a watch, if it exists.
    pub fn cancel(&mut self, id: i64) {
        let revision = if let Some(watcher) = self.forget(id) {
            self.hub.leave(&watcher);
            self.last_revision(&watcher)
        } else if let Some(ended) = self.ended.remove(&id) {
            ended.revision
        } else {
            return;
        };
        self.respond(WatchResponse::Canceled { id, revision, compact_revision: 0 });
    }

    /// Requests a progress notification for the whole stream. It is sent only if the stream has
    /// watches and all of them are synced.
    pub fn request_progress(&mut self) {
        if !self.reads_history() && !self.watches.is_empty() {
            self.hub.notify_progress(self.number, self.watches.len());
        }
    }

    /// Waits for the next response. Cancel safe: dropping the future loses nothing.
    ///
    /// # Errors
    ///
    /// [`Error`] if the stream ends: the member is stopping, or the client requires a leader and
    /// there is none.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        loop {
            // Alternate between history and the queue, so that neither lagging nor synced watches
            // starve. The parts of one revision are never interleaved with other responses.
            self.history_next = !self.history_next;
            let within_revision = self.parts.as_ref().is_some_and(Parts::are_begun);
            let pause = self.pauses.until();
            if (self.history_next && pause.is_none() || within_revision) && self.reads_history() {
                let gate = self.hub.handle().store_gate().clone();
                if let Some(response) = gate.when_open(|| self.read_history()).await? {
                    return Ok(response);
                }
            }
            if within_revision {
                tokio::task::yield_now().await;
                continue;
            }
            match self.queue.pop() {
                Some(Item::Response(response)) => {
                    self.note_delivered(&response);
                    return Ok(response);
                }
                Some(Item::Behind { id, number, reader }) => self.fell_behind(id, number, reader),
                Some(Item::Denied { id, number, why }) => {
                    if self.has(id, number) {
                        return Ok(self.denied(id, why));
                    }
                }
                Some(Item::End(why)) => return Err(why),
                None => match pause {
                    Some(until) => self.queue.filled_by(until).await,
                    None if self.reads_history() => tokio::task::yield_now().await,
                    None => self.wait().await,
                },
            }
        }
    }

    /// Takes a response that needs neither a wait nor a scan of the store, so that callers can
    /// batch responses. While any watch is behind, that is only a step which its cohort has read.
    pub fn ready(&mut self) -> Option<WatchResponse> {
        if self.reads_history() {
            let gate = self.hub.handle().store_gate().clone();
            return gate.if_open(|| self.read_shared_steps())?;
        }
        let response = self.queue.pop_response()?;
        self.note_delivered(&response);
        Some(response)
    }

    async fn wait(&mut self) {
        let Some(progress) = &mut self.progress else { return self.queue.filled().await };
        tokio::select! {
            () = self.queue.filled() => {}
            _ = progress.times.tick() => self.progress_is_due(),
        }
    }

    fn progress_is_due(&mut self) {
        let Some(progress) = &mut self.progress else { return };
        let active = std::mem::take(&mut progress.active);
        for watcher in self.watches.values() {
            if watcher.progress_notify && !active.contains(&watcher.id) {
                self.hub.notify_progress_of(watcher);
            }
        }
    }

    fn note_delivered(&mut self, response: &WatchResponse) {
        if let Some(progress) = &mut self.progress
            && let WatchResponse::Events { id, .. } = response
        {
            progress.active.insert(*id);
        }
    }

    /// Whether any watch is behind.
    pub(crate) fn reads_history(&self) -> bool {
        self.parts.is_some() || !self.behind.is_empty()
    }

    /// Whether `id` still refers to the watch `number`. The id may have been cancelled or reused.
    fn has(&self, id: i64, number: u64) -> bool {
        self.watches.get(&id).is_some_and(|watcher| watcher.number == number)
    }

    /// Schedules a watch to catch up from history. If `reader` is given, the watch reads its first
    /// missed revision from that reader.
    fn fell_behind(&mut self, id: i64, number: u64, reader: Option<HeldReader>) {
        if self.has(id, number) {
            let watcher = Arc::clone(&self.watches[&id]);
            self.behind.insert(id, Behind::new(&self.hub, watcher, reader));
        }
    }

    /// The id of the next watch that reads history, round robin.
    fn next_turn(&self) -> Option<i64> {
        let later = (Bound::Excluded(self.last_turn), Bound::Unbounded);
        let next = self.behind.range(later).next().or_else(|| self.behind.first_key_value());
        next.map(|(id, _)| *id)
    }

    fn step_limits(&self, behind: &Behind) -> StepLimits {
        let WatchLimits { step_changes, step_bytes, .. } = *self.hub.limits();
        let bytes_max = self.bytes_max(behind.pace.step(step_bytes));
        StepLimits { changes_max: behind.pace.step(step_changes), bytes_max }
    }

    /// Reads some history: more of an oversized revision, or else a step of the next watch.
    fn read_history(&mut self) -> Result<Option<WatchResponse>, Error> {
        match self.parts.take() {
            Some(parts) => self.read_part(parts),
            None => Ok(self.read_step().or_else(|| self.read_shared_steps())),
        }
    }

    /// Takes steps that other watches have read, until one has events.
    fn read_shared_steps(&mut self) -> Option<WatchResponse> {
        (0..SHARED_STEPS_MAX)
            .map_while(|_| self.may_take_shared_step().then(|| self.read_step()))
            .flatten()
            .next()
    }

    /// Whether the next step of history is shared, and may be taken out of turn. It may not while
    /// anything is queued, so that history starves no synced watch.
    fn may_take_shared_step(&mut self) -> bool {
        let is_free =
            self.parts.is_none() && self.queue.len() == 0 && self.pauses.until().is_none();
        let next = self.next_turn().map(|id| &self.behind[&id]);
        is_free && next.is_some_and(|behind| behind.has_shared_step(self.step_limits(behind)))
    }

    /// Reads a step of history for the next watch that is behind.
    fn read_step(&mut self) -> Option<WatchResponse> {
        self.last_turn = self.next_turn()?;
        let mut behind = self.behind.remove(&self.last_turn)?;
        if let Some(reader) = behind.reader.take() {
            self.parts = Some(Parts::new(behind.watcher, reader));
            return None;
        }
        let Watcher { id, prev_kv, fragment, .. } = *behind.watcher;
        let limits = self.step_limits(&behind);
        let Read { step, next_is_large, revision } = match behind.read(&self.hub, limits) {
            Ok(read) => read,
            Err(Unreadable::Denied(why)) => return Some(self.denied(id, why.into())),
            Err(Unreadable::Compacted(compacted)) => return Some(self.compacted(id, compacted)),
        };
        let Step { from, next, events } = step;
        behind.watcher.set_next(next);
        if next_is_large && events.is_empty() {
            return self.begin_parts(behind.watcher);
        }
        behind.pace.note(next - from, revision);
        if next <= revision || !self.hub.join(&behind.watcher) {
            if behind.pace.has_pauses() {
                self.pauses.note(&events, self.hub.limits().pause);
            }
            self.behind.insert(id, behind);
        }
        if events.is_empty() {
            return None;
        }
        let term = self.hub.handle().status().term;
        let revision = revision_before(next, revision);
        let more = false;
        let response =
            WatchResponse::Events { id, revision, term, events, prev_kv, fragment, more };
        self.note_read(&response);
        Some(response)
    }

    /// Begins to read the next revision of a watch, which is too large to be read at once.
    fn begin_parts(&mut self, watcher: Arc<Watcher>) -> Option<WatchResponse> {
        let keys = watcher.keys.clone();
        let next = watcher.next();
        let begin = |store: &Store| RevisionReader::begin(store, keys, next, watcher.prev_kv);
        match self.hub.handle().with_store(begin) {
            Ok(reader) => {
                self.parts = Some(Parts::new(watcher, self.hub.hold(reader)));
                None
            }
            Err(compacted) => Some(self.compacted(watcher.id, compacted)),
        }
    }

    /// Reads the next events of an oversized revision.
    fn read_part(&mut self, mut parts: Parts) -> Result<Option<WatchResponse>, Error> {
        let bytes_max = self.bytes_max(self.hub.limits().step_bytes);
        let Watcher { id, number, .. } = *parts.watcher;
        let response = match parts.step(&self.hub, bytes_max) {
            Ok(response) => response,
            Err(_) if parts.are_begun() => return Err(Error::HistoryLost),
            Err(_) => {
                // The revision's reader failed because of a compaction. Retry with a normal history
                // read, since only the keys' previous values may be gone.
                self.fell_behind(id, number, None);
                return Ok(None);
            }
        };
        if parts.are_complete() {
            // Continue with the next revision. `fell_behind` ignores a watch that was cancelled
            // meanwhile.
            parts.watcher.set_next(parts.revision() + 1);
            self.fell_behind(id, number, None);
        } else {
            self.parts = Some(parts);
        }
        if let Some(response) = &response {
            self.note_read(response);
        }
        Ok(response)
    }

    /// Records a response that was read from history: updates the event metric, the memory in use,
    /// and the state of progress notifications.
    fn note_read(&mut self, response: &WatchResponse) {
        if let WatchResponse::Events { events, .. } = response {
            self.hub.count_events(events.len());
            self.queue.count_taken(events.iter().map(|event| event.size_bytes()).sum());
        }
        self.note_delivered(response);
    }

    /// Measures the whole revision that is being delivered in parts, by summing `size` over its
    /// events. The second argument of `size` is the watch's `prev_kv`.
    pub(crate) async fn measure(&mut self, size: fn(&Event, bool) -> u64) -> Result<u64, Error> {
        let Some(parts) = &self.parts else { return Ok(0) };
        let mut reader = parts.restarted();
        let watcher = Arc::clone(&parts.watcher);
        let WatchLimits { step_changes, step_bytes, .. } = *self.hub.limits();
        let mut sum = 0;
        while !reader.has_ended() {
            let read = |store: &Store| reader.step(store, step_changes, step_bytes);
            let events =
                self.hub.handle().read_store(read).await.map_err(|_| Error::HistoryLost)?;
            let wanted = events.iter().filter(|event| watcher.kinds.contain(event.kind));
            sum += wanted.map(|event| size(event, watcher.prev_kv)).sum::<u64>();
            drop(events);
            tokio::task::yield_now().await;
        }
        Ok(sum)
    }

    /// Ends a watch whose history is compacted.
    fn compacted(&mut self, id: i64, Compacted { revision }: Compacted) -> WatchResponse {
        WatchResponse::Canceled { id, revision: self.end(id), compact_revision: revision }
    }

    /// Ends a watch whose client may not read its keys any more.
    fn denied(&mut self, id: i64, why: Error) -> WatchResponse {
        WatchResponse::Denied { id: Some(id), revision: self.end(id), why }
    }

    /// Ends a watch that the client has not cancelled. Returns the revision for its last response.
    fn end(&mut self, id: i64) -> i64 {
        let watcher = self.forget(id).expect("callers have just looked the watch up");
        let revision = self.last_revision(&watcher);
        if let Some(share) = &self.share {
            self.ended.insert(id, Ended { revision, _held: share.hold_id() });
        }
        revision
    }

    /// The last revision whose events an ending watch receives completely. A partly sent revision
    /// counts, because its remaining parts are sent before the watch ends.
    fn last_revision(&self, watcher: &Arc<Watcher>) -> i64 {
        mutate!(EndedWatchAhead => return self.revision());
        match &self.parts {
            Some(parts) if parts.watcher == *watcher => parts.revision(),
            _ => revision_before(watcher.next(), self.revision()),
        }
    }

    fn forget(&mut self, id: i64) -> Option<Arc<Watcher>> {
        let watcher = self.watches.remove(&id)?;
        self.behind.remove(&id);
        self.parts.take_if(|parts| parts.watcher == watcher && !parts.are_begun());
        if let Some(progress) = &mut self.progress {
            progress.active.remove(&id);
        }
        Some(watcher)
    }

    fn respond(&self, response: WatchResponse) {
        self.queue.push(Item::Response(response));
    }

    fn revision(&self) -> i64 {
        self.hub.handle().figures().revision()
    }
}

/// The header revision for a watch whose next revision is `next`: `next - 1`, capped at the store's
/// `current` revision. A `next` below 1 is unset, and yields `current`.
///
/// The result is at least 1, because clients treat 0 as a missing header. That skips nothing, since
/// revision 1 has no events.
fn revision_before(next: i64, current: i64) -> i64 {
    mutate!(WatchHeaderAhead => return current);
    if next < 1 { current } else { (next - 1).max(1).min(current) }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.hub.close(self.number, self.watches.values());
    }
}
