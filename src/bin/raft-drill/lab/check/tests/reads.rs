//! Tests the checker of the reads, by a table of stores and by what its findings say.

use super::probes::{END, LIMIT, hit, life};
use super::writes::{acknowledge, orders};
use crate::lab::check::finding::Rule;
use crate::lab::check::probes::{Mark, audit, marks};
use crate::lab::check::verdict::Outcome::{Failed, Inconclusive, Passed};
use crate::lab::check::warm_up::wrong_read;
use crate::lab::check::{Charge, Outcome, Standard, decide, judge, thousands};
use crate::lab::faults::Kind;
use crate::lab::history::{
    Cue, Entry, Fault, History, InstanceId, Listing, Ms, Number, Read, Refusal,
};
use std::ops::Range;

/// Edits the right list of the instance with this index at this second. An empty list is a failure.
type Store = fn(usize, Ms, &mut Vec<Number>);

/// Reads each instance once a second, until the reads after the run have had their time.
pub fn read_all(history: &mut History, store: impl Fn(usize, Ms, &mut Vec<Number>)) {
    history.course.asks_read = true;
    history.etcd.serving = std::iter::once(0..2 * END).collect();
    let mut previous = [Vec::new(), Vec::new()];
    for second in 1..END / 1000 + 15 {
        for (index, previous) in previous.iter_mut().enumerate() {
            let at = second * 1000 + 50;
            let stored = history.ledger.acknowledged(0).take_while(|entry| entry.ended < at);
            let mut list: Vec<Number> = stored.map(|entry| entry.number).collect();
            store(index, second, &mut list);
            list.sort_unstable();
            let result = if list.is_empty() {
                Err(Refusal { wording: "failed".into(), is_malformed: false })
            } else {
                Ok(Listing::between(&std::mem::replace(previous, list.clone()), &list))
            };
            let instance = InstanceId::from_index(index);
            history.ledger.reads.push(Read { instance, began: at, ended: at + 1, result });
        }
    }
}

/// The first instance leads until its kill at 10 s, and the second from 16 s on.
fn led(store: Store) -> History {
    let mut history = orders(Kind::KillInstance);
    read_all(&mut history, store);
    history
}

/// Both instances take writes, and the first is isolated from 10 s to 40 s.
pub fn shared(store: Store) -> History {
    let mut history = orders(Kind::Isolate);
    (history.faults[0].to, history.faults[0].cue) = (40_000, Cue::Turn(30_000));
    acknowledge(&mut history, [0..120, 0..120]);
    read_all(&mut history, store);
    history
}

/// The numbers of the writes in these seconds.
fn of(seconds: Range<Ms>) -> Range<Number> {
    seconds.start * 20 + 1..seconds.end * 20 + 1
}

fn drop_if(holds: bool, list: &mut Vec<Number>, numbers: Range<Number>) {
    list.retain(|number| !holds || !numbers.contains(number));
}

/// The rules of the findings, with `?` for a warning, and the outcome.
fn judged(history: &History, staleness_max: Option<Ms>) -> (String, Outcome) {
    let mut history = history.clone();
    history.course.staleness_max = staleness_max;
    let verdict = decide(&history, &Standard::default());
    let name = |it: &Charge| it.finding.rule.name() + if it.fails { "" } else { "?" };
    (verdict.charges.iter().map(name).collect::<Vec<_>>().join(" "), verdict.outcome)
}

fn check(build: fn(Store) -> History, rows: &[(&str, Store, &str, Outcome)]) {
    for (name, store, rules, outcome) in rows {
        assert_eq!(judged(&build(*store), None), ((*rules).to_owned(), *outcome), "{name}");
    }
}

/// The second instance's write at 5 s is not acknowledged.
const UNACKNOWLEDGED: Number = 102;

#[test]
fn reads_of_a_leader_and_its_standby_are_judged() {
    let rows: &[(&str, Store, &str, Outcome)] = &[
        ("a right store", |_, _, _| {}, "", Passed),
        ("the standby refuses", |i, s, l| drop_if((i == 1) == (s < 16), l, 0..9999), "", Passed),
        ("the standby lags for good", |i, s, l| drop_if(i == 0 && s > 10, l, 9..9999), "", Passed),
        ("one read fails", |_, s, l| drop_if(s == 134, l, 0..9999), "", Passed),
        ("a loss", |_, s, l| drop_if(s > 10, l, of(8..10)), "write-lost", Failed),
        (
            "only the standby has them",
            |i, _, l| drop_if(i == 1, l, of(8..10)),
            "write-lost",
            Failed,
        ),
        ("a loss at the very end", |_, _, l| drop_if(true, l, 2398..2399), "write-lost", Failed),
        ("a short lag", |i, s, l| drop_if(i == 1 && s < 27, l, of(0..9)), "", Passed),
        ("a long lag", |i, s, l| drop_if(i == 1 && s < 30, l, of(0..9)), "stale-read", Failed),
        ("a late gap", |_, s, l| drop_if((90..95).contains(&s), l, of(0..9)), "", Passed),
        ("one double", |_, s, l| l.extend((s == 50).then_some(1)), "write-doubled", Failed),
        ("a standby's double", |i, _, l| l.extend((i == 0).then_some(3)), "write-doubled", Failed),
        ("a stranger's double", |_, _, l| l.extend([9999, 9999]), "", Passed),
        ("a failed write stays", |_, s, l| l.extend((s > 5).then_some(UNACKNOWLEDGED)), "", Passed),
        (
            "a failed write goes",
            |i, s, l| l.extend((s > 5 && i == 0).then_some(UNACKNOWLEDGED)),
            "write-vanished?",
            Passed,
        ),
        (
            "a mute spell",
            |_, s, l| drop_if((20..40).contains(&s), l, 0..9999),
            "read-failed?",
            Passed,
        ),
        ("a mute leader", |i, _, l| drop_if(i == 1, l, 0..9999), "read-failed?", Inconclusive),
    ];
    check(led, rows);
}

#[test]
fn reads_of_equal_instances_are_judged() {
    /// Each instance lacks what the other acknowledges from the isolation on, until `healed`.
    fn split(index: usize, second: Ms, list: &mut Vec<Number>, healed: Ms) {
        let is_foreign =
            |number: &Number| *number % 2 == index as u64 && of(10..40).contains(number);
        list.retain(|number| second >= healed || !is_foreign(number));
    }
    let rows: &[(&str, Store, &str, Outcome)] = &[
        ("a right store", |_, _, _| {}, "", Passed),
        ("it converges in time", |i, s, l| split(i, s, l, 50), "", Passed),
        ("it converges too late", |i, s, l| split(i, s, l, 55), "stale-read", Failed),
        ("it never converges", |i, s, l| split(i, s, l, 999), "instances-differ", Failed),
        (
            "a copy from the fault",
            |i, _, l| drop_if(i == 0, l, of(41..120)),
            "instances-differ",
            Failed,
        ),
        ("a loss", |_, s, l| drop_if(s > 40, l, of(10..12)), "write-lost", Failed),
        ("one cannot be read", |i, _, l| drop_if(i == 0, l, 0..9999), "read-failed?", Passed),
    ];
    check(shared, rows);
    let history = shared(|index, _, list| drop_if(index == 0, list, of(41..120)));
    let what = judge(&history, &Standard::default()).findings.remove(0).what;
    assert!(what.ends_with("1 lists 820 and lacks 1,580; instance 2 lists 2,400 and lacks 0."));
}

#[test]
fn list_that_stops_growing_is_a_page_unless_a_fault_has_stopped_it() {
    let rows: &[(&str, Store, &str, Outcome)] = &[
        ("the first 20", |_, _, l| l.truncate(20), "", Inconclusive),
        ("the first 100, at the fault", |_, _, l| l.truncate(100), "", Inconclusive),
        ("the first 333", |_, _, l| l.truncate(333), "", Inconclusive),
        ("the last 50", |_, _, l| drop(l.drain(..l.len().saturating_sub(50))), "", Inconclusive),
        (
            "a cut within a number",
            |_, s, l| *l = [&l[..l.len().min(30)], &[1][..(s > 3).into()]].concat(),
            "",
            Inconclusive,
        ),
        ("a page that is never full", |_, _, l| l.truncate(5000), "", Passed),
        ("nothing since the fault", |_, _, l| l.truncate(97), "write-lost", Failed),
        (
            "a cache of 20 s",
            |_, s, l| l.retain(|it| *it < of(0..s / 20 * 20 + 1).end),
            "stale-read",
            Failed,
        ),
        ("an old copy", |i, _, l| l.truncate([9999, 50][i]), "write-lost", Failed),
    ];
    check(led, rows);
    let reason = decide(&led(|_, _, list| list.truncate(20)), &Standard::default()).reason;
    assert!(reason.unwrap().starts_with("--read lists only 20 numbers"));
}

#[test]
fn staleness_is_a_figure_and_fails_beyond_the_users_limit() {
    let history = led(|index, second, list| drop_if(index == 1 && second < 20, list, of(0..9)));
    let summary = decide(&history, &Standard::default()).summary.unwrap();
    assert!(summary.ends_with("none lost; 4 stale reads, staleness up to 3.0 s"), "{summary}");
    assert_eq!([3000, 2999].map(|max| judged(&history, Some(max)).1), [Passed, Failed]);
    let slow = led(|index, second, list| drop_if(index == 1 && second < 32, list, of(0..9)));
    assert_eq!(
        [None, Some(14_000), Some(20_000)].map(|max| judged(&slow, max).1),
        [Failed, Failed, Passed]
    );
    let once = led(|_, second, list| drop_if(second == 50, list, 1..2));
    assert_eq!([&once, &led(|_, _, _| {})].map(|it| judged(it, Some(0)).1), [Failed, Passed]);
}

#[test]
fn writes_that_a_leader_never_had_are_lost_although_the_next_leader_has_them() {
    let mut history = orders(Kind::KillInstance);
    let second = Fault::sample(Kind::KillInstance, None, 60_000, 65_000);
    history.faults.push(Fault { id: 1, instances: vec![InstanceId::from_index(1)], ..second });
    history.instances[1].lives = vec![life(0, Some(60_000)), life(65_000, None)];
    acknowledge(&mut history, [0..120, 16..60]);
    history
        .ledger
        .entries
        .edit()
        .retain(|it| it.number % 2 == 0 || !(10_000..64_000).contains(&it.ended));
    read_all(&mut history, |index, _, list| list.retain(|it| index == 0 || it % 2 == 0));
    let audit = audit(&history, LIMIT);
    assert!(audit.lost.len() == 100 && audit.lost.iter().all(|harm| harm.fault == Some(0)));
}

#[test]
fn loss_leads_with_the_fault_that_lost_the_most_and_says_how() {
    let finding = |store: Store| {
        let mut history = orders(Kind::KillInstance);
        let later = Fault::sample(Kind::Isolate, None, 70_000, 80_000);
        history.faults.push(Fault { id: 1, instances: vec![InstanceId::from_index(1)], ..later });
        history.instances[1].name = Some("db2".into());
        history.faults[1].duration = Some(10_000);
        read_all(&mut history, store);
        judge(&history, &Standard::default()).findings.remove(0)
    };
    let both = finding(|_, second, list| {
        drop_if(true, list, 199..200);
        drop_if(second > 81, list, of(71..72));
    });
    let what = "--read lacks 11 of 1,140 acknowledged numbers. At fault 2, isolate instance 2 \
        (db2): 10, acknowledged by db2 (1422, 1424, 1426, 1428, 1430, …). They were listed, and \
        vanished. At fault 1, kill-instance 1: 1, acknowledged by instance 1 (199). They were \
        never listed.";
    assert_eq!((&*both.what, &*both.client, both.at), (what, "db2", 71_000));
    assert!(both.advice.unwrap().contains("could not reach it"));
    let buffered = finding(|_, _, list| drop_if(true, list, of(8..10)));
    assert!(buffered.at == 10_000 && buffered.advice.unwrap().contains("before it had stored"));
    let late = finding(|_, second, list| drop_if(second > 66, list, of(0..1)));
    assert!(late.what.contains("At fault 1,") && late.advice.is_none(), "{}", late.what);
    let early = finding(|_, second, list| drop_if(second > 3, list, of(0..1)));
    assert!(early.what.contains("Before the first") && early.advice.unwrap().ends_with("quotes?"));
    assert_eq!([999, 1000, 1_002_003].map(thousands), ["999", "1,000", "1,002,003"]);
}

#[test]
fn harm_of_equal_instances_is_blamed_on_the_fault_that_did_it() {
    let finding = |store: Store| {
        let mut history = shared(|_, _, _| {});
        let is_cut_off = |it: &Entry| it.number % 2 == 1 && (10_000..40_000).contains(&it.ended);
        history.ledger.entries.edit().retain(|entry| !is_cut_off(entry));
        history.ledger.reads.edit().clear();
        read_all(&mut history, store);
        judge(&history, &Standard::default()).findings.remove(0)
    };
    let buffered = finding(|index, second, list| drop_if(index == 1 || second > 9, list, 161..162));
    assert!(buffered.what.contains("At fault 1,"), "{}", buffered.what);
    let from_the_start = finding(|index, _, list| drop_if(index == 0, list, 42..43));
    assert_eq!((from_the_start.rule, from_the_start.at), (Rule::InstancesDiffer, 2000));
}

#[test]
fn loss_just_before_a_kill_is_not_blamed_on_a_fault_of_the_cluster_that_had_ended() {
    for (ended, expected) in
        [(8800, "At fault 2, kill-instance 1"), (9999, "At fault 1, hand-over")]
    {
        let mut history = orders(Kind::KillInstance);
        history.faults[0].id = 1;
        history.faults.insert(0, Fault::sample(Kind::TransferLeadership, Some(0), 8700, ended));
        read_all(&mut history, |_, _, list| drop_if(true, list, of(9..10)));
        let findings = judge(&history, &Standard::default()).findings;
        let loss = findings.iter().find(|finding| finding.rule == Rule::WriteLost).unwrap();
        assert!(
            loss.what.contains(expected) && loss.what.matches("At fault").count() == 1,
            "{loss:?}"
        );
    }
}

#[test]
fn next_fault_waits_until_the_reads_have_decided() {
    let pending = |store: Store| {
        let mut history = led(store);
        hit(&mut history, Kind::CutOff);
        history.faults[0].to = 17_000;
        [19_500, 24_000, 30_000].map(|end| {
            let mut past = History { end, ..history.clone() };
            past.ledger.entries.edit().retain(|entry| entry.ended < end);
            past.ledger.reads.edit().retain(|read| read.ended < end);
            audit(&past, LIMIT).is_pending(20_000)
        })
    };
    assert_eq!(pending(|_, _, _| {}), [true, false, false]);
    assert_eq!(pending(|i, _, l| drop_if(i == 1, l, of(8..10))), [true, true, false]);
    assert_eq!(pending(|_, s, l| drop_if(s > 15, l, of(s.max(5) - 5..999))), [true, true, false]);
}

#[test]
fn writes_without_a_read_or_an_acknowledgement_never_pass() {
    let reason = |history: &History| decide(history, &Standard::default()).reason;
    let mut history = led(|_, _, _| {});
    history.ledger.reads.edit().retain(|read| read.began < 20_000);
    assert_eq!(reason(&history).unwrap(), "no read has checked the writes since the last fault");
    history.course.asks_read = false;
    assert_eq!(reason(&history), None, "the user has asked for no read");
    acknowledge(&mut history, [0..0, 0..0]);
    assert_eq!(reason(&history).unwrap(), "no write was acknowledged");
}

#[test]
fn wrong_format_is_refused_at_once_and_a_failure_after_the_recovery_timeout() {
    let refused = |failures: &[(Ms, bool)]| {
        let mut history = orders(Kind::Reset);
        for &(at, is_malformed) in failures {
            let result = Err(Refusal { wording: "printed x".into(), is_malformed });
            history.ledger.reads.push(Read {
                instance: InstanceId::FIRST,
                began: at,
                ended: at,
                result,
            });
        }
        wrong_read(&history, 5000, 2000)
    };
    assert_eq!(refused(&[(0, true), (1, true)]).unwrap(), "for instance 1, --read printed x");
    assert_eq!(
        [refused(&[(0, false), (1, true)]), refused(&[(0, false), (2000, false)])],
        [None, None]
    );
    assert!(refused(&[(0, false), (2001, false)]).is_some());
}

/// The file is the `history.json` of the command in `examples/lab/redis`, without the output.
#[test]
fn recorded_run_of_redis_with_sentinel_loses_what_the_isolated_primary_acknowledged() {
    let file = flate2::read::GzDecoder::new(&include_bytes!("redis-sentinel.json.gz")[..]);
    let history: History = serde_json::from_reader(file).unwrap();
    assert_eq!(judged(&history, None), ("write-lost".to_owned(), Failed));
    let by_primary = history.ledger.acknowledged(0).filter(|it| it.instance == InstanceId::FIRST);
    let isolated =
        by_primary.filter(|entry| entry.sent > history.faults[0].from).map(|it| it.number);
    let lost: Vec<Number> = audit(&history, LIMIT).lost.iter().map(|it| it.entry.number).collect();
    assert!(lost.len() == 40 && isolated.skip(1).all(|number| lost.contains(&number)));
}

#[test]
fn lane_marks_the_acknowledged_and_the_lost_writes_of_its_instance() {
    let history = led(|_, _, list| drop_if(true, list, 185..200));
    let audit = audit(&history, LIMIT);
    let marks = |index| marks(&history, &audit, InstanceId::from_index(index), 0);
    assert_eq!(marks(0), [(Mark::Acknowledged, 0..10_000), (Mark::Lost, 9200..10_000)]);
    assert_eq!(marks(1), [(Mark::Acknowledged, 16_000..END)]);
}
