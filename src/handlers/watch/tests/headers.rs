//! Tests of the header revision in each kind of watch response.

use super::*;

async fn header(stream: &mut WatchStream) -> i64 {
    match next(stream).await {
        WatchResponse::Created { revision, .. }
        | WatchResponse::Rejected { revision, .. }
        | WatchResponse::Denied { revision, .. }
        | WatchResponse::Canceled { revision, .. }
        | WatchResponse::Events { revision, .. }
        | WatchResponse::Progress { revision, .. } => revision,
    }
}

#[tokio::test]
async fn watch_resumed_from_a_response_header_revision_misses_no_event() {
    let member = member();
    let mut written = Vec::new();
    for _ in 0..5 {
        written.push(member.put("a", ""));
        (0..1000).for_each(|_| _ = member.put("other", ""));
    }
    let (mut start, mut received) = (1, Vec::new());
    while start <= written[4] {
        let mut stream = member.open();
        stream.create(&from("a", "", start));
        created(&mut stream).await;
        let response = next(&mut stream).await;
        let WatchResponse::Events { revision, events, .. } = response else {
            panic!("{response:?}")
        };
        received.extend(events.iter().map(|event| event.kv.mod_revision));
        start = revision + 1;
    }
    assert_eq!(received, written);
}

#[tokio::test]
async fn response_to_a_watch_creation_carries_the_current_store_revision() {
    let member = member();
    let first = member.put("a", "");
    let current = member.put("other", "");
    for start in [0, current + 1, current + 9] {
        let mut stream = member.open();
        stream.create(&from("a", "", start));
        stream.cancel(0);
        assert_eq!([header(&mut stream).await, header(&mut stream).await], [current; 2]);
    }
    let mut stream = member.open();
    stream.create(&from("a", "", first));
    assert_eq!([header(&mut stream).await, header(&mut stream).await], [current; 2]);
}

#[tokio::test]
async fn header_of_a_refused_watch_has_the_start_revision_minus_one() {
    let member = member();
    (0..9).for_each(|_| _ = member.put("a", ""));
    let mut stream = member.open();
    stream.create(&from("b", "a", 5));
    stream.deny(&from("a", "", 5), Error::Request(RequestError::NoLeader));
    assert_eq!([header(&mut stream).await, header(&mut stream).await], [4; 2]);
}

#[tokio::test]
async fn watch_cancellation_response_carries_the_last_delivered_revision() {
    let member = member();
    let mut stream = member.open();
    stream.create(&from("a", "", 0));
    created(&mut stream).await;
    let delivered = member.put("a", "1");
    member.deliver();
    // This write stays undelivered: without an await, the hub cannot run before the cancellation.
    member.put("a", "2");
    stream.cancel(0);
    assert_eq!([header(&mut stream).await, header(&mut stream).await], [delivered; 2]);
}

#[tokio::test]
async fn watch_cancellation_waits_until_a_partly_sent_revision_is_complete() {
    let member = member();
    member.put_keys();
    let deleted = member.delete_keys();
    member.put("k", "later");
    let mut stream = member.open();
    stream.create(&WatchRequest { prev_kv: true, ..from("k", "l", deleted) });
    created(&mut stream).await;
    assert!(matches!(next(&mut stream).await, WatchResponse::Events { more: true, .. }));
    stream.cancel(0);
    loop {
        match next(&mut stream).await {
            WatchResponse::Events { revision, .. } => assert_eq!(revision, deleted),
            WatchResponse::Canceled { revision, .. } => break assert_eq!(revision, deleted),
            other => panic!("{other:?}"),
        }
    }
}
