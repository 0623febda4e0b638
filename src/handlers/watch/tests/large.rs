//! Tests of revisions that are too large for a watch stream's queue, and of connections that have
//! used up their watch memory.

use std::time::Instant;

use super::*;
use crate::handlers::STALL_MAX;

/// More keys than fit in a queue. Reading their history with values takes three steps.
const KEYS: usize = 1500;

impl Member {
    pub(super) fn put_keys(&self) {
        for number in 0..KEYS {
            self.put(&format!("k{number:04}"), &"v".repeat(300));
        }
    }

    pub(super) fn delete_keys(&self) -> i64 {
        let (key, range_end) = ("k".into(), "l".into());
        self.apply(Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
    }

    pub(super) fn deliver(&self) {
        while self.server.watches().step() {}
    }

    /// Whether compacted history is still pinned after a full physical compaction.
    fn keeps_history(&self) -> bool {
        while !self.machine.write().expect("not poisoned").compact_step(100) {}
        self.machine.read().expect("not poisoned").store().compaction_pending()
    }
}

#[tokio::test]
async fn watch_receives_a_large_revision_in_consecutive_responses() {
    let member = member();
    member.put_keys();
    let mut stream = member.open();
    stream.create(&WatchRequest { prev_kv: true, ..from("k", "l", 0) });
    stream.create(&from("k0700", "", 0));
    assert_eq!((created(&mut stream).await, created(&mut stream).await), (0, 1));
    let deleted = member.delete_keys();
    member.deliver();
    assert_eq!(member.server.watches().counts().behind, 1, "the watch of one key is synced");
    assert_eq!(events(&mut stream).await, [seen(deleted, "k0700", "")]);

    let mut parts = Vec::new();
    loop {
        let response = next(&mut stream).await;
        let WatchResponse::Events { id: 0, events, more, .. } = response else {
            panic!("{response:?}")
        };
        if parts.is_empty() {
            assert_eq!(stream.measure(|_, _| 1).await, Ok(KEYS as u64));
            member.put("k0700", "again");
            member.deliver();
        }
        parts.push(events);
        if !more {
            break;
        }
    }
    assert!(parts.len() > 2, "{} parts", parts.len());
    let keys: Vec<Bytes> =
        parts.iter().flat_map(|part| part.iter().map(|event| event.kv.key.clone())).collect();
    assert_eq!((keys.len(), keys.is_sorted()), (KEYS, true));
    for _ in 0..2 {
        assert_eq!(events(&mut stream).await, [seen(deleted + 1, "k0700", "again")]);
    }
}

#[tokio::test]
async fn single_key_watch_gets_one_response_for_a_mass_deletion() {
    let member = member();
    member.put_keys();
    let deleted = member.delete_keys();
    let mut stream = member.open();
    stream.create(&from("k0700", "", deleted));
    assert_eq!(created(&mut stream).await, 0);
    let response = next(&mut stream).await;
    let WatchResponse::Events { events, more: false, .. } = response else {
        panic!("{response:?}")
    };
    assert_eq!((events.len(), events[0].kv.mod_revision), (1, deleted));
}

#[tokio::test]
async fn synced_watch_gets_all_of_a_large_revision_despite_compaction() {
    let member = member();
    member.put_keys();
    let mut stream = member.open();
    stream.create(&WatchRequest { prev_kv: true, ..from("k", "l", 0) });
    assert_eq!(created(&mut stream).await, 0);
    let deleted = member.delete_keys();
    // Compact without an await, before the hub has seen the deletion.
    member.compact(deleted);
    let (mut received, mut more) = (0, true);
    while more {
        let response = next(&mut stream).await;
        let WatchResponse::Events { events, more: has_more, .. } = response else {
            panic!("{response:?}")
        };
        assert!(events.iter().all(|event| event.prev_kv.is_some()));
        received += events.len();
        more = has_more;
    }
    assert_eq!(received, KEYS);
}

#[tokio::test]
async fn partly_sent_watch_response_stops_blocking_compaction_after_a_timeout() {
    let member = member();
    member.put_keys();
    let deleted = member.delete_keys();
    let mut stream = member.open();
    stream.create(&WatchRequest { prev_kv: true, ..from("k", "l", deleted) });
    assert_eq!(created(&mut stream).await, 0);
    assert!(matches!(next(&mut stream).await, WatchResponse::Events { more: true, .. }));
    let revision = member.put("a", "");
    member.compact(revision);
    member.server.watches().release_history(Instant::now() + STALL_MAX / 2);
    assert!(member.keeps_history(), "history stays pinned for a slow client");
    assert!(matches!(next(&mut stream).await, WatchResponse::Events { more: true, .. }));
    member.server.watches().release_history(Instant::now() + STALL_MAX);
    assert!(!member.keeps_history());
    let end = tokio::time::timeout(TIMEOUT, stream.next()).await.expect("the stream ends");
    assert_eq!(end.expect_err("the rest is compacted"), Error::HistoryLost);
}

#[tokio::test]
async fn watch_catches_up_from_history_when_its_connection_runs_out_of_event_memory() {
    let member = member();
    let client = Some(ConnectionId(7));
    let share = member.server.watches().memory().share(client);
    assert!((0..1000).any(|_| !share.take_waiting(1 << 20)), "the memory has a limit");
    let mut streams = [member.open(), member.open()];
    for (stream, client) in streams.iter_mut().zip([client, None]) {
        stream.create_for(client, WatchOwner::default(), &from("a", "", 0));
        assert_eq!(created(stream).await, 0);
    }
    let large = "v".repeat(20_000);
    for (value, behind) in [("small", 0), (large.as_str(), 1)] {
        let revision = member.put("a", value);
        member.deliver();
        assert_eq!(member.server.watches().counts().behind, behind);
        for stream in &mut streams {
            assert_eq!(events(stream).await, [seen(revision, "a", value)]);
        }
    }
    // Poll the stream until the watch has read the remaining history and is synced again.
    let synced = async {
        while member.server.watches().counts().behind > 0 {
            let wait = Duration::from_millis(1);
            assert!(tokio::time::timeout(wait, streams[0].next()).await.is_err());
        }
    };
    tokio::time::timeout(TIMEOUT, synced).await.expect("the watch is synced again");
}
