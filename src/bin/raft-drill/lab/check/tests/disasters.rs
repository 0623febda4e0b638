//! Tests the verdict on faults of several instances, of links and of disks.

use super::probes::{END, failover, life};
use crate::lab::check::probes::Lack;
use crate::lab::check::verdict::Outcome::{Failed, Inconclusive, Passed};
use crate::lab::check::{Standard, Verdict, decide};
use crate::lab::faults::Kind;
use crate::lab::faults::step::numbers;
use crate::lab::history::{
    Answer, Answers, Cue, Entry, Fault, History, Instance, InstanceId, Ms, Roster,
};
use std::ops::Range;

/// A fault with its target and its seconds.
type Step = (Kind, &'static str, Range<Ms>);

/// Equal instances without a cluster, which take writes except in the seconds of the `pause`.
fn store(count: usize, steps: &[Step], pause: &Range<Ms>) -> History {
    let instance = Instance { lives: vec![life(0, None)], ..Instance::default() };
    let instances = vec![instance; count];
    let mut history =
        History { instances, roster: Roster::Started, end: END, ..History::default() };
    (history.course.asks_write, history.course.has_disks) = (true, true);
    for (id, (kind, target, seconds)) in steps.iter().enumerate() {
        let (from, to) = (seconds.start * 1000, seconds.end * 1000);
        let (instances, cue) = (numbers(target).unwrap(), Cue::Hold(to - from));
        for id in instances.iter().filter(|_| kind.keeps_instance_down()) {
            history.instances[id.index()].lives = vec![life(0, Some(from)), life(to, None)];
        }
        history.faults.push(Fault { id, instances, cue, ..Fault::sample(*kind, None, from, to) });
    }
    for at in (0..END).step_by(100).filter(|at| !pause.contains(&(at / 1000))) {
        for instance in (0..count).map(InstanceId::from_index) {
            let number = history.ledger.entries.len() as u64 + 1;
            let entry = Entry { number, instance, sent: at, ended: at, is_acknowledged: true };
            history.ledger.entries.push(entry);
        }
    }
    history
}

fn within_5_s(history: &History) -> Verdict {
    decide(history, &Standard { downtime_max: Some(5000), ..Standard::default() })
}

#[test]
fn no_downtime_counts_while_too_many_instances_are_down() {
    use Kind::{CutLink, HangDisk, Isolate, KillInstance, PowerCut};
    for (count, steps, pause, expected) in [
        (3, &[(KillInstance, "1+2+3", 10..70)][..], 10..72, Passed),
        (3, &[(KillInstance, "1+2+3", 10..70)], 10..78, Failed),
        (3, &[(Isolate, "1+2", 10..70)], 10..72, Passed),
        (3, &[(Isolate, "1", 10..30)], 10..30, Failed),
        (2, &[(KillInstance, "1", 10..30)], 10..30, Failed),
        (4, &[(PowerCut, "1+2", 10..30)], 10..30, Passed),
        (5, &[(PowerCut, "1+2", 10..30)], 10..30, Failed),
        (1, &[(HangDisk, "1", 10..70)], 10..70, Passed),
        (3, &[(CutLink, "1+2", 10..30)], 10..30, Failed),
        (3, &[(CutLink, "1+2+3", 10..30)], 10..30, Passed),
        (3, &[(Isolate, "1", 10..40), (KillInstance, "2", 15..30)], 15..31, Passed),
        (3, &[(Isolate, "1", 10..40), (KillInstance, "2", 15..30)], 15..40, Failed),
    ] {
        let verdict = within_5_s(&store(count, steps, &pause));
        assert_eq!(
            verdict.outcome, expected,
            "{count}, {steps:?}, {pause:?}: {:?}",
            verdict.reason
        );
    }
}

#[test]
fn crash_of_all_passes_only_once_the_application_is_back() {
    let crash = |to| [(Kind::PowerCut, "1+2+3", 10..to)];
    let verdict = decide(&store(3, &crash(12), &(10..15)), &Standard::default());
    let summary = verdict.summary.unwrap();
    assert_eq!(verdict.outcome, Passed);
    let expected = "back after power-cut 1+2+3; longest pause 3.0 s beyond the forced outage";
    assert!(summary.starts_with(expected), "{summary}");
    for (to, expected) in [(12, Failed), (119, Inconclusive)] {
        let verdict = decide(&store(3, &crash(to), &(10..120)), &Standard::default());
        assert_eq!(verdict.outcome, expected);
    }
}

#[test]
fn application_that_stays_down_after_a_second_crash_is_not_called_back() {
    let crashes = [(Kind::Isolate, "1+2", 10..12), (Kind::Isolate, "1+2", 30..32)];
    let verdict = decide(&store(3, &crashes, &(30..120)), &Standard::default());
    assert!(!verdict.summary.unwrap().contains("back after"));
    assert!(verdict.charges[0].finding.advice.unwrap().contains("did not come back"));
}

#[test]
fn faults_of_disks_prove_nothing_unless_an_instance_wrote_to_one() {
    let steps = [(Kind::PowerCut, "1", 10..12), (Kind::HangDisk, "2", 30..32)];
    for (idle, expected) in
        [([false, false], Passed), ([true, false], Passed), ([true; 2], Inconclusive)]
    {
        let mut history = store(3, &steps, &(0..0));
        history.faults.iter_mut().zip(idle).for_each(|(fault, is_idle)| fault.is_idle = is_idle);
        let verdict = decide(&history, &Standard::default());
        assert_eq!(verdict.outcome, expected);
        assert_eq!(verdict.judgement.notes.concat().contains("nothing was written"), idle[0]);
        assert!(verdict.reason.is_none_or(|why| why.contains("--data-folder")));
    }
}

#[test]
fn leader_may_outlast_a_partition_but_not_an_isolation() {
    for (kind, expected, warnings) in
        [(Kind::PartitionInstance, Passed, 0), (Kind::Isolate, Inconclusive, 1)]
    {
        let mut history = store(3, &[(kind, "1", 10..55)], &(0..0));
        history.faults[0].cue = Cue::Leader;
        history.ledger.entries.edit().retain(|entry| entry.instance == InstanceId::FIRST);
        let verdict = decide(&history, &Standard::default());
        assert_eq!((verdict.outcome, verdict.charges.len()), (expected, warnings), "{kind:?}");
    }
}

#[test]
fn takeover_in_a_burst_is_measured_beyond_the_start_of_the_next_fault() {
    for (takeover, expected) in [(14, Passed), (20, Failed)] {
        let steps = [(Kind::KillInstance, "1", 10..30), (Kind::Isolate, "5", 12..25)];
        let mut history = store(5, &steps, &(10..takeover));
        history.faults[1].offset = Some(2000);
        let leads = |entry: &Entry| entry.instance.index() == usize::from(entry.sent >= 10_000);
        history.ledger.entries.edit().retain(leads);
        let standard = Standard { takeover_max: Some(5000), ..Standard::default() };
        assert_eq!(decide(&history, &standard).outcome, expected);
    }
}

#[test]
fn fault_that_meets_a_handover_tests_no_failover_and_casts_no_doubt() {
    for (handover, lack) in [(9600, Some(Lack::Leader)), (10_400, None)] {
        let mut history = failover(Kind::HangDisk);
        for (index, instance) in history.instances.iter_mut().enumerate() {
            instance.leads = Answers::default();
            for at in (0..END).step_by(200) {
                let leads = usize::from(at >= handover) == index;
                let answer = if leads { Answer::Yes } else { Answer::No };
                instance.leads.add(at..at + 1, answer, String::new());
            }
        }
        let verdict = decide(&history, &Standard::default());
        assert_eq!((verdict.judgement.failovers[0].lack, verdict.outcome), (lack, Passed));
    }
}

#[test]
fn two_instances_that_acknowledge_within_a_longer_fault_do_not_share_the_writes() {
    let steps = [
        (Kind::Isolate, "1", 10..60),
        (Kind::HangDisk, "3", 15..20),
        (Kind::KillInstance, "3", 40..45),
    ];
    let mut history = store(3, &steps, &(0..0));
    assert!(history.is_shared());
    let is_kept =
        |it: &Entry| it.instance == InstanceId::FIRST || (11_000..60_000).contains(&it.sent);
    history.ledger.entries.edit().retain(is_kept);
    assert!(!history.is_shared());
}
