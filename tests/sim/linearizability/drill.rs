//! Compares the checks of `raft-drill probe` with the linearizability checkers: on generated
//! traffic of the probe, both must find the same violations.

use std::cell::Cell;
use std::time::{Duration, Instant};

use harness::checkers::{
    Answer, ClientId, Freshness, History, OperationId, Request, Time, Verdict, register, revisions,
};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use raft_node::kv;
use raft_node::proto::mvccpb;

use super::ledger::{Begun, Expected, Ledger, value};

/// A planned request, with times in milliseconds. `effect` is the time at which the store executes
/// the request. An `effect` earlier than `called` simulates a faulty store.
#[derive(Clone, Debug)]
struct Plan {
    is_write: bool,
    called: u64,
    effect: u64,
    returned: u64,
}

fn plans() -> impl Strategy<Value = Vec<Plan>> {
    let early = prop_oneof![12 => Just(0_u64), 1 => 1..60_u64];
    let request = (any::<bool>(), 0..12_u64, 1..30_u64, 0..=100_u64, early);
    prop::collection::vec(request, 2..40).prop_map(|requests| {
        let mut called = 100;
        let mut plans = Vec::new();
        for (is_write, pause, duration, percent, early) in requests {
            called += pause;
            let effect = called + duration * percent / 100 - early;
            plans.push(Plan { is_write, called, effect, returned: called + duration });
        }
        plans
    })
}

/// The probe's record of a request in flight.
enum Pending {
    Write(Begun),
    Read(Expected),
}

/// Runs `plans`. Returns the number of stale responses that `raft-drill probe` would count, the
/// revision checker's verdict, and the register checker's verdict.
fn verdicts(plans: &[Plan]) -> (u64, Verdict, Verdict) {
    let place = |at: usize| (plans[at].effect, at);
    let before = |at: usize| {
        let earlier = |other: &usize| plans[*other].is_write && place(*other) < place(at);
        1 + (0..plans.len()).filter(earlier).map(|_| 1).sum::<i64>()
    };
    let revision = |at: usize| before(at) + i64::from(plans[at].is_write);
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (at, plan) in plans.iter().enumerate() {
        events.extend([(plan.called, false, at), (plan.returned, true, at)]);
    }
    events.sort_unstable();

    let start = Instant::now();
    let mut ledger = Ledger::new("drill/".to_owned());
    ledger.add_member();
    let mut history = History::new();
    let mut pending: Vec<Option<(OperationId, Pending)>> = plans.iter().map(|_| None).collect();
    for (ms, is_return, at) in events {
        let (instant, time) = (start + Duration::from_millis(ms), Time(ms));
        if !is_return && plans[at].is_write {
            let begun = ledger.begin_write(0, instant);
            let key = ledger.key(begun.id);
            let put = kv::PutRequest { value: value(&key), key, ..Default::default() };
            let request = Request::Write(kv::Command::Put(put));
            let id = history.call(ClientId(at as u64), time, request);
            pending[at] = Some((id, Pending::Write(begun)));
        } else if !is_return {
            let Some(expected) = ledger.begin_read(0) else { continue };
            let key = ledger.key(expected.newest.id);
            let range = kv::RangeRequest { key, ..Default::default() };
            let request = Request::Range(range, Freshness::Linearizable);
            let id = history.call(ClientId(at as u64), time, request);
            pending[at] = Some((id, Pending::Read(expected)));
        } else if let Some((id, pending)) = pending[at].take() {
            let answer = match pending {
                Pending::Write(begun) => {
                    ledger.acknowledged(begun, revision(at), instant);
                    let put = kv::PutResponse { revision: revision(at), prev_kv: None };
                    Answer::Written(kv::Response::Put(put))
                }
                Pending::Read(expected) => {
                    let newest = expected.newest;
                    let shown = newest.revision <= revision(at);
                    let kv = shown.then(|| stored(&ledger, &expected));
                    ledger.read_answered(0, expected, kv.as_ref(), revision(at));
                    let kvs: Vec<kv::KeyValue> = kv.into_iter().map(from_proto).collect();
                    let count = i64::from(shown);
                    let revision = revision(at);
                    Answer::Range(kv::RangeResponse { revision, kvs, more: false, count })
                }
            };
            history.returned(id, time, answer);
        }
    }
    (ledger.stale.count, revisions::check(&history, None), register::check(&history))
}

fn stored(ledger: &Ledger, expected: &Expected) -> mvccpb::KeyValue {
    let (key, revision) = (ledger.key(expected.newest.id), expected.newest.revision);
    mvccpb::KeyValue {
        value: value(&key),
        key,
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: 0,
    }
}

fn from_proto(kv: mvccpb::KeyValue) -> kv::KeyValue {
    kv::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}

fn drill_probe_finds_the_same_violations_as_the_checkers() {
    const CASES: u32 = 2000;
    let config = ProptestConfig { cases: CASES, failure_persistence: None, ..Default::default() };
    let [sound, broken] = [Cell::new(0), Cell::new(0)];
    let outcome = TestRunner::new(config).run(&plans(), |plans| {
        let (stale, by_revisions, by_values) = verdicts(&plans);
        prop_assert_eq!(stale == 0, by_revisions == Verdict::Linearizable, "{:?}", by_revisions);
        // The probe must find every violation that the register checker finds. The reverse is not
        // required, because that checker misses some violations.
        let is_violation = matches!(by_values, Verdict::Violation(_));
        prop_assert!(!is_violation || stale > 0, "{:?}", by_values);
        let count = if stale == 0 { &sound } else { &broken };
        count.set(count.get() + 1);
        Ok(())
    });
    outcome.unwrap_or_else(|why| panic!("{why}"));
    let both = [sound.get(), broken.get()];
    assert!(
        both.iter().all(|count| *count > CASES / 10),
        "too few linearizable or too few violating cases: {both:?}"
    );
}

trials![drill_probe_finds_the_same_violations_as_the_checkers,];
