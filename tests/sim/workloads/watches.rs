//! Watch clients. Each has a watch stream at some member, served by the production hub. A client
//! switches to another member when its member crashes, and at random times. The responses are
//! compared with the committed log. A watch must receive:
//!
//! - every change of its keys from its first revision on, once, in order, all changes of a revision
//!   together, and with the previous values;
//! - nothing from before its first revision;
//! - no header revision that is ahead of the delivered changes, or lower than an earlier header's;
//! - a cancellation because of a compaction only if that history was compacted;
//! - a change only if its user was allowed to read it when it was written, or at some time since;
//! - all remaining changes, once the faults have ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use harness::checkers::Sender;
use raft_node::handlers::{
    Error, Kinds, NO_WATCH, SharedEvent, WatchLimits, WatchRequest, WatchResponse, WatchStream,
};
use raft_node::kv::{
    Command, Event, EventKind, KeySet, KeyValue, LogPosition, Machine, RangeRequest, Store,
};

use crate::log::Log;
use crate::member::process::Process;
use crate::member::service;
use crate::plan::stream;
use crate::rng::Rng;
use crate::simulator::{SimEvent, Simulator};
use crate::workloads::users;

/// The number of watches per stream.
const WATCHES: usize = 2;

/// The parameters of the watchers of a run.
#[derive(Clone, Copy, Debug)]
pub struct Watching {
    /// The number of watchers.
    pub watchers: usize,
    /// The mean pause between two polls of a watcher's stream.
    pub pause_us: u64,
    /// The mean delay until the watch hub is notified of new changes.
    pub notice_us: u64,
    /// The maximum number of responses read per poll.
    pub taken: u64,
    /// The limits of a watcher's backlog.
    pub limits: WatchLimits,
}

impl Watching {
    /// Draws the parameters from a seed.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, stream::WATCHES);
        Self {
            watchers: rng.between(1, 3) as usize,
            pause_us: rng.pick(&[20_000, 200_000, 2_000_000]),
            notice_us: rng.pick(&[10, 10_000, 500_000]),
            taken: rng.pick(&[2, 10, 100]),
            limits: WatchLimits {
                queue_events: rng.pick(&[1, 4, 1024]),
                queue_bytes: rng.pick(&[200, 1 << 20]),
                step_changes: rng.pick(&[1, 5, 1024]),
                step_bytes: rng.pick(&[100, 256 << 10]),
                // The watch hub must not pause, because its timers do not run in simulated time.
                pause: Duration::ZERO,
                ..WatchLimits::default()
            },
        }
    }
}

/// One watcher.
#[derive(Default)]
pub struct Watcher {
    session: Option<Session>,
    /// The revisions at which the watches resume at the next member.
    resume: Vec<i64>,
}

struct Session {
    at: usize,
    life: u32,
    stream: WatchStream,
    watches: BTreeMap<i64, Watch>,
    /// The id of the next watch.
    next_id: i64,
    /// The user of the watches.
    sender: Sender,
}

/// The responses that one watch received.
#[derive(Clone, Debug)]
pub struct Watch {
    keys: KeySet,
    kinds: Kinds,
    start: i64,
    sender: Sender,
    /// The first revision that the watch must receive; `None` until the watch is created.
    first: Option<i64>,
    received: Vec<Arc<SharedEvent>>,
    /// The buffered events of a partly received revision.
    partial: Vec<Arc<SharedEvent>>,
    /// For each response, the revision of its last event and the member's applied index at that
    /// time.
    deliveries: Vec<(i64, u64)>,
    /// The revision of the last progress notification.
    upto: i64,
    /// The revision in the last header. All events up to this revision must have been delivered.
    header: i64,
    /// The compaction revision, if the watch was cancelled because of a compaction.
    compacted: Option<i64>,
    /// Whether the watch was refused or cancelled for lack of permission.
    denied: bool,
}

impl Watch {
    /// Whether the create request is still unanswered.
    fn is_open(&self) -> bool {
        self.first.is_none() && !self.denied
    }

    fn has_ended(&self) -> bool {
        self.compacted.is_some() || self.denied
    }

    /// The start revision for a new watch that continues this one.
    fn next(&self) -> i64 {
        match self.first {
            None => self.start,
            Some(first) => first.max(self.header + 1).max(self.compacted.unwrap_or(0)),
        }
    }

    fn note_header(&mut self, revision: i64) {
        assert!(revision >= self.header, "the header revision fell to {revision}: {self:?}");
        self.header = revision;
    }

    fn take(&mut self, revision: i64, events: Vec<Arc<SharedEvent>>, applied: u64) {
        let first = self.first.expect("the creation is confirmed before any event");
        let last = self.received.last().map_or(0, |event| event.kv.mod_revision);
        let begins = events.first().expect("no response is empty").kv.mod_revision;
        assert!(begins >= first, "a watch starting at {first} got revision {begins}");
        assert!(begins > last, "a watch got revision {begins} after revision {last}");
        assert!(begins > self.header, "a watch got revision {begins} after header {}", self.header);
        let ordered = events.is_sorted_by_key(|event| event.kv.mod_revision);
        let ends = events.last().map_or(0, |event| event.kv.mod_revision);
        assert!(
            ordered && ends <= revision,
            "revisions {begins} to {ends} are unordered or exceed header {revision}"
        );
        self.note_header(revision);
        self.received.extend(events);
        self.deliveries.push((ends, applied));
    }
}

impl Simulator {
    /// Schedules the first poll of each watcher.
    pub fn begin_watching(&mut self) {
        for watcher in 0..self.watchers.len() {
            let at_us = self.watch_rng.around(self.plan.watching.pause_us);
            self.queue.push(at_us, SimEvent::LookAtWatch { watcher });
        }
    }

    /// Schedules the event that notifies a member's watch hub of new changes.
    pub fn announce(&mut self, at: usize) {
        if std::mem::replace(&mut self.process(at).announced, true) {
            return;
        }
        let at_us = self.now_us + self.watch_rng.around(self.plan.watching.notice_us) + 1;
        let life = self.members[at].life;
        self.queue.push(at_us, SimEvent::Announced { at, life });
    }

    /// Runs one step of a member's watch hub.
    pub fn announced(&mut self, at: usize, life: u32) {
        if !self.lives(at, life) {
            return;
        }
        self.process(at).announced = false;
        if self.process(at).hub.step() {
            self.announce(at);
        }
    }

    /// Polls a watcher's stream, and sometimes switches the watcher to another member.
    pub fn look_at_watch(&mut self, watcher: usize) {
        if watcher >= self.watchers.len() {
            // `watches_catch_up` has already removed the watchers.
            return;
        }
        let Watching { pause_us, taken, .. } = self.plan.watching;
        let (mean_us, taken) = if self.healed { (20_000, 1000) } else { (pause_us, taken) };
        let pause_us = self.watch_rng.around(mean_us) + 1;
        self.queue.push(self.now_us + pause_us, SimEvent::LookAtWatch { watcher });
        let (leaves, asks) = (self.watch_rng.one_in(40), self.watch_rng.one_in(6));
        if let Some(session) = &self.watchers[watcher].session
            && (leaves && !self.healed || !self.lives(session.at, session.life))
        {
            if !asks && self.lives(session.at, session.life) {
                self.cancel_watches(watcher);
            }
            self.close_session(watcher);
        }
        if self.watchers[watcher].session.is_none() && !self.open_session(watcher) {
            return;
        }
        let session = self.watchers[watcher].session.as_mut().expect("the session is open");
        let at = session.at;
        if self.members[at].paused_until_us.is_some() {
            return;
        }
        let process = self.members[at].process.as_mut().expect("the member is running");
        if asks || self.healed {
            session.stream.request_progress();
        }
        for _ in 0..taken {
            // Keep polling a pending stream: a lagging stream catches up by one step per poll.
            if let Some(response) = session.stream.next().now_or_never() {
                let response = match response {
                    Ok(response) => response,
                    // A compaction removed the remaining events of a partly delivered revision.
                    // Resume the watches in a new session.
                    Err(Error::HistoryLost) => return self.close_session(watcher),
                    Err(other) => panic!("the watch stream failed unexpectedly: {other:?}"),
                };
                self.stats.watch_responses += 1;
                let applied = process.machine.read().expect("the lock is not poisoned").applied();
                session.take(response, applied);
            }
        }
        let ended = |session: &Session| {
            let mut all = session.watches.iter();
            all.find(|(_, watch)| watch.has_ended()).map(|(id, _)| *id)
        };
        while let Some(id) = ended(session) {
            let watch = session.watches.remove(&id).expect("the watch was just found");
            let administered = self.plan.administering.is_some();
            assert!(administered || !watch.denied, "{watch:?} was denied in a run without auth");
            // Recreate even a denied watch, because its user may get the permission later.
            session.watch(process, watch.keys.clone(), watch.kinds, watch.next());
            self.stats.watches_compacted += u64::from(watch.compacted.is_some());
            self.stats.watches_denied += u64::from(watch.denied);
            if watch.first.is_some() {
                self.watched.push(watch);
            }
        }
        self.announce(at);
    }

    /// Cancels a watcher's watches, and reads the responses that are ready.
    fn cancel_watches(&mut self, watcher: usize) {
        let session = self.watchers[watcher].session.as_mut().expect("the session is open");
        let member = &self.members[session.at];
        if member.paused_until_us.is_some() {
            return;
        }
        let machine = &member.process.as_ref().expect("the member is running").machine;
        let applied = machine.read().expect("the lock is not poisoned").applied();
        for id in session.watches.keys() {
            session.stream.cancel(*id);
        }
        while let Some(Ok(response)) = session.stream.next().now_or_never() {
            session.take(response, applied);
        }
    }

    /// Closes a watcher's stream, and saves the revisions at which its watches resume.
    fn close_session(&mut self, watcher: usize) {
        let watcher = &mut self.watchers[watcher];
        let Some(session) = watcher.session.take() else { return };
        watcher.resume = session.watches.values().map(Watch::next).collect();
        self.watched.extend(session.watches.into_values());
    }

    /// Opens a watcher's stream at a random running member. Returns false if there is none.
    fn open_session(&mut self, watcher: usize) -> bool {
        let up: Vec<usize> = if self.healed {
            self.sound().into_iter().filter(|at| self.is_up(*at)).collect()
        } else {
            self.up().map(|(at, _)| at).collect()
        };
        if up.is_empty() {
            return false;
        }
        let at = self.watch_rng.pick(&up);
        let life = self.members[at].life;
        let sender = match self.plan.administering {
            None => Sender::Nobody,
            Some(_) if self.healed => users::root(),
            Some(_) => users::any_sender(&mut self.users_rng),
        };
        let process = self.members[at].process.as_mut().expect("the member is running");
        let (revision, compacted) = {
            let machine = process.machine.read().expect("the lock is not poisoned");
            (machine.store().revision(), machine.store().compacted_revision())
        };
        let stream = WatchStream::open(process.hub.clone(), false, Duration::from_mins(10));
        let stream = stream.expect("the hub is running");
        let mut session =
            Session { at, life, stream, watches: BTreeMap::new(), next_id: 1, sender };
        let resume = std::mem::take(&mut self.watchers[watcher].resume);
        for number in 0..WATCHES {
            let later = revision + self.watch_rng.below(6).cast_signed();
            let anew = self.watch_rng.pick(&[0, 1, compacted.max(1), later]);
            let start = resume.get(number).copied().filter(|_| !self.watch_rng.one_in(8));
            let all = KeySet::new("k".into(), "l".into()).expect("the range is not empty");
            let (keys, kinds) = if number == 0 {
                (all, Kinds { put: true, delete: true })
            } else {
                let key = format!("k{}", self.watch_rng.below(self.plan.workload.keys));
                let keys = KeySet::new(key.into(), "".into()).expect("a single key is a valid set");
                (keys, Kinds { put: self.watch_rng.one_in(2), delete: true })
            };
            session.watch(process, keys, kinds, start.unwrap_or(anew));
        }
        self.stats.watches_opened += WATCHES as u64;
        self.watchers[watcher].session = Some(session);
        true
    }

    fn is_up(&self, at: usize) -> bool {
        self.members[at].process.is_some()
    }

    /// Checks that all watches receive all events before `deadline_us`.
    pub fn watches_catch_up(&mut self, deadline_us: u64) {
        let revision = |simulator: &Self| {
            let of = |process: &crate::member::process::Process| {
                let machine = process.machine.read().expect("the lock is not poisoned");
                machine.store().revision()
            };
            simulator.up().map(|(_, process)| of(process)).max().unwrap_or_default()
        };
        // Do not resume at future revisions: such a watch blocks its stream's progress
        // notifications.
        for watcher in 0..self.watchers.len() {
            self.close_session(watcher);
            let last = revision(self);
            self.watchers[watcher].resume.retain(|next| *next <= last + 1);
        }
        let upto = revision(self);
        loop {
            let has_caught_up = |watcher: &Watcher| {
                let session = watcher.session.as_ref();
                session
                    .is_some_and(|session| session.watches.values().all(|watch| watch.upto >= upto))
            };
            if self.watchers.iter().all(has_caught_up) {
                break;
            }
            assert!(self.now_us < deadline_us, "liveness: a watch did not reach revision {upto}");
            self.run_until(self.now_us + 100_000);
            // A reopened watch may randomly start at a future revision, which blocks progress
            // notifications. Reopen such a session again, starting at revision `upto`.
            let later =
                |session: &Session| session.watches.values().any(|watch| watch.start > upto + 1);
            for watcher in 0..self.watchers.len() {
                if self.watchers[watcher].session.as_ref().is_some_and(later) {
                    self.close_session(watcher);
                    self.watchers[watcher].resume = vec![upto; WATCHES];
                }
            }
        }
        for watcher in 0..self.watchers.len() {
            self.close_session(watcher);
        }
        self.watchers.clear();
    }

    /// Checks the watches' events against the committed log.
    pub fn check_watches(&mut self, log: &Log) {
        let changes = Changes::of(&log.commands);
        for watch in &self.watched {
            self.stats.events_checked += watch.received.len() as u64;
            changes.check(watch);
            for (revision, applied) in &watch.deliveries {
                let permitted = log.permits_watch(&watch.sender, &watch.keys, *revision, *applied);
                assert!(
                    permitted,
                    "revision {revision} was delivered without permission: {watch:?}"
                );
            }
        }
    }
}

impl Session {
    fn watch(&mut self, process: &mut Process, keys: KeySet, kinds: Kinds, start: i64) {
        let id = self.next_id;
        self.next_id += 1;
        let request = WatchRequest {
            keys: Some(keys.clone()),
            start_revision: start,
            id: Some(id),
            prev_kv: true,
            kinds,
            progress_notify: false,
            fragment: false,
        };
        process.service.watch(&service::caller(&self.sender), &mut self.stream, request);
        let watch = Watch {
            keys,
            kinds,
            start,
            sender: self.sender.clone(),
            first: None,
            received: Vec::new(),
            partial: Vec::new(),
            deliveries: Vec::new(),
            upto: 0,
            header: 0,
            compacted: None,
            denied: false,
        };
        self.watches.insert(id, watch);
    }

    fn take(&mut self, response: WatchResponse, applied: u64) {
        match response {
            WatchResponse::Created { id, revision } => {
                let watch = self.watches.get_mut(&id).expect("the watch was requested");
                assert_eq!(watch.first, None, "the watch was created twice");
                watch.first = Some(if watch.start == 0 { revision + 1 } else { watch.start });
                // The header's revision counts as progress, unless the watch starts in the past.
                // Such a watch has yet to receive the events up to that revision.
                if watch.start == 0 || watch.start > revision {
                    watch.note_header(revision);
                }
            }
            WatchResponse::Events { id, revision, events, more, .. } => {
                let watch = self.watches.get_mut(&id).expect("the watch exists");
                watch.partial.extend(events.iter().cloned());
                if !more {
                    let events = std::mem::take(&mut watch.partial);
                    watch.take(revision, events, applied);
                }
            }
            WatchResponse::Canceled { id, revision, compact_revision } => {
                let watch = self.watches.get_mut(&id).expect("the watch exists");
                assert!(watch.first.is_some(), "{watch:?} was cancelled before its creation");
                watch.note_header(revision);
                if compact_revision > 0 {
                    assert!(compact_revision >= watch.next(), "{watch:?}: {compact_revision}");
                    watch.compacted = Some(compact_revision);
                }
            }
            WatchResponse::Progress { id, revision } => {
                assert_eq!(id, NO_WATCH, "progress was requested only for the whole stream");
                // Skip denied watches, and watches whose creation is unconfirmed. The notification
                // may have been sent before such a watch was requested.
                let made = |watch: &&mut Watch| watch.first.is_some() && !watch.denied;
                for watch in self.watches.values_mut().filter(made) {
                    assert!(watch.first.is_some_and(|first| first <= revision + 1), "{watch:?}");
                    assert!(
                        watch.compacted.is_none(),
                        "{watch:?} got progress after its cancellation"
                    );
                    watch.note_header(revision);
                    watch.upto = revision;
                }
            }
            WatchResponse::Rejected { reason, .. } => panic!("a watch is rejected: {reason}"),
            WatchResponse::Denied { id, revision, .. } => {
                // If a "permission denied" response has no watch id, it answers the oldest pending
                // request to create a watch.
                let first_open = || self.watches.iter().find(|(_, watch)| watch.is_open());
                let id = id
                    .or_else(|| first_open().map(|(id, _)| *id))
                    .expect("the watch was requested");
                let watch = self.watches.get_mut(&id).expect("the watch exists");
                let skips = watch.first.is_none() && watch.start > 1 && revision >= watch.start;
                assert!(
                    !skips,
                    "the refusal of {watch:?} has header {revision}, which skips events"
                );
                watch.note_header(revision);
                watch.denied = true;
            }
        }
    }
}

/// The events of the log, derived independently from the keys before and after each command.
struct Changes {
    /// The events of each revision, by key.
    by_revision: BTreeMap<i64, BTreeMap<Vec<u8>, Event>>,
    /// The highest compacted revision.
    compacted: i64,
}

impl Changes {
    fn of(log: &[(i64, Command)]) -> Self {
        let mut machine = Machine::new();
        let mut changes = Self { by_revision: BTreeMap::new(), compacted: 0 };
        let mut before = BTreeMap::new();
        for (index, (revision, command)) in (1..).zip(log) {
            match command {
                Command::Compact(request) if request.revision <= *revision => {
                    changes.compacted = changes.compacted.max(request.revision);
                }
                Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => {
                    let at = LogPosition { term: 1, index };
                    // Ignore errors, because a refused command changes no key.
                    let _ = machine.apply(at, command.clone());
                    let after = all_keys(machine.store());
                    let events = difference(*revision, &before, &after);
                    if !events.is_empty() {
                        changes.by_revision.insert(*revision, events);
                    }
                    before = after;
                }
                _ => {}
            }
        }
        changes
    }

    fn check(&self, watch: &Watch) {
        let Some(first) = watch.first else {
            assert!(watch.received.is_empty(), "{watch:?} got events, but was never created");
            return;
        };
        let upto = watch.header;
        let mut events = watch.received.iter().peekable();
        for (revision, changes) in self.by_revision.range(first..=upto.max(first)) {
            if *revision > upto {
                break;
            }
            let wanted = |event: &&Event| {
                let kind = match event.kind {
                    EventKind::Put => watch.kinds.put,
                    EventKind::Delete => watch.kinds.delete,
                };
                kind && watch.keys.contains(&event.kv.key)
            };
            let mut expected: BTreeMap<&[u8], &Event> =
                changes.values().filter(wanted).map(|event| (&event.kv.key[..], event)).collect();
            while let Some(event) = events.next_if(|event| event.kv.mod_revision == *revision) {
                let change = expected.remove(&event.kv.key[..]);
                let change = change.unwrap_or_else(|| panic!("{event:?} is not in the log"));
                assert_eq!(
                    (event.kind, &event.kv),
                    (change.kind, &change.kv),
                    "the event differs from the log"
                );
                let forgotten = event.prev_kv.is_none() && *revision <= self.compacted;
                assert!(forgotten || event.prev_kv == change.prev_kv, "{event:?}, not {change:?}");
            }
            assert!(expected.is_empty(), "a watch from {first} missed {expected:?}");
        }
        let more = events.next();
        assert!(more.is_none(), "{more:?} matches no change in the log");
        if let Some(compacted) = watch.compacted {
            assert!(compacted <= self.compacted, "{compacted} was not compacted");
        }
    }
}

fn all_keys(store: &Store) -> BTreeMap<Vec<u8>, KeyValue> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let found = store.range(&all).expect("the current revision is readable");
    found.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv)).collect()
}

fn difference(
    revision: i64,
    before: &BTreeMap<Vec<u8>, KeyValue>,
    after: &BTreeMap<Vec<u8>, KeyValue>,
) -> BTreeMap<Vec<u8>, Event> {
    let puts = after.iter().filter(|(key, kv)| before.get(*key) != Some(*kv)).map(|(key, kv)| {
        let prev_kv = before.get(key).cloned();
        (key.clone(), Event { kind: EventKind::Put, kv: kv.clone(), prev_kv })
    });
    let gone = before.iter().filter(|(key, _)| !after.contains_key(*key)).map(|(key, kv)| {
        let deleted =
            KeyValue { key: kv.key.clone(), mod_revision: revision, ..KeyValue::default() };
        (key.clone(), Event { kind: EventKind::Delete, kv: deleted, prev_kv: Some(kv.clone()) })
    });
    puts.chain(gone).collect()
}
