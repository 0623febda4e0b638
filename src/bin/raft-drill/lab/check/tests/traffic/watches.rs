//! The rules for watches.

use crate::lab::check::tests::Level::{Clean, Fails, Warns};
use crate::lab::check::tests::{call, check, history, read, watch};
use crate::lab::check::{Rule, Standard, judge};
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Change, Ending, Fault, History, Keys, Method, Ms, Watch};
use std::time::{Duration, Instant};

fn refused(at: Ms) -> Watch {
    Watch { created: None, ..watch(10, 9, at, at + 1, Ending::Failed) }
}

fn by_other(call: Call) -> Call {
    Call { client: "other".into(), ..call }
}

#[test]
fn lab_reports_a_client_that_does_not_reopen_a_broken_watch() {
    let watches = || vec![watch(1, 9, 0, 10_000, Ending::Failed)];
    check(
        || history(Kind::Kill).with_watches(watches()),
        Rule::WatchAbandoned,
        Fails,
        &[
            (Fails, "its one retry was refused", |r| r.watches().push(refused(10_200))),
            (Fails, "its one retry broke", |r| {
                r.watches().push(watch(10, 9, 10_200, 10_300, Ending::Failed));
            }),
            (Fails, "it retries a compacted revision", |r| {
                let retry = |s: u64| watch(10, 9, s * 1000, s * 1000 + 1, Ending::Compacted);
                r.watches().extend((23..60).map(retry));
            }),
            (Fails, "it read the keys once", |r| r.calls().push(read(12_000))),
            (Fails, "it reads an old key of the prefix", |r| {
                r.watches()[0].keys = Keys::new(b"a", b"b");
                let old = |at| Call { reads: vec![Keys::new(b"a0", b"")], ..read(at) };
                r.calls().extend([30_000, 59_000].map(old));
            }),
            (Warns, "another client reads the keys", |r| r.calls().push(by_other(read(59_000)))),
            (Warns, "nothing changed", |r| r.changes().truncate(9)),
            (Warns, "it wants only deletions", |r| r.watches()[0].omits_puts = true),
            (Warns, "it waited for one event", |r| {
                r.watches()[0] = watch(10, 9, 0, 10_000, Ending::Failed);
            }),
            (Fails, "--change-watched caused no event before the fault", |r| {
                r.watches()[0] = watch(10, 9, 0, 10_000, Ending::Failed);
                r.course.changes_watched = true;
            }),
            (Fails, "its next watch was refused for its token", |r| {
                r.watches()[0].ending = Ending::Cancelled;
                r.watches().push(watch(10, 9, 10_200, 10_201, Ending::Denied));
            }),
            (Clean, "it logged in again", |r| {
                r.watches().push(watch(10, 9, 10_200, 10_201, Ending::Denied));
                r.watches().push(watch(10, 59, 10_300, 60_000, Ending::Failed));
            }),
            (Warns, "it gave up at its own timeout", |r| {
                r.watches()[0].ending = Ending::Cancelled;
                r.watches()[0].ended = 14_000;
            }),
            (Clean, "it cancelled the watch", |r| r.watches()[0].ending = Ending::Cancelled),
            (Clean, "it resumed", |r| {
                r.watches().push(watch(10, 59, 30_000, 60_000, Ending::Failed));
            }),
            (Clean, "it watches a wider range", |r| {
                let wider = watch(10, 59, 30_000, 60_000, Ending::Failed);
                r.watches().push(Watch { keys: Keys::new(b"a", b"b"), ..wider });
            }),
            (Clean, "it polls instead", |r| r.calls().extend([0, 20_000, 40_000].map(read))),
            (Warns, "it has always read the keys", |r| {
                r.calls().extend([3000, 6000, 20_000, 40_000].map(read));
            }),
            (Fails, "it reads the keys, and retries with a refused token", |r| {
                r.calls().extend([20_000, 59_000].map(read));
                let retry = |s: u64| watch(10, 9, s * 1000, s * 1000 + 1, Ending::Denied);
                r.watches().extend((11..60).map(retry));
            }),
            (Clean, "it polls after one refusal", |r| {
                r.calls().extend([20_000, 59_000].map(read));
                r.watches().push(watch(10, 9, 10_200, 10_201, Ending::Denied));
            }),
            (Clean, "the run ended soon", |r| r.end = 20_000),
            (Clean, "the command ended", |r| r.course.restarts = vec![12_000]),
        ],
    );
}

fn resumed_at(first: i64) -> History {
    let watches = vec![
        watch(1, 9, 0, 10_000, Ending::Failed),
        Watch { names_revision: true, ..watch(first, 59, 12_000, 60_000, Ending::Failed) },
    ];
    history(Kind::Kill).with_watches(watches)
}

#[test]
fn lab_reports_a_client_that_skips_a_change_when_it_resumes_a_watch() {
    check(
        || resumed_at(13),
        Rule::EventsSkipped,
        Fails,
        &[
            (Fails, "it read too early", |r| r.calls().push(read(10_500))),
            (Fails, "it closed the quiet watch itself", |r| {
                r.watches()[0].ending = Ending::Cancelled;
            }),
            (Warns, "it closed the busy watch itself", |r| {
                r.watches()[0].ending = Ending::Cancelled;
                r.watches()[0].ended = 9100;
            }),
            (Warns, "it returned much later", |r| r.watches()[1].requested = 30_000),
            (Warns, "another client read the keys", |r| r.calls().push(by_other(read(14_000)))),
            (Clean, "it goes on from another's read", |r| r.calls().push(by_other(read(12_000)))),
            (Warns, "another client polls the keys", |r| {
                r.calls().extend([8000, 12_000].map(read).map(by_other));
            }),
            (Clean, "it waited for one event", |r| {
                r.watches()[0] = watch(9, 9, 5000, 9010, Ending::Cancelled);
            }),
            (Clean, "it resumed without a gap", |r| *r = resumed_at(10)),
            (Clean, "it read, then watched", |r| r.calls().push(read(12_000))),
            (Clean, "it only counts the keys, and did so again", |r| {
                r.calls().extend([0, 12_000].map(|at| Call { is_count: true, ..read(at) }));
            }),
            (Fails, "it has the values, and only counted them again", |r| {
                r.calls().extend([read(0), Call { is_count: true, ..read(12_000) }]);
            }),
            (Clean, "it watched, then read", |r| r.calls().push(read(14_000))),
            (Clean, "only other keys changed", |r| {
                r.changes().retain(|change| !(10..13).contains(&change.revision));
            }),
            (Clean, "it never saw the confirmation", |r| r.watches()[0].created = Some(9990)),
            (Clean, "the second watch is a new command's", |r| r.course.restarts = vec![11_000]),
        ],
    );
}

#[test]
fn lab_warns_about_a_client_that_keeps_reopening_a_watch_without_a_start_revision() {
    let once = |s: u64| {
        let revision = s.cast_signed();
        watch(revision, revision, s * 1000 - 500, s * 1000 + 10, Ending::Cancelled)
    };
    check(
        || history(Kind::Kill).with_watches((1..30).step_by(2).map(once)),
        Rule::EventsSkipped,
        Warns,
        &[
            (Clean, "it waited for an event a few times", |r| r.watches().truncate(4)),
            (Clean, "it reads after each event", |r| {
                r.etcd.calls = (1..31).map(|s| read(s * 1000 + 20)).collect();
            }),
            (Clean, "no change fell between two watches", |r| {
                r.changes().retain(|change| change.revision % 2 == 1);
            }),
        ],
    );
}

#[test]
fn lab_reports_a_client_that_leaks_a_watch_after_each_fault() {
    let mistake = || {
        let times = [10_000, 20_000, 30_000];
        let open = |at: Ms| watch(1, 0, at, 60_000, Ending::Failed);
        History {
            faults: times.map(|at| Fault::sample(Kind::Reset, None, at, at + 100)).into(),
            ..history(Kind::Reset)
        }
        .with_calls(times.map(|at| call(Method::Range, at, at + 1, Ending::Failed)))
        .with_watches([0, 10_500, 20_500, 30_500].map(open))
    };
    check(
        mistake,
        Rule::WatchesPiledUp,
        Fails,
        &[
            (Warns, "the count rose twice", |r| r.watches().truncate(3)),
            (Clean, "a second part started late", |r| r.watches().truncate(2)),
            (Clean, "each watch replaced the last", |r| {
                for watch in &mut r.watches()[..3] {
                    watch.ended = watch.requested + 10_000;
                }
            }),
            (Clean, "the count rose although nothing failed", |r| drop(r.calls().remove(1))),
            (Fails, "an extra watch came late, during the next fault", |r| {
                r.faults.push(Fault::sample(Kind::Reset, None, 35_000, 35_100));
                r.watches().push(watch(1, 0, 35_500, 60_000, Ending::Failed));
            }),
            (Clean, "an extra watch came two faults after the last failure", |r| {
                let times = [35_000, 40_000];
                r.faults.extend(times.map(|at| Fault::sample(Kind::Reset, None, at, at + 100)));
                r.watches().push(watch(1, 0, 40_500, 60_000, Ending::Failed));
            }),
            (Clean, "it gains subscribers all the time", |r| {
                r.watches().push(watch(1, 0, 58_000, 60_000, Ending::Failed));
            }),
            (Clean, "each watch is another process's", |r| {
                for watch in r.watches() {
                    watch.client = watch.requested.to_string().into();
                }
            }),
        ],
    );
}

#[test]
fn lab_warns_when_a_resumed_watch_repeats_events_that_the_client_already_received() {
    check(
        || resumed_at(1),
        Rule::EventsRepeated,
        Warns,
        &[
            (Clean, "it resumed without a gap", |r| *r = resumed_at(10)),
            (Clean, "it watches from the revision of a new read", |r| {
                r.calls().push(Call { revision: 1, ..read(11_000) });
            }),
            (Clean, "the reset may have dropped the event", |r| *r = resumed_at(9)),
            (Clean, "a parallel watch was further behind", |r| {
                r.watches()[1] = watch(5, 59, 12_000, 60_000, Ending::Failed);
                r.watches().push(watch(1, 4, 0, 10_000, Ending::Failed));
            }),
        ],
    );
}

#[test]
fn lab_reports_a_client_that_keeps_its_watch_on_a_partitioned_member() {
    fn silence(history: &mut History) {
        history.faults[0].kind = Kind::Silent;
        history.watches()[0].connection = Some(7);
    }
    let watches = || vec![watch(1, 9, 0, 60_000, Ending::Failed)];
    check(
        || history(Kind::Partition).with_watches(watches()),
        Rule::WatchStranded,
        Fails,
        &[
            (Fails, "the events came after the fault", |r| {
                r.watches()[0].delivered.edit().extend((10..23).map(|revision| (revision, 23_000)));
            }),
            (Fails, "it retries at the same member", |r| {
                r.watches()[0].ended = 11_000;
                r.watches().extend((12..23).map(|s| refused(s * 1000)));
            }),
            (Warns, "nothing changed", |r| r.changes().truncate(9)),
            (Warns, "its connection is silent", silence),
            (Clean, "it pings the silent member", |r| {
                silence(r);
                r.etcd.pings.insert((7, 20_000));
            }),
            (Clean, "its member was not cut off", |r| r.watches()[0].member = 1),
            (Clean, "it left in time", |r| {
                r.watches()[0] = watch(1, 9, 0, 20_500, Ending::Cancelled);
            }),
            (Clean, "it polls too", |r| r.calls().push(read(20_000))),
            (Clean, "it watches at another member too", |r| {
                r.watches().push(Watch { member: 1, ..watch(1, 59, 0, 60_000, Ending::Failed) });
            }),
        ],
    );
}

/// Guards against quadratic cost: comparing each watch with every other watch or change would take
/// many minutes.
#[test]
fn lab_analyses_ten_thousand_recorded_watches_within_seconds() {
    let mut history = history(Kind::Kill).with_changes(Vec::new());
    for number in 0..10_000 {
        let prefix = |end: char| format!("p/{number}{end}").into_bytes();
        let (distinct, shared) = (Keys::new(&prefix('/'), &prefix('0')), Keys::new(b"q/", b"q0"));
        let revision = 100 + number;
        history.etcd.changes.push(Change {
            at: 11_000,
            revision,
            key: prefix('/'),
            ..Change::default()
        });
        history.etcd.calls.push(Call { reads: vec![distinct.clone()], ..read(0) });
        for keys in [distinct, shared] {
            history
                .etcd
                .watches
                .push(Watch { keys: keys.clone(), ..watch(1, 9, 0, 10_000, Ending::Failed) });
            history
                .etcd
                .watches
                .push(Watch { keys, ..watch(20_000, 0, 12_000, 60_000, Ending::Failed) });
        }
    }
    let began = Instant::now();
    let judgement = judge(&history, &Standard::default());
    assert_eq!((judgement.findings.len(), judgement.tally.watches_broken), (10_000, 20_000));
    assert!(began.elapsed() < Duration::from_mins(1));
}
