//! The verdict of a run, as a pure function of its history.

use super::probes::{DELAYED, Failover};
use super::{Charge, Judgement, Rule, Standard, charges, judge, proof, quoted};
use crate::lab::etcd::rules::{is_login, is_starved};
use crate::lab::history::{Call, Cue, History, Ms, fault_at};
use clap::ValueEnum as _;
use std::collections::{BTreeMap, BTreeSet};

const SILENT_APPLICATION: &str = "the application sent no request for keys, leases or watches to \
                                  the endpoints in ETCD_ENDPOINTS";
const STANDS_ALONE: &str = "Only the instances had faults. The lab also has an etcd cluster with \
    faults of its own, but the application never called the cluster.";
const STARVED: &str =
    "the lab or its cluster stood still for half of the time: is this host too busy?";
const HELD: &str =
    "the lab was slow to accept the application's connections: is this host too busy?";
const BLURRED: &str = "a takeover or a downtime exceeded its limit, but the lab or its \
                       cluster stalled meanwhile: is this host too busy?";
const SLOW_PROBES: &str = "the lab's own probes were delayed for most of the run: use a quieter \
     host, or give --writer for a client that starts slowly";
const NO_LIMIT: &str = "no limit was given";
const IDLE: &str =
    "the application was idle during the faults: keep it busy, or try --change-watched";
const UNRECOVERED: &str = "the application's calls still failed, but the run ended too soon to \
     judge whether it recovers";
const NO_FAULT: &str = "no fault was played";
const OWN_FAULT: &str =
    "; a failover that you cause counts only with --instances, and --leads or --write";
const NO_LOGIN: &str =
    "the application never logged in: let it use the variables ETCDCTL_USER and ETCDCTL_PASSWORD";
const CRASH_LOOP: &str = "the command kept crashing again and again after the faults had ended";
/// This many crashes within one recovery timeout before the end of a run count as a crash loop.
const CRASHES_MAX: usize = 3;
const IDLE_AFTER: Ms = 2000;

/// Whether the application passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    /// The run proves nothing.
    Inconclusive,
}

pub struct Verdict {
    pub outcome: Outcome,
    /// Why the run is inconclusive, or how the user's commands have failed.
    pub reason: Option<String>,
    /// What the run has proved about failovers and writes.
    pub summary: Option<String>,
    /// The grouped findings, with failures before warnings.
    pub charges: Vec<Charge>,
    /// The rules that this run did not exercise, each with the reason.
    pub untested: BTreeMap<Rule, &'static str>,
    /// The figures and the notes. Its findings have become the `charges`.
    pub judgement: Judgement,
}

impl Verdict {
    /// The clients and instances whose findings fail the run.
    pub fn culprits(&self) -> BTreeSet<&str> {
        self.charges
            .iter()
            .filter(|charge| charge.fails)
            .map(|charge| &*charge.finding.client)
            .collect()
    }
}

/// A proved finding fails the run. Otherwise a gap in the evidence makes it inconclusive. Otherwise
/// it passes. Nothing is proved if the lab itself may have done the harm.
pub fn decide(history: &History, standard: &Standard) -> Verdict {
    let mut judgement = judge(history, standard);
    let charges =
        charges::of(history, std::mem::take(&mut judgement.findings).into_iter(), standard);
    let trouble = own_trouble(history, standard, &charges);
    let failure = failure_of_commands(history, standard).filter(|_| trouble.is_none());
    let (outcome, reason) =
        if failure.is_some() || trouble.is_none() && is_proved(history, &charges) {
            (Outcome::Failed, failure)
        } else if let Some(why) = trouble.or_else(|| gap(history, standard, &judgement)) {
            (Outcome::Inconclusive, Some(why))
        } else {
            (Outcome::Passed, None)
        };
    let course = &history.course;
    let has_written = history.ledger.has_served_since(0);
    let never_started = history.faults.is_empty() && !has_written && !course.is_interrupted;
    let reason = reason.map(|why| if never_started { why + &course.start_advice } else { why });
    let is_silent = |rule: &&Rule| {
        charges.iter().flat_map(Charge::with_evidence).all(|charge| charge.finding.rule != **rule)
    };
    let silent = Rule::value_variants().iter().filter(is_silent);
    let lack = |rule: Rule| match rule {
        Rule::SlowTakeover if standard.takeover_max.is_none() => Some(NO_LIMIT),
        Rule::LongDowntime if standard.downtime_max.is_none() => Some(NO_LIMIT),
        _ => judgement.tally.lack(rule, history),
    };
    let untested = silent.filter_map(|rule| Some((*rule, lack(*rule)?))).collect();
    let is_owed = |it: &&Failover| !matches!(history.faults[it.fault].cue, Cue::Hold(_));
    let lacks = judgement
        .failovers
        .iter()
        .filter(is_owed)
        .filter_map(|failover| proof::lack(history, failover));
    let lacks = lacks.map(|why| format!("Not tested: a failover: {why}."));
    judgement.notes.splice(..0, lacks.chain(proof::spared(history, &judgement.turns)));
    judgement.notes.extend(proof::missed_rate(history));
    judgement.notes.extend(history.stands_alone().then(|| STANDS_ALONE.to_owned()));
    let unsaid = history.final_exit().into_iter().chain(course.obstacle.clone());
    judgement.notes.extend(unsaid.filter(|_| reason.is_none()).map(|why| format!("Note: {why}.")));
    let summary = proof::summary(history, &judgement);
    Verdict { outcome, reason, summary, charges, untested, judgement }
}

/// Why the history cannot be held against the application.
fn own_trouble(history: &History, standard: &Standard, charges: &[Charge]) -> Option<String> {
    let course = &history.course;
    let has_worked = course.failure.is_none() && (history.has_traffic() || history.stands_alone());
    let lacks_login = course.needs_login && has_worked && !history.etcd.calls.iter().any(is_login);
    (history.blind_spot.map(str::to_owned))
        .or_else(|| harm_by_counter(history, charges))
        .or_else(|| is_harmed_by_hold(history, standard.limit).then(|| HELD.to_owned()))
        .or_else(|| lacks_login.then(|| NO_LOGIN.to_owned()))
}

/// How the user's commands have failed, apart from any finding.
fn failure_of_commands(history: &History, standard: &Standard) -> Option<String> {
    let course = &history.course;
    let is_silent = history.etcd.calls.is_empty() && !history.stands_alone();
    let late_crashes = course.crashes.iter().filter(|at| **at + standard.limit > history.end);
    let last_exit = history.final_exit().filter(|_| is_deserted(history));
    let silence = course.silence.as_deref().unwrap_or(SILENT_APPLICATION);
    (course.failure.clone())
        .or_else(|| is_silent.then(|| silence.to_owned()))
        .or_else(|| last_exit.map(|why| format!("no instance is left: {why}")))
        .or_else(|| (late_crashes.count() >= CRASHES_MAX).then(|| CRASH_LOOP.to_owned()))
        .filter(|_| course.obstacle.is_none())
}

/// Whether a finding fails the run. A busy host may cause a warning, and wrong probes may cause a
/// finding in a run that could not begin.
fn is_proved(history: &History, charges: &[Charge]) -> bool {
    let counts = |charge: &Charge| charge.finding.doubt.is_none() || !is_starved(history);
    let has_begun = !history.faults.is_empty() || history.course.obstacle.is_none();
    has_begun && charges.iter().any(|charge| charge.fails && counts(charge))
}

/// The first thing that a pass still lacks.
fn gap(history: &History, standard: &Standard, judgement: &Judgement) -> Option<String> {
    let is_late = |call: &Call| !call.is_served() && call.sent + standard.limit > history.end;
    let idleness = || if history.etcd.calls.iter().any(is_late) { UNRECOVERED } else { IDLE };
    let explain =
        |why| if judgement.is_mostly_delayed { format!("{SLOW_PROBES} ({why})") } else { why };
    let gaps = [
        history.course.obstacle.clone(),
        proof::page(&judgement.audit),
        is_starved(history).then(|| STARVED.to_owned()),
        shortfall(history),
        proof::idle_disks(history),
        judgement.unsettled.map(str::to_owned),
        proof::unproved_writes(history, &judgement.audit).map(explain),
        proof::unproved_failover(history, judgement).map(explain),
        standard.is_delayed(history, judgement).then(|| DELAYED.to_owned()),
        standard.is_blurred(history, judgement).then(|| BLURRED.to_owned()),
        (!history.stands_alone() && is_idle(history)).then(|| idleness().to_owned()),
    ];
    gaps.into_iter().flatten().next()
}

/// Returns a reason to call the run inconclusive if the lab itself may have broken the application.
/// That is the case if the application crashed or became unready just when `--change-watched`
/// created its counter key, which the application may be unable to decode. Returns `None` if
/// another mistake is proved.
fn harm_by_counter(history: &History, charges: &[Charge]) -> Option<String> {
    let key = quoted(history.course.invented_key.as_ref()?);
    let is_early = |at: Ms| fault_at(history, at).is_some_and(|fault| fault.id == 0);
    let all = || charges.iter().flat_map(Charge::with_evidence);
    let failures = || all().filter(|charge| charge.fails).map(|charge| &charge.finding);
    let has_crashed = history.course.crashes.first().is_some_and(|at| is_early(*at));
    let is_suspect = has_crashed && history.course.failure.is_some()
        || failures().any(|finding| finding.rule == Rule::NotReady && is_early(finding.at));
    let is_only_evidence =
        failures().all(|finding| finding.rule == Rule::NotReady || finding.doubt.is_some());
    let why = format!(
        "the application failed when --change-watched created {key}, which it may be unable to \
        decode: create your own key there first, and the lab will rewrite that key unchanged"
    );
    (is_suspect && is_only_evidence).then_some(why)
}

/// Whether the application never got a call through, or crashed, when the proxy had just kept a
/// connection waiting.
fn is_harmed_by_hold(history: &History, limit: Ms) -> bool {
    let crash = history.course.crashes.last().filter(|_| history.course.failure.is_some());
    history.etcd.holds.iter().any(|hold| {
        history.etcd.calls.is_empty() && !history.stands_alone()
            || crash.is_some_and(|at| (hold.start..hold.end + limit).contains(at))
    })
}

/// Describes why the schedule was not completed, or returns `None` if it was.
fn shortfall(history: &History) -> Option<String> {
    if let Some(fault) = history.faults.iter().find(|fault| fault.has_failed) {
        return Some(format!("the fault {} {}", fault.title(), fault.note));
    }
    if history.faults.is_empty() {
        let hint = if history.needs_failover() { "" } else { OWN_FAULT };
        return Some(format!("{NO_FAULT}{hint}"));
    }
    if let Some((kind, why)) = history.course.skipped {
        return Some(format!("the fault {} of --scenario was skipped: {why}", kind.name()));
    }
    let (played, planned) =
        (history.faults.iter().filter(|fault| fault.ended).count(), history.course.planned);
    let cause = history.final_exit().map_or_default(|why| format!(", because {why}"));
    (played < planned).then(|| format!("only {played} of {planned} faults were played{cause}"))
}

/// Whether all instances have exited for good.
fn is_deserted(history: &History) -> bool {
    history.instances.iter().all(|instance| instance.final_exit.is_some())
}

/// Whether the application was too idle to be judged. This holds in two cases:
///
/// - It received no response or event after the first fault began.
/// - In the second half of the fault period, it received none and had no open watch. A response
///   just before the end counts, because the exit of a short test may take half of that period.
fn is_idle(history: &History) -> bool {
    let begin = history.faults.first().map_or(history.end, |fault| fault.from);
    let middle = begin.midpoint(history.end);
    let answers =
        history.etcd.calls.iter().filter(|call: &&Call| call.is_served() && !is_login(call));
    let events = history.etcd.watches.iter().flat_map(|watch| watch.delivered.iter());
    let times = answers.map(|call| call.ended).chain(events.map(|(_, at)| *at));
    let latest = times.filter(|at| *at < history.end).max().unwrap_or_default();
    let is_watching = history.etcd.watches.iter().any(|watch| watch.ended >= middle);
    latest < begin || latest < middle && latest + IDLE_AFTER < history.end && !is_watching
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Failed, Inconclusive, Passed};
    use super::*;
    use crate::lab::check::Standard;
    use crate::lab::check::tests::{call, history, read, watch};
    use crate::lab::faults::Kind;
    use crate::lab::history::{Ending, Fault, Method};

    fn busy() -> History {
        let mut history = history(Kind::Reset);
        history.course.planned = 1;
        history.etcd.calls = (0..60).map(|s| read(s * 1000)).collect();
        history
    }

    fn die(history: &mut History) {
        history.calls().truncate(10);
        history.etcd.calls.push(call(Method::Range, 10_000, 10_001, Ending::Failed));
    }

    fn repeat_events(history: &mut History) {
        history.etcd.watches.push(watch(1, 9, 0, 10_000, Ending::Failed));
        history.etcd.watches.push(watch(1, 59, 10_500, 60_000, Ending::Cancelled));
    }

    /// A label, an edit to a passing record, the expected outcomes without and with `--strict`,
    /// and a part of the expected reason.
    type Row = (&'static str, fn(&mut History), [Outcome; 2], &'static str);

    fn check_outcomes(rows: &[Row]) {
        for &(name, change, outcomes, reason) in rows {
            let mut history = busy();
            change(&mut history);
            for (is_strict, outcome) in [false, true].into_iter().zip(outcomes) {
                let verdict = decide(&history, &Standard { is_strict, ..Standard::default() });
                assert_eq!(verdict.outcome, outcome, "{name}, strict: {is_strict}");
                assert_eq!(verdict.reason.is_none(), reason.is_empty(), "{name}");
                assert!(verdict.reason.unwrap_or_default().contains(reason), "{name}");
            }
        }
    }

    #[test]
    fn run_passes_only_if_the_application_stays_active_and_recovers() {
        check_outcomes(&[
            ("a busy client", |_| {}, [Passed; 2], ""),
            ("a restarted command", |r| r.course.restarts = vec![20_000], [Passed; 2], ""),
            ("two late crashes", |r| r.course.crashes = vec![9, 57_000, 58_000], [Passed; 2], ""),
            ("a crash loop", |r| r.course.crashes = vec![58_000; 3], [Failed; 2], "again"),
            ("no login", |r| r.course.needs_login = true, [Inconclusive; 2], "never logged in"),
            (
                "a login",
                |r| {
                    r.course.needs_login = true;
                    r.etcd.calls.push(call(Method::Authenticate, 0, 1, Ending::Answered));
                },
                [Passed; 2],
                "",
            ),
            (
                "an omitted fault of a group",
                |r| r.course.omitted.push((Kind::CutOff, "no call")),
                [Passed; 2],
                "",
            ),
            (
                "a named fault that was skipped",
                |r| r.course.skipped = Some((Kind::CutOff, "no call")),
                [Inconclusive; 2],
                "cut-off of --scenario was skipped: no call",
            ),
            ("a dead client", die, [Failed; 2], ""),
            ("a warning", repeat_events, [Passed, Failed], ""),
            ("one call", |r| r.calls().truncate(1), [Inconclusive; 2], "idle"),
            ("calls until the first fault", |r| r.calls().truncate(12), [Inconclusive; 2], "idle"),
            (
                "only a watch, with events",
                |r| {
                    r.calls().truncate(1);
                    r.etcd.watches.push(watch(1, 59, 0, 60_000, Ending::Cancelled));
                },
                [Passed; 2],
                "",
            ),
            (
                "only a watch, without events",
                |r| {
                    r.calls().truncate(1);
                    r.etcd.watches.push(watch(1, 0, 0, 60_000, Ending::Cancelled));
                },
                [Inconclusive; 2],
                "idle",
            ),
            (
                "a short test that is slow to exit",
                |r| {
                    r.calls().truncate(11);
                    r.end = 11_500;
                },
                [Passed; 2],
                "",
            ),
            ("no call", |r| r.calls().clear(), [Failed; 2], "no request"),
        ]);
    }

    #[test]
    fn closed_copy_that_does_not_start_names_the_option() {
        let names_option = |change: fn(&mut History)| {
            let mut history = History::default();
            history.course.start_advice = "; give --allow-network".into();
            change(&mut history);
            decide(&history, &Standard::default()).reason.unwrap().contains("--allow-network")
        };
        assert!(names_option(|_| {}), "the containers are silent");
        assert!(names_option(|r| r.course.obstacle = Some("a container has exited".into())));
        assert!(!names_option(|r| r.course.start_advice.clear()));
        assert!(!names_option(|r| r.course.is_interrupted = true));
        assert!(!names_option(|r| r.faults = busy().faults));
    }

    #[test]
    fn lab_run_does_not_pass_when_it_is_incomplete_or_the_host_is_overloaded() {
        check_outcomes(&[
            ("a short schedule", |r| r.course.planned = 2, [Inconclusive; 2], "1 of 2 faults"),
            (
                "a failed fault",
                |r| {
                    r.faults[0].has_failed = true;
                    r.faults[0].note = "failed: x".to_owned();
                },
                [Inconclusive; 2],
                "failed: x",
            ),
            ("a failed command", |r| r.course.failure = Some("exit".into()), [Failed; 2], "exit"),
            (
                "an interruption",
                |r| r.course.obstacle = Some("stop".into()),
                [Inconclusive; 2],
                "stop",
            ),
            (
                "a proved finding before an interruption",
                |r| {
                    die(r);
                    r.course.obstacle = Some("stop".into());
                },
                [Failed; 2],
                "",
            ),
            (
                "a command that fails for lack of TLS",
                |r| {
                    r.blind_spot = Some("TLS");
                    r.course.failure = Some("exit".into());
                },
                [Inconclusive; 2],
                "TLS",
            ),
            ("served half of the time", |r| r.etcd.serving[0].end = 36_000, [Passed; 2], ""),
            (
                "served less than half",
                |r| r.etcd.serving[0].end = 34_000,
                [Inconclusive; 2],
                "too busy",
            ),
            (
                "served less than half, with a planned outage",
                |r| {
                    r.etcd.serving[0].end = 34_000;
                    r.faults[0].kind = Kind::Outage;
                },
                [Passed; 2],
                "",
            ),
        ]);
    }

    #[test]
    fn application_is_not_failed_for_a_connection_that_the_proxy_held() {
        fn crash_after_hold(history: &mut History, at: Ms) {
            history.add_hold(1000..3800);
            history.course.crashes = vec![at];
            history.course.failure = Some("exit".into());
        }
        check_outcomes(&[
            ("a crash at once", |r| crash_after_hold(r, 3000), [Inconclusive; 2], "too busy"),
            ("a much later crash", |r| crash_after_hold(r, 40_000), [Failed; 2], "exit"),
            ("no harm", |r| r.add_hold(1000..3800), [Passed; 2], ""),
            (
                "no call",
                |r| {
                    r.add_hold(1000..3800);
                    r.calls().clear();
                },
                [Inconclusive; 2],
                "too busy",
            ),
        ]);
    }

    #[test]
    fn run_is_inconclusive_when_the_application_crashes_just_after_the_lab_creates_a_key() {
        for (invented, crash, outcome) in
            [(true, 10_500, Inconclusive), (true, 40_500, Failed), (false, 10_500, Failed)]
        {
            let mut history = busy();
            history
                .faults
                .push(Fault { id: 1, ..Fault::sample(Kind::Reset, None, 40_000, 40_100) });
            history.course.invented_key = invented.then(|| b"a/raft-drill-lab".to_vec());
            history.course.crashes = vec![crash];
            history.course.failure = Some("exit".into());
            assert_eq!(decide(&history, &Standard::default()).outcome, outcome, "{crash}");
        }
    }

    #[test]
    fn verdict_says_that_the_run_was_too_short_when_a_client_had_no_time_to_recover() {
        let mut history = History { end: 14_000, ..busy() };
        die(&mut history);
        assert_eq!(decide(&history, &Standard::default()).reason.as_deref(), Some(UNRECOVERED));
    }

    #[test]
    fn warning_fails_a_strict_lab_run_unless_its_rule_is_tolerated() {
        let mut history = busy();
        repeat_events(&mut history);
        let outcome = |rule| {
            decide(
                &history,
                &Standard { tolerated: vec![rule], is_strict: true, ..Standard::default() },
            )
            .outcome
        };
        assert_eq!([Rule::EventsRepeated, Rule::Stalled].map(outcome), [Passed, Failed]);
    }

    #[test]
    fn verdict_lists_a_rule_as_untested_when_no_client_traffic_exercised_it() {
        let tested = |history: &History| {
            let verdict = decide(history, &Standard::default());
            let rules = Rule::value_variants().iter().copied();
            rules.filter(|rule| !verdict.untested.contains_key(rule)).collect::<Vec<_>>()
        };
        let mut history = busy();
        assert_eq!(tested(&history), [Rule::Stalled, Rule::NeverRecovered]);
        repeat_events(&mut history);
        let of_watches = [
            Rule::WatchAbandoned,
            Rule::EventsSkipped,
            Rule::EventsRepeated,
            Rule::RetryStorm,
            Rule::WatchesPiledUp,
        ];
        assert_eq!(tested(&history)[2..], of_watches);
    }
}
