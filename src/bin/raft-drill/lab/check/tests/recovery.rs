//! Tests the wait for recovery between two faults, and what the lab's web page shows meanwhile.

use super::traffic::work::stopped;
use super::{call, change, history, process, read, watch};
use crate::lab::check::recovery::{harm, is_pending};
use crate::lab::check::{Rule, Standard, judge};
use crate::lab::etcd::rules::{lock_keys, processes};
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Ending, History, InstanceId, Method, Ms, Write};
use serde_json::json;

const LIMIT: Ms = 11_000;

/// Truncates `history` to what had happened by `now`.
fn at(now: Ms, mut history: History) -> History {
    history.calls().retain(|call| call.sent < now);
    history.watches().retain(|watch| watch.requested < now);
    history.changes().retain(|change| change.at < now);
    History { end: now, ..history }
}

fn broken_watch() -> History {
    history(Kind::Reset).with_watches(vec![watch(1, 9, 0, 22_000, Ending::Failed)])
}

/// The lease of a key was last renewed at 20 s, and ends with the key at 40 s.
fn overdue_lease(ttl_s: i64) -> History {
    let renewal = call(Method::KeepAlive, 20_000, 20_000, Ending::Answered);
    history(Kind::Reset)
        .with_calls(vec![Call { lease: 5, ttl_s, ..renewal }])
        .with_changes(vec![change("s/a", 5, 1000), change("s/a", 0, 40_000)])
}

#[test]
fn lab_delays_the_next_fault_until_the_application_recovers_or_its_timeout_expires() {
    let reader =
        |kind, seconds: &[Ms]| history(kind).with_calls(seconds.iter().map(|s| read(s * 1000)));
    let mut resumed = broken_watch();
    resumed.etcd.watches.push(watch(10, 59, 26_000, 60_000, Ending::Failed));
    // The fault ends at 23 s.
    for (name, history, expected) in [
        ("an idle client", reader(Kind::Reset, &[9]), [false, false, false]),
        ("a client that backs off", reader(Kind::Outage, &[9]), [true, true, false]),
        ("a client that has returned", reader(Kind::Outage, &[9, 26]), [true, false, false]),
        ("a watch that stays away", broken_watch(), [true, true, false]),
        ("a watch that is resumed", resumed, [true, false, false]),
        ("work that has stopped", stopped(), [true, true, false]),
        ("a lease that runs out", overdue_lease(6), [true, true, true]),
        ("a lease that is too long to wait for", overdue_lease(31), [false, false, false]),
    ] {
        let pending =
            [24_000, 30_000, 37_000].map(|now| is_pending(&at(now, history.clone()), LIMIT));
        assert_eq!(pending, expected, "{name}");
    }
}

#[test]
fn lab_delays_the_next_fault_until_it_knows_why_a_leased_key_has_gone() {
    let pending = [40_100, 42_000].map(|now| is_pending(&at(now, overdue_lease(6)), LIMIT));
    assert_eq!(pending, [true, false]);
}

#[test]
fn lab_still_reports_a_client_that_recovers_only_after_the_next_fault() {
    assert!(harm(&at(30_000, broken_watch()), LIMIT).is_empty());
    let mut history = broken_watch();
    history.course.findings = harm(&at(35_000, history.clone()), LIMIT);
    assert_eq!(
        judge(&history, &Standard::default()).findings.len(),
        1,
        "the same finding counts once"
    );
    history.etcd.watches.push(watch(10, 59, 36_000, 60_000, Ending::Failed));
    let findings = judge(&history, &Standard::default()).findings;
    assert_eq!((findings.len(), findings[0].rule), (1, Rule::WatchAbandoned));
    assert!(findings[0].what.ends_with("only after the next fault."), "{findings:?}");
}

#[test]
fn lab_page_lists_the_connections_watches_leases_and_locks_of_each_process() {
    let mut history = overdue_lease(60).with_queues([b"s/".to_vec()]).with_leases([5]);
    process(&mut history, "", "app", 0..60_000);
    process(&mut history, "twin", "app", 0..60_000);
    process(&mut history, "tool", "etcdctl", 20_000..20_100);
    history.etcd.processes[0].connections = vec![0, 2];
    *history.watches() =
        vec![watch(1, 9, 0, 30_000, Ending::Failed), watch(1, 9, 0, 22_000, Ending::Failed)];
    history.watches()[1].client = "twin".into();
    let views = json!(processes::views(&at(30_000, history), LIMIT, &["twin"].into()));
    let healthy = json!({
        "name": "", "is_running": true, "connections": {"node2": 2},
        "watches": {"\"a\"": ["node1"]}, "leases": {"5": 60}, "locks": {"\"s/\"": true},
        "recovery_ms": null, "is_absent": false, "instance": null, "has_failed": false,
    });
    assert_eq!(views[1]["has_failed"], true);
    assert_eq!(
        (&views[0], &views[1]["is_absent"], &views[2]),
        (&healthy, &json!(true), &json!(null))
    );
}

#[test]
fn delete_key_fault_takes_the_key_of_a_lock_and_spares_a_registration() {
    let keys = |queue: &str, is_guarded, instance| {
        let mut history = overdue_lease(60).with_queues([queue.into()]);
        *history.changes() = vec![change("s/a", 5, 1000), change("leader", 5, 1001)];
        let write = Some(Write { is_guarded, ..Write::default() });
        history.etcd.calls.push(Call { lease: 5, key: "leader".into(), write, ..read(1000) });
        process(&mut history, "", "app", 0..60_000);
        history.etcd.processes[0].instance = Some(InstanceId::FIRST);
        let keys = lock_keys(&history, LIMIT, Some(InstanceId::from_index(instance)));
        String::from_utf8(keys.join(&b' ')).unwrap()
    };
    assert_eq!(keys("s/", true, 0), "s/a");
    assert_eq!(keys("other/", true, 0), "leader");
    assert_eq!([keys("other/", false, 0), keys("s/", true, 1)], [""; 2]);
}
