//! Tests the rules for clients that wait for a dead member.

use crate::lab::check::tests::Level::{Clean, Fails, Warns};
use crate::lab::check::tests::{call, change, check, history, read, watch};
use crate::lab::check::{Rule, Standard, judge};
use crate::lab::etcd::rules::Recovery;
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Ending, History, Method, Ms};

/// Regular reads at the first member, except while that member is down.
fn reads(every: Ms) -> Vec<Call> {
    (0..60_000 / every)
        .map(|n| n * every)
        .filter(|at| !(10_000..23_000).contains(at))
        .map(read)
        .collect()
}

fn keep_alives(history: &mut History) {
    for recorded in history.calls() {
        *recorded = Call {
            lease: 5,
            ttl_s: 60,
            ..call(Method::KeepAlive, recorded.sent, recorded.ended, recorded.ending)
        };
    }
}

#[test]
fn lab_reports_a_client_that_waits_for_a_dead_member_instead_of_failing_over() {
    let mistake = || history(Kind::Kill).with_calls(reads(500));
    check(
        mistake,
        Rule::Stalled,
        Fails,
        &[
            (Fails, "the member was stopped", |r| r.faults[0].kind = Kind::Stop),
            (Clean, "it calls another member", |r| {
                r.calls().push(Call { member: 1, ..read(12_000) });
            }),
            (Clean, "the member was back within the timeout", |r| r.faults[0].to = 20_000),
            (Clean, "no member served", |r| r.etcd.serving = vec![0..10_000, 20_000..60_000]),
            (Clean, "it polls every 7 s", |r| *r.calls() = reads(7000)),
            (Clean, "it makes such pauses by itself", |r| {
                r.calls().retain(|call| !(30_000..45_000).contains(&call.sent));
            }),
            (Clean, "it had fallen silent before", |r| {
                r.calls().retain(|call| !(5000..10_000).contains(&call.sent));
            }),
            (Clean, "it had finished, and gets new work much later", |r| {
                r.calls().retain(|call| !(10_000..40_000).contains(&call.sent));
            }),
            (Clean, "it calls only on demand", |r| *r.calls() = vec![read(9900), read(23_100)]),
            (Clean, "it calls twice for each trigger", |r| {
                *r.calls() = [9800, 9900, 23_100, 23_200].map(read).into();
            }),
            (Clean, "its next call goes to another member", |r| {
                r.calls()
                    .iter_mut()
                    .filter(|call| call.sent > 10_000)
                    .for_each(|call| call.member = 1);
            }),
            (Clean, "only keep-alives wait, and their lease lives", keep_alives),
            (Fails, "keep-alives wait, and their lease ends", |r| {
                keep_alives(r);
                r.etcd.lease_ends.insert(5, 20_000);
            }),
        ],
    );
    assert_eq!(
        judge(&mistake(), &Standard::default()).slowest,
        [Some((Recovery::After(13_001), "".into()))]
    );
}

#[test]
fn lab_reports_a_watch_that_waits_for_a_dead_member_instead_of_failing_over() {
    let watches = || {
        vec![
            watch(1, 9, 0, 10_001, Ending::Failed),
            watch(10, 59, 23_000, 60_000, Ending::Cancelled),
        ]
    };
    check(
        || history(Kind::Kill).with_watches(watches()),
        Rule::WatchStranded,
        Fails,
        &[
            (Warns, "nothing changed", |r| r.changes().clear()),
            (Warns, "the key is a leader's, which stayed", |r| {
                *r.changes() = vec![change("a", 5, 1)];
            }),
            (Clean, "--leads judges that election", |r| {
                *r.changes() = vec![change("a", 5, 1)];
                r.course.asks_leads = true;
            }),
            (Clean, "it resumes at another member", |r| {
                r.watches()[1].member = 1;
                r.watches()[1].requested = 11_000;
            }),
            (Clean, "the member was back within the timeout", |r| r.faults[0].to = 20_000),
            (Clean, "it polls meanwhile", |r| {
                r.calls().extend((11..23).map(|s| Call { member: 1, ..read(s * 1000) }));
            }),
        ],
    );
}
