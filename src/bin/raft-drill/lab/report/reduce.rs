//! Guesses or searches for the command that reproduces a finding with the fewest faults.

use super::shell;
use crate::lab::check::{Charge, Finding, Rule, Verdict};
use crate::lab::faults::step::{AFTER, SUCCESSOR};
use crate::lab::faults::{Kind, Scenario};
use crate::lab::history::{Cue, Fault, History, Method, Ms, fault_at, member_name};
use std::collections::BTreeMap;

/// The search looks at most this many faults back, because a timed run has hundreds.
const EARLIER_MAX: usize = 24;

/// The failures of a run: each violated rule, with the user agent that violated it.
pub type Failures = Vec<(Rule, String)>;

/// Identifies a failure across runs, or returns `None` for a warning. Process ids and instances
/// are left out, because they differ between runs.
pub fn failure(charge: &Charge) -> Option<(Rule, String)> {
    let Finding { rule, client, .. } = &charge.finding;
    let (agent, process) = client.rsplit_once(" (").unwrap_or(("", client));
    let program = process.replace(|c: char| c.is_ascii_digit() || ".:)".contains(c), "");
    let who = if rule.needs_no_traffic() { String::new() } else { format!("{agent}{program}") };
    charge.fails.then_some((*rule, who))
}

fn time(ms: Ms) -> String {
    if ms.is_multiple_of(1000) { format!("{}s", ms / 1000) } else { format!("{ms}ms") }
}

/// Formats `fault` as a `--scenario` step with `target`, and with its duration if the user gave
/// one.
fn step(fault: &Fault, target: Option<String>) -> String {
    let duration = fault.duration.map(time);
    let kind = if fault.kind == Kind::Outside { Kind::KillInstance } else { fault.kind };
    let parts: Vec<_> = [Some(kind.name()), target, duration].into_iter().flatten().collect();
    parts.join(":")
}

/// Formats `fault` as a `--scenario` step without a target member, so that the schedule picks one.
/// A fault of an application instance keeps its target, such as `standby`.
fn unaimed(fault: &Fault) -> String {
    let aim =
        if fault.cue == Cue::Successor { Some(SUCCESSOR.to_owned()) } else { fault.aim.clone() };
    step(fault, aim.filter(|aim| !fault.instances.is_empty() && aim != "leader"))
}

/// The steps of `faults`, in which those of one burst overlap as they did in the run.
fn sequence(history: &History, faults: &[&Fault]) -> String {
    let step = |(at, fault): (usize, &&Fault)| {
        let previous = at.checked_sub(1).map(|at| faults[at]);
        let offset = previous.and_then(|previous| {
            history.faults[previous.id + 1..=fault.id]
                .iter()
                .map(|it| it.offset)
                .sum::<Option<Ms>>()
        });
        unaimed(fault) + &offset.map_or_default(|ms| format!("{AFTER}{}", time(ms)))
    };
    faults.iter().enumerate().map(step).collect::<Vec<_>>().join(",")
}

/// The faults that were planned to overlap with `fault`, and that fault itself.
fn burst<'h>(history: &'h History, fault: &Fault) -> Vec<&'h Fault> {
    let mut bursts = history.faults.chunk_by(|_, next| next.offset.is_some());
    let own = bursts.find(|burst| burst.iter().any(|it| it.id == fault.id));
    own.into_iter().flatten().collect()
}

/// Each fault of a `burst`, then each pair, and then all, as far as the burst has that many.
fn parts(history: &History, burst: &[&Fault]) -> Vec<String> {
    let singles = burst.iter().map(|fault| vec![*fault]);
    let with_later = |at: usize| burst[at + 1..].iter().map(move |later| vec![burst[at], *later]);
    let whole = (burst.len() > 2).then(|| burst.to_vec());
    let all = singles.chain((0..burst.len()).flat_map(with_later)).chain(whole);
    all.map(|faults| sequence(history, &faults)).collect()
}

/// Formats `fault` as a `--scenario` step that affects the client of `finding` again.
fn aimed(fault: &Fault, finding: &Finding) -> String {
    match fault.member {
        // For these faults, the schedule already picks the member that the client uses.
        _ if matches!(fault.kind, Kind::Silent | Kind::Partition) => unaimed(fault),
        Some(_) if finding.method == Some(Method::Watch) => step(fault, Some("watched".into())),
        Some(member) => step(fault, Some(member_name(member))),
        None => unaimed(fault),
    }
}

/// The scenarios that may reproduce `finding`, in the order to try them: shortest and likeliest
/// first.
fn candidates(history: &History, finding: &Finding) -> Vec<String> {
    let Some(fault) = fault_at(history, finding.at).or(history.faults.first()) else {
        return Vec::new();
    };
    let repeated = |step: String| vec![step; finding.rule.faults_needed()].join(",");
    let targeted = aimed(fault, finding);
    let burst = burst(history, fault);
    let earlier = &history.faults[fault.id.saturating_sub(EARLIER_MAX)
        ..burst[0].id.max(fault.id.saturating_sub(EARLIER_MAX))];
    let earlier: Vec<String> = earlier.iter().map(unaimed).collect();
    let mut all = vec![repeated(targeted.clone()), repeated(unaimed(fault))];
    if burst.len() > 1 {
        all.splice(1.., parts(history, &burst).into_iter().filter(|it| *it != targeted));
    }
    // Also try the previous fault, whose effect may have shown only during this fault.
    all.extend(earlier.last().cloned().map(repeated));
    all.extend(earlier.iter().rev().map(|first| format!("{first},{targeted}")));
    all.extend((earlier.len() > 1).then(|| until(history, fault.id)));
    all
}

/// The options that the user has typed, if the lab runs in the container of
/// `deploy/lab/compose.yml`. Such a user has no `raft-drill`, and the lab cannot see the command
/// that started its container.
fn options_in_container(words: &[String]) -> Option<&[String]> {
    Some(&words[words.iter().position(|word| word.starts_with("--relay-image="))? + 1..])
}

/// What the result of [`command`] is, as the subject of a sentence.
fn subject(words: &[String]) -> &'static str {
    if options_in_container(words).is_some() {
        "Your command, with these options after the word `lab`,"
    } else {
        "This command"
    }
}

/// Rebuilds the lab's command line from `words`, so that it plays `scenario` once, without
/// `--reduce`.
fn command(history: &History, words: &[String], scenario: &str) -> String {
    const DURATION: &str = "--duration-s";
    let words = options_in_container(words).unwrap_or(words);
    let (options, application) = words.split_at(words.iter().take_while(|w| *w != "--").count());
    let is_among =
        |word: &str, names: &[&str]| names.contains(&word.split('=').next().unwrap_or(word));
    let is_kept = |(at, word): &(usize, &String)| {
        let is_value = *at > 0 && ["--scenario", DURATION].contains(&&*options[at - 1]);
        !is_value && !is_among(word, &["--scenario", DURATION, "--reduce"])
    };
    // A file of options may have the duration too.
    let has_file = options.iter().any(|word| is_among(word, &["--options"]));
    let once = (history.course.is_timed && has_file).then_some([DURATION, "0"]);
    let options = options.iter().enumerate().filter(is_kept).map(|(_, word)| word.as_str());
    let options = options.chain(once.into_iter().flatten());
    let all = options.chain(["--scenario", scenario]).chain(application.iter().map(String::as_str));
    all.map(shell::quoted).collect::<Vec<_>>().join(" ")
}

/// A scenario with the faults up to the one with this `id`, and the rest of its burst.
fn until(history: &History, id: usize) -> String {
    let id = burst(history, &history.faults[id]).last().map_or(id, |last| last.id);
    let first = if history.course.is_timed { id.saturating_sub(EARLIER_MAX) } else { 0 };
    let is_played =
        |it: &&Fault| (first..=id).contains(&it.id) || it.id == id + 1 && it.cue == Cue::Successor;
    let opens =
        |it: &Fault| history.faults.get(it.id + 1).is_some_and(|it| it.cue == Cue::Successor);
    let faults = history.faults.iter().filter(is_played).filter(|fault| !opens(fault));
    sequence(history, &faults.collect::<Vec<_>>())
}

/// For a finding of a probe, the scenario up to its fault. Any earlier fault may have harmed an
/// instance, which goes unnoticed until that instance must serve.
fn prelude(history: &History, finding: &Finding) -> Option<String> {
    let fault = fault_at(history, finding.at).filter(|_| finding.is_from_probe())?;
    if history.course.is_timed {
        return Some(sequence(history, &burst(history, fault)));
    }
    // A run needs a fault of an instance, or it ends without a verdict on its instances.
    let deposing = history.faults.iter().find(|fault| fault.kind.has_goal());
    Some(until(history, deposing.map_or(fault.id, |first| first.id.max(fault.id))))
}

/// For each group of findings: an introductory sentence, and a command that probably reproduces the
/// findings.
pub fn suggestions(
    history: &History,
    verdict: &Verdict,
    words: &[String],
) -> Vec<(String, String)> {
    let suggestion = |charge: &Charge| {
        let likeliest = || candidates(history, &charge.finding).into_iter().next();
        let Some(guess) = prelude(history, &charge.finding).or_else(likeliest) else {
            return Default::default();
        };
        let hint = if charge.fails { " (check with --reduce)" } else { "" };
        (
            format!("{} probably reproduces the finding{hint}:", subject(words)),
            command(history, words, &guess),
        )
    };
    verdict.charges.iter().map(suggestion).collect()
}

/// Like [`suggestions`], but runs candidate scenarios until one reproduces each failure. `try_run`
/// returns `None` to abort the search.
pub fn search(
    history: &History,
    verdict: &Verdict,
    words: &[String],
    mut try_run: impl FnMut(&Scenario) -> Option<Failures>,
) -> Vec<(String, String)> {
    let (mut repeats, mut runs) = (suggestions(history, verdict, words), BTreeMap::new());
    'charges: for (charge, repeat) in verdict.charges.iter().zip(&mut repeats) {
        let Some(wanted) = failure(charge) else { continue };
        let all = candidates(history, &charge.finding);
        let is_chancy = charge.finding.rule == Rule::WriteLost;
        let caveat = if is_chancy {
            " once; a loss depends on timing, so one pass proves no fix"
        } else {
            ""
        };
        for (index, name) in all.iter().enumerate() {
            // Cache each scenario's result, so that other findings can reuse it. A scenario that is
            // listed twice for one finding is meant to run twice, so the cache key distinguishes
            // the second attempt.
            let run = (name.clone(), all[..index].contains(name));
            if !runs.contains_key(&run) {
                let Some(failures) = name.parse().ok().and_then(|scenario| try_run(&scenario))
                else {
                    break 'charges;
                };
                runs.insert(run.clone(), failures);
            }
            if runs[&run].contains(&wanted) {
                *repeat = (
                    format!("{} reproduced the finding{caveat}:", subject(words)),
                    command(history, words, name),
                );
                continue 'charges;
            }
        }
        let Some(first) = all.first() else { continue };
        let sentence = format!(
            "None of {} further runs reproduced this finding. The first of them was:",
            all.len()
        );
        *repeat = (sentence, command(history, words, first));
    }
    repeats
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::check::tests::{call, history, read};
    use crate::lab::check::{Standard, decide};
    use crate::lab::history::{Ending, InstanceId};

    #[test]
    fn suggested_scenario_for_a_finding_of_a_probe_lists_all_faults_until_then() {
        let faults = [
            (Kind::FreezeInstance, "leader", None),
            (Kind::Reset, "all", None),
            (Kind::CutOff, "standby", Some(9000)),
            (Kind::KillInstance, "leader", None),
        ];
        let fault = |(id, (kind, aim, duration)): (usize, (Kind, &str, _))| Fault {
            id,
            instances: Vec::from_iter(kind.hits_instance().then_some(InstanceId::FIRST)),
            aim: Some(aim.to_owned()),
            duration,
            ..Fault::sample(kind, None, 1000 * id as u64, 1000 * id as u64 + 1)
        };
        let history = History {
            faults: faults.into_iter().enumerate().map(fault).collect(),
            ..History::default()
        };
        let guess = |at, method| {
            let finding = Finding::without_call(Rule::WriteLost, "", at, String::new());
            prelude(&history, &Finding { method, ..finding })
        };
        let all = "freeze-instance,reset,cut-off:standby:9s,kill-instance";
        assert_eq!(guess(3500, None).as_deref(), Some(all));
        assert_eq!(guess(1500, None).as_deref(), Some("freeze-instance,reset"));
        assert_eq!(guess(3500, Some(Method::Put)), None);
    }

    #[test]
    fn finding_of_a_timed_run_is_searched_in_its_burst_and_repeated_once() {
        let faults = [
            (Kind::StopInstance, "1", None),
            (Kind::Isolate, "1", None),
            (Kind::HangDisk, "2", Some(1500)),
            (Kind::PowerCut, "3", Some(500)),
        ];
        let fault = |(id, (kind, aim, offset)): (usize, (Kind, &str, _))| Fault {
            id,
            instances: Vec::from_iter(InstanceId::parse(aim)),
            aim: Some(aim.to_owned()),
            duration: Some(9000),
            offset,
            ..Fault::sample(kind, None, 1000 * id as u64, 9000)
        };
        let faults = faults.into_iter().enumerate().map(fault).collect();
        let mut history = History { faults, ..History::default() };
        history.course.is_timed = true;
        let finding = Finding::without_call(Rule::WriteLost, "", 2000, String::new());
        let whole = "isolate:1:9s,hang-disk:2:9s:after-1500ms,power-cut:3:9s:after-500ms";
        let expected = [
            "hang-disk:2:9s",
            "isolate:1:9s",
            "power-cut:3:9s",
            "isolate:1:9s,hang-disk:2:9s:after-1500ms",
            "isolate:1:9s,power-cut:3:9s:after-2s",
            "hang-disk:2:9s,power-cut:3:9s:after-500ms",
            whole,
            "stop-instance:1:9s",
        ];
        let found = candidates(&history, &finding);
        assert_eq!(found[..expected.len()], expected);
        assert!(found.iter().all(|scenario| scenario.parse::<Scenario>().is_ok()));
        assert_eq!(prelude(&history, &finding).as_deref(), Some(whole));
        assert_eq!(crate::lab::report::secrets::redact(whole), whole);
        for (given, kept) in [
            ("run --duration-s 600", "run"),
            ("run --duration-s=600 --options a", "run --options a --duration-s 0"),
            ("raft-drill lab run --relay-image=lab --compose a", "--compose a"),
        ] {
            let words: Vec<_> = given.split(' ').map(str::to_owned).collect();
            assert_eq!(command(&history, &words, "kill"), format!("{kept} --scenario kill"));
        }
    }

    #[test]
    fn scenario_reduction_finds_the_fewest_faults_that_reproduce_a_failure() {
        let mut history = history(Kind::Kill);
        let early = |id: usize, kind| Fault { id, ..Fault::sample(kind, None, 1000, 1001) };
        history.faults.splice(..0, [early(0, Kind::Compact), early(1, Kind::Reset)]);
        history.faults[2].id = 2;
        let failed = call(Method::Put, 10_250, 10_251, Ending::Failed);
        history.etcd.calls = (0..10).map(|s| read(s * 1000)).chain([failed]).collect();
        let verdict = decide(&history, &Standard::default());
        let words = "drill run --scenario all --reduce --seed=2 -- sh --scenario a;b".split(' ');
        let words: Vec<String> = words.map(str::to_owned).collect();
        for (needed, sentence, scenario, runs) in [
            (&[Kind::Kill][..], "command reproduced", "kill:node1", 1),
            (&[Kind::Reset], "command reproduced", "reset", 3),
            (&[Kind::Compact, Kind::Kill], "command reproduced", "compact,kill:node1", 5),
            (&[Kind::Compact, Kind::Reset], "command reproduced", "compact,reset,kill", 6),
            (&[Kind::Outage], "None of 6", "kill:node1", 6),
        ] {
            let mut count = 0;
            let repeats = search(&history, &verdict, &words, |tried| {
                count += 1;
                let has = |kind: &Kind| tried.steps.iter().any(|step| step.kind == *kind);
                let rule =
                    if needed.iter().all(has) { Rule::NeverRecovered } else { Rule::Stalled };
                Some(vec![(rule, String::new())])
            });
            let command =
                format!("drill run --seed=2 --scenario {scenario} -- sh --scenario 'a;b'");
            assert!(repeats[0].0.contains(sentence), "{repeats:?}");
            assert_eq!((&repeats[0].1, count), (&command, runs));
        }
        assert!(search(&history, &verdict, &words, |_| None)[0].0.contains("probably"));
    }
}
