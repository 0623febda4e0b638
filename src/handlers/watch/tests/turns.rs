//! Tests of the hub under load: very many watches of one key, and a long backlog of revisions.

use super::*;

/// A stream with the given number of watches of `a`.
async fn watched(member: &Member, watches: usize) -> WatchStream {
    let mut stream = member.open();
    for _ in 0..watches {
        stream.create(&from("a", "", 0));
    }
    for _ in 0..watches {
        created(&mut stream).await;
    }
    stream
}

#[tokio::test]
async fn watches_of_one_key_do_not_overflow_their_streams_event_queue() {
    const WATCHES: usize = 1100;
    let member = member();
    let mut stream = watched(&member, WATCHES).await;
    let writes = ["1", "2"].map(|value| seen(member.put("a", value), "a", value));
    while member.server.watches().step() {}
    assert_eq!(member.server.watches().counts().behind, 0);
    for write in writes {
        for _ in 0..WATCHES {
            assert_eq!(events(&mut stream).await, std::slice::from_ref(&write));
        }
    }
}

#[tokio::test]
async fn event_delivery_yields_between_revisions_when_there_are_many_watches() {
    const WATCHES: usize = 5000;
    let member = member();
    let stream = watched(&member, WATCHES).await;
    member.put("a", "1");
    member.put("a", "2");
    assert!(member.server.watches().step(), "the second revision is still pending");
    assert_eq!(member.server.watches().counts().events, WATCHES as u64);
    drop(stream);
}

#[tokio::test]
async fn watch_progress_request_is_answered_before_a_long_event_backlog_is_delivered() {
    let member = member();
    let mut stream = watched(&member, 1).await;
    let mut newest = 0;
    for number in 0..1000 {
        newest = member.put("a", &number.to_string());
    }
    stream.request_progress();
    let mut delivered = 1;
    loop {
        match next(&mut stream).await {
            WatchResponse::Events { revision, .. } => delivered = revision,
            WatchResponse::Progress { revision, .. } => {
                assert_eq!(revision, delivered, "progress reports the last delivered revision");
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(delivered < newest, "the request delivered the whole backlog, up to {delivered}");
}
