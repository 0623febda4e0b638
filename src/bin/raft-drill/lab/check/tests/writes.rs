//! Tests the rules for `--write`.

use super::Level::{Clean, Fails};
use super::check;
use super::probes::{END, LIMIT, failover, hit};
use crate::lab::check::probes::Downtime;
use crate::lab::check::recovery::is_pending;
use crate::lab::check::{Outcome, Rule, Standard, decide, judge};
use crate::lab::faults::Kind;
use crate::lab::history::{Answers, Entry, History, InstanceId, Ledger, Ms};
use std::ops::Range;

/// Sends ten writes a second to each of two instances, which acknowledge them in these seconds.
pub fn acknowledge(history: &mut History, seconds: [Range<Ms>; 2]) {
    history.course.asks_write = true;
    history.ledger = Ledger::default();
    let [first, second] = seconds;
    for at in (0..END).step_by(100) {
        for (index, seconds) in [&first, &second].into_iter().enumerate() {
            let (number, instance) =
                (history.ledger.entries.len() as u64 + 1, InstanceId::from_index(index));
            let is_acknowledged = seconds.contains(&(at / 1000));
            history.ledger.entries.push(Entry {
                number,
                instance,
                sent: at,
                ended: at,
                is_acknowledged,
            });
        }
    }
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

#[test]
fn downtime_is_the_pause_between_acknowledgements_although_a_standby_is_ready() {
    let mut history = failover(Kind::KillInstance);
    assert_eq!(
        judge(&history, &Standard::default()).downtimes,
        [Some(Downtime { own: 0, with_cluster: 0, with_lab: 0 })]
    );
    acknowledge(&mut history, [0..10, 33..120]);
    history.etcd.serving = vec![0..12_000, 15_000..END];
    let downtime = Downtime { own: 20_100, with_cluster: 3000, with_lab: 0 };
    assert_eq!(judge(&history, &Standard::default()).downtimes, [Some(downtime)]);
    history.etcd.serving = vec![0..9900, 33_000..END];
    let downtime = Downtime { own: 100, with_cluster: 23_100, with_lab: 0 };
    assert_eq!(
        judge(&history, &Standard::default()).downtimes,
        [Some(downtime)],
        "the cluster was down as long"
    );
}

#[test]
fn long_pause_of_the_writes_is_named_after_what_ended_it() {
    let rules = |edit: fn(&mut History)| {
        let mut history = orders(Kind::KillInstance);
        edit(&mut history);
        let findings = judge(&history, &Standard::default()).findings;
        findings.iter().map(|finding| finding.rule.name()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(rules(|r| acknowledge(r, [0..10, 0..0])), "no-leader");
    assert_eq!(rules(|r| acknowledge(r, [0..10, 52..120])), "slow-takeover");
    assert_eq!(rules(|r| acknowledge(r, [0..10, 50..120])), "", "just in time");
    let old_leader_returns = |r: &mut History| {
        acknowledge(r, [0..120, 0..0]);
        r.ledger.entries.edit().retain(|entry| !(10_000..60_000).contains(&entry.ended));
    };
    assert_eq!(rules(old_leader_returns), "no-leader");
    let outage = |r: &mut History| {
        acknowledge(r, [0..10, 52..120]);
        hit(r, Kind::Outage);
        r.etcd.serving = vec![0..10_000, 23_000..END];
    };
    assert_eq!(rules(outage), "", "the cluster was down too");
    let with_leader = || {
        let mut history = failover(Kind::KillInstance);
        acknowledge(&mut history, [0..10, 52..120]);
        history
    };
    check(with_leader, Rule::NotReady, Fails, &[]);
}

#[test]
fn pause_that_the_lab_may_have_caused_neither_fails_nor_passes() {
    use Outcome::{Failed, Inconclusive, Passed};
    let (killed, successor) = (InstanceId::FIRST, InstanceId::from_index(1));
    for (name, resumed, delay, max, expected, own) in [
        ("no delay", 60, (successor, 0..0), None, Failed, 50_100),
        ("a backlog", 60, (successor, 17_000..60_000), None, Inconclusive, 7100),
        ("a delay too short to explain it", 60, (successor, 58_000..60_000), None, Failed, 48_100),
        ("a delay at the dead instance", 60, (killed, 10_000..15_000), None, Failed, 50_100),
        ("a delay within all limits", 16, (successor, 14_000..16_000), None, Passed, 4100),
        ("a delay across a limit", 16, (successor, 14_000..16_000), Some(5000), Inconclusive, 4100),
        ("a delay beyond a limit", 16, (successor, 14_000..16_000), Some(4000), Failed, 4100),
    ] {
        let mut history = orders(Kind::KillInstance);
        acknowledge(&mut history, [0..10, resumed..120]);
        history.add_delay(delay.0, delay.1);
        let verdict = decide(&history, &Standard { downtime_max: max, ..Standard::default() });
        let found = (verdict.outcome, verdict.judgement.downtimes[0].unwrap().own);
        assert_eq!(found, (expected, own), "{name}: {:?}", verdict.reason);
        let is_named = verdict.summary.unwrap().contains("the lab's own delay");
        assert_eq!(is_named, own < (resumed - 10) * 1000, "{name}");
        assert!(verdict.reason.is_none_or(|why| why.contains("own probes were delayed")), "{name}");
    }
}

#[test]
fn delay_of_a_later_write_excuses_no_time_in_which_an_earlier_one_waited_for_the_service() {
    let (mut history, successor) = (orders(Kind::KillInstance), InstanceId::from_index(1));
    history.add_delay(successor, 10_000..16_000);
    let own = |history: &History| judge(history, &Standard::default()).downtimes[0].unwrap().own;
    history.add_wait(InstanceId::FIRST, 10_300..16_000);
    assert_eq!(own(&history), 100, "another instance says nothing about this one");
    history.add_wait(successor, 10_300..16_000);
    assert_eq!(own(&history), 5800);
}

#[test]
fn takeover_is_shortened_only_by_a_delay_that_may_have_hidden_the_successor() {
    let own_time = |delayed: usize| {
        let mut history = orders(Kind::Isolate);
        history.add_delay(InstanceId::from_index(delayed), 12_000..16_000);
        let failover = judge(&history, &Standard::default()).failovers[0];
        [failover.took - failover.delay, failover.took_while_served]
    };
    assert_eq!([own_time(0), own_time(1)], [[6000; 2], [2000; 2]]);
}

#[test]
fn slow_writes_show_whether_the_instances_share_them() {
    for (seconds, is_shared) in [([0..120, 0..120], true), ([0..5, 5..120], false)] {
        let mut history = orders(Kind::KillInstance);
        acknowledge(&mut history, seconds);
        history
            .ledger
            .entries
            .edit()
            .retain(|it| it.ended % 4000 == it.instance.index() as Ms * 2000);
        assert_eq!(history.is_shared(), is_shared);
    }
}

#[test]
fn rate_that_no_instance_has_reached_is_named_as_not_tested() {
    for (rate, is_named) in [(None, false), (Some(12.0), false), (Some(13.0), true)] {
        let mut history = orders(Kind::KillInstance);
        history.course.write_rate = rate;
        let notes = decide(&history, &Standard::default()).judgement.notes.concat();
        assert_eq!(notes.contains("more than 10 writes in a second"), is_named, "{rate:?}");
    }
}

#[test]
fn equal_instance_that_never_takes_writes_again_is_not_ready() {
    let mistake = || {
        let mut history = orders(Kind::KillInstance);
        acknowledge(&mut history, [0..10, 0..120]);
        history
    };
    let returns = |r: &mut History| {
        acknowledge(r, [0..120, 0..120]);
        r.ledger
            .entries
            .edit()
            .retain(|it| it.number % 2 == 0 || !(10_000..70_000).contains(&it.ended));
    };
    let variants = [
        (Clean, "it returns within a minute", returns as fn(&mut _)),
        (Clean, "it has become a standby", |r| acknowledge(r, [0..10, 16..120])),
    ];
    check(mistake, Rule::NotReady, Fails, &variants);
}

#[test]
fn lab_delays_the_next_fault_until_writes_are_acknowledged_again() {
    let pending = |resumed: Ms| {
        let mut history = orders(Kind::Partition);
        acknowledge(&mut history, [0..10, resumed..120]);
        [30_000, 45_000, 60_000].map(|end| {
            let mut past = History { end, ..history.clone() };
            past.ledger.entries.edit().retain(|entry| entry.ended < end);
            is_pending(&past, LIMIT)
        })
    };
    assert_eq!([pending(40), pending(120)], [[true, false, false], [true, true, false]]);
}
