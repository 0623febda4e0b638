//! Tests of watches that catch up on the same events, and share their reads of history.

use super::*;

/// The last revision of a [`member_with_history`]. Its history takes several steps to read.
const LAST: i64 = 2000;

fn member_with_history() -> Member {
    let member = member();
    while member.put("a", "value") < LAST {}
    member
}

fn event_list(response: WatchResponse) -> Arc<[Arc<SharedEvent>]> {
    let WatchResponse::Events { events, .. } = response else { panic!("no events: {response:?}") };
    events
}

/// Opens a stream with one watch, which is behind and has read its first step.
async fn catching_up(member: &Member, request: &WatchRequest) -> WatchStream {
    let mut stream = member.open();
    stream.create(request);
    created(&mut stream).await;
    next(&mut stream).await;
    stream
}

#[tokio::test]
async fn watches_from_different_revisions_share_steps_and_get_each_event_once() {
    let member = member_with_history();
    let _companion = catching_up(&member, &from("a", "", 1)).await;
    let mut lists = Vec::new();
    for start in [2, 100, 700] {
        let mut stream = member.open();
        stream.create(&from("a", "", start));
        created(&mut stream).await;
        let mut received = Vec::new();
        while received.len() <= usize::try_from(LAST - start).expect("the start is earlier") {
            received.extend_from_slice(&event_list(next(&mut stream).await));
        }
        assert!(received.iter().map(|event| event.kv.mod_revision).eq(start..=LAST), "{start}");
        lists.push(received);
    }
    for later in &lists[1..] {
        let mut pairs = later.iter().rev().zip(lists[0].iter().rev());
        assert!(pairs.all(|(left, right)| Arc::ptr_eq(left, right)), "each event is read once");
    }
}

#[tokio::test]
async fn watches_that_want_different_events_share_no_step() {
    let member = member_with_history();
    let plain = from("a", "", 3);
    let _cohort = [catching_up(&member, &plain).await, catching_up(&member, &plain).await];
    let mut stream = member.open();
    stream.create(&WatchRequest { prev_kv: true, ..plain.clone() });
    created(&mut stream).await;
    assert!(event_list(next(&mut stream).await)[0].prev_kv.is_some());

    let deletion = DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let deleted_at = member.apply(Command::DeleteRange(deletion));
    let mut stream = member.open();
    stream.create(&WatchRequest { kinds: Kinds { put: false, delete: true }, ..plain });
    created(&mut stream).await;
    assert_eq!(events(&mut stream).await, [seen(deleted_at, "a", "")]);
}

#[tokio::test]
async fn step_that_was_read_before_a_compaction_is_not_shared() {
    let member = member_with_history();
    let request = from("a", "", 2);
    let _cohort = [catching_up(&member, &request).await, catching_up(&member, &request).await];
    member.compact(10);
    let mut stream = member.open();
    stream.create(&request);
    created(&mut stream).await;
    let response = next(&mut stream).await;
    assert!(matches!(response, WatchResponse::Canceled { compact_revision: 10, .. }));
}

#[tokio::test]
async fn only_a_shared_step_is_ready_and_only_while_nothing_is_queued() {
    let member = member_with_history();
    let request = from("a", "", 2);
    let mut leading = catching_up(&member, &request).await;
    let mut following = catching_up(&member, &request).await;
    assert!(following.ready().is_none(), "nobody has read the second step");
    let second = event_list(next(&mut leading).await);
    let ready = following.ready().map(event_list).expect("the second step is shared");
    assert!(Arc::ptr_eq(&second, &ready));

    next(&mut leading).await;
    following.create(&from("b", "", 0));
    assert!(following.ready().is_none(), "the response `Created` is queued");
}

#[tokio::test]
async fn shared_steps_without_events_are_passed_at_once() {
    let member = member_with_history();
    while member.put("other", "value") < 2 * LAST {}
    let last = member.put("a", "last");
    // So many changes of the key follow that the watches scan the history instead of the index.
    while member.put("a", "later") < 3 * LAST {}
    let request = from("a", "", LAST);
    let mut leading = catching_up(&member, &request).await;
    let mut following = catching_up(&member, &request).await;
    assert_eq!(events(&mut leading).await[0], seen(last, "a", "last"));
    let ready = following.ready().map(event_list).expect("the steps are shared");
    assert_eq!(ready[0].kv.mod_revision, last);
}
