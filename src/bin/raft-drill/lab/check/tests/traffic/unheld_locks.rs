//! Tests the rules for locks that clients wait for, but that no client actively holds.

use crate::lab::check::Rule;
use crate::lab::check::tests::Level::{Clean, Fails, Warns};
use crate::lab::check::tests::{call, change, check, history};
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Ending, History, Keys, Method, Ms, Write};

fn campaign(method: Method, lease: i64, at: Ms, ending: Ending) -> Call {
    let (key, write) =
        (format!("l/{lease:x}").into(), Write { is_guarded: true, ..Write::default() });
    Call { key, lease, write: Some(write), ..call(method, at, at + 1, ending) }
}

fn renewal(client: &str, lease: i64, at: Ms) -> Call {
    let renewal = call(Method::KeepAlive, at, at + 1, Ending::Answered);
    Call { client: client.into(), lease, ttl_s: 50, ..renewal }
}

fn name_key(history: &mut History, key: &str) {
    for call in history.calls() {
        call.key = key.into();
    }
}

#[test]
fn lab_reports_a_lock_that_stays_free_because_every_attempt_to_take_it_is_refused() {
    let mistake = || {
        history(Kind::WithholdKeepAlives)
            .with_calls((23..60).map(|s| campaign(Method::Txn, 5, s * 1000, Ending::Refused)))
            .with_changes(vec![change("l/5", 5, 1000), change("l/5", 0, 15_000)])
    };
    check(
        mistake,
        Rule::NoLeader,
        Fails,
        &[
            (Clean, "another contender holds the lock", |r| {
                r.changes().push(change("l/6", 6, 24_000));
            }),
            (Clean, "it gets a new lease within the timeout", |r| r.calls().truncate(10)),
            (Fails, "--leads is asked too", |r| r.course.asks_leads = true),
            (Clean, "the key is its registration", |r| name_key(r, "services/a")),
            (Fails, "two clients want the single key", |r| {
                name_key(r, "leader");
                r.calls()[1].client = "twin".into();
            }),
        ],
    );
}

/// The key of lease 5 is first in the queue from 10 s on, and that of lease 6 waits behind it.
fn queue(calls: Vec<Call>) -> History {
    let changes = vec![change("l/5", 5, 10_000), change("l/6", 6, 12_000)];
    history(Kind::LoseReply).with_calls(calls).with_changes(changes).with_queues([b"l/".to_vec()])
}

#[test]
fn lab_reports_a_failed_lock_call_whose_leftover_key_blocks_other_clients() {
    let lost = || campaign(Method::Lock, 5, 10_000, Ending::ReplyLost);
    check(
        || queue(vec![lost(), renewal("", 5, 58_000), renewal("twin", 6, 58_000)]),
        Rule::NoLeader,
        Fails,
        &[
            (Clean, "its retry wins the lock", |r| {
                r.calls().push(campaign(Method::Lock, 5, 11_000, Ending::Answered));
            }),
            (Clean, "it lets the lease expire", |r| r.calls()[1] = renewal("", 5, 9000)),
            (Clean, "nobody waits", |r| drop(r.changes().pop())),
            (Warns, "it has read the queue", |r| {
                let read = call(Method::Range, 11_000, 11_001, Ending::Answered);
                r.calls().push(Call { reads: vec![Keys::new(b"l/", b"l0")], ..read });
            }),
        ],
    );
}

#[test]
fn client_queued_behind_its_own_abandoned_lock_key_gets_a_warning() {
    check(
        || queue(vec![renewal("", 5, 9000), renewal("", 6, 58_000)]),
        Rule::NoLeader,
        Warns,
        &[
            (Clean, "it has tried to revoke the lease", |r| {
                r.calls().push(Call {
                    lease: 5,
                    ..call(Method::Revoke, 11_000, 11_001, Ending::Failed)
                });
            }),
            (Clean, "the key is another client's", |r| r.calls()[0].client = "twin".into()),
            (Clean, "the process has two contenders", |r| r.calls().push(renewal("", 5, 55_000))),
            (Clean, "the key expires within the timeout", |r| {
                r.changes().push(change("l/5", 0, 33_000));
            }),
        ],
    );
}
