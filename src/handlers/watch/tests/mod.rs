//! Tests of watch streams and the hub, against a store that the tests write to directly.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::kv::{
    AuthRequest, Command, CompactionRequest, DeleteRangeRequest, Envelope, EventKind, KeySet,
    LogPosition, Machine, Principal, PutRequest, RequestOp, TxnRequest,
};
use crate::node::{self, Handle, RequestError};
use crate::raft::Index;

use super::super::{ConnectionId, Error, ResponseMemory, Server};
use super::queue::Item;
use super::watcher::Watcher;
use super::*;

mod cohorts;
mod headers;
mod history;
mod large;
mod turns;

/// A generous timeout for waits that normally take milliseconds.
const TIMEOUT: Duration = Duration::from_mins(1);

struct Member {
    machine: Arc<RwLock<Machine>>,
    revisions: watch::Sender<i64>,
    status: watch::Sender<Arc<node::Status>>,
    server: Server,
}

fn member() -> Member {
    let machine = Arc::new(RwLock::new(Machine::new()));
    let (handle, ends) = Handle::for_tests(Arc::clone(&machine), vec![]);
    let (revisions, announced) = watch::channel(1);
    let work = std::sync::mpsc::sync_channel(1).0;
    let server = Server::new(handle.with_revisions(announced), ResponseMemory::new(1 << 20, work));
    tokio::spawn(server.watches().clone().run());
    Member { machine, revisions, status: ends.status, server }
}

impl Member {
    fn apply(&self, command: impl Into<Envelope>) -> i64 {
        let mut machine = self.machine.write().expect("not poisoned");
        let index = machine.applied() + 1;
        let revision =
            machine.apply(LogPosition { term: 1, index }, command).expect("a valid command");
        machine.compact_step(0);
        drop(machine);
        self.revisions.send_replace(revision);
        revision
    }

    fn put(&self, key: &str, value: &str) -> i64 {
        self.apply(Command::Put(put(key, value)))
    }

    /// Compacts the history to `revision`, and frees the compacted data.
    fn compact(&self, revision: i64) {
        self.apply(Command::Compact(CompactionRequest { revision }));
        while !self.machine.write().expect("not poisoned").compact_step(100) {}
    }

    fn change(&self, change: fn(&mut node::Status)) {
        self.status.send_modify(|status| {
            let mut changed = (**status).clone();
            change(&mut changed);
            *status = Arc::new(changed);
        });
    }

    fn open(&self) -> WatchStream {
        self.server.watch(false).expect("the member is running")
    }
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn from(key: &str, range_end: &str, start_revision: i64) -> WatchRequest {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    WatchRequest {
        keys: KeySet::new(bytes(key), bytes(range_end)),
        start_revision,
        id: None,
        prev_kv: false,
        kinds: Kinds { put: true, delete: true },
        progress_notify: false,
        fragment: false,
    }
}

async fn next(stream: &mut WatchStream) -> WatchResponse {
    let response = tokio::time::timeout(TIMEOUT, stream.next()).await;
    response.expect("a response arrives in time").expect("the stream stays open")
}

/// The revisions, keys and values of the next events.
async fn events(stream: &mut WatchStream) -> Vec<(i64, String, String)> {
    let response = next(stream).await;
    let WatchResponse::Events { events, .. } = response else { panic!("no events: {response:?}") };
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let summarize = |event: &Arc<SharedEvent>| {
        (event.kv.mod_revision, text(&event.kv.key), text(&event.kv.value))
    };
    events.iter().map(summarize).collect()
}

/// Collects the next `count` events, which may span several responses.
async fn collect_events(stream: &mut WatchStream, count: usize) -> Vec<(i64, String, String)> {
    let mut all = Vec::new();
    while all.len() < count {
        all.extend(events(stream).await);
    }
    all
}

async fn created(stream: &mut WatchStream) -> i64 {
    let response = next(stream).await;
    let WatchResponse::Created { id, .. } = response else { panic!("not created: {response:?}") };
    id
}

fn seen(revision: i64, key: &str, value: &str) -> (i64, String, String) {
    (revision, key.to_owned(), value.to_owned())
}

#[tokio::test]
async fn watch_gets_new_events_and_requested_history() {
    let member = member();
    member.put("a", "0");
    let mut now = member.open();
    now.create(&from("a", "", 0));
    let mut past = member.open();
    past.create(&from("a", "", 1));
    let mut future = member.open();
    future.create(&from("a", "", 4));
    for stream in [&mut now, &mut past, &mut future] {
        assert_eq!(created(stream).await, 0);
    }
    assert_eq!(events(&mut past).await, [seen(2, "a", "0")]);
    member.put("a", "1");
    member.put("a", "2");
    for stream in [&mut now, &mut past] {
        assert_eq!(collect_events(stream, 2).await, [seen(3, "a", "1"), seen(4, "a", "2")]);
    }
    assert_eq!(events(&mut future).await, [seen(4, "a", "2")]);
}

#[tokio::test]
async fn watch_gets_all_matching_events_of_a_revision_in_one_response() {
    let member = member();
    let mut stream = member.open();
    stream.create(&from("k", "l", 0));
    stream.create(&WatchRequest { kinds: Kinds { put: false, delete: true }, ..from("k", "l", 0) });
    stream.create(&from("other", "", 0));
    for id in 0..3 {
        assert_eq!(created(&mut stream).await, id);
    }
    member.put("k0", "old");
    assert_eq!(events(&mut stream).await, [seen(2, "k0", "old")]);
    let success = vec![
        RequestOp::DeleteRange(DeleteRangeRequest { key: "k0".into(), ..Default::default() }),
        RequestOp::Put(put("k2", "b")),
        RequestOp::Put(put("unwatched", "")),
        RequestOp::Put(put("k1", "a")),
    ];
    member.apply(Command::Txn(TxnRequest { success, ..Default::default() }));
    let mut received = BTreeMap::new();
    for _ in 0..2 {
        let WatchResponse::Events { id, revision, events, .. } = next(&mut stream).await else {
            panic!("expected events")
        };
        assert_eq!(revision, 3);
        let kinds: Vec<_> = events.iter().map(|event| (event.kind, event.kv.key.clone())).collect();
        received.insert(id, kinds);
    }
    let deleted = (EventKind::Delete, Bytes::from("k0"));
    let puts = ["k2", "k1"].map(|key| (EventKind::Put, Bytes::from(key)));
    let all = [vec![deleted.clone()], puts.to_vec()].concat();
    assert_eq!(received, BTreeMap::from([(0, all), (1, vec![deleted])]));
}

#[tokio::test]
async fn watch_ids_and_ranges_are_validated_as_in_etcd() {
    let member = member();
    let mut stream = member.open();
    stream.create(&WatchRequest { id: Some(1), ..from("a", "", 0) });
    stream.create(&from("a", "", 0));
    stream.create(&from("a", "", 0));
    stream.create(&WatchRequest { id: Some(2), ..from("a", "", 0) });
    stream.create(&from("b", "a", 0));
    stream.create(&from("a", "", -1));
    for id in [1, 0, 2] {
        assert_eq!(created(&mut stream).await, id);
    }
    for expected in [
        "mvcc: duplicate watch ID provided on the WatchStream",
        "mvcc: watcher range is empty",
        "etcdserver: mvcc: required revision has been compacted",
    ] {
        let response = next(&mut stream).await;
        let WatchResponse::Rejected { reason, .. } = response else { panic!("{response:?}") };
        assert_eq!(reason, expected);
    }
    stream.cancel(1);
    stream.cancel(99);
    let response = next(&mut stream).await;
    assert!(matches!(response, WatchResponse::Canceled { id: 1, compact_revision: 0, .. }));
    stream.create(&from("a", "", 0));
    assert_eq!(created(&mut stream).await, 3);
}

#[tokio::test]
async fn slow_watch_client_receives_every_event_without_blocking_other_streams() {
    let member = member();
    let mut stream = member.open();
    stream.create(&from("a", "", 0));
    let mut other = member.open();
    other.create(&from("a", "", 0));
    assert_eq!((created(&mut stream).await, created(&mut other).await), (0, 0));
    for number in 0..5000 {
        let revision = member.put("a", &number.to_string());
        assert_eq!(events(&mut other).await, [seen(revision, "a", &number.to_string())]);
    }
    let mut expected = 2;
    while expected < 5002 {
        for (revision, _, value) in events(&mut stream).await {
            assert_eq!((revision, value), (expected, (expected - 2).to_string()));
            expected += 1;
        }
    }
    member.put("a", "live");
    assert_eq!(events(&mut stream).await, [seen(5002, "a", "live")]);
}

#[tokio::test]
async fn watch_of_compacted_history_is_cancelled_with_the_compaction_revision() {
    let member = member();
    for number in 0..10 {
        member.put("a", &number.to_string());
    }
    member.compact(8);
    let mut stream = member.open();
    stream.create(&from("a", "", 7));
    stream.create(&from("a", "", 8));
    let (mut canceled, mut received) = (None, Vec::new());
    while canceled.is_none() || received.len() < 4 {
        match next(&mut stream).await {
            WatchResponse::Created { .. } => {}
            WatchResponse::Canceled { id, revision, compact_revision } => {
                canceled = Some((id, revision, compact_revision));
            }
            WatchResponse::Events { id: 1, events, .. } => {
                received.extend(events.iter().map(|event| event.kv.mod_revision));
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((canceled, received), (Some((0, 6, 8)), vec![8, 9, 10, 11]));
}

#[tokio::test]
async fn id_of_a_watch_ended_by_compaction_stays_in_use_until_the_client_cancels_it() {
    let member = member();
    member.put("a", "1");
    let revision = member.put("a", "2");
    member.compact(revision);
    let mut stream = member.open();
    let request = WatchRequest { id: Some(7), ..from("a", "", 2) };
    for _ in 0..2 {
        stream.create(&request);
        assert_eq!(created(&mut stream).await, 7);
        let ended = next(&mut stream).await;
        assert!(matches!(ended, WatchResponse::Canceled { id: 7, compact_revision: 3, .. }));
        assert_eq!(member.server.watches().counts().watches, 0);
        stream.create(&request);
        let refused = next(&mut stream).await;
        assert!(matches!(refused, WatchResponse::Rejected { .. }), "{refused:?}");
        stream.cancel(7);
        stream.cancel(7);
        let ended = next(&mut stream).await;
        assert!(matches!(ended, WatchResponse::Canceled { id: 7, compact_revision: 0, .. }));
    }
}

#[tokio::test]
async fn watch_does_not_retain_the_request_buffer() {
    let member = member();
    let mut stream = member.open();
    let message = Bytes::from(vec![b'a'; 1 << 20]);
    let keys = KeySet::new(message.slice(..1), message.slice(..2));
    stream.create(&WatchRequest { keys, ..from("a", "", 0) });
    assert_eq!(created(&mut stream).await, 0);
    assert!(message.is_unique());
}

#[tokio::test]
async fn new_watch_is_refused_when_its_connection_has_used_up_its_watch_memory() {
    let member = member();
    let mut stream = member.open();
    let long = KeySet::new(vec![b'a'; 1 << 20].into(), Bytes::new()).expect("a valid key");
    let client = Some(ConnectionId(7));
    let share = member.server.watches().memory().share(client);
    let all: Vec<_> = std::iter::from_fn(|| share.hold(&long)).take(1000).collect();
    let request = WatchRequest { keys: Some(long), ..from("a", "", 0) };
    stream.create_for(client, WatchOwner::default(), &request);
    let refused = next(&mut stream).await;
    let WatchResponse::Rejected { reason, .. } = refused else { panic!("{refused:?}") };
    assert_eq!(reason, "etcdserver: too many requests");
    let mut other = member.open();
    other.create(&request);
    assert_eq!(created(&mut other).await, 0, "another connection has its own share");
    drop(all);
    stream.create_for(client, WatchOwner::default(), &request);
    assert_eq!(created(&mut stream).await, 0);
}

/// A watch of `a` that has read all history before revision `next`.
fn watcher(member: &Member, next: i64) -> Arc<Watcher> {
    let WatchRequest { keys, kinds, prev_kv, progress_notify, fragment, .. } = from("a", "", next);
    let keys = keys.expect("the range is not empty");
    let held = member.server.watches().memory().share(None).hold(&keys);
    Arc::new(Watcher {
        stream: 0,
        number: 0,
        id: 0,
        keys,
        owner: WatchOwner::default(),
        queue: Arc::default(),
        kinds,
        prev_kv,
        progress_notify,
        fragment,
        next: AtomicI64::new(next),
        _held: held.expect("enough memory"),
    })
}

#[test]
fn watcher_fits_in_a_128_byte_allocation() {
    // 112 bytes plus the two reference counts of its `Arc` fill a 128-byte allocation.
    assert!(size_of::<Watcher>() <= 112, "{} bytes", size_of::<Watcher>());
}

#[tokio::test]
async fn first_watch_on_a_member_gets_the_writes_made_while_it_read_history() {
    let member = member();
    member.put("a", "1");
    member.put("a", "2");
    let watcher = watcher(&member, 3);
    assert!(member.server.watches().join(&watcher));
    while member.server.watches().step() {}
    let received = watcher.queue.pop();
    assert!(matches!(received, Some(Item::Response(WatchResponse::Events { revision: 3, .. }))));
}

#[tokio::test]
async fn unsynced_watch_does_not_block_compaction() {
    let member = member();
    let by_member = |command| member.apply(Envelope { origin: Principal::Member, command });
    let compact = |revision| {
        by_member(Command::Compact(CompactionRequest { revision }));
        while !member.machine.write().expect("not poisoned").compact_step(100) {}
        let machine = member.machine.read().expect("not poisoned");
        assert!(!machine.store().compaction_pending(), "nobody holds history");
    };
    let write = || by_member(Command::Put(put("a", "")));
    write();
    compact(write());
    assert!(
        !member.server.watches().join(&watcher(&member, 2)),
        "a watch at a compacted revision must not become synced"
    );
    compact(write());

    let root = || "root".to_owned();
    let user =
        AuthRequest::UserAdd { name: root(), password_hash: Bytes::new(), no_password: true };
    let role = AuthRequest::UserGrantRole { name: root(), role: root() };
    for request in [user, role, AuthRequest::Enable { secret: "secret".into() }] {
        by_member(Command::Auth(request));
    }
    let denied = watcher(&member, member.server.revision() + 1);
    assert!(member.server.watches().join(&denied));
    assert!(matches!(denied.queue.pop(), Some(Item::Denied { .. })));
    compact(write());
}

#[tokio::test]
async fn compaction_does_not_make_a_synced_watch_miss_events() {
    let member = member();
    member.put("a", "0");
    let mut stream = member.open();
    stream.create(&WatchRequest { prev_kv: true, ..from("a", "", 0) });
    created(&mut stream).await;
    for number in 1..200 {
        // Write twice and compact without an await, so that the hub cannot run in between.
        member.put("a", &number.to_string());
        let revision = member.put("a", &number.to_string());
        member.compact(revision);
        let WatchResponse::Events { events, .. } = next(&mut stream).await else {
            panic!("expected events")
        };
        let revisions = events.iter().map(|event| {
            let before = event.prev_kv.as_ref().expect("the key existed before");
            (before.mod_revision, event.kv.mod_revision)
        });
        let expected = [(revision - 2, revision - 1), (revision - 1, revision)];
        assert_eq!(revisions.collect::<Vec<_>>(), expected, "both events arrive in one response");
    }
    let counts = WatchCounts { streams: 1, watches: 1, behind: 0, events: 398, refused: 0 };
    assert_eq!(member.server.watches().counts(), counts);
    drop(stream);
    assert_eq!(member.server.watches().counts(), WatchCounts { streams: 0, watches: 0, ..counts });
    let revision = member.put("a", "last");
    member.compact(revision);
    let machine = member.machine.read().expect("not poisoned");
    assert!(!machine.store().compaction_pending(), "nobody holds history any more");
}

#[tokio::test]
async fn progress_notification_is_sent_only_when_all_watches_of_a_stream_are_synced() {
    let member = member();
    let mut stream = member.open();
    stream.request_progress();
    stream.create(&from("a", "b", 0));
    assert_eq!(created(&mut stream).await, 0, "as in etcd, an empty stream gets no progress");
    for number in 0..50 {
        let revision = member.put("a", &number.to_string());
        stream.request_progress();
        assert_eq!(events(&mut stream).await, [seen(revision, "a", &number.to_string())]);
        let response = next(&mut stream).await;
        let WatchResponse::Progress { id: NO_WATCH, revision: received } = response else {
            panic!("{response:?}")
        };
        assert_eq!(received, revision);
    }
    stream.create(&from("a", "", 1000));
    let later = created(&mut stream).await;
    stream.request_progress();
    let revision = member.put("a", "more");
    // The progress request goes unanswered, because one watch starts at a future revision.
    assert_eq!(events(&mut stream).await, [seen(revision, "a", "more")]);
    stream.cancel(later);
    stream.request_progress();
    assert!(matches!(next(&mut stream).await, WatchResponse::Canceled { .. }));
    let received = next(&mut stream).await;
    assert!(matches!(received, WatchResponse::Progress { id: NO_WATCH, .. }), "{received:?}");
}

#[tokio::test]
async fn idle_watch_with_progress_notify_gets_periodic_progress_notifications() {
    let member = member();
    let server = member.server.clone().with_progress_interval(Duration::from_millis(20));
    let mut stream = server.watch(false).expect("the member is running");
    stream.create(&from("a", "", 0));
    stream.create(&WatchRequest { progress_notify: true, ..from("a", "", 0) });
    assert_eq!((created(&mut stream).await, created(&mut stream).await), (0, 1));
    member.put("other", "");
    loop {
        let response = next(&mut stream).await;
        match response {
            WatchResponse::Progress { id: 1, revision: 2 } => break,
            WatchResponse::Progress { id: 1, revision: 1 } => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn watch_continues_after_a_snapshot_replaces_the_store() {
    let member = member();
    member.put("a", "1");
    let mut stream = member.open();
    stream.create(&from("a", "", 0));
    created(&mut stream).await;
    let replace = |upto: i64, compacted: Option<i64>| {
        let mut other = Machine::new();
        for revision in 2..=upto {
            let command = Command::Put(put("a", &revision.to_string()));
            other
                .apply(LogPosition { term: 1, index: revision.cast_unsigned() }, command)
                .expect("a valid command");
        }
        if let Some(revision) = compacted {
            let compact = Command::Compact(CompactionRequest { revision });
            other
                .apply(LogPosition { term: 1, index: upto.cast_unsigned() + 1 }, compact)
                .expect("a valid command");
        }
        *member.machine.write().expect("not poisoned") = other;
        member.revisions.send_replace(upto);
    };
    replace(4, None);
    assert_eq!(collect_events(&mut stream, 2).await, [seen(3, "a", "3"), seen(4, "a", "4")]);
    replace(9, Some(7));
    let response = next(&mut stream).await;
    let WatchResponse::Canceled { id: 0, compact_revision: 7, .. } = response else {
        panic!("expected a cancellation, since revisions 5 and 6 are compacted: {response:?}")
    };
}

#[tokio::test]
async fn watch_streams_end_on_shutdown_or_when_a_required_leader_is_lost() {
    let member = member();
    let mut ordinary = member.open();
    let mut needs_leader = member.server.watch(true).expect("there is a leader");
    // Streams stay open when `shutting_down` is set. They end only after the leadership transfer.
    member.change(|status| {
        status.leader = None;
        status.shutting_down = true;
    });
    let end = tokio::time::timeout(TIMEOUT, needs_leader.next()).await.expect("the stream ends");
    assert_eq!(end.expect_err("no leader"), Error::Request(RequestError::NoLeader));
    ordinary.create(&from("a", "", 0));
    created(&mut ordinary).await;
    member.server.end_streams();
    let end = tokio::time::timeout(TIMEOUT, ordinary.next()).await.expect("the stream ends");
    assert_eq!(end.expect_err("the member stops"), Error::Request(RequestError::Stopped));
    assert!(member.server.watch(false).is_err());
}

#[tokio::test]
async fn watch_streams_end_when_the_member_stops_applying_entries() {
    let member = member();
    let mut stream = member.open();
    stream.create(&from("a", "", 0));
    created(&mut stream).await;
    member.change(|status| status.halted_before = Some(Index(7)));
    let end = tokio::time::timeout(TIMEOUT, stream.next()).await.expect("the stream ends");
    assert_eq!(end.expect_err("apply is halted"), Error::Request(RequestError::ApplyHalted));
    assert!(member.server.watch(false).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn watches_started_during_writes_get_each_event_exactly_once() {
    const WRITES: i64 = 3000;
    let member = Arc::new(member());
    let writer = {
        let member = Arc::clone(&member);
        tokio::task::spawn_blocking(move || {
            for (number, key) in (0..WRITES).zip(["a", "b", "c"].into_iter().cycle()) {
                member.put(key, &number.to_string());
                if number % 16 == 0 {
                    std::thread::yield_now();
                }
            }
        })
    };
    let watch = |nth: i64, keys: (&'static str, &'static str)| {
        let member = Arc::clone(&member);
        async move {
            let mut stream = member.open();
            let (key, range_end) = keys;
            let start = if nth % 4 == 0 { 0 } else { 1 + nth * 37 % WRITES };
            stream.create(&from(key, range_end, start));
            let created = next(&mut stream).await;
            let WatchResponse::Created { revision, .. } = created else { panic!("{created:?}") };
            let first = if start == 0 { revision + 1 } else { start };
            let keys = from(key, range_end, 0).keys.expect("the range is not empty");
            let wanted = |revision: &i64| {
                let number = usize::try_from(*revision - 2).expect("writes begin at 2");
                keys.contains([b"a", b"b", b"c"][number % 3])
            };
            let expected: Vec<i64> = (first.max(2)..WRITES + 2).filter(wanted).collect();
            let mut received = Vec::new();
            while received.len() < expected.len() {
                received.extend(events(&mut stream).await.iter().map(|(revision, ..)| *revision));
            }
            assert_eq!(received, expected, "watch {nth} from {start}");
        }
    };
    let keys = [("a", ""), ("b", "d"), ("", "\0")].into_iter().cycle();
    let watches: Vec<_> =
        (0..24).zip(keys).map(|(nth, keys)| tokio::spawn(watch(nth, keys))).collect();
    for watch in watches {
        watch.await.expect("the watch received all events");
    }
    writer.await.expect("the writer finished");
}
