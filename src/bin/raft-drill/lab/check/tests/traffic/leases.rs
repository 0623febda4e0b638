//! Tests the rules for leases and their keys.

use crate::lab::check::Rule;
use crate::lab::check::tests::Level::{Clean, Fails, Warns};
use crate::lab::check::tests::{call, change, check, history, put};
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Change, Ending, History, Method, Ms, Write};

/// An unsuccessful keep-alive for lease 5.
fn attempt(sent: Ms, ended: Ms, ending: Ending) -> Call {
    Call { lease: 5, ..call(Method::KeepAlive, sent, ended, ending) }
}

fn renewal(lease: i64, at: Ms) -> Call {
    Call { lease, ttl_s: 6, ..attempt(at, at + 1, Ending::Answered) }
}

fn grant(lease: i64, at: Ms) -> Call {
    Call { method: Method::Grant, ..renewal(lease, at) }
}

fn revoke(at: Ms) -> Call {
    Call { method: Method::Revoke, ..attempt(at, at + 1, Ending::Failed) }
}

/// A history in which lease 5, with a TTL of 6 s, is renewed at 9 s and expires at 15 s.
fn leased(kind: Kind, later: Call) -> History {
    history(kind).with_calls(vec![renewal(5, 9000), later]).with_lease_ends([(5, 15_000)])
}

#[test]
fn lease_expiry_is_reported_when_keep_alives_wait_at_a_faulty_member() {
    check(
        || leased(Kind::Silent, attempt(11_000, 23_000, Ending::Answered)),
        Rule::LeaseLost,
        Fails,
        &[
            (Warns, "it got a new lease", |r| r.calls().push(grant(6, 24_000))),
            (Clean, "it got a new lease, and its stream takes no deadline", |r| {
                r.calls().push(grant(6, 24_000));
                r.calls()[1].is_streamed = true;
            }),
            (Clean, "keep-alives were withheld", |r| r.faults[0].kind = Kind::WithholdKeepAlives),
            (Clean, "there was no quorum", |r| r.etcd.serving = vec![0..10_000, 14_000..60_000]),
            (Clean, "it revoked the lease", |r| r.calls().push(revoke(12_000))),
            (Clean, "it let the lease end, and looked", |r| r.calls()[1].sent = 22_999),
            (Clean, "its member was healthy, and the host slow", |r| r.calls()[1].member = 1),
            (Clean, "it left the member in time", |r| {
                r.calls()[1] = attempt(11_000, 12_000, Ending::Cancelled);
                r.calls().push(attempt(16_000, 16_001, Ending::Answered));
            }),
            (Clean, "too little time was left", |r| r.calls()[1].sent = 13_000),
        ],
    );
}

#[test]
fn lab_reports_a_client_that_stops_sending_keep_alives_after_an_error() {
    check(
        || leased(Kind::Kill, attempt(10_000, 10_000, Ending::Failed)),
        Rule::KeepAliveStopped,
        Fails,
        &[
            (Warns, "its keep-alive may have been refused", |r| r.calls().truncate(1)),
            (Warns, "it renews the ended lease for ever", |r| {
                r.calls().extend((16..60).map(|s| attempt(s * 1000, s * 1000, Ending::Answered)));
            }),
            (Clean, "it stopped without a fault", |r| {
                r.calls().truncate(1);
                r.faults[0].member = Some(1);
            }),
            (Clean, "the lease still lives", |r| r.etcd.lease_ends.clear()),
            (Clean, "it got a new lease", |r| r.calls().push(grant(6, 40_000))),
            (Clean, "the command ended", |r| r.course.restarts = vec![12_000]),
        ],
    );
}

#[test]
fn lab_reports_a_client_that_does_not_recreate_its_key_after_the_lease_expires() {
    fn register(history: &mut History, key: &str) {
        history.calls().extend([grant(6, 24_000), renewal(6, 59_000)]);
        history.etcd.changes.push(change(key, 6, 24_000));
    }
    let mistake = || {
        leased(Kind::WithholdKeepAlives, attempt(11_000, 23_000, Ending::Answered))
            .with_changes(vec![change("s/a", 5, 1000), change("s/a", 0, 14_900)])
    };
    check(
        mistake,
        Rule::RegistrationLost,
        Fails,
        &[
            (Fails, "it got a lease, but put no key", |r| r.calls().push(grant(6, 24_000))),
            (Fails, "it revoked the expired lease", |r| r.calls().push(revoke(23_000))),
            (Fails, "only a sibling returned", |r| {
                r.changes().extend([change("s/b", 7, 1001), change("s/b", 0, 14_901)]);
                register(r, "s/b");
            }),
            (Fails, "it does not renew the new lease", |r| {
                r.calls().push(grant(6, 24_000));
                r.changes().extend([change("s/a", 6, 24_000), change("s/a", 0, 30_000)]);
                r.etcd.lease_ends.insert(6, 30_000);
            }),
            (Warns, "the key was a contender's", |r| r.etcd.queues = [b"s/".to_vec()].into()),
            (Warns, "another key of the lease returned", |r| {
                r.changes().extend([change("t/b", 5, 1001), change("t/b", 0, 14_901)]);
                register(r, "t/b");
            }),
            (Fails, "another client took the lease's other key", |r| {
                r.changes().extend([change("t", 5, 1001), change("t", 0, 14_901)]);
                r.changes().push(change("t", 9, 24_000));
            }),
            (Clean, "the key returned", |r| register(r, "s/a")),
            (Clean, "the key returned under a new name", |r| register(r, "s/6")),
            (Clean, "the key returned in a new directory", |r| register(r, "s/6/a")),
            (Clean, "the key returned without a lease", |r| {
                r.changes().push(Change { is_delete: false, ..change("s/a", 0, 24_000) });
            }),
            (Clean, "it revoked the lease", |r| r.calls().push(revoke(12_000))),
            (Clean, "it deleted the key", |r| r.changes()[1] = change("s/a", 0, 5000)),
            (Clean, "it let the lease end", |r| r.calls().truncate(1)),
            (Clean, "it never renewed the lease", |r| *r.calls() = vec![grant(5, 9000)]),
            (Clean, "the run ended soon", |r| r.end = 30_000),
        ],
    );
}

#[test]
fn lab_reports_a_client_that_rewrites_a_leased_key_without_a_lease() {
    let mistake = || {
        let mut history =
            leased(Kind::WithholdKeepAlives, attempt(11_000, 23_000, Ending::Answered));
        history.calls().extend([Call { lease: 5, ..put("s/a", 0, 1000) }, put("s/a", 0, 24_000)]);
        let unleased = Change { is_delete: false, ..change("s/a", 0, 24_000) };
        *history.changes() = vec![change("s/a", 5, 1000), change("s/a", 0, 14_900), unleased];
        history
    };
    check(
        mistake,
        Rule::RegistrationUnleased,
        Fails,
        &[
            (Warns, "it wrote another value", |r| {
                r.calls()[3].write = Some(Write { shape: 1, ..Write::default() });
            }),
            (Clean, "it named a new lease", |r| r.changes()[2].lease = 6),
            (Clean, "it attached the lease afterwards", |r| {
                r.changes().push(change("s/a", 6, 24_100));
            }),
            (Clean, "it deleted the key again", |r| r.changes().push(change("s/a", 0, 30_000))),
            (Clean, "another client put the key", |r| r.calls()[3].client = "other".into()),
            (Clean, "it never kept that lease alive", |r| {
                r.calls().splice(..2, [grant(5, 900)]);
            }),
        ],
    );
}
