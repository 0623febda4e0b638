//! Tests the rules for `--write` and `--read`.

use super::Level::{Clean, Fails, Warns};
use super::check;
use super::probes::{END, LIMIT, failover, hit};
use crate::lab::check::finding::Rule;
use crate::lab::check::judge;
use crate::lab::check::probes::{Downtime, Mark, marks};
use crate::lab::check::recovery::is_pending;
use crate::lab::check::standard::Standard;
use crate::lab::check::verdict::{Outcome, decide};
use crate::lab::check::wording::thousands;
use crate::lab::faults::table::Kind;
use crate::lab::history::History;
use crate::lab::history::fault::Fault;
use crate::lab::history::instance::{Answers, InstanceId, Ms};
use crate::lab::history::ledger::{Counts, Ledger, Number, Reading, Reply};
use std::ops::Range;

/// Sends ten writes a second to each of two instances, which acknowledge them in these seconds.
pub fn acknowledge(history: &mut History, seconds: [Range<Ms>; 2]) {
    history.course.asks_write = true;
    history.ledger = Ledger::default();
    let [first, second] = seconds;
    for at in (0..END).step_by(100) {
        for (index, seconds) in [&first, &second].into_iter().enumerate() {
            let index = history.ledger.send(InstanceId::from_index(index), at);
            let is_stored = seconds.contains(&(at / 1000));
            history.ledger.entries[index].reply =
                if is_stored { Reply::Acknowledged(at) } else { Reply::Unknown };
        }
    }
}

/// Adds an audit that finds each number that is acknowledged by then, but for the `edit`.
pub fn audit(history: &mut History, began: Ms, edit: impl FnOnce(&mut Counts)) {
    history.course.asks_read = true;
    let entries = history.ledger.entries.iter();
    let stored = entries.filter(|entry| entry.acknowledged().is_some_and(|at| at <= began));
    let mut counts = stored.map(|entry| (entry.number, 1)).collect();
    edit(&mut counts);
    let reader = history.ledger.acknowledgers(began).pop_last().unwrap_or(InstanceId::FIRST);
    history.ledger.add_audit(began, Ok(Reading { reader, counts }));
}

/// Like `failover`, but only the acknowledgements show the leader. They pause from 10 s to 16 s.
pub fn orders(kind: Kind) -> History {
    let mut history = failover(kind);
    (history.course.asks_leads, history.course.asks_ready) = (false, false);
    for instance in &mut history.instances {
        (instance.leads, instance.ready) = (Answers::default(), Answers::default());
    }
    acknowledge(&mut history, [0..10, 16..120]);
    history
}

/// The first instance acknowledges these numbers and the odd ones between them just before 10 s.
const BUFFERED: Range<Number> = 185..200;

fn lose(counts: &mut Counts) {
    counts.retain(|number, _| !BUFFERED.contains(number));
}

fn lossy() -> History {
    let mut history = orders(Kind::KillInstance);
    audit(&mut history, 60_000, lose);
    history
}

#[test]
fn acknowledged_number_is_lost_if_the_latest_successful_read_lacks_it() {
    check(
        lossy,
        Rule::WriteLost,
        Fails,
        &[
            (Clean, "the successor has caught up", |r| audit(r, END, |_| {})),
            (Warns, "only the old leader shows the numbers again", |r| {
                let counts = r.ledger.entries.iter().map(|entry| (entry.number, 1)).collect();
                r.ledger.add_audit(END, Ok(Reading { reader: InstanceId::FIRST, counts }));
            }),
            (Fails, "a later read failed", |r| r.ledger.add_audit(END, Err(String::new()))),
            (Clean, "the writes had failed", |r| {
                acknowledge(r, [0..9, 16..120]);
                audit(r, END, lose);
            }),
        ],
    );
}

#[test]
fn number_is_doubled_if_the_read_shows_it_twice() {
    let double = |number| {
        let mut history = orders(Kind::KillInstance);
        audit(&mut history, END, |counts| *counts.entry(number).or_insert(1) += 1);
        history
    };
    let [acknowledged, failed] = [199, 201];
    for number in [acknowledged, failed] {
        let variants = [(Clean, "the copy has gone", (|r| audit(r, END, |_| {})) as fn(&mut _))];
        check(|| double(number), Rule::WriteDoubled, Fails, &variants);
    }
}

#[test]
fn lost_write_names_its_count_its_numbers_its_instance_and_its_fault() {
    type Audit = (Ms, fn(&mut Counts));
    let finding = |audits: &[Audit]| {
        let mut history = orders(Kind::KillInstance);
        history.faults.insert(0, Fault::sample(Kind::Reset, None, 8000, 9000));
        history.faults.push(Fault::sample(Kind::Reset, None, 70_000, 70_100));
        history.faults.iter_mut().enumerate().for_each(|(id, fault)| fault.id = id);
        for (began, edit) in audits {
            audit(&mut history, *began, edit);
        }
        judge(&history, LIMIT).findings.remove(0)
    };
    let at_kill = finding(&[(9900, |_| {}), (60_000, lose), (END, lose)]);
    let what = "--read lacks 8 of 1,140 acknowledged numbers. At fault 2, kill-instance 1: 8, \
                acknowledged by instance 1 (185, 187, 189, 191, 193, …).";
    assert_eq!((&*at_kill.what, &*at_kill.client, at_kill.at), (what, "instance 1", 10_000));
    let later = finding(&[(60_000, |_| {}), (END, lose)]);
    assert!(later.what.contains("At fault 3, reset: 8,"), "{}", later.what);
    let early = finding(&[(5000, Counts::clear)]);
    assert!(early.what.contains("Before the first fault: 51,") && early.what.ends_with("quotes?"));
    assert_eq!([999, 1000, 1_002_003].map(thousands), ["999", "1,000", "1,002,003"]);
}

#[test]
fn writes_without_a_successful_last_read_or_an_acknowledgement_never_pass() {
    type Row = (fn(&mut History), Option<&'static str>);
    let rows: [Row; 5] = [
        (|r| audit(r, END, |_| {}), None),
        (|r| r.course.asks_read = false, None),
        (|_| {}, Some("no read followed the last fault")),
        (|r| r.ledger.add_audit(END, Err("why".into())), Some("the last read failed: why")),
        (|r| acknowledge(r, [0..0, 0..0]), Some("no write was acknowledged")),
    ];
    for (edit, reason) in rows {
        let mut history = orders(Kind::KillInstance);
        audit(&mut history, 5000, |_| {});
        edit(&mut history);
        let verdict = decide(&history, &Standard::default());
        assert_eq!(verdict.reason.as_deref(), reason);
        assert_eq!(verdict.outcome, reason.map_or(Outcome::Passed, |_| Outcome::Inconclusive));
    }
}

#[test]
fn downtime_is_the_pause_between_acknowledgements_although_a_standby_is_ready() {
    let mut history = failover(Kind::KillInstance);
    assert_eq!(judge(&history, LIMIT).downtimes, [Some(Downtime { own: 0, with_cluster: 0 })]);
    acknowledge(&mut history, [0..10, 33..120]);
    history.etcd.serving = vec![0..12_000, 15_000..END];
    let downtime = Downtime { own: 20_100, with_cluster: 3000 };
    assert_eq!(judge(&history, LIMIT).downtimes, [Some(downtime)]);
    history.etcd.serving = vec![0..9900, 33_000..END];
    let downtime = Downtime { own: 100, with_cluster: 23_100 };
    assert_eq!(judge(&history, LIMIT).downtimes, [Some(downtime)], "the cluster was down as long");
}

#[test]
fn application_without_acknowledgements_beyond_the_allowance_has_no_leader() {
    let mistake = || {
        let mut history = orders(Kind::KillInstance);
        acknowledge(&mut history, [0..10, 52..120]);
        history
    };
    check(
        mistake,
        Rule::NoLeader,
        Fails,
        &[
            (Fails, "it never takes over", |r| acknowledge(r, [0..10, 0..0])),
            (Clean, "it takes over just in time", |r| acknowledge(r, [0..10, 50..120])),
            (Clean, "the cluster was down too", |r| {
                hit(r, Kind::Outage);
                r.etcd.serving = vec![0..10_000, 23_000..END];
            }),
        ],
    );
    let with_leader = || {
        let mut history = failover(Kind::KillInstance);
        acknowledge(&mut history, [0..10, 52..120]);
        history
    };
    check(with_leader, Rule::NotReady, Fails, &[]);
}

#[test]
fn lab_delays_the_next_fault_until_writes_are_acknowledged_again() {
    let pending = |resumed: Ms| {
        let mut history = orders(Kind::Partition);
        acknowledge(&mut history, [0..10, resumed..120]);
        [30_000, 45_000, 60_000].map(|end| is_pending(&History { end, ..history.clone() }, LIMIT))
    };
    assert_eq!([pending(40), pending(120)], [[true, false, false], [true, true, false]]);
}

#[test]
fn lane_marks_the_acknowledged_and_the_lost_writes_of_its_instance() {
    let marks = |index| marks(&lossy(), InstanceId::from_index(index), 0);
    assert_eq!(marks(0), [(Mark::Acknowledged, 0..10_000), (Mark::Lost, 9200..10_000)]);
    assert_eq!(marks(1), [(Mark::Acknowledged, 16_000..END)]);
}
