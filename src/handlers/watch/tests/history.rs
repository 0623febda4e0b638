//! Tests of watches that catch up from history, or are closed before they have caught up.

use super::*;

#[tokio::test(start_paused = true)]
async fn watch_catch_up_is_throttled_only_while_clients_write() {
    const REVISIONS: usize = 5000;
    for clients_write in [false, true] {
        let member = member();
        for number in 0..REVISIONS {
            member.put("a", &number.to_string());
        }
        let mut stream = member.open();
        stream.create(&from("a", "", 1));
        assert_eq!(created(&mut stream).await, 0);
        let began = tokio::time::Instant::now();
        let (mut steps, mut received, mut written) = (Vec::new(), 0, REVISIONS);
        while received < written {
            let step = events(&mut stream).await.len();
            steps.push(step);
            received += step;
            if clients_write && received < REVISIONS {
                member.put("a", "more");
                written += 1;
            }
        }
        let has_paused = began.elapsed() > Duration::ZERO;
        let is_small = steps.iter().skip(1).any(|step| *step < steps[0] / 2);
        assert_eq!((has_paused, received), (clients_write, written), "{steps:?}");
        assert!(is_small || !clients_write, "{steps:?}");
    }
}

#[tokio::test]
async fn closing_a_stream_frees_its_unsynced_watches() {
    let member = member();
    member.put("a", "1");
    let mut stream = member.open();
    stream.create(&from("a", "", 1));
    assert_eq!(member.server.watches().counts().behind, 1);
    drop(stream);
    let WatchCounts { streams, watches, .. } = member.server.watches().counts();
    assert_eq!((streams, watches), (0, 0));
}

#[tokio::test]
async fn watch_that_reuses_an_id_gets_no_events_of_the_cancelled_watch() {
    let member = member();
    member.put("a", "1");
    let mut stream = member.open();
    let seventh = |start_revision| WatchRequest { id: Some(7), ..from("a", "", start_revision) };
    stream.create(&seventh(1));
    stream.cancel(7);
    stream.create(&seventh(0));
    assert_eq!(created(&mut stream).await, 7);
    assert!(matches!(next(&mut stream).await, WatchResponse::Canceled { id: 7, .. }));
    assert_eq!(created(&mut stream).await, 7);
    let revision = member.put("a", "2");
    assert_eq!(events(&mut stream).await, [seen(revision, "a", "2")]);
}

#[tokio::test]
async fn watch_of_a_rarely_changed_key_gets_its_whole_history_in_one_response() {
    let member = member();
    let first = member.put("quiet", "1");
    for _ in 0..5000 {
        member.put("busy", "");
    }
    let last = member.put("quiet", "2");
    let mut stream = member.open();
    stream.create(&from("quiet", "", 1));
    assert_eq!(created(&mut stream).await, 0);
    assert_eq!(events(&mut stream).await, [seen(first, "quiet", "1"), seen(last, "quiet", "2")]);
    assert!(!stream.reads_history());
}
