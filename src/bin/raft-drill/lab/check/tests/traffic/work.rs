//! The rule for regular work.

use crate::lab::check::Rule;
use crate::lab::check::tests::Level::{Clean, Fails, Warns};
use crate::lab::check::tests::{call, change, check, history, put, read};
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Ending, Fault, History, Method, Ms};
use std::ops::Range;

/// The puts of a worker that completes two jobs per second.
fn jobs(seconds: Range<Ms>) -> impl Iterator<Item = Call> {
    (2 * seconds.start..2 * seconds.end).map(|n| put(&format!("done/{n}"), n, n * 500))
}

/// A history in which a call fails at the fault and the client's writes stop, while its reads
/// continue.
pub fn stopped() -> History {
    let failure = call(Method::Txn, 10_000, 10_001, Ending::Failed);
    let reads = (0..60).map(|s| read(s * 1000));
    history(Kind::Reset).with_calls([failure].into_iter().chain(jobs(0..10)).chain(reads))
}

/// Adds a key that blocks a lock's queue. Its 30 s lease was last renewed at `renewed`.
fn block(history: &mut History, renewed: Ms) {
    let renewal = call(Method::KeepAlive, renewed, renewed, Ending::Answered);
    history.etcd.calls.push(Call { lease: 1, ttl_s: 30, ..renewal });
    *history.changes() = vec![change("l/x", 1, 9900)];
    history.etcd.queues = [b"l/".to_vec()].into();
}

fn by_twin(call: Call) -> Call {
    Call { client: "twin".into(), ..call }
}

#[test]
fn lab_reports_an_application_that_does_not_resume_its_periodic_writes_after_a_fault() {
    check(
        stopped,
        Rule::WorkStopped,
        Fails,
        &[
            (Fails, "it resumed after the timeout", |r| r.calls().extend(jobs(37..60))),
            (Fails, "it keeps a leaked lock alive", |r| block(r, 58_000)),
            (Fails, "a later fault ended that lock", |r| {
                block(r, 38_000);
                r.changes().push(change("l/x", 0, 68_000));
                r.etcd.serving[0].end = 70_000;
                r.end = 70_000;
                r.calls().extend(jobs(68..70));
            }),
            (Fails, "it works on a slow timer", |r| {
                r.calls().splice(1..21, (0..7).map(|n| put("done/1", n, n * 5000)));
                r.faults[0].from = 4000;
                r.faults[0].to = 34_000;
                r.calls()[0].sent = 33_000;
                r.calls()[0].ended = 33_001;
            }),
            (Fails, "one call waited at the silent member", |r| {
                r.faults[0].kind = Kind::Silent;
                r.calls()[0].ended = 23_000;
                r.calls().extend(jobs(23..60));
            }),
            (Warns, "no call failed", |r| drop(r.calls().remove(0))),
            (Warns, "only a sibling goes on", |r| r.calls().extend(jobs(0..60).map(by_twin))),
            (Warns, "it turned to other keys", |r| {
                r.calls().extend((10..60).map(|s| put("next/1", s, s * 1000)));
            }),
            (Fails, "it does a job every one or two seconds", |r| {
                r.calls()
                    .splice(1..21, [4000, 5100, 7000, 8400, 9900].map(|at| put("done/1", at, at)));
            }),
            (Fails, "it began only after the first fault", |r| {
                r.faults.insert(0, Fault::sample(Kind::Reset, None, 0, 1));
                r.calls().splice(1..21, (1..15).map(|n| put("done/1", n, n * 700)));
            }),
            (Clean, "it finished its batch after a failover", |r| r.calls().extend(jobs(11..18))),
            (Fails, "it went on, until another call failed", |r| {
                r.calls().extend(jobs(11..18));
                r.calls().push(call(Method::Txn, 18_000, 18_001, Ending::Failed));
            }),
            (Clean, "it resumed in time", |r| r.calls().extend(jobs(33..60))),
            (Clean, "a sibling has won the lock", |r| {
                r.calls()[0].lease = 1;
                r.calls().extend(jobs(24..60).map(by_twin));
            }),
            (Clean, "a sibling wins each comparison", |r| {
                r.calls().extend(jobs(0..60).map(by_twin));
                r.calls().extend(jobs(10..60).map(|job| Call { write: None, ..job }));
            }),
            (Clean, "it waited for an abandoned lock to expire", |r| {
                block(r, 9900);
                r.changes().push(change("l/x", 0, 45_000));
                r.calls().extend(jobs(45..60));
            }),
            (Clean, "it still waits for an abandoned lock", |r| block(r, 9900)),
            (Clean, "it had only set its keys up", |r| drop(r.calls().drain(9..21))),
            (Clean, "it writes only on demand", |r| drop(r.calls().drain(2..19))),
            (Clean, "it finished long after the fault", |r| r.calls().extend(jobs(10..30))),
            (Clean, "it still backs off", |r| {
                r.faults[0].kind = Kind::Outage;
                r.end = 45_000;
            }),
            (Clean, "it is a test suite", |r| r.course.restarts = vec![12_000]),
        ],
    );
}

#[test]
fn lab_reports_a_busy_lock_that_no_client_acquires_again_after_a_fault() {
    fn hold(history: &mut History, seconds: Range<Ms>) {
        for at in seconds.map(|s| s * 1000) {
            history.changes().extend([change("l/x", 1, at + 1), change("l/x", 0, at + 500)]);
        }
    }
    let mistake = || {
        let renewal = Call {
            lease: 1,
            ttl_s: 30,
            ..call(Method::KeepAlive, 59_000, 59_000, Ending::Answered)
        };
        let calls = vec![renewal, call(Method::Lock, 10_000, 10_001, Ending::Failed)];
        let queues = [b"l/".to_vec()];
        let mut history =
            history(Kind::Reset).with_calls(calls).with_queues(queues).with_changes(Vec::new());
        hold(&mut history, 0..10);
        history
    };
    check(
        mistake,
        Rule::WorkStopped,
        Fails,
        &[
            (Clean, "the lock changes hands again", |r| hold(r, 24..60)),
            (Clean, "it is an election, and only faults have deposed its leaders", |r| {
                r.changes().truncate(2);
                for at in [3000, 5700, 9000, 11_500, 14_600, 17_600, 21_000] {
                    r.changes().extend([change("l/x", 1, at), change("l/x", 0, at + 100)]);
                }
                r.faults[0].from = 2000;
            }),
            (Clean, "it is an election, which one contender has won", |r| r.changes().truncate(1)),
        ],
    );
}
