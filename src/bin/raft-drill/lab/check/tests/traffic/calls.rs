//! The rules for reads and writes.

use crate::lab::check::tests::Level::{Clean, Fails, Warns};
use crate::lab::check::tests::{call, check, history, process, put, read, watch};
use crate::lab::check::{Rule, Standard, judge};
use crate::lab::etcd::rules::Recovery;
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Ending, History, Keys, Method, Ms, Watch};

fn failure(at: Ms) -> Call {
    call(Method::Put, at, at + 10, Ending::Failed)
}

#[test]
fn lab_reports_a_client_whose_retries_fail_for_longer_than_the_recovery_timeout() {
    let mistake = || {
        history(Kind::Partition)
            .with_calls((10..23).map(|s| failure(s * 1000)).chain([read(23_000)]))
    };
    check(
        mistake,
        Rule::Stalled,
        Fails,
        &[
            (Fails, "it pauses for 2 s", |r| r.calls().retain(|call| call.sent % 2000 == 0)),
            (Fails, "its pauses double", |r| {
                *r.calls() = [10_000, 11_000, 13_000, 17_000].map(failure).into();
                r.calls().push(read(25_000));
            }),
            (Warns, "another member failed it too", |r| r.calls()[5].member = 1),
            (Clean, "another call succeeded", |r| r.calls().push(read(16_000))),
            (Clean, "it calls rarely", |r| drop(r.calls().drain(1..13))),
            (Clean, "it gave one call up", |r| drop(r.calls().drain(3..13))),
            (Clean, "the cluster did not serve", |r| {
                r.etcd.serving = vec![0..12_000, 15_000..60_000];
            }),
            (Clean, "its deadline is the timeout", |r| {
                *r.calls() =
                    vec![call(Method::Put, 10_000, 20_050, Ending::Cancelled), read(20_100)];
            }),
            (Clean, "a keep-alive may wait", |r| {
                *r.calls() = vec![call(Method::KeepAlive, 10_000, 23_000, Ending::Answered)];
            }),
        ],
    );
    let history = mistake().with_serving(vec![0..10_000, 11_000..60_000]);
    assert_eq!(
        judge(&history, &Standard::default()).slowest,
        [Some((Recovery::After(12_001), "".into()))]
    );
}

fn dead_client() -> History {
    let calls = (1..20).map(|n| read(n * 500)).chain([failure(10_000)]);
    history(Kind::Reset).with_calls(calls)
}

#[test]
fn client_that_stays_down_or_logged_out_is_reported_as_never_recovered() {
    check(
        dead_client,
        Rule::NeverRecovered,
        Fails,
        &[
            (Fails, "it crashed, and a sibling lives", |r| {
                process(r, "", "app", 0..10_100);
                process(r, "twin", "app", 100..60_000);
                process(r, "tool", "etcdctl", 11_000..11_100);
            }),
            (Warns, "it ended as its member crashed", |r| {
                r.faults[0].kind = Kind::Kill;
                r.calls()[19] = read(9900);
                process(r, "", "app", 0..10_100);
                process(r, "other", "tool", 100..60_000);
            }),
            (Fails, "it ended as its member crashed, and a sibling lives", |r| {
                r.faults[0].kind = Kind::Kill;
                r.calls()[19] = read(9900);
                process(r, "", "app", 0..10_100);
                process(r, "twin", "app", 100..60_000);
            }),
            (Clean, "it crashed, and a new process took its place", |r| {
                process(r, "", "app", 0..10_100);
                process(r, "heir", "app", 11_000..60_000);
            }),
            (Fails, "its token is refused, although it logs in", |r| {
                r.calls()[19].ending = Ending::Denied;
                r.calls().push(call(Method::Authenticate, 50_000, 50_001, Ending::Answered));
            }),
            (Fails, "its login failed", |r| r.calls()[19].method = Method::Authenticate),
            (Clean, "its login failed, and the next one succeeded", |r| {
                r.calls()[19].method = Method::Authenticate;
                r.calls().push(call(Method::Authenticate, 10_300, 10_301, Ending::Answered));
            }),
        ],
    );
}

#[test]
fn lab_reports_a_busy_client_that_makes_no_successful_call_after_a_fault() {
    fn wait_for_a_key(history: &mut History) {
        let waiting = watch(10, 9, 10_100, 60_000, Ending::Cancelled);
        history.etcd.watches.push(Watch { keys: Keys::new(b"lock/a", b""), ..waiting });
        history.etcd.calls.push(call(Method::KeepAlive, 50_000, 50_001, Ending::Answered));
    }
    check(
        dead_client,
        Rule::NeverRecovered,
        Fails,
        &[
            (Fails, "its next call was refused", |r| {
                r.faults[0].kind = Kind::Kill;
                r.calls().pop();
            }),
            (Fails, "only its lease lives on", |r| {
                r.calls().push(call(Method::KeepAlive, 50_000, 50_001, Ending::Answered));
            }),
            (Clean, "it calls only on demand, and its lease lives on", |r| {
                r.faults[0].kind = Kind::Kill;
                *r.calls() = [100, 200, 2000, 2100, 9000, 9100, 9900].map(read).into();
                r.calls().push(call(Method::KeepAlive, 50_000, 50_001, Ending::Answered));
            }),
            (Clean, "it has turned to waiting for a lock", |r| {
                r.faults[0].kind = Kind::Kill;
                r.calls()[19] = call(Method::Grant, 9900, 9901, Ending::Answered);
                r.calls().push(call(Method::KeepAlive, 50_000, 50_001, Ending::Answered));
            }),
            (Fails, "it only watches a key", wait_for_a_key),
            (Clean, "it has lost a lock, and waits in its queue", |r| {
                wait_for_a_key(r);
                r.etcd.queues = [b"lock/".to_vec()].into();
            }),
            (Fails, "a failure overlapped its last success", |r| {
                r.calls().push(Call { sent: 10_009, ..read(10_010) });
            }),
            (Clean, "its retry succeeded, and then it had finished", |r| {
                r.calls().push(read(10_010));
            }),
            (Clean, "it returned late", |r| r.calls().push(read(58_000))),
            (Clean, "it had finished", |r| drop(r.calls().pop())),
            (Clean, "it had finished before a crash", |r| {
                r.faults[0].kind = Kind::Kill;
                r.calls().truncate(12);
            }),
            (Clean, "it was not busy", |r| drop(r.calls().drain(..18))),
            (Clean, "the run ended soon", |r| r.end = 20_000),
            (Clean, "the command ended", |r| r.course.restarts = vec![12_000]),
            (Clean, "it waits in Lock", |r| {
                r.calls().push(call(Method::Lock, 13_000, 60_000, Ending::Failed));
            }),
            (Clean, "it has won a Campaign", |r| {
                r.calls().push(call(Method::Campaign, 13_000, 14_000, Ending::Answered));
            }),
            (Fails, "its Lock failed too", |r| {
                r.calls().push(call(Method::Lock, 10_100, 10_200, Ending::Failed));
            }),
            (Clean, "it still backs off", |r| {
                r.faults[0].kind = Kind::Outage;
                r.end = 45_000;
            }),
        ],
    );
}

#[test]
fn lab_reports_a_client_that_unconditionally_retries_an_already_applied_put() {
    fn double(history: &mut History) {
        history.calls().extend((1..9).map(|n| put("a", n, n * 1000 + 100)));
    }
    let mistake = || {
        let lost = Call { ending: Ending::ReplyLost, ..put("a", 0, 10_000) };
        let others = (1..9).map(|n| put("a", n, n * 1000));
        let calls = [lost, put("a", 0, 10_100)].into_iter().chain(others);
        history(Kind::LoseReply).with_calls(calls)
    };
    check(
        mistake,
        Rule::WriteRepeated,
        Fails,
        &[
            (Clean, "two instances make each put once", double),
            (Fails, "one of two instances repeats its put", |r| {
                double(r);
                r.calls().push(put("a", 0, 10_200));
            }),
            (Clean, "the put is guarded", |r| {
                r.calls()[0].write.as_mut().unwrap().is_guarded = true;
            }),
            (Clean, "the second write differs", |r| r.calls()[1] = put("a", 99, 10_100)),
            (Clean, "another client wrote it", |r| r.calls()[1].client = "other".into()),
            (Clean, "the put is a heartbeat", |r| r.calls().push(put("a", 0, 10_200))),
            (Clean, "it read the key first", |r| r.calls().push(read(10_050))),
            (Clean, "the key is its registration", |r| r.calls()[0].lease = 5),
        ],
    );
}

#[test]
fn client_gets_a_warning_when_its_reads_go_back_to_an_older_revision() {
    fn stale(at: Ms) -> Call {
        Call { revision: 10, is_serializable: true, member: 1, ..read(at) }
    }
    let calls = || vec![read(12_000), stale(13_000), read(14_000), stale(15_000)];
    check(
        || history(Kind::Partition).with_calls(calls()),
        Rule::ReadWentBack,
        Warns,
        &[
            (Warns, "it always reads twice", |r| {
                r.calls().extend([read(13_005), read(15_005)]);
                let twice = |s: u64| [Call { member: 1, ..read(s * 1000) }, read(s * 1000 + 5)];
                r.calls().extend((20..30).flat_map(twice));
            }),
            (Warns, "it only counts the keys", |r| r.calls()[1].is_count = true),
            (Clean, "the keys had not changed", |r| r.changes().truncate(10)),
            (Clean, "it never saw a newer state", |r| r.calls().retain(|call| call.member == 1)),
            (Clean, "it left that member", |r| r.calls().truncate(3)),
            (Clean, "it asked again at once", |r| r.calls().extend([read(13_005), read(15_005)])),
            (Clean, "it asked for that revision", |r| r.calls()[1].is_serializable = false),
            (Clean, "the reads were concurrent", |r| r.calls()[0].ended = 13_500),
        ],
    );
}

#[test]
fn lab_warns_about_a_client_that_retries_without_backoff() {
    fn attempts(every: Ms) -> impl Iterator<Item = std::ops::Range<Ms>> {
        (0..3000 / every).map(move |n| 11_000 + n * every..11_001 + n * every)
    }
    fn calls(every: Ms) -> Vec<Call> {
        attempts(every).map(|at| call(Method::Range, at.start, at.end, Ending::Failed)).collect()
    }
    fn connect(history: &mut History) {
        process(history, "", "app", 0..60_000);
        *history.calls() = Vec::new();
        history.etcd.turned_away = attempts(4).map(|at| (0, at)).collect();
    }
    check(
        || history(Kind::Outage).with_calls(calls(4)),
        Rule::RetryStorm,
        Warns,
        &[
            (Warns, "it connects while no member serves", connect),
            (Warns, "it watches a compacted revision", |r| {
                let retry =
                    |at: std::ops::Range<Ms>| watch(1, 0, at.start, at.end, Ending::Compacted);
                *r.calls() = Vec::new();
                r.etcd.watches = attempts(4).map(retry).collect();
            }),
            (Clean, "it pauses for 15 ms", |r| *r.calls() = calls(16)),
            (Clean, "it pauses after trying each member", |r| {
                *r.calls() = calls(1);
                r.calls().retain(|call| call.sent % 30 < 3);
            }),
            (Clean, "it is busy, and succeeds", |r| {
                for call in r.calls() {
                    call.ending = Ending::Answered;
                }
            }),
            (Clean, "many calls failed at once", |r| *r.calls() = vec![failure(11_000); 500]),
            (Clean, "each of its ten connections pauses", |r| {
                connect(r);
                r.etcd.processes[0].connections_peak = 10;
            }),
        ],
    );
}
